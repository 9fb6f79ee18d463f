//! Starting, adding, draining, removing and losing nodes.

use crate::simulated::{Driver, Simulation, WaitOn};
use crate::{config, open, open_all, replicas_on, route, settled, spec};
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{Cluster, ClusterConfig, ClusterStatus, NodeSpec, NodeState, Rejection, RequestError};
use raftyard_node::NodeId;
use raftyard_node::errors::Cause;
use raftyard_node::testing::TestCluster;
use raftyard_testkit::wait_until;
use std::time::Duration;

#[test]
fn a_new_node_gets_its_share_and_a_removed_node_keeps_nothing() {
    let (nodes, stores) = open_all(&TestCluster::new(4), 4, &config(3, "bcdefgh"));
    ('a'..='h').for_each(|key| drop(nodes[0].propose_exactly_once(key.to_string(), "x").wait().unwrap()));
    assert_eq!(nodes[0].remove_node(NodeId(1)).wait(), Err(Rejection::TooFewNodes { nodes: 2, replicas: 3 }.into()));
    assert_eq!(nodes[0].drain_node(NodeId(4)).wait(), Err(Rejection::UnknownNode(NodeId(4)).into()));
    assert_eq!(
        nodes[0].add_node(NodeSpec::new(NodeId(4), spec(2).address)).wait(),
        Err(Rejection::AddressInUse(NodeId(2)).into())
    );
    nodes[0].add_node(spec(4)).wait().unwrap();
    settled(&nodes[3], "node 4 has its share", |status| replicas_on(status, 4) >= 5);

    nodes[3].drain_node(NodeId(1)).wait().unwrap();
    settled(&nodes[3], "node 1 is drained", |status| replicas_on(status, 1) == 0);
    wait_until("node 1 has deleted its data", || stores[0].pairs().is_empty());
    assert_eq!(nodes[0].read("h", "").wait().unwrap(), "x", "a node without replicas routes requests");
    nodes[3].remove_node(NodeId(1)).wait().unwrap();
    settled(&nodes[3], "node 1 is removed", |status| status.nodes.len() == 3);
    assert_eq!(nodes[3].add_node(spec(1)).wait(), Err(Rejection::NodeExists(NodeId(1)).into()));
    assert!(stores[1..].iter().all(|store| store.pairs().len() == 8));
}

#[test]
fn a_removed_node_sends_its_clients_to_another_node() {
    let simulation = Simulation::default();
    let config = config(4, "");
    let (nodes, stores) = simulation.open_all(4, &config);
    simulation.settled(&nodes[3], "the cluster has started", |_| true);

    nodes[0].remove_node(NodeId(4)).wait_on(&simulation).unwrap();
    let is_removed =
        |error| matches!(error, Some(RequestError::Failed(problem)) if problem.to_string().contains("was removed"));
    simulation.wait_until("node 4 knows of its removal", || is_removed(nodes[3].status().wait_on(&simulation).err()));
    assert!(is_removed(nodes[3].propose("a", "x").wait_on(&simulation).err()));
    assert_eq!(nodes[3].read("a", "").wait_on(&simulation).unwrap_err().root_cause(), Cause::NodeRemoved);

    // The node stores its removal in the background. After a restart, it needs no other node to know of it.
    simulation.run_for(config.partitions.poll_interval);
    simulation.kill(4);
    simulation.cut_off(4, true);

    let restarted = simulation.open(4, &config, &stores[3]);
    assert!(is_removed(restarted.read("a", "").wait_on(&simulation).err()));
}

#[test]
fn a_node_that_was_removed_while_it_was_down_names_that_possibility() {
    let (network, mut config) = (TestCluster::new(4), config(4, ""));
    let (mut nodes, stores) = open_all(&network, 4, &config);
    settled(&nodes[3], "the cluster has started", |_| true);
    nodes.remove(3).shutdown().unwrap();
    nodes[0].remove_node(NodeId(4)).wait().unwrap();
    settled(&nodes[0], "node 4 is removed", |status| status.nodes.len() == 3);
    // Node 4 reaches no node that could report the removal.
    network.cut_off(NodeId(4), true);
    config.partitions.request_timeout = Duration::from_millis(200);
    let removed = open(&network, 4, &config, &stores[3]);
    let has_advice = |error: RequestError| error.to_string().contains("has not been removed");
    assert!(has_advice(removed.status().wait().unwrap_err()));
    wait_until("a read has the advice too", || has_advice(removed.read("a", "").wait().unwrap_err()));
}

#[test]
fn the_status_counts_the_replicas_that_a_node_lacks() {
    // The only replica of the second partition is on node 2, so nothing can restore it.
    let (network, mut config) = (TestCluster::new(3), config(3, "hp"));
    config.replicas = 1;
    let (nodes, _) = open_all(&network, 3, &config);
    let missing = |status: &ClusterStatus| status.nodes.iter().map(|node| node.replicas_missing).collect::<Vec<_>>();
    nodes[0].propose_exactly_once("h", "x").wait().unwrap();
    settled(&nodes[0], "no replica is missing", |status| missing(status) == [0, 0, 0]);
    nodes[1].node().remove_group_anyway(route(&nodes[0], "h").group()).wait().unwrap();
    let lacks_replica = |status: ClusterStatus| missing(&status) == [0, 1, 0] && !status.is_settled;
    wait_until("node 2 lacks a replica", || nodes[0].status().wait().is_ok_and(lacks_replica));
}

#[test]
fn the_replicas_of_a_dead_node_are_replaced() {
    let (network, mut config) = (TestCluster::new(4), config(4, "hpt"));
    config.down_after = Duration::from_secs(2);
    let (mut nodes, stores) = open_all(&network, 4, &config);
    nodes[1].propose_exactly_once("a", "x").wait().unwrap();
    network.lose_power(nodes.remove(0).into_node());
    let status = settled(&nodes[0], "node 1 has no replicas", |status| replicas_on(status, 1) == 0);
    assert!(status.nodes[0].is_down && (2..=4).all(|node| replicas_on(&status, node) == 4));

    let returned = open(&network, 1, &config, &stores[0]);
    settled(&returned, "node 1 is used again", |status| !status.nodes[0].is_down && replicas_on(status, 1) > 0);
    assert_eq!(returned.read("a", "").wait().unwrap(), "x");
}

#[test]
fn a_merge_first_moves_the_partitions_to_the_same_nodes() {
    let mut config = config(2, "m");
    config.replicas = 1;
    let (nodes, _) = open_all(&TestCluster::new(2), 2, &config);
    nodes[0].propose_exactly_once("z", "x").wait().unwrap();
    assert!(nodes.iter().all(|node| node.local_partitions().len() == 1));
    let merged = nodes[1].merge(&route(&nodes[1], "a"), &route(&nodes[1], "z")).wait().unwrap();
    assert_eq!((nodes[0].local_partitions(), nodes[1].read("z", "").wait().unwrap()), (vec![merged], "x".into()));
    wait_until("node 2 has nothing left", || nodes[1].local_partitions().is_empty());
}

#[test]
fn invalid_settings_and_another_nodes_store_are_rejected() {
    let (network, store) = (TestCluster::new(2), MemoryStore::default());
    let error = |id, change: fn(&mut ClusterConfig)| {
        let mut config = config(2, "");
        change(&mut config);
        Cluster::open(network.builder(NodeId(id)), config, store.clone()).unwrap_err().to_string()
    };
    assert_eq!(error(1, |config| config.replicas = 0), "replicas must be from 1 to 16");
    assert!(error(1, |config| config.initial_nodes.clear()).starts_with("initial_nodes"));
    assert!(error(1, |config| config.initial_nodes[1].id = NodeId(1)).contains("distinct ids"));
    assert!(error(1, |config| config.initial_splits = vec!["b".into(), "a".into()]).contains("ascending"));
    assert!(error(1, |config| config.split_bytes = 1 << 20).contains("at most half of split_bytes"));
    assert!(error(1, |config| config.down_after = Duration::MAX).starts_with("down_after"));
    assert!(error(1, |config| config.down_after = config.partitions.poll_interval * 7).contains("poll_interval"));
    open(&network, 1, &config(1, ""), &store).shutdown().unwrap();
    assert!(error(2, |_| ()).contains("belongs to node 1"));
}

#[test]
fn the_first_node_bootstraps_again_after_losing_its_disk_only_if_it_may() {
    for may_bootstrap in [true, false] {
        let (network, mut config) = (TestCluster::new(1), config(1, ""));
        open(&network, 1, &config, &MemoryStore::default()).shutdown().unwrap();
        network.erase_disk(NodeId(1));
        config.partitions.may_bootstrap = may_bootstrap;
        if !may_bootstrap {
            config.partitions.request_timeout = Duration::from_secs(2);
        }
        let emptied = open(&network, 1, &config, &MemoryStore::default());
        assert_eq!(emptied.propose("a", "x").wait().is_ok(), may_bootstrap);
    }
}

#[test]
fn draining_a_leaving_node_does_not_cancel_its_removal() {
    // Node 2 has the only replica of a partition, so its removal cannot complete while it is down.
    let (network, mut config) = (TestCluster::new(3), config(3, "hp"));
    config.replicas = 1;
    let (mut nodes, _) = open_all(&network, 3, &config);
    settled(&nodes[0], "node 2 has a replica", |status| replicas_on(status, 2) > 0);
    nodes.remove(1).shutdown().unwrap();
    nodes[0].remove_node(NodeId(2)).wait().unwrap();
    nodes[0].drain_node(NodeId(2)).wait().unwrap();
    assert_eq!(nodes[0].status().wait().unwrap().nodes[1].state, NodeState::Leaving);
}

#[test]
fn partitions_serve_while_the_catalog_has_no_leader() {
    let simulation = Simulation::default();
    let mut config = config(5, "cfjmq");
    (config.replicas, config.partitions.request_timeout) = (1, Duration::from_secs(3));
    let (nodes, _) = simulation.open_all(5, &config);
    let status = simulation.settled(&nodes[3], "the cluster has started", |_| true);
    // These nodes host the catalog.
    (1..=3).for_each(|id| simulation.cut_off(id, true));
    assert!(nodes[3].status().wait_on(&simulation).is_err_and(|error| error.is_retryable()));
    for host in [NodeId(4), NodeId(5)] {
        let partition = status.partitions.iter().find(|partition| partition.wanted == [host]).unwrap();
        let key = &partition.descriptor.range().start;
        assert_eq!(nodes[3].propose_exactly_once(key.clone(), "served").wait_on(&simulation).unwrap(), "served");
        assert_eq!(nodes[3].read(key.clone(), "").wait_on(&simulation).unwrap(), "served");
    }
}
