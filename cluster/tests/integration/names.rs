//! Host names that change, vanish and swap, and clusters that move to other IP addresses.

use crate::simulated::{Driver, Simulation, WaitOn};
use crate::{config, settled};
use raftyard_cluster::recovery::{RecoveryPlan, Survivor};
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{Cluster, ClusterConfig, ClusterStatus, NodeSpec, Rejection};
use raftyard_node::errors::Cause;
use raftyard_node::settings::HostPort;
use raftyard_node::{Node, NodeId};
use raftyard_testkit::{free_addresses, holds_within, wait_until};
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

    /// Frees the id of a stopped node for a node of another cluster.
    fn erase(&mut self, id: u64) {
        self.simulation.erase_disk(id);
        self.stores.remove(&id);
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
fn initial_nodes_start_before_all_names_exist_and_restart_without_dns() {
    let config = initial([1, 2, 3].map(named));
    let mut pods = Pods::default();
    pods.restart(&[1, 2], &config);
    let error = pods.nodes[&1].status().wait_on(&pods.simulation).unwrap_err().to_string();
    assert!(error.contains("db-3.test:7000"), "{error}");

    pods.start(3, 3, &config);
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

#[test]
fn a_cluster_returns_when_dns_catches_up_with_a_restart_of_all_nodes() {
    let config = joining([1, 2, 3].map(name));
    let mut pods = created(&config, [1, 2, 3].map(named));
    pods.expect(&[1, 2, 3]);
    pods.restart(&[], &config);

    let moves = [(1, 1, 2), (2, 2, 3), (3, 3, 13)];
    for (id, old, new) in moves {
        pods.start(id, new, &config);
        pods.simulation.publish(name(id), Some(ip(old)));
    }
    pods.simulation.run_for(Duration::from_secs(3));

    for (id, _, new) in moves {
        pods.simulation.publish(name(id), Some(ip(new)));
    }
    pods.expect(&[2, 3, 13]);
}

#[test]
fn names_that_lead_to_another_cluster_stop_a_node_only_after_dns_has_had_time() {
    let mut config = joining([name(1)]);
    config.partitions.request_timeout = Duration::from_secs(3);
    let mut pods = created(&config, [1, 2, 3].map(named));
    pods.expect(&[1, 2, 3]);
    pods.restart(&[], &config);

    let foreign = initial(&numbered([1, 2, 3])[1..]);
    for id in [2, 3] {
        pods.erase(id.into());
        pods.start(id.into(), id, &foreign);
    }
    for node in pods.nodes.values() {
        pods.simulation.settled(node, "the other cluster", |_| true);
    }

    pods.start(1, 11, &config);
    let cause = || pods.nodes[&1].status().wait_on(&pods.simulation).unwrap_err().root_cause();
    assert_ne!(cause(), Cause::WrongData);

    pods.simulation.stall_host(Duration::from_secs(60));
    pods.simulation.wait_until("the refusal", || cause() == Cause::WrongData);
}

/// The two clusters have the same node ids, so this test needs real sockets.
#[test]
fn a_healthy_node_keeps_serving_while_another_cluster_dials_its_address() {
    let directory = tempfile::tempdir().unwrap();
    let addresses = free_addresses(5);
    let stores = [(); 6].map(|()| MemoryStore::default());

    // The first cluster has the disks 0 to 2. Node 1 of both clusters has the same address.
    let spec = |disk: usize| NodeSpec::new(NodeId(disk as u64 % 3 + 1), addresses[[0, 1, 2, 0, 3, 4][disk]]);
    let open = |disk: usize| {
        let config = initial([0, 1, 2].map(|index| spec(disk / 3 * 3 + index)));
        let builder = Node::builder(spec(disk).id, directory.path().join(disk.to_string())).listen(spec(disk).address);
        let builder = builder.pin(false).segment_bytes(4 << 20).entry_bytes_max(256 << 10);
        Cluster::open(builder, config, stores[disk].clone()).unwrap()
    };
    let create = |disks: [usize; 3]| {
        let nodes = disks.map(open);
        for node in &nodes {
            settled(node, "the identity", |status| status.identity.is_some());
        }
        nodes
    };

    create([0, 1, 2]).into_iter().for_each(|node| node.shutdown().unwrap());
    let healthy = create([3, 4, 5]);
    let foreign = [1, 2].map(open);

    wait_until("a rejected handshake", || {
        let problem = foreign[0].status().wait().ok().and_then(|status| status.nodes[0].problem.clone());
        problem.is_some_and(|problem| problem.contains("belongs to cluster"))
    });

    let is_stopped = || healthy[0].read("a", "").wait().is_err_and(|error| error.root_cause() == Cause::WrongData);
    assert!(!holds_within(Duration::from_millis(500), is_stopped));
}

#[test]
fn a_recovered_cluster_has_the_names_of_its_plan() {
    let mut pods = created(&joining([name(1)]), [1, 2, 3].map(named));
    pods.expect(&[1, 2, 3]);
    (1..=3).for_each(|id| pods.stop(id));

    pods.stores = [(4, pods.stores[&1].clone()), (5, pods.stores[&2].clone())].into();
    let survivors = pods.stores.iter().map(|(id, store)| Survivor::inspect(NodeId(*id), store).unwrap());
    let plan = RecoveryPlan::new(&initial([4, 5].map(named)), survivors).unwrap();
    let plan = RecoveryPlan::from_bytes(&plan.to_bytes()).unwrap();

    for id in [4, 5] {
        plan.apply(NodeId(id), &pods.stores[&id]).unwrap();
        pods.start(id, id as u8, &joining([name(4)]));
    }

    let status = pods.simulation.settled(&pods.nodes[&4], "the recovery", |_| true);
    assert_eq!(status.nodes[1].spec.host_port(), name(5));
}

#[test]
fn a_node_that_is_added_before_an_initial_node_has_started_keeps_its_name() {
    let config = initial([1, 2, 3].map(named));
    let mut pods = Pods::default();
    for id in [1, 2] {
        crate::bootstrap(id, &config, pods.stores.entry(id).or_default());
    }
    pods.restart(&[1, 2], &config);
    pods.start(4, 4, &config);
    pods.nodes[&1].add_node(named(4)).wait_on(&pods.simulation).unwrap();

    pods.start(3, 3, &config);
    pods.simulation.settled(&pods.nodes[&2], "the name", |status| status.nodes[3].spec.host_port() == name(4));

    pods.restart(&[11, 12, 13, 14], &config);
    pods.expect(&[11, 12, 13, 14]);
}

#[test]
fn an_added_name_that_resolves_is_listed_with_its_address_at_once() {
    let pods = created(&joining([ip(1)]), numbered([1, 2, 3]));
    pods.simulation.publish(name(4), Some(ip(4)));
    pods.nodes[&1].add_node(named(4)).wait_on(&pods.simulation).unwrap();

    assert_eq!(pods.nodes[&1].status().wait_on(&pods.simulation).unwrap().nodes[3].spec.address, ip(4));
}
