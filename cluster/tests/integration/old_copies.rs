//! A node returns with a copy of its directories from a time when it was the only voter.
//!
//! Most of these nodes have sockets, because only such nodes dial addresses and reject the nodes that they cannot
//! resolve.

use crate::simulated::{Driver, Simulation, WaitOn};
use crate::{config, explains, identity, replicas_on, settled, spec};
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{Cluster, ClusterConfig, NodeSpec, OpenError};
use raftyard_node::errors::Cause;
use raftyard_node::{Node, NodeId};
use raftyard_testkit::{eventually, free_addresses};
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;

/// The time for which a request shows that a node does not serve.
const PATIENCE: Duration = Duration::from_millis(500);
/// The number of the directories that hold the copy of node 1.
const COPY: usize = 0;

struct Hosts {
    root: TempDir,
    addresses: Vec<SocketAddr>,
    stores: [MemoryStore; 5],
}

impl Hosts {
    /// Creates a cluster of node 1, writes to it, stops it, and copies its directories.
    fn new() -> Hosts {
        let mut hosts =
            Hosts { root: TempDir::new().unwrap(), addresses: free_addresses(4), stores: Default::default() };

        let first = hosts.open(1, &hosts.joining(&[1])).unwrap();
        first.create([hosts.spec(1)]).wait().unwrap();
        first.propose_exactly_once("a", "old").wait().unwrap();
        identity(&first);
        first.shutdown().unwrap();

        hosts.stores[COPY] = hosts.stores[1].copy();
        assert!(Command::new("cp").args(["-a", "1", "0"]).current_dir(hosts.root.path()).status().unwrap().success());
        hosts
    }

    fn spec(&self, id: usize) -> NodeSpec {
        NodeSpec::new(NodeId(id as u64), self.addresses[id - 1])
    }

    fn joining(&self, ids: &[usize]) -> ClusterConfig {
        let mut config = config(0, "");
        config.join = ids.iter().map(|id| self.spec(*id).address).collect();
        config
    }

    fn listing(&self, ids: &[usize]) -> ClusterConfig {
        let mut config = config(0, "");
        config.initial_nodes = ids.iter().map(|id| self.spec(*id)).collect();
        config
    }

    fn open(&self, directories: usize, config: &ClusterConfig) -> Result<Cluster, OpenError> {
        let spec = self.spec(directories.max(1));
        let builder = Node::builder(spec.id, self.root.path().join(directories.to_string())).listen(spec.address);
        let builder = builder.pin(false).segment_bytes(1 << 20).entry_bytes_max(64 << 10);

        Cluster::open(builder, config.clone(), self.stores[directories].clone())
    }

    fn open_emptied(&mut self, id: usize, config: &ClusterConfig) -> Cluster {
        std::fs::remove_dir_all(self.root.path().join(id.to_string())).unwrap();
        self.stores[id] = MemoryStore::default();
        self.open(id, config).unwrap()
    }

    /// Starts three nodes, and adds the two empty nodes to the cluster.
    fn grow(&self, config: &ClusterConfig) -> [Cluster; 3] {
        let nodes = [1, 2, 3].map(|id| self.open(id, config).unwrap());
        [2, 3].into_iter().for_each(|id| nodes[0].add_node(self.spec(id)).wait().unwrap());

        settled(&nodes[0], "three copies", |status| replicas_on(status, 2) + replicas_on(status, 3) == 2);
        assert_eq!(nodes[0].propose_exactly_once("a", "+new").wait().unwrap(), "old+new");
        nodes
    }
}

#[track_caller]
fn assert_serves_nothing(node: &Cluster) {
    let requests = node.with_timeout(PATIENCE);
    assert!(requests.propose("a", "+lost").wait().is_err());
    assert!(requests.read("a", "").wait().is_err());
}

#[test]
fn an_old_copy_serves_nothing_while_its_peers_are_down_or_running() {
    for settings in [Hosts::joining, Hosts::listing] {
        let hosts = Hosts::new();
        let config = settings(&hosts, &[1, 2, 3]);
        hosts.grow(&config).into_iter().for_each(|node| node.shutdown().unwrap());

        let copy = hosts.open(COPY, &config).unwrap();
        assert_serves_nothing(&copy);
        let error = copy.with_timeout(PATIENCE).read("a", "").wait().unwrap_err();
        assert!(error.is_retryable() && error.to_string().contains(&hosts.addresses[1].to_string()), "{error}");
        copy.shutdown().unwrap();

        // The transport may stop the copy first. It accepts a later start, and then the catalogs show the difference.
        let peers = [2, 3].map(|id| hosts.open(id, &config).unwrap());
        let reason = eventually("the copy is recognised", || match hosts.open(COPY, &config) {
            Err(error) => matches!(error, OpenError::Mismatch(_)).then(|| error.to_string()),
            Ok(copy) => {
                assert_serves_nothing(&copy);
                let error = copy.with_timeout(PATIENCE).read("a", "").wait().unwrap_err();
                (error.root_cause() == Cause::WrongData).then(|| error.to_string())
            }
        });

        assert!(reason.contains("old copy") && reason.contains("replace 1 NEW"), "{reason}");
        assert_eq!(peers[0].read("a", "").wait().unwrap(), "old+new");
    }
}

#[test]
fn an_old_copy_whose_settings_name_no_peer_stops_when_a_member_dials_it() {
    let hosts = Hosts::new();
    let config = hosts.joining(&[1]);
    let [first, second, _third] = hosts.grow(&config);
    first.shutdown().unwrap();

    let copy = hosts.open(COPY, &config).unwrap();
    explains(&copy, "has a newer history");

    assert_serves_nothing(&copy);
    assert_eq!(second.read("a", "").wait().unwrap(), "old+new");
}

#[test]
fn a_stopped_old_copy_serves_again_only_when_its_witness_has_replied_that_it_is_empty() {
    let mut hosts = Hosts::new();
    let config = hosts.joining(&[1]);
    let [first, second, third] = hosts.grow(&config);
    [first, third].into_iter().for_each(|node| node.shutdown().unwrap());

    let copy = hosts.open(COPY, &config).unwrap();
    explains(&copy, "node 2 has a newer history");
    [copy, second].into_iter().for_each(|node| node.shutdown().unwrap());

    // Node 3 is not the witness, so its reply proves nothing.
    let _third = hosts.open_emptied(3, &config);
    for config in [config.clone(), hosts.joining(&[1, 3])] {
        let error = match hosts.open(COPY, &config) {
            Ok(copy) => {
                assert_serves_nothing(&copy);
                explains(&copy, "node 2 has a newer history");
                copy.shutdown().unwrap();
                continue;
            }
            Err(error) => error.to_string(),
        };
        assert!(error.contains("node 2 has a newer history"), "{error}");
    }

    // The second start shows that the node has forgotten the witness.
    let _second = hosts.open_emptied(2, &config);
    for config in [hosts.joining(&[1, 2]), config] {
        let copy = hosts.open(COPY, &config).unwrap();
        assert_eq!(copy.read("a", "").wait().unwrap(), "old");
        copy.shutdown().unwrap();
    }
}

#[test]
fn the_only_member_waits_until_every_address_has_replied_that_it_is_empty() {
    let hosts = Hosts::new();
    let mut config = hosts.joining(&[1, 2, 3]);
    config.identity = Some(identity(&hosts.open(1, &hosts.joining(&[1])).unwrap()));

    let [first, _second] = [1, 2].map(|id| hosts.open(id, &config).unwrap());
    let awaited = format!("waits for a reply from {}", hosts.addresses[2]);
    eventually("the address of node 3", || {
        let error = first.with_timeout(PATIENCE).read("a", "").wait().unwrap_err().to_string();
        (error.contains(&awaited) && error.contains("remove the address from join")).then_some(())
    });

    let _third = hosts.open(3, &config).unwrap();
    assert_eq!(first.read("a", "").wait().unwrap(), "old");
}

#[test]
fn the_last_member_does_not_wait_for_the_nodes_that_it_has_removed() {
    let hosts = Hosts::new();
    let config = hosts.joining(&[1, 2, 3]);
    let nodes = hosts.grow(&config);

    nodes[0].set_replicas(1).wait().unwrap();
    [2, 3].into_iter().for_each(|id| nodes[0].remove_node(NodeId(id)).wait().unwrap());
    settled(&nodes[0], "one node", |status| status.nodes.len() == 1);
    identity(&nodes[0]);
    nodes.into_iter().for_each(|node| node.shutdown().unwrap());

    // Each start stores the head again.
    for config in [config.clone(), hosts.listing(&[1, 2, 3]), config] {
        let last = hosts.open(1, &config).unwrap();
        assert_eq!(last.read("a", "").wait().unwrap(), "old+new");

        identity(&last);
        last.shutdown().unwrap();
    }
}

#[test]
fn an_old_copy_does_not_serve_a_partition_of_which_it_was_the_only_voter() {
    let simulation = Simulation::default();
    let mut config = config(3, "");
    config.replicas = 1;

    let (nodes, stores) = simulation.open_all(3, &config);
    nodes[0].propose_exactly_once("a", "old").wait_on(&simulation).unwrap();
    simulation.settled(&nodes[0], "one copy", |status| replicas_on(status, 1) == 1);
    let (old_log, old_store) = (simulation.copy_log(1), stores[0].copy());

    // The current directories serve after a restart.
    simulation.kill(1);
    let first = simulation.open(1, &config, &stores[0]);
    assert_eq!(first.read("a", "").wait_on(&simulation).unwrap(), "old");

    first.set_replicas(3).wait_on(&simulation).unwrap();
    simulation.settled(&first, "three copies", |status| replicas_on(status, 2) + replicas_on(status, 3) == 2);
    first.propose_exactly_once("a", "+new").wait_on(&simulation).unwrap();
    (1..=3).for_each(|id| simulation.kill(id));

    simulation.replace_log(1, old_log);
    let copy = simulation.open(1, &config, &old_store);
    let requests = copy.with_timeout(Duration::from_secs(5));
    assert!(requests.read("a", "").wait_on(&simulation).is_err());
    assert!(requests.propose("a", "+lost").wait_on(&simulation).is_err());

    let _peers = [2, 3].map(|id| simulation.open(id, &config, &stores[id as usize - 1]));
    simulation.run_for(Duration::from_secs(5));
    assert_eq!(copy.read("a", "").wait_on(&simulation).unwrap(), "old+new");

    // The cluster moves the outdated replica to a spare node.
    let _spare = simulation.open(4, &config, &MemoryStore::default());
    copy.add_node(spec(4)).wait_on(&simulation).unwrap();
    copy.change_settings(|settings| settings.down_after = Duration::from_secs(5)).wait_on(&simulation).unwrap();
    simulation.settled(&copy, "the repair", |status| replicas_on(status, 1) == 0 && replicas_on(status, 4) == 1);
}

#[test]
fn an_old_copy_does_not_serve_a_partition_of_which_only_its_log_makes_it_the_only_voter() {
    let simulation = Simulation::default();
    let config = config(3, "");

    let (nodes, stores) = simulation.open_all(3, &config);
    nodes[0].propose_exactly_once("a", "old").wait_on(&simulation).unwrap();
    simulation.settled(&nodes[0], "the start", |_| true);
    let old_stores: Vec<_> = stores.iter().map(MemoryStore::copy).collect();

    nodes[0].set_replicas(1).wait_on(&simulation).unwrap();
    let status = simulation.settled(&nodes[0], "one copy", |status| status.partitions[0].members.members().len() == 1);
    let last = status.partitions[0].members.members()[0].node.0;
    let old_log = simulation.copy_log(last);

    nodes[0].propose_exactly_once("a", "+new").wait_on(&simulation).unwrap();
    (1..=3).for_each(|id| simulation.kill(id));

    simulation.replace_log(last, old_log);
    let copy = simulation.open(last, &config, &old_stores[last as usize - 1]);
    assert!(copy.with_timeout(Duration::from_secs(5)).read("a", "").wait_on(&simulation).is_err());
}

const IS_CHILD: &str = "RAFTYARD_CHILD_GROWS";
const GROWN: &str = "the cluster has grown";

#[test]
fn the_growth_of_a_cluster_logs_no_error_but_a_wrong_address_does() {
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args(["old_copies::child_process", "--exact", "--ignored", "--nocapture"]).env(IS_CHILD, "1");

    let output = child.output().unwrap();
    let log = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{log}");

    let (growth, mistake) = log.split_once(GROWN).unwrap();
    let placeholders = ((1_u64 << 62) / 1000).to_string();
    assert!(!growth.contains("ERROR") && !log.contains(&placeholders), "{log}");
    assert!(mistake.lines().any(|line| line.contains("ERROR") && line.contains("node 9 refuses")), "{log}");
}

#[test]
#[ignore = "entry point of a child process"]
fn child_process() {
    if std::env::var_os(IS_CHILD).is_none() {
        return;
    }
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_max_level(tracing::Level::INFO).init();

    let hosts = Hosts::new();
    let nodes = hosts.grow(&hosts.joining(&[1, 2, 3]));
    eprintln!("{GROWN}");

    let _fourth = hosts.open(4, &hosts.joining(&[1])).unwrap();
    nodes[0].add_node(NodeSpec::new(NodeId(9), hosts.spec(4).address)).wait().unwrap();
    eventually("a problem", || nodes[0].status().wait().ok()?.nodes.pop()?.problem);
}
