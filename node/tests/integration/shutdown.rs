//! Dropping and shutting down nodes.

use crate::support::echo::{Echo, echo_cluster, group_on};
use raftyard::machine::{ApplyThreads, Engine};
use raftyard::{Commands, GroupId, NodeBuilder, Responses, StateMachine};
use raftyard_testkit::cluster::{Cluster, guard_spawn};
use raftyard_testkit::eventually;
use std::pin::Pin;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Barrier, Mutex};
use std::task::Poll;
use std::time::Duration;

/// Delays the drop of a state machine until the test signals `release` or `timeout` expires. `closed` reports which happened.
#[derive(Clone)]
struct DropGate {
    release: Arc<Mutex<Receiver<()>>>,
    timeout: Duration,
    closed: Sender<bool>,
}

struct Machine(DropGate);

impl StateMachine for Machine {
    fn apply(&mut self, _: Commands<'_>, _: &mut Responses) {}
}

impl Drop for Machine {
    fn drop(&mut self) {
        let released = self.0.release.lock().expect("the lock is not poisoned").recv_timeout(self.0.timeout).is_ok();
        std::thread::sleep(Duration::from_millis(100));
        self.0.closed.send(released).expect("the test holds the receiver");
    }
}

#[test]
fn dropping_a_node_blocks_a_plain_thread_but_not_an_executor() {
    for on_executor in [true, false] {
        let ((release, wait), (closed, has_closed)) = (channel(), channel());
        let timeout = Duration::from_secs(if on_executor { 20 } else { 0 });
        let gate = DropGate { release: Arc::new(Mutex::new(wait)), timeout, closed };
        let machines = move |_| Machine(gate.clone());
        let cluster = Cluster::new(1, move |_| machines.clone());
        let node = cluster.open(1).expect("the node starts");
        let created = node.create_group(group_on(1, 1));
        if on_executor {
            tokio::runtime::Builder::new_current_thread().build().expect("an executor").block_on(async {
                created.await.expect("created");
                drop(node);
            });
            release.send(()).expect("the machine is still closing");
            guard_spawn(|| ());
            let next =
                NodeBuilder::from_settings(cluster.config(1).clone(), Default::default()).open(|_| Echo::default());
            let next = next.expect("the node waits for the directory and the port");
            next.group(GroupId(1)).status().wait().expect("the group exists");
        } else {
            created.wait().expect("created");
            drop(node);
        }
        assert_eq!(has_closed.try_recv(), Ok(on_executor));
    }
}

/// Blocks in `apply` until the test releases it.
struct Stalled(Arc<Barrier>);

impl Engine for Stalled {
    fn apply(&mut self, _: Commands<'_>, _: &mut Responses) -> std::io::Result<()> {
        self.0.wait();
        self.0.wait();
        Ok(())
    }
}

/// A core stops waiting for its engines after ten seconds. If shutdown completed then, the next node would reopen the engines
/// while the old instances are still writing.
#[test]
fn shutdown_does_not_complete_while_an_engine_is_busy() {
    let gate = Arc::new(Barrier::new(2));
    // Only the factory and its engines hold strong references, so the count shows whether an engine is still open.
    let weak = Arc::downgrade(&gate);
    let cluster = Cluster::new(1, move |_| {
        let shared = weak.upgrade().expect("the test holds the gate");
        ApplyThreads::new(1, move |_| Ok(Stalled(Arc::clone(&shared))))
    });
    let node = cluster.open(1).expect("the node starts");
    node.create_group(group_on(1, 1)).wait().expect("created");
    node.group(GroupId(1)).wait_for_leader(Duration::from_secs(60)).expect("the group exists");
    drop(node.group(GroupId(1)).propose("x"));
    gate.wait();
    let shutdown = node.begin_shutdown().wait_timeout(Duration::from_secs(11));
    gate.wait();
    shutdown.expect_err("the engine was still busy").wait().expect("the shutdown is clean");
    assert_eq!(Arc::strong_count(&gate), 1, "the engine is still open");
}

#[test]
fn node_can_be_reopened_after_an_awaited_shutdown() {
    let mut cluster = echo_cluster(1).started();
    for _ in 0..3 {
        let node = cluster.take(1);
        let mut shutdown = node.begin_shutdown();
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        let shutdown = eventually("the end of the shutdown", || match Pin::new(&mut shutdown).poll(&mut context) {
            Poll::Ready(shutdown) => Some(shutdown),
            Poll::Pending => None,
        });
        shutdown.expect("the shutdown is clean");
        cluster.start(1);
    }
}
