//! The threads on which engines and stores run.
#![allow(clippy::unwrap_used, reason = "a test may panic")]

use crate::support::echo::Echo;
use raftyard::entries::LogPosition;
use raftyard::machine::{ApplyThreads, Engine};
use raftyard::store::{GroupBatch, Offer, Snapshot, Store};
use raftyard::testing::TestCluster;
use raftyard::{Commands, GroupId, Node, NodeId, Responses};
use raftyard_testkit::{TIMEOUT, free_address, free_port_ranges, wait_until};
use rustix::thread::sched_getaffinity;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, RwLock, mpsc};
use std::task::{Context, Wake, Waker};

struct Nothing;

impl Engine for Nothing {
    fn apply(&mut self, _: Commands<'_>, _: &mut Responses) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn an_engine_can_use_all_cpus_after_a_restart_of_a_pinned_node() {
    let (directory, all) =
        (tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(), sched_getaffinity(None).unwrap());
    for is_restart in [false, true] {
        let (sender, opened) = mpsc::channel();
        let builder = Node::builder(NodeId(1), directory.path().join("node")).pin(true);
        let open = move |_| {
            sender.send(sched_getaffinity(None).unwrap()).unwrap();
            Ok(Nothing)
        };
        let node = builder.listen(free_address()).open_engines(open).unwrap();
        if !is_restart {
            node.create_group(TestCluster::new(1).group_of_all(GroupId(1))).wait().unwrap();
        }
        assert_eq!(opened.recv_timeout(TIMEOUT).unwrap().count(), all.count(), "restart: {is_restart}");
        node.shutdown().unwrap();
    }
}

#[test]
fn the_cores_are_pinned_to_the_named_cpus_in_their_order() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let cpus: Vec<usize> = raftyard_runtime::driver::cpus().into_iter().rev().take(2).collect();

    // A state machine opens on its core's thread.
    let (sender, opened) = mpsc::channel();
    let open = move |_| {
        sender.send(raftyard_runtime::driver::cpus()).unwrap();
        Echo::default()
    };
    let builder = Node::builder(NodeId(1), directory.path()).cpus(cpus.clone()).segment_bytes(1 << 20);
    let node = builder.open(open).unwrap();
    assert_eq!(usize::from(node.cores()), cpus.len());

    for group in (1..=8).map(GroupId) {
        node.create_group(TestCluster::new(1).group_of_all(group)).wait().unwrap();
        assert_eq!(opened.recv_timeout(TIMEOUT).unwrap(), [cpus[usize::from(node.core_of(group).0)]]);
    }
}

#[test]
fn a_node_does_not_start_if_its_engines_would_have_to_run_on_the_cores() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let threads = ApplyThreads::with_stacks(1, Some(1 << 60), |_| Ok(Nothing));
    let error = Node::builder(NodeId(1), directory.path().join("node")).pin(false).open(threads).unwrap_err();
    assert!(error.to_string().contains("the apply threads cannot be started"), "{error}");
}

/// Its batches wait while a test holds the write lock of `gate`.
#[derive(Default)]
struct Gated {
    is_concurrent: bool,
    gate: RwLock<()>,
    running: AtomicUsize,
    running_max: AtomicUsize,
}

impl Store for Gated {
    fn open(&self, _: GroupId) -> io::Result<LogPosition> {
        Ok(LogPosition::default())
    }

    fn apply(&self, _: &mut [GroupBatch<'_>]) -> io::Result<()> {
        self.running_max.fetch_max(self.running.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
        drop(self.gate.read());
        self.running.fetch_sub(1, Ordering::SeqCst);
        Ok(())
    }

    fn accepts_concurrent_batches(&self) -> bool {
        self.is_concurrent
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn snapshot(&self, _: GroupId) -> io::Result<Option<Snapshot>> {
        Ok(None)
    }

    fn offer(&self, _: GroupId, _: &[u8]) -> io::Result<Offer> {
        Ok(Offer::Later)
    }

    fn destroy(&self, _: GroupId) -> io::Result<()> {
        Ok(())
    }
}

/// Reports the name of the thread that wakes it, and then panics.
struct PanickingWaker(mpsc::Sender<String>);

impl Wake for PanickingWaker {
    fn wake(self: Arc<Self>) {
        self.0.send(std::thread::current().name().unwrap().to_owned()).unwrap();
        panic!("injected panic in a waker");
    }
}

#[test]
fn an_apply_thread_wakes_the_only_proposer_and_survives_its_panic() {
    let store = Arc::new(Gated::default());
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let builder = Node::builder(NodeId(1), directory.path().join("node")).listen(free_address());
    let node = builder.segment_bytes(4 << 20).proposal_timeout(TIMEOUT).open_store(Arc::clone(&store)).unwrap();

    let group = node.group(GroupId(1));
    node.create_group(TestCluster::new(1).group_of_all(group.id())).wait().unwrap();
    group.wait_for_leader(TIMEOUT).unwrap();
    group.propose("first").wait().unwrap();

    let (sender, woken) = mpsc::channel();
    let waker = Waker::from(Arc::new(PanickingWaker(sender)));
    let gate = store.gate.write().unwrap();
    let mut write = group.propose("second");
    assert!(Pin::new(&mut write).poll(&mut Context::from_waker(&waker)).is_pending());
    drop(gate);

    let thread = woken.recv_timeout(TIMEOUT).unwrap();
    assert!(thread.starts_with("raftyard-apply"), "{thread}");

    group.propose("third").wait().unwrap();
    node.shutdown().unwrap();
}

#[test]
fn each_core_has_its_own_batches_only_if_the_store_accepts_that() {
    for (is_concurrent, batches) in [(true, 6), (false, 1)] {
        let (cluster, store) = (TestCluster::new(1), Arc::new(Gated { is_concurrent, ..Gated::default() }));
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let builder = Node::builder(NodeId(1), directory.path().join("node")).listen(free_port_ranges(1, 6)[0]);
        let builder = builder.cores(6).pin(false).segment_bytes(4 << 20).proposal_timeout(TIMEOUT);
        let node = builder.open_store(Arc::clone(&store)).unwrap();
        let groups: Vec<_> = (1..=60).map(|group| node.group(GroupId(group))).collect();
        node.create_groups(groups.iter().map(|group| cluster.group_of_all(group.id())).collect()).wait().unwrap();
        groups.iter().for_each(|group| _ = group.wait_for_leader(TIMEOUT).unwrap());
        let gate = store.gate.write().unwrap();
        let writes: Vec<_> = groups.iter().map(|group| group.propose("x")).collect();
        wait_until("all commits", || groups.iter().all(|group| group.status().wait().unwrap().commit_index.0 > 1));
        wait_until("the batches", || store.running.load(Ordering::SeqCst) == batches);
        drop(gate);
        writes.into_iter().for_each(|write| drop(write.wait().unwrap()));
        assert_eq!(store.running_max.load(Ordering::SeqCst), batches);
        node.shutdown().unwrap();
    }
}
