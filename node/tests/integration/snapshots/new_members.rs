//! The snapshot from which a new member starts.

use crate::support::durable_sum::{
    DurableSum, change_members, create_on, group_with, status, write_and_compact, write_command,
};
use raftyard::machine::{ApplyThreads, Base, Engine, SnapshotSource};
use raftyard::requests::MemberChange;
use raftyard::status::Event;
use raftyard::testing::TestCluster;
use raftyard::{Commands, GroupId, NodeId, ReplicaId, Responses};
use raftyard_testkit::cluster::member;
use raftyard_testkit::wait_until;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

const GROUP: GroupId = GroupId(1);

/// An engine that takes no snapshot while `gate` is locked.
#[derive(Clone, Default)]
struct Gated {
    sum: DurableSum,
    gate: Arc<Mutex<()>>,
    was_asked: Arc<AtomicBool>,
}

impl Engine for Gated {
    fn durable(&self) -> io::Result<Option<Base>> {
        self.sum.durable()
    }

    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) -> io::Result<()> {
        self.sum.apply(commands, responses)
    }

    fn snapshot(&mut self) -> io::Result<Option<Box<dyn SnapshotSource + Send>>> {
        self.was_asked.store(true, Ordering::Relaxed);
        let _open = self.gate.lock().expect("the lock is not poisoned");
        self.sum.snapshot()
    }
}

#[test]
fn a_new_member_does_not_receive_a_snapshot_that_was_taken_for_a_removed_member() {
    let (cluster, engine) = (TestCluster::new(3), Gated::default());
    let opened = engine.clone();
    let leader = [cluster.open(NodeId(1), ApplyThreads::new(1, move |_| Ok(opened.clone())))];
    let [second, third] = [2, 3].map(|node| cluster.open(NodeId(node), DurableSum::default().factory(false)));
    create_on(&leader, &group_with(&[1], &[]));
    write_and_compact(&leader);

    let closed = engine.gate.lock().expect("the lock is not poisoned");
    change_members(&leader, &[MemberChange::AddLearner(member(2))]);
    second.join_group(GROUP, ReplicaId(2)).wait().expect("the group is new");
    wait_until("the engine takes a snapshot", || engine.was_asked.load(Ordering::Relaxed));
    let removal = leader[0].group(GROUP).change_membership(vec![MemberChange::Remove(ReplicaId(2))], "");
    wait_until("the removal is committed", || {
        let status = status(&leader[0]);
        status.peers.is_empty() && status.commit_index == status.last_index
    });
    drop(closed);
    removal.wait().expect("the removal is applied");

    let written = write_command(&leader, "x");
    change_members(&leader, &[MemberChange::AddLearner(member(3))]);
    let mut events = third.events();
    third.join_group(GROUP, ReplicaId(3)).wait().expect("the group is new");
    wait_until("the learner has caught up", || status(&third).applied_index > written.index);
    third.shutdown().expect("the node is running");
    let installed = std::iter::from_fn(|| events.wait()).find_map(|event| match event {
        Event::SnapshotInstalled { index, .. } => Some(index),
        _ => None,
    });
    assert!(installed > Some(written.index), "{installed:?} is not after {written:?}");
}
