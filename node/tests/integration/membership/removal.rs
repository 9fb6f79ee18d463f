//! Replicas report their removal from a group, and requests that cannot succeed fail immediately.

use crate::counter::{Counter, add, count_on, eventually, members};
use raftyard::health::GroupProblem;
use raftyard::testing::TestCluster;
use raftyard::{ApplyThreads, Commands, CreateGroupError, Engine, Event, Events, GroupId, MemberChange, Node, NodeId};
use raftyard::{Bytes, ReadError, ReadMode, ReplicaId, Responses, SnapshotSource, StateMachine, TransferError};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const GROUP: GroupId = GroupId(1);

fn three_counters(cluster: &TestCluster) -> [Node; 3] {
    let nodes = [1, 2, 3].map(|node| cluster.open(NodeId(node), |_| Counter::default()));
    nodes.iter().for_each(|node| node.create_group(members([1, 2, 3])).wait().expect("it is new"));
    add(&nodes, 1);
    assert_eq!(count_on(&nodes[2]), 1);
    nodes
}

/// Removes replica 3 through the leader.
fn remove_third(nodes: &[Node]) {
    eventually(|| {
        for node in nodes {
            let _ = node.group(GROUP).change_membership(vec![MemberChange::Remove(ReplicaId(3))], "").wait();
        }
        let members = nodes[0].group(GROUP).status().wait().expect("it has the group").configuration;
        members.node_of(ReplicaId(3)).is_none().then_some(())
    });
}

/// Shuts the node down and returns all its events.
fn events_of(node: Node, mut events: Events) -> Vec<Event> {
    node.shutdown().expect("it runs");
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
        let health = eventually(|| third.health().wait().ok().filter(|health| health.groups.removed == 1));
        assert_eq!((health.groups.leaderless, health.unhealthy[0].problem), (0, GroupProblem::Removed));
        let status = third.group(GROUP).status().wait().expect("it has the group");
        assert_eq!(status.configuration.members().len(), 2, "{status:?}");
        assert!(!status.configuration.is_voter(status.replica));
        let read = third.group(GROUP).read(ReadMode::Follower, "").wait();
        assert!(matches!(read, Err(ReadError::NotLeader { .. })), "{read:?}");
        third.remove_group(GROUP).wait().expect("it is not a member");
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
    nodes.iter().for_each(|node| node.create_group(members([1, 2, 3])).wait().expect("it is new"));
    eventually(|| {
        nodes.iter().for_each(|node| drop(node.group(GROUP).propose("x").wait()));
        nodes[2].group(GROUP).status().wait().expect("it has the group").failure
    });
    assert!(nodes[2].remove_group(GROUP).wait().is_err(), "it is still a member");
    cluster.cut_off(NodeId(3), true);
    remove_third(&nodes);
    // The leader's notice is sent when the change is applied, and is lost.
    eventually(|| nodes.iter().find_map(|node| node.group(GROUP).propose("x").wait().ok()));
    cluster.cut_off(NodeId(3), false);
    eventually(|| nodes[2].remove_group(GROUP).wait().ok());
}

#[test]
fn the_error_of_a_factory_reaches_subscribers() {
    let cluster = TestCluster::new(1);
    let node = cluster.open(NodeId(1), ApplyThreads::new(1, |_| Err::<Disk, _>(io::Error::other("no such volume"))));
    let events = node.events();
    let created = node.create_group(cluster.group_of_all(GROUP)).wait();
    assert_eq!(created, Err(CreateGroupError::MachinePanicked { group: GROUP }));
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
    nodes.iter().for_each(|node| node.create_group(members([1, 2, 3])).wait().expect("it is new"));
    cluster.cut_off(NodeId(3), true);
    add(&nodes[..2], 3);
    for node in &nodes[..2] {
        let applied = eventually(|| node.group(GROUP).read(ReadMode::Follower, "").wait().ok()).index;
        node.group(GROUP).compact(applied).wait().expect("it is applied");
    }
    withheld.store(true, Ordering::Relaxed);
    cluster.cut_off(NodeId(3), false);
    let status = |node: &Node| node.group(GROUP).status().wait().expect("it has the group");
    let leader = eventually(|| nodes.iter().find(|node| status(node).pending_replicas().count() == 1));
    eventually(|| status(&nodes[2]).leader);
    let read = nodes[2].group(GROUP).read(ReadMode::Follower, "").wait();
    assert!(matches!(read, Err(ReadError::LeaderChanged | ReadError::NotLeader { .. })), "{read:?}");
    // The core handles both requests in order, so the transfer must already have failed, without waiting for a timeout.
    let transfer = leader.group(GROUP).transfer_leadership(NodeId(3));
    status(leader);
    let answer = transfer.wait_timeout(std::time::Duration::ZERO).ok();
    assert!(matches!(answer, Some(Err(TransferError::TimedOut | TransferError::NotLeader { .. }))), "{answer:?}");
}
