//! Two histories of one group id never mix. The replica with the other history stops and reports the reason.

use crate::counter::{Counter, add, count_on, eventually, exported, members};
use raftyard::testing::TestCluster;
use raftyard::{BackupError, Configuration, GroupConfig, GroupId, Member, MemberChange};
use raftyard::{Node, NodeId, ReplicaId, SnapshotError};

const GROUP: GroupId = GroupId(1);

fn three_nodes(cluster: &TestCluster) -> [Node; 3] {
    [1, 2, 3].map(|node| cluster.open(NodeId(node), |_| Counter::default()))
}

/// Waits until the replica has stopped because it belongs to another history.
fn await_odd(node: &Node) {
    let reason = eventually(|| node.group(GROUP).status().wait().expect("it has the group").failure).reason;
    assert!(reason.contains("belongs to another history") && reason.contains("remove_group_anyway"), "{reason}");
    assert_eq!(node.unhealthy_groups().wait().expect("it runs").len(), 1);
}

#[test]
fn lone_importing_member_is_stopped_and_stays_stopped_after_a_restart() {
    let (cluster, (_dir, file)) = (TestCluster::new(3), exported(100));
    let [first, second, third] = three_nodes(&cluster);
    let created = [second, third];
    created.iter().for_each(|node| node.create_group(members([1, 2, 3])).wait().expect("it is new"));
    add(&created, 1);
    first.import_group(members([1, 2, 3]), &file).wait().expect("it cannot know yet");
    await_odd(&first);
    assert_eq!(count_on(&created[0]), 1);
    cluster.lose_power(first);
    await_odd(&cluster.open(NodeId(1), |_| Counter::default()));
}

#[test]
fn a_member_that_creates_while_the_others_import_gets_the_imported_state() {
    let (cluster, (_dir, file)) = (TestCluster::new(3), exported(100));
    let nodes = three_nodes(&cluster);
    nodes[0].create_group(members([1, 2, 3])).wait().expect("it is new");
    nodes[1..].iter().for_each(|node| node.import_group(members([1, 2, 3]), &file).wait().expect("it is new"));
    add(&nodes, 1);
    assert_eq!(nodes.each_ref().map(count_on), [101; 3]);
}

#[test]
fn members_that_import_different_files_never_form_a_group() {
    let cluster = TestCluster::new(3);
    let nodes = three_nodes(&cluster);
    let files = [100, 200, 300].map(exported);
    for (node, (_, file)) in nodes.iter().zip(&files) {
        node.import_group(members([1, 2, 3]), file).wait().expect("it cannot know yet");
    }
    let status = |node: &Node| node.group(GROUP).status().wait().expect("it has the group");
    let failure = eventually(|| nodes.iter().find_map(|node| status(node).failure));
    assert!(failure.reason.contains("belongs to another history"), "{failure:?}");
    assert!(nodes.iter().all(|node| status(node).leader.is_none()));
}

#[test]
fn a_second_file_with_the_same_position_is_rejected() {
    let (cluster, (_first, first), (_second, second)) = (TestCluster::new(3), exported(100), exported(200));
    let [node, _, _] = &three_nodes(&cluster);
    node.import_group(members([1, 2, 3]), &first).wait().expect("it is new");
    node.import_group(members([1, 2, 3]), &first).wait().expect("the same import may be repeated");
    let other = node.import_group(members([1, 2, 3]), &second).wait();
    assert!(matches!(other, Err(BackupError::Snapshot(SnapshotError::HasState))), "{other:?}");
}

#[test]
fn a_backup_that_is_restored_node_by_node_ends_up_on_all_nodes() {
    let (cluster, (_dir, file)) = (TestCluster::new(3), exported(10));
    let nodes = three_nodes(&cluster);
    nodes.iter().for_each(|node| node.create_group(members([1, 2, 3])).wait().expect("it is new"));
    add(&nodes, 20);
    for (index, node) in nodes.iter().enumerate() {
        node.remove_group_anyway(GROUP).wait().expect("it has the group");
        // The import takes many heartbeats, during which the old group has a leader.
        node.limit_snapshots(if index == 0 { Counter::SNAPSHOT_BYTES as u64 / 2 } else { u64::from(u32::MAX) });
        node.import_group(members([11, 12, 13]), &file).wait().expect("it is imported");
    }
    assert_eq!(nodes.each_ref().map(count_on), [10; 3]);
}

#[test]
fn a_replica_left_over_from_an_earlier_group_is_stopped() {
    let cluster = TestCluster::new(3);
    let nodes = three_nodes(&cluster);
    nodes.iter().for_each(|node| node.create_group(members([1, 2, 3])).wait().expect("it is new"));
    add(&nodes, 5);
    assert_eq!(count_on(&nodes[2]), 5);
    cluster.cut_off(NodeId(3), true);
    nodes[..2].iter().for_each(|node| node.remove_group_anyway(GROUP).wait().expect("it has the group"));
    nodes[..2].iter().for_each(|node| node.create_group(members([11, 12, 3])).wait().expect("it is new"));
    add(&nodes[..2], 7);
    cluster.cut_off(NodeId(3), false);
    await_odd(&nodes[2]);
    assert_eq!(count_on(&nodes[0]), 7);
}

#[test]
fn a_joined_replica_keeps_the_identity_that_it_adopted() {
    let cluster = TestCluster::new(3);
    let [first, second, third] = three_nodes(&cluster);
    let member = |id| Member { replica: ReplicaId(id), node: NodeId(id) };
    let lead_third = |node: &Node, commands| {
        let configuration = Configuration::new(vec![member(node.id().0)]).expect("one member");
        let config = GroupConfig { group: GROUP, configuration, preferred_leader: None };
        node.create_group(config).wait().expect("it is new");
        add(std::slice::from_ref(node), commands);
        let change = node.group(GROUP).change_membership(vec![MemberChange::AddLearner(member(3))], "");
        change.wait().expect("it leads");
    };
    third.join_group(GROUP, ReplicaId(3)).wait().expect("it is new");
    lead_third(&first, 5);
    assert_eq!(count_on(&third), 5);
    drop(first);
    cluster.lose_power(third);
    let third = cluster.open(NodeId(3), |_| Counter::default());
    lead_third(&second, 7);
    await_odd(&third);
}

#[test]
fn a_member_that_is_created_with_the_current_members_still_catches_up() {
    let cluster = TestCluster::new(3);
    let nodes = three_nodes(&cluster);
    let member = |id| Member { replica: ReplicaId(id), node: NodeId(id) };
    let configuration = Configuration::new(vec![member(1), member(2)]).expect("two members");
    let two = GroupConfig { configuration, ..members([1, 2, 3]) };
    nodes[..2].iter().for_each(|node| node.create_group(two.clone()).wait().expect("it is new"));
    add(&nodes[..2], 3);
    nodes[2].create_group(members([1, 2, 3])).wait().expect("it is new");
    let change = |node: &Node| node.group(GROUP).change_membership(vec![MemberChange::AddVoter(member(3))], "");
    eventually(|| nodes[..2].iter().find_map(|node| change(node).wait().ok()));
    assert_eq!(count_on(&nodes[2]), 3);
}
