//! Replicas whose id differs from the id that their group has for their node.

use crate::{config, open, open_all, replicas_on, route, settled};
use raftyard_cluster::PartitionedNode;
use raftyard_cluster::testing::MemoryStore;
use raftyard_node::testing::TestCluster;
use raftyard_node::{GroupId, Node, NodeId, ReplicaId};
use raftyard_testkit::wait_until;

/// The state after a node has replaced a lost replica, if the partition has moved away before it has added the replacement.
#[test]
fn a_replica_that_its_group_never_added_is_deleted_with_its_data() {
    let (network, config) = (TestCluster::new(4), config(4, ""));
    let (mut nodes, stores) = open_all(&network, 4, &config);
    nodes[0].propose_exactly_once("a", "x").wait().unwrap();
    let group = route(&nodes[0], "a").group();
    wait_until("node 3 has the data", || !stores[2].pairs().is_empty());
    nodes.remove(2).shutdown().unwrap();
    wait_until("node 3 is silent", || nodes[0].status().wait().is_ok_and(|status| !status.nodes[2].is_alive));
    nodes[0].drain_node(NodeId(3)).wait().unwrap();
    let status = settled(&nodes[0], "the partition has left node 3", |status| replicas_on(status, 3) == 0);

    // Another store is opened meanwhile, so that the node's own store keeps its data, as it does in a replacement.
    let replacement = ReplicaId(status.partitions[0].members.highest_replica().0 + 1);
    let (builder, unrelated) = (network.builder(NodeId(3)), TestCluster::new(1).group_of_all(GroupId(99)));
    let node = Node::open_partitions(builder, config.partitions.clone(), &unrelated, MemoryStore::default()).unwrap();
    node.remove_group_anyway(group).wait().unwrap();
    node.join_group(group, replacement).wait().unwrap();
    node.shutdown().unwrap();

    let returned = open(&network, 3, &config, &stores[2]);
    wait_until("node 3 has deleted its data", || stores[2].pairs().is_empty());
    wait_until("node 3 has removed its replica", || returned.node().group(group).status().wait().is_err());

    // The id of the deleted replica does not prevent the node from hosting the partition again.
    returned.activate_node(NodeId(3)).wait().unwrap();
    returned.drain_node(NodeId(2)).wait().unwrap();
    settled(&returned, "the partition has returned to node 3", |status| replicas_on(status, 2) == 0);
    wait_until("node 3 has the data again", || !stores[2].pairs().is_empty());
}

#[test]
fn a_member_whose_replica_was_removed_is_replaced() {
    let (nodes, stores) = open_all(&TestCluster::new(3), 3, &config(3, ""));
    nodes[0].propose_exactly_once("a", "x").wait().unwrap();
    let status = settled(&nodes[0], "the cluster has started", |_| true);
    let (group, removed) = (status.partitions[0].descriptor.group(), status.partitions[0].members.member_on(NodeId(3)));
    wait_until("node 3 has the data", || !stores[2].pairs().is_empty());
    nodes[2].node().remove_group_anyway(group).wait().unwrap();
    settled(&nodes[0], "node 3 has a new voter", |status| status.partitions[0].members.member_on(NodeId(3)) != removed);
    wait_until("node 3 has the data again", || !stores[2].pairs().is_empty());
    settled(&nodes[0], "no replica is missing", |status| status.nodes[2].replicas_missing == 0);
}
