//! Splits and merges without a catalog.

use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{PartitionConfig, PartitionedNode, Rejection};
use raftyard_node::testing::TestCluster;
use raftyard_node::{GroupId, NodeId};
use raftyard_testkit::{eventually, wait_until};
use std::time::Duration;

#[test]
fn partitions_split_and_merge_and_an_aborted_merge_leaves_both_serving() {
    let (network, mut config) = (TestCluster::new(3), PartitionConfig::default());
    config.merge_timeout = Duration::from_millis(500);
    let first = network.group_of_all(GroupId(2));
    let nodes = [1, 2, 3].map(|id| {
        PartitionedNode::open(network.builder(NodeId(id)), config.clone(), &first, MemoryStore::default()).unwrap()
    });
    nodes[0].propose_exactly_once("z", "1").wait().unwrap();
    let all = nodes[1].route(b"z").unwrap();
    for id in [0, 1, 2].map(GroupId) {
        assert_eq!(nodes[1].split(&all, "m", id).wait(), Err(Rejection::GroupExists(id).into()));
    }
    let (left, right) = nodes[1].split(&all, "m", GroupId(3)).wait().unwrap();
    wait_until("all nodes have the child", || {
        nodes.iter().all(|node| node.node().group(GroupId(3)).status().wait().is_ok())
    });

    network.cut_off(NodeId(3), true);
    assert_eq!(nodes[0].merge(&left, &right).wait(), Err(Rejection::Aborted.into()));
    assert_eq!(nodes[0].propose_exactly_once("z", "2").wait().unwrap(), "12");
    network.cut_off(NodeId(3), false);
    let merged = eventually("a merge", || nodes[0].merge(&nodes[0].route(b"a")?, &nodes[0].route(b"z")?).wait().ok());
    assert_eq!(merged.range(), all.range());
    assert_eq!(nodes[2].read("z", "").wait().unwrap(), "12");
    wait_until("the source is removed", || {
        nodes.iter().all(|node| node.node().group(GroupId(3)).status().wait().is_err())
    });
    assert_eq!(nodes[0].split(&merged, "m", GroupId(3)).wait(), Err(Rejection::GroupExists(GroupId(3)).into()));
}

#[test]
fn an_empty_store_gets_the_first_partition_only_if_the_node_may_bootstrap() {
    for may_bootstrap in [true, false] {
        let (network, mut config) = (TestCluster::new(1), PartitionConfig::default());
        config.may_bootstrap = may_bootstrap;
        let first = network.group_of_all(GroupId(2));
        let node = PartitionedNode::open(network.builder(NodeId(1)), config, &first, MemoryStore::default()).unwrap();
        assert_eq!(node.route(b"a").is_some(), may_bootstrap);
    }
}
