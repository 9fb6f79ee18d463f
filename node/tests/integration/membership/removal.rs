//! Replicas report their removal from a group, and requests that cannot succeed fail immediately.

use crate::support::counter::{Counter, add, count_on, members};
use crate::support::durable_sum::{
    DurableSum, change_members, create_on, group_with, holds_soon, open_nodes, status, write_and_compact, write_command,
};
use raftyard::errors::{Cause, ControlError, CreateGroupError, ReadError};
use raftyard::health::GroupProblem;
use raftyard::machine::{ApplyThreads, Engine, SnapshotSource};
use raftyard::requests::MemberChange;
use raftyard::status::{Event, Events, RoleName};
use raftyard::testing::TestCluster;
use raftyard::{Bytes, Commands, GroupId, Node, NodeId, ReadMode, ReplicaId, Responses, StateMachine};
use raftyard_testkit::cluster::member;
use raftyard_testkit::eventually;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const GROUP: GroupId = GroupId(1);

fn three_counters(cluster: &TestCluster) -> [Node; 3] {
    let nodes = [1, 2, 3].map(|node| cluster.open(NodeId(node), |_| Counter::default()));
    nodes.iter().for_each(|node| node.create_group(members([1, 2, 3])).wait().expect("the group is new"));
    add(&nodes, 1);
    assert_eq!(count_on(&nodes[2]), 1);
    nodes
}

/// Removes replica 3 through the leader.
fn remove_third(nodes: &[Node]) {
    eventually("the removal of the replica", || {
        for node in nodes {
            let _ = node.group(GROUP).change_membership(vec![MemberChange::Remove(ReplicaId(3))], "").wait();
        }
        let members = nodes[0].group(GROUP).status().wait().expect("the group exists").configuration;
        members.node_of(ReplicaId(3)).is_none().then_some(())
    });
}

/// Shuts the node down and returns all its events.
fn events_of(node: Node, mut events: Events) -> Vec<Event> {
    node.shutdown().expect("the node is running");
    std::iter::from_fn(|| events.wait()).collect()
}

#[test]
fn a_removed_replica_reports_its_removal_in_status_health_and_events() {
    for misses_the_change in [false, true] {
        let cluster = TestCluster::new(3);
        let nodes = three_counters(&cluster);
        let events = nodes[2].events();
        cluster.cut_off(NodeId(3), misses_the_change);
        remove_third(&nodes);
        cluster.cut_off(NodeId(3), false);
        let [_first, _second, third] = nodes;
        let health = eventually("the report of the removal", || {
            third.health().wait().ok().filter(|health| health.groups.removed == 1)
        });
        assert_eq!((health.groups.leaderless, health.unhealthy[0].problem), (0, GroupProblem::Removed));
        let status = third.group(GROUP).status().wait().expect("the group exists");
        assert_eq!(status.configuration.members().len(), 2, "{status:?}");
        assert!(!status.configuration.is_voter(status.replica));
        let read = third.group(GROUP).read(ReadMode::Follower, "").wait();
        assert!(matches!(read, Err(ReadError::NotLeader { .. })), "{read:?}");
        third.remove_group(GROUP).wait().expect("the replica is not a member");
        let events = events_of(third, events);
        assert_eq!(events.iter().filter(|event| matches!(event, Event::ReplicaRemoved { .. })).count(), 1);
        assert_eq!(events.iter().filter(|event| matches!(event, Event::GroupRemoved { .. })).count(), 1);
    }
}

struct Disk {
    is_broken: bool,
}

impl Engine for Disk {
    fn apply(&mut self, mut commands: Commands<'_>, _: &mut Responses) -> io::Result<()> {
        if self.is_broken && commands.next().is_some() { Err(io::Error::other("the disk is broken")) } else { Ok(()) }
    }
}

#[test]
fn a_failed_replica_that_missed_its_removal_can_be_deleted() {
    let cluster = TestCluster::new(3);
    let open = |node| cluster.open(NodeId(node), ApplyThreads::new(1, move |_| Ok(Disk { is_broken: node == 3 })));
    let nodes = [1, 2, 3].map(open);
    nodes.iter().for_each(|node| node.create_group(members([1, 2, 3])).wait().expect("the group is new"));
    eventually("the failure of the replica", || {
        nodes.iter().for_each(|node| drop(node.group(GROUP).propose("x").wait()));
        nodes[2].group(GROUP).status().wait().expect("the group exists").failure
    });
    assert!(nodes[2].remove_group(GROUP).wait().is_err(), "it is still a member");
    cluster.cut_off(NodeId(3), true);
    remove_third(&nodes);
    // The leader's notice is sent when the change is applied, and is lost.
    eventually("a leader that applies the command", || {
        nodes.iter().find_map(|node| node.group(GROUP).propose("x").wait().ok())
    });
    cluster.cut_off(NodeId(3), false);
    eventually("the removal of the group", || nodes[2].remove_group(GROUP).wait().ok());
}

#[test]
fn the_error_of_a_factory_reaches_subscribers() {
    let cluster = TestCluster::new(1);
    let node = cluster.open(NodeId(1), ApplyThreads::new(1, |_| Err::<Disk, _>(io::Error::other("no such volume"))));
    let events = node.events();
    let created = node.create_group(cluster.group_of_all(GROUP)).wait();
    assert_eq!(created, Err(CreateGroupError::MachineFailed { group: GROUP }));
    assert_eq!(created.map_err(|error| error.root_cause()), Err(Cause::MachineFailed));
    let has_reason =
        |event: &Event| matches!(event, Event::GroupNotCreated { reason, .. } if reason == "no such volume");
    assert!(events_of(node, events).iter().any(has_reason));
}

/// A counter that returns no snapshot while the flag is set.
struct Withholding(Counter, Arc<AtomicBool>);

impl StateMachine for Withholding {
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) {
        self.0.apply(commands, responses);
    }

    fn read(&mut self, query: &Bytes) -> Bytes {
        self.0.read(query)
    }

    fn snapshot(&mut self) -> Option<Box<dyn SnapshotSource>> {
        self.0.snapshot().filter(|_| !self.1.load(Ordering::Relaxed))
    }
}

#[test]
fn reads_and_transfers_fail_without_waiting_while_a_replica_needs_a_snapshot() {
    let (cluster, withheld) = (TestCluster::new(3), Arc::<AtomicBool>::default());
    let nodes = [1, 2, 3].map(|node| {
        let withheld = Arc::clone(&withheld);
        cluster.open(NodeId(node), move |_| Withholding(Counter::default(), Arc::clone(&withheld)))
    });
    nodes.iter().for_each(|node| node.create_group(members([1, 2, 3])).wait().expect("the group is new"));
    cluster.cut_off(NodeId(3), true);
    add(&nodes[..2], 3);
    for node in &nodes[..2] {
        let applied =
            eventually("a successful read", || node.group(GROUP).read(ReadMode::Follower, "").wait().ok()).index;
        node.group(GROUP).compact(applied).wait().expect("the index is applied");
    }
    withheld.store(true, Ordering::Relaxed);
    cluster.cut_off(NodeId(3), false);

    let leader = eventually("a leader with a pending replica", || {
        nodes.iter().find(|node| status(node).pending_replicas().count() == 1)
    });
    eventually("a known leader", || status(&nodes[2]).leader);
    let read = nodes[2].group(GROUP).read(ReadMode::Follower, "").wait();
    assert!(matches!(read, Err(ReadError::LeaderChanged | ReadError::NotLeader { .. })), "{read:?}");
    // The core handles both requests in order, so the transfer must already have failed, without waiting for a timeout.
    let transfer = leader.group(GROUP).transfer_leadership(NodeId(3));
    status(leader);
    let result = transfer.wait_timeout(std::time::Duration::ZERO).ok();
    assert!(matches!(result, Some(Err(ControlError::TimedOut | ControlError::NotLeader { .. }))), "{result:?}");
}

fn is_removed(node: &Node) -> bool {
    node.health()
        .wait()
        .expect("the node is running")
        .unhealthy
        .iter()
        .any(|found| found.problem == GroupProblem::Removed)
}

#[test]
fn a_lost_replica_that_was_removed_can_be_deleted() {
    let (cluster, disks) = (TestCluster::new(3), <[DurableSum; 3]>::default());
    let nodes = open_nodes(&cluster, &disks, 0);
    create_on(&nodes, &group_with(&[1, 2], &[3]));
    let old = write_and_compact(&nodes);
    drop(nodes);
    disks[2].set(old);
    let nodes = open_nodes(&cluster, &disks, 0);
    cluster.cut_off(NodeId(3), true);
    nodes[2].group(GROUP).restart().wait().expect("a learner's log is not needed");
    assert_eq!(status(&nodes[2]).role, RoleName::Lost);
    change_members(&nodes[..2], &[MemberChange::Remove(ReplicaId(3))]);
    cluster.cut_off(NodeId(3), false);
    assert!(holds_soon(|| nodes[2].remove_group(GROUP).wait().is_ok()), "{:?}", status(&nodes[2]));
}

#[test]
fn replica_removed_while_its_node_was_down_learns_of_its_removal() {
    for (learner, witness, fails) in [(true, 0, false), (false, 3, false), (true, 0, true), (false, 0, true)] {
        let (cluster, disks) = (TestCluster::new(3), <[DurableSum; 3]>::default());
        let mut nodes = open_nodes(&cluster, &disks, witness);
        create_on(&nodes, &if learner { group_with(&[1, 2], &[3]) } else { group_with(&[1, 2, 3], &[]) });
        let old = write_and_compact(&nodes[..if fails { 3 } else { 2 }]);
        nodes.remove(2).shutdown().expect("the node is running");
        change_members(&nodes, &[MemberChange::Remove(ReplicaId(3))]);
        if fails {
            disks[2].set(old);
        }
        let third = cluster.open(NodeId(3), disks[2].factory(witness == 3));
        let knows = holds_soon(|| status(&third).configuration.node_of(ReplicaId(3)).is_none());
        assert!(knows, "{:?}", (learner, witness, fails, status(&third)));
        third.remove_group(GROUP).wait().expect("the replica is not a member");
    }
}

#[test]
fn a_replica_learns_of_its_removal_after_all_members_that_it_knows_have_left() {
    let (cluster, disks) = (TestCluster::new(4), <[DurableSum; 4]>::default());
    let nodes = open_nodes(&cluster, &disks, 0);
    create_on(&nodes[..3], &members([1, 2, 3]));
    write_command(&nodes[..3], "x");
    count_on(&nodes[2]);
    cluster.cut_off(NodeId(3), true);
    nodes[3].join_group(GROUP, ReplicaId(4)).wait().expect("the group is new");
    change_members(&nodes, &[MemberChange::AddVoter(member(4))]);
    for replica in [3, 2, 1] {
        eventually("the removal of the replica", || {
            let remove = vec![MemberChange::Remove(ReplicaId(replica))];
            nodes.iter().for_each(|node| _ = node.group(GROUP).change_membership(remove.clone(), "").wait());
            status(&nodes[3]).configuration.node_of(ReplicaId(replica)).is_none().then_some(())
        });
    }
    nodes[..2].iter().for_each(|node| eventually("the removal of the group", || node.remove_group(GROUP).wait().ok()));
    cluster.cut_off(NodeId(3), false);
    assert!(holds_soon(|| is_removed(&nodes[2])), "{:?}", nodes[2].remove_group(GROUP).wait());
}

#[test]
fn learner_removed_before_it_caught_up_reports_its_removal() {
    let cluster = TestCluster::new(2);
    let nodes = [1, 2].map(|node| cluster.open(NodeId(node), |_| Counter::default()));
    create_on(&nodes[..1], &group_with(&[1], &[]));
    write_and_compact(&nodes[..1]);
    nodes[0].limit_snapshots(1);
    nodes[1].join_group(GROUP, ReplicaId(2)).wait().expect("the group is new");
    change_members(&nodes[..1], &[MemberChange::AddLearner(member(2))]);
    eventually("a known leader", || status(&nodes[1]).leader);
    change_members(&nodes[..1], &[MemberChange::Remove(ReplicaId(2))]);
    assert!(
        holds_soon(|| is_removed(&nodes[1])),
        "{:?}",
        nodes[1].health().wait().expect("the node is running").unhealthy
    );
}
