//! Limits on queues, batches and concurrent snapshot transfers.

use crate::support::echo::{applied_index, group_on, propose};
use raftyard::errors::{Limit, NotProposed, ProposeError};
use raftyard::machine::{ApplyThreads, Base, Engine, SnapshotSink, SnapshotSource};
use raftyard::{Bytes, Commands, GroupId, Responses, StateMachine};
use raftyard_testkit::cluster::{Cluster, group_config};
use raftyard_testkit::{TIMEOUT, wait_until};
use std::io;
use std::pin::Pin;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Barrier};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// The current and the peak number of snapshots that a node receives concurrently.
#[derive(Clone, Default)]
struct Gauge(Arc<(AtomicUsize, AtomicUsize)>);

impl StateMachine for Gauge {
    fn apply(&mut self, _: Commands<'_>, _: &mut Responses) {}

    fn snapshot(&mut self) -> Option<Box<dyn SnapshotSource>> {
        Some(Box::new(Chunks(30)))
    }

    fn restore(&mut self) -> Option<Box<dyn SnapshotSink>> {
        self.0.1.fetch_max(self.0.0.fetch_add(1, SeqCst) + 1, SeqCst);
        Some(Box::new(Receiving(self.clone())))
    }
}

struct Chunks(usize);

impl SnapshotSource for Chunks {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        self.0 -= 1;
        Ok((self.0 > 0).then(|| vec![0; bytes_max].into()))
    }
}

struct Receiving(Gauge);

impl SnapshotSink for Receiving {
    fn write(&mut self, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn finish(self: Box<Self>, _: &Base) -> io::Result<Box<dyn StateMachine>> {
        Ok(Box::new(self.0.clone()))
    }
}

impl Drop for Receiving {
    fn drop(&mut self) {
        self.0.0.0.fetch_sub(1, SeqCst);
    }
}

#[test]
fn snapshot_transfer_limit_spans_all_cores_of_the_sender_or_receiver() {
    for limited in [1, 2] {
        let gauge = Gauge::default();
        let shared = gauge.clone();
        let machines = move |_| shared.clone();
        let mut cluster = Cluster::new(2, move |_| machines.clone()).with_config(|config| config.cores = 2);
        for id in [1, 2] {
            cluster.options_mut(id).snapshot_transfers_max = if id == limited { 1 } else { 100 };
        }
        cluster.start_all();
        let (sender, receiver) = (cluster.node(1), cluster.node(2));
        let group = |id| group_config(GroupId(id), &[1], &[2]);
        sender.create_groups((1..=4).map(group).collect()).wait().expect("created");
        for group in (1..=4).map(|id| sender.group(GroupId(id))) {
            group.wait_for_leader(TIMEOUT).expect("the node is running");
            group.compact(group.propose("x").wait().expect("applied").index).wait().expect("compacted");
        }
        sender.limit_snapshots(20 << 20);
        receiver.create_groups((1..=4).map(group).collect()).wait().expect("created");
        wait_until("all groups to receive their snapshots", || {
            receiver.statuses().wait().expect("the node is running").iter().all(|status| status.applied_index.0 >= 2)
        });
        assert_eq!(gauge.0.1.load(SeqCst), 1, "with the limit on node {limited}");
    }
}

/// Panics if it receives more than one command in a batch.
struct OneByOne;

impl Engine for OneByOne {
    fn apply(&mut self, commands: Commands<'_>, _: &mut Responses) -> io::Result<()> {
        assert!(commands.count() <= 1);
        Ok(())
    }
}

#[test]
fn minimal_limits_apply_commands_singly_even_during_replay() {
    let mut cluster = Cluster::new(3, |_| ApplyThreads::new(1, |_| Ok(OneByOne))).with_options(|options| {
        (options.append_bytes_max, options.apply_bytes_max) = (1, 1);
        (options.inflight_appends_max, options.inflight_bytes_max) = (1, 1);
    });
    cluster.start(1);
    cluster.start(2);
    cluster.create_group(&group_on(1, 3));
    (0..20).for_each(|_| drop(propose(&cluster, 1, b"more than a byte")));
    cluster.stop_all();
    cluster.start_all();
    cluster.node(3).create_group(group_on(1, 3)).wait().expect("created");
    wait_until("all nodes to apply all commands", || {
        cluster.nodes().all(|node| applied_index(&node.group(GroupId(1))) > 20)
    });
}

/// The core is blocked in a state machine, so it does not drain its mailbox.
#[test]
fn full_mailbox_rejects_immediately_and_resolves_all_accepted_requests() {
    struct Gate(Arc<Barrier>);
    impl StateMachine for Gate {
        fn apply(&mut self, commands: Commands<'_>, _: &mut Responses) {
            for _ in commands.filter(|command| &command.data[..] == b"block") {
                self.0.wait();
                self.0.wait();
            }
        }
    }
    let gate = Arc::new(Barrier::new(2));
    let machines = {
        let gate = Arc::clone(&gate);
        move |_: GroupId| Gate(Arc::clone(&gate))
    };
    let cluster = Cluster::new(1, move |_| machines.clone()).with_config(|config| config.mailbox_max = 8).started();
    let node = cluster.node(1);
    node.create_group(group_on(1, 1)).wait().expect("created");
    let group = node.group(GroupId(1));
    group.wait_for_leader(Duration::from_secs(60)).expect("the group exists").expect("a single voter leads");
    let mut waiting = vec![group.propose("block")];
    gate.wait();
    let mut context = Context::from_waker(Waker::noop());
    let rejected = loop {
        let mut result = group.propose("x");
        match Pin::new(&mut result).poll(&mut context) {
            Poll::Ready(result) => break result.expect_err("the mailbox is full"),
            Poll::Pending => waiting.push(result),
        }
    };
    gate.wait();
    let ProposeError::NotProposed(NotProposed::Overloaded(overload)) = rejected else { panic!("{rejected}") };
    assert_eq!((overload.limit, waiting.len()), (Limit::Mailbox, 9));
    waiting.into_iter().for_each(|result| drop(result.wait()));
}
