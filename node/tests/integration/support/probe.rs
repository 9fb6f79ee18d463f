//! An engine and a store for one group that count commands, store no term, and record the thread of every call and drop.
#![allow(clippy::unwrap_used, reason = "a test may panic")]

use raftyard::entries::{LogIndex, LogPosition, Term};
use raftyard::machine::{Base, Checksum, Engine, EngineFactory, EngineSink, SnapshotSource};
use raftyard::store::{GroupBatch, Offer, Snapshot, Store, StoreSink};
use raftyard::{Bytes, Commands, GroupId, Node, NodeBuilder, NodeId, Responses};
use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

#[derive(Default)]
pub(crate) struct State {
    pub(crate) count: u64,
    pub(crate) index: u64,
    /// The term that is reported with the index.
    pub(crate) term: u64,
    /// Whether snapshots and checksums never end.
    pub(crate) is_endless: bool,
    pub(crate) fails: bool,
    /// Whether opening and applying need more stack than a thread has by default.
    pub(crate) needs_deep_stack: bool,
    /// The calls, each with the name of its thread.
    pub(crate) calls: BTreeSet<(&'static str, String)>,
}

/// The state that outlives a node.
#[derive(Clone, Default)]
pub(crate) struct Probe(Arc<Mutex<State>>);

impl Probe {
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    pub(crate) fn start(&self, builder: NodeBuilder, is_store: bool) -> Node {
        let root = self.part("drop factory");
        if is_store { builder.open_store(Arc::new(root)) } else { builder.open_engines(root) }.unwrap()
    }

    /// Replaces the data, as if it had been stored at `index`.
    pub(crate) fn set(&self, count: u64, index: u64) {
        let mut state = self.state();
        (state.count, state.index) = (count, index);
    }

    pub(crate) fn has_seen(&self, call: &str) -> bool {
        self.state().calls.iter().any(|(seen, _)| *seen == call)
    }

    fn part(&self, on_drop: &'static str) -> Part {
        Part { probe: self.clone(), on_drop, bytes: Vec::new() }
    }
}

/// Plays any one role: the factory or the store, an engine, a source, a sink or a checksum.
struct Part {
    probe: Probe,
    on_drop: &'static str,
    bytes: Vec<u8>,
}

#[inline(never)]
fn use_deep_stack() {
    std::hint::black_box(&mut [0_u8; 4 << 20]);
}

impl Part {
    fn note(&self, call: &'static str) -> MutexGuard<'_, State> {
        let mut state = self.probe.state();
        state.calls.insert((call, std::thread::current().name().unwrap_or_default().to_owned()));
        if state.needs_deep_stack && ["open", "apply"].contains(&call) {
            use_deep_stack();
        }
        state
    }

    fn position(&self, call: &'static str) -> LogPosition {
        let state = self.note(call);
        LogPosition { index: LogIndex(state.index), term: Term(state.term) }
    }

    fn count(&self, commands: usize, index: LogIndex) -> io::Result<()> {
        let mut state = self.note("apply");
        if state.fails {
            return Err(io::Error::other("the disk has failed"));
        }
        (state.count, state.index) = (state.count + commands as u64, index.0);
        Ok(())
    }

    fn source(&self) -> Part {
        let mut source = self.probe.part("drop source");
        source.bytes = self.note("snapshot").count.to_le_bytes().to_vec();
        source
    }

    fn sink(&self) -> Box<Part> {
        drop(self.note("restore"));
        Box::new(self.probe.part("drop sink"))
    }

    fn replace(&self, call: &'static str, count: u64, index: LogIndex) -> io::Result<()> {
        drop(self.note(call));
        self.probe.set(count, index.0);
        Ok(())
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        drop(self.note(self.on_drop));
    }
}

impl EngineFactory for Part {
    fn open(&self, _: GroupId) -> io::Result<Box<dyn Engine>> {
        drop(self.note("open"));
        Ok(Box::new(self.probe.part("drop engine")))
    }
}

impl Engine for Part {
    fn durable(&self) -> io::Result<Option<Base>> {
        Ok(Some(Base::at(self.position("durable"))))
    }

    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.note("is_empty").count == 0)
    }

    fn on_open(&mut self, base: &Base, _: Term) -> io::Result<()> {
        drop(self.note("on_open"));
        assert!(base.is_valid(Term::MAX), "{base:?}");
        Ok(())
    }

    fn apply(&mut self, mut commands: Commands<'_>, _: &mut Responses) -> io::Result<()> {
        commands.try_for_each(|command| self.count(1, command.index))
    }

    fn read(&mut self, query: &Bytes) -> io::Result<Bytes> {
        Store::read(self, GroupId(1), query)
    }

    fn on_leader_change(&mut self, leader: Option<NodeId>, _: Term) {
        Store::on_leader_change(self, GroupId(1), leader);
    }

    fn on_fatal(&mut self, _: &str) {
        drop(self.note("on_fatal"));
    }

    fn destroy(self: Box<Self>) -> io::Result<()> {
        Store::destroy(&*self, GroupId(1))
    }

    fn snapshot(&mut self) -> io::Result<Option<Box<dyn SnapshotSource + Send>>> {
        Ok(Some(Box::new(self.source())))
    }

    fn checksum(&mut self) -> io::Result<Option<Checksum>> {
        Store::checksum(self, GroupId(1))
    }

    fn restore(&mut self) -> io::Result<Option<Box<dyn EngineSink>>> {
        Ok(Some(self.sink()))
    }
}

impl Store for Part {
    fn open(&self, _: GroupId) -> io::Result<LogPosition> {
        Ok(self.position("open"))
    }

    fn apply(&self, batch: &mut [GroupBatch<'_>]) -> io::Result<()> {
        batch.iter().try_for_each(|part| self.count(part.commands().count(), part.position().index))
    }

    fn sync(&self) -> io::Result<()> {
        drop(self.note("sync"));
        Ok(())
    }

    fn read(&self, _: GroupId, _: &Bytes) -> io::Result<Bytes> {
        Ok(self.note("read").count.to_string().into())
    }

    fn on_leader_change(&self, _: GroupId, _: Option<NodeId>) {
        drop(self.note("on_leader_change"));
    }

    fn snapshot(&self, _: GroupId) -> io::Result<Option<Snapshot>> {
        Ok(Some(Snapshot::new(self.source())))
    }

    fn offer(&self, _: GroupId, _: &[u8]) -> io::Result<Offer> {
        Ok(Offer::Accept(self.sink()))
    }

    fn destroy(&self, _: GroupId) -> io::Result<()> {
        self.replace("destroy", 0, LogIndex(0))
    }

    fn checksum(&self, _: GroupId) -> io::Result<Option<Checksum>> {
        let (part, count) = (self.probe.part("drop checksum"), self.note("checksum").count);
        Ok(Some(Checksum::in_steps(move || Ok((!part.note("step").is_endless).then_some(count)))))
    }
}

impl SnapshotSource for Part {
    fn next(&mut self, _: usize) -> io::Result<Option<Bytes>> {
        if self.note("next").is_endless {
            self.bytes.push(0);
        }
        Ok((!self.bytes.is_empty()).then(|| std::mem::take(&mut self.bytes).into()))
    }
}

impl StoreSink for Part {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        drop(self.note("write"));
        self.bytes.extend_from_slice(chunk);
        Ok(())
    }

    fn finish(self: Box<Self>, base: &Base) -> io::Result<()> {
        self.replace("finish", u64::from_le_bytes(*self.bytes.first_chunk().unwrap()), base.position.index)
    }
}

impl EngineSink for Part {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        StoreSink::write(self, chunk)
    }

    fn finish(self: Box<Self>, base: &Base) -> io::Result<Box<dyn Engine>> {
        let engine = Box::new(self.probe.part("drop engine"));
        StoreSink::finish(self, base).map(|()| engine as _)
    }
}

/// Writes one command, through any elections, and returns its index. The command may be applied more than once.
pub(crate) fn write(node: &Node, group: GroupId) -> LogIndex {
    raftyard_testkit::eventually("a write", || node.group(group).propose_on_leader("x").wait().ok()).index
}
