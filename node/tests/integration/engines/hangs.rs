//! Startup, shutdown and removals do not wait forever for an engine that hangs.

use raftyard::errors::{Cause, CoreLost, OpenError};
use raftyard::machine::{ApplyThreads, Engine};
use raftyard::settings::NodeOptions;
use raftyard::{Commands, GroupId, Node, Responses};
use raftyard_testkit::cluster::{Cluster, group_config};
use raftyard_testkit::{eventually, wait_until};
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Duration;

const SHORT: Duration = Duration::from_millis(300);
const GROUPS: u64 = 5;
const HUNG: GroupId = GroupId(3);

/// The engine of [`HUNG`] blocks in every call while the test holds the write lock.
#[derive(Default)]
struct Gate {
    lock: RwLock<()>,
    entered: AtomicUsize,
}

struct Gated(Option<Arc<Gate>>);

impl Gated {
    fn pass(&self) {
        if let Some(gate) = &self.0 {
            gate.entered.fetch_add(1, Ordering::SeqCst);
            drop(gate.lock.read());
        }
    }
}

impl Engine for Gated {
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) -> io::Result<()> {
        self.pass();
        commands.for_each(|command| responses.push(command.data.clone()));
        Ok(())
    }
}

impl Drop for Gated {
    fn drop(&mut self) {
        self.pass();
    }
}

struct Fixture {
    cluster: Cluster,
    gate: Arc<Gate>,
}

impl Fixture {
    /// Creates a stopped node whose data directory contains [`GROUPS`] groups.
    fn new() -> Fixture {
        let gate = Arc::<Gate>::default();
        let shared = Arc::clone(&gate);
        let open = move |group| {
            let engine = Gated((group == HUNG).then(|| Arc::clone(&shared)));
            engine.pass();
            Ok(engine)
        };
        let mut cluster =
            Cluster::new(1, move |_| ApplyThreads::new(2, open.clone())).with_default_timeouts().started();
        cluster.create_groups(&Vec::from_iter((1..=GROUPS).map(|group| group_config(GroupId(group), &[1], &[]))));
        cluster.stop(1);
        Fixture { cluster, gate }
    }

    fn open(&mut self, adjust: fn(&mut NodeOptions)) -> Result<Node, OpenError> {
        *self.cluster.options_mut(1) = NodeOptions::default();
        adjust(self.cluster.options_mut(1));
        self.cluster.open(1)
    }

    /// Checks that the directory stays locked while the engine hangs, and that the node works once `blocker` is dropped.
    fn check_recovery<T>(&mut self, blocker: T) {
        let error = self.open(|_| ()).expect_err("the engine is still in use");
        assert!(error.to_string().contains("in use by another node"), "{error}");
        drop(blocker);
        let node = eventually("an unlocked directory", || self.open(|_| ()).ok());
        eventually("a write", || node.group(HUNG).propose("x").wait().ok());
    }
}

#[test]
fn startup_fails_with_the_name_of_the_group_whose_engine_hangs() {
    let mut fixture = Fixture::new();
    let gate = Arc::clone(&fixture.gate);
    let blocker = gate.lock.write();
    let error = fixture.open(|options| options.engine_open_timeout = 5 * SHORT).expect_err("the engine hangs");
    assert_eq!(error.root_cause(), Cause::EngineTimedOut);
    let error = error.to_string();
    assert!(error.starts_with("group 3 was not opened: the engine did not open"), "{error}");
    assert!(error.contains("engine_open_timeout"), "{error}");
    fixture.check_recovery(blocker);
}

#[test]
fn shutdown_stops_waiting_for_an_engine_that_hangs_in_apply_or_in_drop() {
    let mut fixture = Fixture::new();
    let gate = Arc::clone(&fixture.gate);
    for in_apply in [true, false] {
        let node = fixture.open(|options| options.engine_close_timeout = SHORT).expect("the node starts");
        eventually("a write", || node.group(HUNG).propose("x").wait().ok());
        let (blocker, entered) = (gate.lock.write(), gate.entered.load(Ordering::SeqCst));
        if in_apply {
            drop(node.group(HUNG).propose("x"));
            wait_until("a blocked call", || gate.entered.load(Ordering::SeqCst) > entered);
        }
        let error = node.shutdown().expect_err("the engine hangs");
        assert_eq!(error.root_cause(), Cause::EngineTimedOut);
        assert!(matches!(error, CoreLost::EngineTimedOut { .. }), "{error}");
        let error = error.to_string();
        assert!(error.starts_with("core 0 has not stopped: the engines did not close"), "{error}");
        fixture.check_recovery(blocker);
    }
}

#[test]
fn removal_that_waits_for_an_engine_is_retryable() {
    let mut fixture = Fixture::new();
    let gate = Arc::clone(&fixture.gate);
    fixture.cluster.config_mut(1).proposal_timeout = SHORT;
    let node = fixture.open(|options| options.engine_stall_timeout = Some(SHORT)).expect("the node starts");
    let blocker = gate.lock.write();
    let error = node.remove_group_anyway(HUNG).wait().expect_err("the engine hangs");
    drop(blocker);
    assert_eq!(error.root_cause(), Cause::RemovalDelayed);
    assert!(error.is_retryable() && error.to_string().starts_with("the removal is delayed"), "{error}");
}
