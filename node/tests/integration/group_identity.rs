//! Two histories of one group id never mix. The replica with the other history stops and reports the reason.

use crate::support::counter::{Counter, add, count_on, exported, members};
use crate::support::durable_sum::{DurableSum, create_on, group_with, holds_soon, open_nodes, status, write_command};
use raftyard::errors::{BackupError, ControlError};
use raftyard::requests::MemberChange;
use raftyard::testing::TestCluster;
use raftyard::{Configuration, GroupConfig, GroupId, Member, Node, NodeId, ReadMode, ReplicaId};
use raftyard_testkit::cluster::{group_config, member};
use raftyard_testkit::eventually;

const GROUP: GroupId = GroupId(1);

fn three_nodes(cluster: &TestCluster) -> [Node; 3] {
    [1, 2, 3].map(|node| cluster.open(NodeId(node), |_| Counter::default()))
}

/// Waits until the replica has stopped because it belongs to another history.
fn wait_for_history_mismatch(node: &Node) {
    let reason = eventually("the failure of the replica", || {
        node.group(GROUP).status().wait().expect("the group exists").failure
    })
    .reason;
    assert!(reason.contains("belongs to another history") && reason.contains("remove_group_anyway"), "{reason}");
    assert_eq!(node.unhealthy_groups().wait().expect("the node is running").len(), 1);
}

#[test]
fn lone_importing_member_is_stopped_and_stays_stopped_after_a_restart() {
    let (cluster, (_dir, file)) = (TestCluster::new(3), exported(100));
    let [first, second, third] = three_nodes(&cluster);
    let created = [second, third];
    created.iter().for_each(|node| node.create_group(members([1, 2, 3])).wait().expect("the group is new"));
    add(&created, 1);
    first.import_group(members([1, 2, 3]), &file).wait().expect("the node has not contacted its peers yet");
    wait_for_history_mismatch(&first);
    assert_eq!(count_on(&created[0]), 1);
    cluster.lose_power(first);
    wait_for_history_mismatch(&cluster.open(NodeId(1), |_| Counter::default()));
}

#[test]
fn a_member_that_creates_while_the_others_import_gets_the_imported_state() {
    let (cluster, (_dir, file)) = (TestCluster::new(3), exported(100));
    let nodes = three_nodes(&cluster);
    nodes[0].create_group(members([1, 2, 3])).wait().expect("the group is new");
    nodes[1..].iter().for_each(|node| node.import_group(members([1, 2, 3]), &file).wait().expect("the group is new"));
    add(&nodes, 1);
    assert_eq!(nodes.each_ref().map(count_on), [101; 3]);
}

#[test]
fn members_that_import_different_files_never_form_a_group() {
    let cluster = TestCluster::new(3);
    let nodes = three_nodes(&cluster);
    let files = [100, 200, 300].map(exported);
    for (node, (_, file)) in nodes.iter().zip(&files) {
        node.import_group(members([1, 2, 3]), file).wait().expect("the node has not contacted its peers yet");
    }

    let failure = eventually("the failure of the replica", || nodes.iter().find_map(|node| status(node).failure));
    assert!(failure.reason.contains("belongs to another history"), "{failure:?}");
    assert!(nodes.iter().all(|node| status(node).leader.is_none()));
}

#[test]
fn a_second_file_with_the_same_position_is_rejected() {
    let (cluster, (_first, first), (_second, second)) = (TestCluster::new(3), exported(100), exported(200));
    let [node, _, _] = &three_nodes(&cluster);
    node.import_group(members([1, 2, 3]), &first).wait().expect("the group is new");
    node.import_group(members([1, 2, 3]), &first).wait().expect("the same import may be repeated");
    let other = node.import_group(members([1, 2, 3]), &second).wait();
    assert!(matches!(other, Err(BackupError::Snapshot(ControlError::HasState))), "{other:?}");
}

#[test]
fn a_backup_that_is_restored_node_by_node_ends_up_on_all_nodes() {
    let (cluster, (_dir, file)) = (TestCluster::new(3), exported(10));
    let nodes = three_nodes(&cluster);
    nodes.iter().for_each(|node| node.create_group(members([1, 2, 3])).wait().expect("the group is new"));
    add(&nodes, 20);
    for (index, node) in nodes.iter().enumerate() {
        node.remove_group_anyway(GROUP).wait().expect("the group exists");
        // The import takes many heartbeats, during which the old group has a leader.
        node.limit_snapshots(if index == 0 { Counter::SNAPSHOT_BYTES as u64 / 2 } else { u64::from(u32::MAX) });
        node.import_group(members([11, 12, 13]), &file).wait().expect("the import succeeds");
    }
    assert_eq!(nodes.each_ref().map(count_on), [10; 3]);
}

#[test]
fn a_replica_left_over_from_an_earlier_group_is_stopped() {
    let cluster = TestCluster::new(3);
    let nodes = three_nodes(&cluster);
    nodes.iter().for_each(|node| node.create_group(members([1, 2, 3])).wait().expect("the group is new"));
    add(&nodes, 5);
    assert_eq!(count_on(&nodes[2]), 5);
    cluster.cut_off(NodeId(3), true);
    nodes[..2].iter().for_each(|node| node.remove_group_anyway(GROUP).wait().expect("the group exists"));
    nodes[..2].iter().for_each(|node| node.create_group(members([11, 12, 3])).wait().expect("the group is new"));
    add(&nodes[..2], 7);
    cluster.cut_off(NodeId(3), false);
    wait_for_history_mismatch(&nodes[2]);
    assert_eq!(count_on(&nodes[0]), 7);
}

#[test]
fn a_joined_replica_keeps_the_identity_that_it_adopted() {
    let cluster = TestCluster::new(3);
    let [first, second, third] = three_nodes(&cluster);
    let lead_third = |node: &Node, commands| {
        node.create_group(group_config(GROUP, &[node.id().0], &[])).wait().expect("the group is new");
        add(std::slice::from_ref(node), commands);
        let change = node.group(GROUP).change_membership(vec![MemberChange::AddLearner(member(3))], "");
        change.wait().expect("the node is the leader");
    };
    third.join_group(GROUP, ReplicaId(3)).wait().expect("the group is new");
    lead_third(&first, 5);
    assert_eq!(count_on(&third), 5);
    drop(first);
    cluster.lose_power(third);
    let third = cluster.open(NodeId(3), |_| Counter::default());
    lead_third(&second, 7);
    wait_for_history_mismatch(&third);
}

#[test]
fn a_member_that_is_created_with_the_current_members_still_catches_up() {
    let cluster = TestCluster::new(3);
    let nodes = three_nodes(&cluster);
    let two = group_config(GROUP, &[1, 2], &[]);
    nodes[..2].iter().for_each(|node| node.create_group(two.clone()).wait().expect("the group is new"));
    add(&nodes[..2], 3);
    nodes[2].create_group(members([1, 2, 3])).wait().expect("the group is new");
    let change = |node: &Node| node.group(GROUP).change_membership(vec![MemberChange::AddVoter(member(3))], "");
    eventually("the membership change", || nodes[..2].iter().find_map(|node| change(node).wait().ok()));
    assert_eq!(count_on(&nodes[2]), 3);
}

/// Asserts that a replica is stopped, or that all linearizable reads become equal.
#[track_caller]
fn assert_equal_or_stopped(nodes: &[Node]) {
    let mut reads = Vec::new();
    let settled = holds_soon(|| {
        let read = |node: &Node| node.group(GROUP).read(ReadMode::Follower, "").wait().ok().map(|read| read.response);
        reads = nodes.iter().map(read).collect();
        let failed = |node: &Node| node.group(GROUP).status().wait().is_ok_and(|status| status.failure.is_some());
        nodes.iter().any(failed) || reads.iter().all(|read| read.is_some() && *read == reads[0])
    });
    let unhealthy: Vec<_> =
        nodes.iter().map(|node| node.health().wait().expect("the node is running").unhealthy).collect();
    assert!(settled, "reads: {reads:?}, health: {unhealthy:?}");
}

#[test]
fn members_that_disagree_about_the_initial_voters_do_not_mix() {
    let (cluster, disks) = (TestCluster::new(3), <[DurableSum; 3]>::default());
    let nodes = open_nodes(&cluster, &disks, 0);
    cluster.cut_off(NodeId(1), true);
    create_on(&nodes[..1], &group_with(&[1], &[2, 3]));
    create_on(&nodes[1..], &GroupConfig { preferred_leader: Some(NodeId(2)), ..group_with(&[1, 2, 3], &[]) });
    write_command(&nodes[..1], "a long command");
    write_command(&nodes[1..], "x");
    cluster.cut_off(NodeId(1), false);
    assert_equal_or_stopped(&nodes);
}

#[test]
fn removing_and_reimporting_repairs_members_that_imported_different_files() {
    let cluster = TestCluster::new(2);
    let nodes = [1, 2].map(|node| cluster.open(NodeId(node), |_| Counter::default()));
    let files = [100, 200].map(exported);
    for (node, (_, file)) in nodes.iter().zip(&files) {
        node.import_group(group_with(&[1, 2], &[]), file).wait().expect("the node has not contacted its peers yet");
    }
    let failure = eventually("the failure of the replica", || nodes.iter().find_map(|node| status(node).failure));
    assert!(failure.reason.contains("remove the group on all nodes"), "{failure:?}");
    let again = [1, 2].map(|node| Member { replica: ReplicaId(10 + node), node: NodeId(node) });
    let again =
        GroupConfig { configuration: Configuration::new(again.into()).expect("two members"), ..members([1, 2, 3]) };
    for node in &nodes {
        node.remove_group_anyway(GROUP).wait().expect("the group exists");
        node.import_group(again.clone(), &files[0].1).wait().expect("the group is new");
    }
    assert_eq!(nodes.each_ref().map(count_on), [100; 2]);
}

#[test]
fn a_leftover_learner_is_stopped() {
    let cluster = TestCluster::new(2);
    let nodes = [1, 2].map(|node| cluster.open(NodeId(node), |_| Counter::default()));
    create_on(&nodes, &group_with(&[1], &[2]));
    add(&nodes, 5);
    assert_eq!(count_on(&nodes[1]), 5);
    nodes[0].remove_group_anyway(GROUP).wait().expect("the group exists");
    let voter = Member { replica: ReplicaId(11), node: NodeId(1) };
    let configuration = Configuration::with_learners(vec![voter], vec![member(2)]).expect("distinct members");
    create_on(&nodes[..1], &GroupConfig { configuration, ..members([1, 2, 3]) });
    add(&nodes[..1], 7);
    assert!(holds_soon(|| status(&nodes[1]).failure.is_some()), "{:?}", status(&nodes[1]));
}
