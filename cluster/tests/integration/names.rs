//! Host names that change, vanish and swap, and clusters that move to other IP addresses.

use crate::config;
use crate::simulated::{Driver, Simulation, WaitOn};
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{Cluster, ClusterConfig, ClusterStatus, NodeSpec, Rejection};
use raftyard_node::NodeId;
use raftyard_node::settings::HostPort;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

#[derive(Default)]
struct Pods {
    simulation: Simulation,
    stores: BTreeMap<u64, MemoryStore>,
    nodes: BTreeMap<u64, Cluster>,
}

impl Pods {
    /// Starts a node on `ip(host)`, and points its name there.
    fn start(&mut self, id: u64, host: u8, config: &ClusterConfig) {
        self.simulation.publish(name(id), Some(ip(host)));
        self.simulation.listen(id, ip(host));

        let node = self.simulation.open(id, config, self.stores.entry(id).or_default());
        self.nodes.insert(id, node);
    }

    fn stop(&mut self, id: u64) {
        self.simulation.publish(name(id), None);
        self.simulation.kill(id);
        self.nodes.remove(&id);
    }

    /// Stops all nodes, and starts the nodes 1, 2 and so on at these hosts.
    fn restart(&mut self, hosts: &[u8], config: &ClusterConfig) {
        while let Some(id) = self.nodes.keys().next().copied() {
            self.stop(id);
        }
        for (id, host) in (1..).zip(hosts) {
            self.start(id, *host, config);
        }
    }

    /// Waits until the nodes 1, 2 and so on are listed at these hosts, and each of them can read the catalog.
    #[track_caller]
    fn expect(&self, hosts: &[u8]) -> ClusterStatus {
        let is_listed = |status: &ClusterStatus| {
            let alive = status.nodes.iter().filter(|node| node.is_alive);
            alive.map(|node| node.spec.address).eq(hosts.iter().copied().map(ip)) && status.identity.is_some()
        };

        let status = self.simulation.eventually("the addresses", || {
            self.simulation.run_for(Duration::from_millis(100));
            self.nodes[&1].status().wait_on(&self.simulation).ok().filter(is_listed)
        });
        for node in self.nodes.values() {
            node.status().wait_on(&self.simulation).unwrap();
        }
        status
    }
}

fn ip(host: u8) -> SocketAddr {
    ([127, 0, 0, host], 7000).into()
}

fn name(id: u64) -> HostPort {
    format!("db-{id}.test:7000").parse().unwrap()
}

fn named(id: u64) -> NodeSpec {
    NodeSpec::at(NodeId(id), name(id))
}

fn numbered(hosts: [u8; 3]) -> Vec<NodeSpec> {
    (1..).zip(hosts).map(|(id, host)| NodeSpec::new(NodeId(id), ip(host))).collect()
}

fn joining(seeds: impl IntoIterator<Item = impl Into<HostPort>>) -> ClusterConfig {
    let mut config = config(0, "");
    config.join_hosts = seeds.into_iter().map(Into::into).collect();
    config
}

fn initial(nodes: impl Into<Vec<NodeSpec>>) -> ClusterConfig {
    let mut config = config(0, "");
    config.initial_nodes = nodes.into();
    config
}

fn created(config: &ClusterConfig, nodes: impl IntoIterator<Item = NodeSpec>) -> Pods {
    let mut pods = Pods::default();
    pods.restart(&[1, 2, 3], config);
    pods.nodes[&1].create(nodes).wait_on(&pods.simulation).unwrap();
    pods
}

#[test]
fn a_majority_returns_on_new_addresses_while_a_name_is_missing() {
    let config = joining([name(3)]);
    let mut pods = created(&config, [1, 2, 3].map(named));

    // Not every node has stored the manifest yet.
    pods.restart(&[11, 12], &config);
    pods.expect(&[11, 12]);

    pods.start(3, 13, &config);
    let status = pods.expect(&[11, 12, 13]);
    assert_eq!(status.nodes[2].spec.host_port(), name(3));
}

#[test]
fn a_node_joins_after_the_members_have_swapped_their_addresses() {
    let config = joining([ip(1)]);
    let mut pods = created(&config, [1, 2, 3].map(named));
    pods.expect(&[1, 2, 3]);

    pods.restart(&[2, 3, 1], &config);
    pods.nodes[&1].add_node(named(4)).wait_on(&pods.simulation).unwrap();
    pods.start(4, 4, &config);
    pods.expect(&[2, 3, 1, 4]);

    let add = |spec| pods.nodes[&1].add_node(spec).wait_on(&pods.simulation);
    assert_eq!(add(named(4)), Ok(()));
    assert_eq!(add(NodeSpec::at(NodeId(5), name(4))), Err(Rejection::AddressInUse(NodeId(4)).into()));
    assert_eq!(add(NodeSpec::at(NodeId(4), name(5))), Err(Rejection::NodeExists(NodeId(4)).into()));
}

#[test]
fn a_new_node_takes_the_address_of_a_name_that_has_vanished() {
    let config = joining([name(1)]);
    let mut pods = created(&config, [1, 2, 3].map(named));
    pods.expect(&[1, 2, 3]);

    pods.stop(3);
    pods.start(4, 3, &config);
    pods.nodes[&1].add_node(NodeSpec::new(NodeId(4), ip(3))).wait_on(&pods.simulation).unwrap();
    assert!(pods.expect(&[1, 2, 3]).nodes[3].is_alive);
}

#[test]
fn initial_nodes_bootstrap_before_all_names_exist_and_restart_without_dns() {
    let config = initial([1, 2, 3].map(named));
    let mut pods = Pods::default();
    pods.restart(&[1, 2], &config);
    pods.nodes[&1].status().wait_on(&pods.simulation).unwrap();

    pods.restart(&[11, 12, 13], &config);
    pods.expect(&[11, 12, 13]);

    (1..=3).for_each(|id| pods.stop(id));
    pods.nodes = pods.stores.iter().map(|(id, store)| (*id, pods.simulation.open(*id, &config, store))).collect();
    pods.expect(&[11, 12, 13]);
}

#[test]
fn the_settings_move_a_cluster_that_has_stored_only_ip_addresses() {
    let mut pods = created(&joining([name(1)]), numbered([1, 2, 3]));
    pods.expect(&[1, 2, 3]);

    let moves = [
        ([11, 12, 13], joining([11, 12, 13].map(ip))),
        ([21, 22, 23], joining([ip(22)])),
        ([22, 23, 21], joining([1, 2, 3].map(name))),
        ([31, 32, 33], initial(numbered([31, 32, 33]))),
        ([41, 42, 43], initial([1, 2, 3].map(named))),
    ];
    for (hosts, config) in moves {
        pods.restart(&hosts, &config);
        pods.expect(&hosts);
    }
}

#[test]
fn unchanged_settings_do_not_replace_a_translated_address() {
    let config = joining([ip(1)]);
    let mut pods = created(&config, numbered([1, 2, 3]));
    pods.expect(&[1, 2, 3]);

    pods.stop(3);
    pods.start(3, 99, &config);
    pods.simulation.listen(3, ip(3));
    pods.simulation.run_for(Duration::from_secs(2));
    pods.expect(&[1, 2, 3]);
}
