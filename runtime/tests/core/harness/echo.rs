//! The default state machine of a [`SimCluster`](super::SimCluster). It stores nothing and responds with its input. The test
//! controls the size and speed of its snapshots.

use bytes::Bytes;
use raftyard_raft::{Base, Configuration, GroupId, Instant, LogPosition, NodeId};
use raftyard_runtime::group::{
    Commands, GroupOptions, Responses, SnapshotSink, SnapshotSource, StateMachine, StateMachineFactory,
};
use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

/// The state that all echo state machines of a cluster share.
#[derive(Default)]
pub(crate) struct EchoMachines(Mutex<EchoSettings>);

#[derive(Default)]
pub(crate) struct EchoSettings {
    /// The size of each snapshot. Zero means that snapshots are not supported.
    pub(crate) snapshot_bytes: usize,
    /// The rate at which a snapshot can be read. Zero means no limit.
    pub(crate) snapshot_bytes_per_ms: usize,
    /// The number of upcoming snapshot requests that return no snapshot.
    pub(crate) snapshots_to_reject: usize,
    /// Whether state machines report their applied position as durable. They still lose their state when their node restarts.
    pub(crate) durable: bool,
    /// The nodes on which the next read panics.
    pub(crate) panic_on_read: BTreeSet<NodeId>,
    now_ms: usize,
}

impl EchoMachines {
    pub(crate) fn settings(&self) -> MutexGuard<'_, EchoSettings> {
        self.0.lock().expect("the lock is not poisoned")
    }

    pub(super) fn set_time(&self, now: Instant) {
        self.settings().now_ms = (now.0 / 1_000_000) as usize;
    }

    pub(super) fn factory(self: &Arc<Self>, node: NodeId, options: GroupOptions) -> Arc<dyn StateMachineFactory> {
        let shared = Arc::clone(self);
        Arc::new((move |_: GroupId| Echo::new(node, &shared)).with_options(move |_| options))
    }
}

struct Echo {
    node: NodeId,
    shared: Arc<EchoMachines>,
    applied: LogPosition,
}

impl Echo {
    fn new(node: NodeId, shared: &Arc<EchoMachines>) -> Echo {
        Echo { node, shared: Arc::clone(shared), applied: LogPosition::default() }
    }
}

impl StateMachine for Echo {
    fn durable(&self) -> Option<Base> {
        let base = || Base { position: self.applied, ..Base::initial(Arc::new(Configuration::joining())) };
        self.shared.settings().durable.then(base)
    }

    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) {
        for command in commands {
            self.applied = LogPosition { index: command.index, term: command.term };
            responses.push(command.data.clone());
        }
    }

    fn read(&mut self, query: &Bytes) -> Bytes {
        let must_panic = self.shared.settings().panic_on_read.remove(&self.node);
        assert!(!must_panic, "injected panic in a read");
        query.clone()
    }

    fn snapshot(&mut self) -> Option<Box<dyn SnapshotSource>> {
        let mut settings = self.shared.settings();
        if settings.snapshot_bytes == 0 {
            return None;
        }
        if settings.snapshots_to_reject > 0 {
            settings.snapshots_to_reject -= 1;
            return None;
        }
        let (remaining, start_ms) = (settings.snapshot_bytes, settings.now_ms);
        Some(Box::new(PacedSnapshot { remaining, read: 0, start_ms, shared: Arc::clone(&self.shared) }))
    }

    fn restore(&mut self) -> Option<Box<dyn SnapshotSink>> {
        let is_supported = self.shared.settings().snapshot_bytes > 0;
        is_supported.then(|| Box::new(Echo::new(self.node, &self.shared)) as Box<dyn SnapshotSink>)
    }
}

impl SnapshotSink for Echo {
    fn write(&mut self, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn finish(mut self: Box<Self>, base: &Base) -> io::Result<Box<dyn StateMachine>> {
        self.applied = base.position;
        Ok(self)
    }
}

struct PacedSnapshot {
    remaining: usize,
    read: usize,
    start_ms: usize,
    shared: Arc<EchoMachines>,
}

impl SnapshotSource for PacedSnapshot {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        if self.remaining == 0 {
            return Ok(None);
        }
        let settings = self.shared.settings();
        let allowed = match settings.snapshot_bytes_per_ms {
            0 => usize::MAX,
            rate => (rate * (settings.now_ms - self.start_ms)).saturating_sub(self.read),
        };
        let len = self.remaining.min(bytes_max).min(allowed);
        (self.remaining, self.read) = (self.remaining - len, self.read + len);
        Ok(Some(vec![7; len].into()))
    }
}
