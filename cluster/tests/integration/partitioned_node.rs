//! Splits and merges without a catalog.

use raftyard_cluster::testing::{Journal, MemoryStore};
use raftyard_cluster::{OperationError, PartitionConfig, PartitionedNode, Rejection, RequestError};
use raftyard_node::requests::MemberChange;
use raftyard_node::testing::TestCluster;
use raftyard_node::{GroupId, Node, NodeId, ReplicaId};
use raftyard_testkit::{eventually, wait_until};
use std::time::Duration;

#[test]
fn partitions_split_and_merge_and_an_aborted_merge_leaves_both_serving() {
    let (network, mut config) = (TestCluster::new(3), PartitionConfig::default());
    config.merge_timeout = Duration::from_millis(500);
    let first = network.group_of_all(GroupId(2));
    let nodes = [1, 2, 3].map(|id| {
        Node::open_partitions(network.builder(NodeId(id)), config.clone(), &first, MemoryStore::default()).unwrap()
    });
    nodes[0].propose_exactly_once("z", "1").wait().unwrap();
    let all = nodes[1].route(b"z").unwrap();
    for id in [0, 1, 2].map(GroupId) {
        assert_eq!(nodes[1].split(&all, "m", id).wait(), Err(Rejection::GroupExists(id).into()));
    }
    let (left, right) = nodes[1].split(&all, "m", GroupId(3)).wait().unwrap();
    wait_until("all nodes have the child", || nodes.iter().all(|node| node.group(GroupId(3)).status().wait().is_ok()));

    network.cut_off(NodeId(3), true);
    assert_eq!(nodes[0].merge(&left, &right).wait(), Err(Rejection::Aborted.into()));
    assert_eq!(nodes[0].propose_exactly_once("z", "2").wait().unwrap(), "12");
    network.cut_off(NodeId(3), false);
    let merged = eventually("a merge", || nodes[0].merge(&nodes[0].route(b"a")?, &nodes[0].route(b"z")?).wait().ok());
    assert_eq!(merged.range(), all.range());
    assert_eq!(nodes[2].read("z", "").wait().unwrap(), "12");
    wait_until("the source is removed", || nodes.iter().all(|node| node.group(GroupId(3)).status().wait().is_err()));
    assert_eq!(nodes[0].split(&merged, "m", GroupId(3)).wait(), Err(Rejection::GroupExists(GroupId(3)).into()));
}

#[test]
fn an_empty_store_gets_the_first_partition_only_if_the_node_may_bootstrap() {
    for may_bootstrap in [true, false] {
        let (network, mut config) = (TestCluster::new(1), PartitionConfig::default());
        config.may_bootstrap = may_bootstrap;
        let first = network.group_of_all(GroupId(2));
        let node = Node::open_partitions(network.builder(NodeId(1)), config, &first, MemoryStore::default()).unwrap();
        assert_eq!(node.route(b"a").is_some(), may_bootstrap);
    }
}

#[test]
fn the_node_of_a_cluster_and_a_node_without_partitions_reject_splits_and_merges() {
    let cluster = crate::open(&TestCluster::new(1), 1, &crate::config(1, "m"), &MemoryStore::default());
    // This handle has the same cores, but no partitions.
    let plain = cluster.node().detached();
    let [left, right] = ["a", "z"].map(|key| crate::route(&cluster, key));
    for (node, remedy) in [(cluster.node(), "Cluster::split"), (&plain, "Node::open_partitions")] {
        for error in [node.split(&left, "f", GroupId(99)).wait().err(), node.merge(&left, &right).wait().err()] {
            assert!(
                matches!(error, Some(OperationError::Request(RequestError::Failed(problem))) if problem.to_string().contains(remedy))
            );
        }
    }
    assert_eq!(cluster.local_partitions(), [left, right]);
    assert_eq!((plain.route(b"a"), plain.local_partitions()), (None, Vec::new()));
}

#[test]
fn every_way_to_stop_a_node_syncs_its_store_except_a_power_failure() {
    let unsynced_after = |stop: fn(&TestCluster, Node)| {
        let (network, journal) = (TestCluster::new(1), Journal::default());
        let (first, store) = (network.group_of_all(GroupId(2)), journal.recover(MemoryStore::default()).unwrap());
        let node =
            Node::open_partitions(network.builder(NodeId(1)), PartitionConfig::default(), &first, store).unwrap();
        node.propose("a", "1").wait().unwrap();
        stop(&network, node);
        journal.unsynced()
    };
    assert_eq!(unsynced_after(|_, node| node.shutdown().unwrap()), 0);
    assert_eq!(unsynced_after(|_, node| node.begin_shutdown().wait().unwrap()), 0);
    assert_eq!(unsynced_after(|_, node| drop(node)), 0);
    assert!(unsynced_after(TestCluster::lose_power) > 0);
}

#[test]
fn a_stale_split_refreshes_the_route() {
    let network = TestCluster::new(2);
    let first = network.group_of_all(GroupId(2));
    let nodes = [1, 2].map(|id| {
        Node::open_partitions(network.builder(NodeId(id)), PartitionConfig::default(), &first, MemoryStore::default())
            .unwrap()
    });
    let all = nodes[1].route(b"f").unwrap();
    wait_until("node 2 has left", || {
        for node in &nodes {
            let _ = node.group(first.group).change_membership(vec![MemberChange::Remove(ReplicaId(2))], "").wait();
        }
        let status = nodes[0].group(first.group).status().wait();
        status.is_ok_and(|status| status.leader == Some(NodeId(1)) && status.configuration.members().len() == 1)
    });
    let _ = nodes[1].remove_group_anyway(first.group).wait();
    let (left, _) = nodes[0].split(&all, "m", GroupId(3)).wait().unwrap();
    assert_eq!(nodes[1].split(&all, "f", GroupId(4)).wait(), Err(Rejection::Stale(first.group).into()));
    assert_eq!(nodes[1].route(b"f"), Some(left));
}

#[test]
fn a_split_that_meets_a_full_mailbox_is_retryable() {
    let network = TestCluster::new(1);
    let (builder, first) = (network.builder(NodeId(1)).mailbox_max(1), network.group_of_all(GroupId(2)));
    let node = Node::open_partitions(builder, PartitionConfig::default(), &first, MemoryStore::default()).unwrap();
    let all = node.route(b"").unwrap();
    let error = eventually("a full mailbox", || {
        // If the mailbox has room, the split is rejected for its id.
        let split = node.split(&all, "m", first.group);
        (0..8).for_each(|_| drop(node.group(first.group).status()));
        split.wait().err().filter(|error| !matches!(error, OperationError::Rejected(_)))
    });
    assert!(error.is_retryable(), "{error}");
}
