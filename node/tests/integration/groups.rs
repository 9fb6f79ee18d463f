//! Locating a group that is no longer on this node.

use crate::cluster::{Cluster, GROUP, eventually};
use raftyard::{CoreId, GroupId, GroupLocation, MemberChange, NodeId, ReplicaId, Unavailable};

#[test]
fn locate_names_the_remaining_nodes_of_a_removed_group() {
    let mut cluster = Cluster::with_two_cores(3);
    cluster.create(3);
    let node = &cluster.nodes[&NodeId(3)];
    let group = node.group(GROUP);
    let to = CoreId((node.core_of(GROUP).0 + 1) % node.cores());
    node.move_group(GROUP, to).wait().expect("it moves");
    let here = group.locate().wait();
    assert!(matches!(here, Ok(GroupLocation::Here { core, .. }) if core == to), "{here:?}");
    let change =
        || cluster.group(cluster.leader()).change_membership(vec![MemberChange::Remove(ReplicaId(3))], "").wait();
    eventually("a change of members", || change().ok());
    eventually("removal", || node.remove_group(GROUP).wait().ok());
    assert_eq!(group.status().wait(), Err(Unavailable::NoSuchGroup));
    let gone = group.locate().wait();
    let others = |nodes: &[NodeId]| nodes == [NodeId(1), NodeId(2)];
    assert!(
        matches!(&gone, Ok(GroupLocation::Removed { replica: ReplicaId(3), nodes, .. }) if others(nodes)),
        "{gone:?}"
    );
    assert_eq!(node.group(GroupId(99)).locate().wait(), Ok(GroupLocation::Unknown));

    cluster.nodes.remove(&NodeId(3)).expect("it runs").shutdown().expect("no core was lost");
    cluster.open(NodeId(3));
    let later = cluster.group(3).locate().wait();
    assert!(matches!(&later, Ok(GroupLocation::Removed { nodes, .. }) if nodes.is_empty()), "{later:?}");
}
