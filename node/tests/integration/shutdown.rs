//! Dropping and shutting down nodes.

use crate::{config, echo, free_addresses, group_config, temp_dir};
use raftyard::{ApplyThreads, Commands, Engine, GroupId, Node, NodeId, Responses, StateMachine};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Barrier, Mutex};
use std::time::Duration;

/// Delays the drop of a state machine until the test signals `go` or `patience` expires. `closed` reports which happened.
#[derive(Clone)]
struct Closing {
    go: Arc<Mutex<Receiver<()>>>,
    patience: Duration,
    closed: Sender<bool>,
}

struct Machine(Closing);

impl StateMachine for Machine {
    fn apply(&mut self, _: Commands<'_>, _: &mut Responses) {}
}

impl Drop for Machine {
    fn drop(&mut self) {
        let told = self.0.go.lock().expect("no panic while it is held").recv_timeout(self.0.patience).is_ok();
        std::thread::sleep(Duration::from_millis(100));
        self.0.closed.send(told).expect("the test listens");
    }
}

#[test]
fn dropping_a_node_blocks_a_plain_thread_but_not_an_executor() {
    for on_executor in [true, false] {
        let (dir, (go, wait), (closed, has_closed)) = (temp_dir(), channel(), channel());
        let config = config(NodeId(1), &free_addresses(1), &dir);
        let patience = Duration::from_secs(if on_executor { 20 } else { 0 });
        let closing = Closing { go: Arc::new(Mutex::new(wait)), patience, closed };
        let node = Node::open(config.clone(), move |_| Machine(closing.clone())).expect("it starts");
        let created = node.create_group(group_config(1, 1));
        if on_executor {
            tokio::runtime::Builder::new_current_thread().build().expect("an executor").block_on(async {
                created.await.expect("created");
                drop(node);
            });
            go.send(()).expect("the machine is still closing");
            let next = Node::open(config, echo).expect("it waits for the directory and the port");
            next.group(GroupId(1)).status().wait().expect("it is there");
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
    let (dir, gate) = (temp_dir(), Arc::new(Barrier::new(2)));
    let shared = Arc::clone(&gate);
    let engines = ApplyThreads::new(1, move |_| Ok(Stalled(Arc::clone(&shared))));
    let node = Node::open(config(NodeId(1), &free_addresses(1), &dir), engines).expect("it starts");
    node.create_group(group_config(1, 1)).wait().expect("created");
    node.group(GroupId(1)).wait_for_leader(Duration::from_secs(60)).expect("it is here");
    drop(node.group(GroupId(1)).propose("x"));
    gate.wait();
    let ended = node.begin_shutdown().wait_timeout(Duration::from_secs(11));
    gate.wait();
    ended.expect_err("its engine was at work").wait().expect("no core was lost");
    assert_eq!(Arc::strong_count(&gate), 1, "the engine is still open");
}
