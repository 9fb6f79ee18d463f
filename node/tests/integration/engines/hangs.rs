//! Startup and shutdown do not wait forever for an engine that hangs.

use crate::cluster::{addresses, eventually, member};
use raftyard::{
    ApplyThreads, Commands, Configuration, Engine, GroupConfig, GroupId, Node, NodeConfig, NodeId, NodeOptions,
    OpenError, Responses,
};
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

struct Host {
    config: NodeConfig,
    gate: Arc<Gate>,
    _dir: tempfile::TempDir,
}

impl Host {
    /// Creates a host whose data directory contains [`GROUPS`] groups.
    fn new() -> Host {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        let (node, data_dir) = (NodeId(1), dir.path().join("node"));
        let config = NodeConfig { node, data_dir, listen: addresses(1)[&node], pin: false, ..NodeConfig::default() };
        let host = Host { config: config.with_segment_bytes(1 << 20), gate: Arc::default(), _dir: dir };
        let node = host.open(|_| ()).expect("the node starts");
        let configuration = Configuration::new(vec![member(1)]).expect("valid members");
        let config = |group| GroupConfig { group, configuration: configuration.clone(), preferred_leader: None };
        node.create_groups((1..=GROUPS).map(GroupId).map(config).collect()).wait().expect("the groups are created");
        node.shutdown().expect("no engine hangs yet");
        host
    }

    fn open(&self, adjust: impl FnOnce(&mut NodeOptions)) -> Result<Node, OpenError> {
        let (gate, mut options) = (Arc::clone(&self.gate), NodeOptions::default());
        adjust(&mut options);
        let open = move |group| {
            let engine = Gated((group == HUNG).then(|| Arc::clone(&gate)));
            engine.pass();
            Ok(engine)
        };
        Node::open_with_options(self.config.clone(), options, ApplyThreads::new(2, open))
    }

    /// Checks that the directory stays locked while the engine hangs, and that the node works once `blocker` is dropped.
    fn check_recovery<T>(&self, blocker: T) {
        let error = self.open(|_| ()).expect_err("the engine is still in use");
        assert!(error.to_string().contains("in use by another node"), "{error}");
        drop(blocker);
        let node = eventually("an unlocked directory", || self.open(|_| ()).ok());
        eventually("a write", || node.group(HUNG).propose("x").wait().ok());
    }
}

#[test]
fn startup_fails_with_the_name_of_the_group_whose_engine_hangs() {
    let host = Host::new();
    let blocker = host.gate.lock.write();
    let error = host.open(|options| options.engine_open_timeout = 5 * SHORT).expect_err("the engine hangs").to_string();
    assert!(error.starts_with("group 3 ") && error.contains("engine_open_timeout"), "{error}");
    host.check_recovery(blocker);
}

#[test]
fn shutdown_stops_waiting_for_an_engine_that_hangs_in_apply_or_in_drop() {
    let host = Host::new();
    for in_apply in [true, false] {
        let node = host.open(|options| options.engine_close_timeout = SHORT).expect("the node starts");
        eventually("a write", || node.group(HUNG).propose("x").wait().ok());
        let (blocker, entered) = (host.gate.lock.write(), host.gate.entered.load(Ordering::SeqCst));
        if in_apply {
            drop(node.group(HUNG).propose("x"));
            eventually("a blocked call", || (host.gate.entered.load(Ordering::SeqCst) > entered).then_some(()));
        }
        let error = node.shutdown().expect_err("the engine hangs").to_string();
        assert!(error.starts_with("core 0 has not stopped: the engines did not close"), "{error}");
        host.check_recovery(blocker);
    }
}
