//! A separate engine for each group.

use super::output::Output;
use super::snapshots::{ForeignSink, ForeignSource, Sink, Source};
use super::{Foreign, State, demand, invoke, notify, table};
use crate::codes::Code;
use crate::error::{Error, Result};
use crate::lock;
use crate::membership::GroupMembership;
use crate::values::{Arena, Position, Slice, Text, id_or_zero};
use raftyard_node::entries::{LogIndex, Term};
use raftyard_node::machine::{self, Base, Checksum, Engine, EngineFactory, EngineSink, SnapshotSource};
use raftyard_node::{Bytes, Commands, Configuration, GroupId, NodeId, Responses};
use std::cell::{Cell, OnceCell};
use std::ffi::c_void;
use std::io;
use std::sync::{Arc, Mutex, OnceLock, Weak};

/// A committed command.
#[derive(Debug)]
#[repr(C)]
pub struct Command {
    index: u64,
    term: u64,
    data: Slice,
    /// The argument for `raftyard_output_respond`. The commands of one callback are numbered from 0.
    slot: usize,
}

/// The callbacks of `raftyard_open_engines`. Only `open` and `apply` are required. The calls to one engine never
/// overlap, and different engines run concurrently. Without `snapshot` and `restore`, a new or lagging replica cannot
/// catch up with a compacted log.
#[derive(Debug, Default)]
#[repr(C)]
pub struct EngineCallbacks {
    /// Set this to `sizeof(raftyard_engine_callbacks)`.
    size: usize,
    /// The last callback of the node.
    release: Option<unsafe extern "C" fn(state: *mut c_void)>,
    /// Opens the engine of a group, and stores the pointer that the other callbacks receive. It is called when a group
    /// is created or restarted, and for every group when the node starts. Fsync any writes that are visible but not
    /// durable.
    open: Option<
        unsafe extern "C" fn(state: *mut c_void, group: u64, engine: *mut *mut c_void, output: *mut Output) -> Code,
    >,
    /// Frees an engine without deleting its data. This is the engine's last call, and its sources and sinks have been
    /// freed.
    close: Option<unsafe extern "C" fn(engine: *mut c_void)>,
    /// Applies at least one command, in log order. Store the position of the last command atomically with their
    /// effects.
    apply: Option<
        unsafe extern "C" fn(engine: *mut c_void, commands: *const Command, count: usize, output: *mut Output) -> Code,
    >,
    /// Stores the position up to which the data has been fsynced. After `open`, it must be exactly the position of the
    /// data. This is called after every batch, so keep it cheap. Without this callback, the engine is in memory: it
    /// must open empty, and the library keeps its snapshots in the log. It must decline either always or never.
    durable: Option<unsafe extern "C" fn(engine: *mut c_void, position: *mut Position, output: *mut Output) -> Code>,
    /// Writes the response to a query to `output`. Without this callback, every response is empty.
    read: Option<unsafe extern "C" fn(engine: *mut c_void, query: Slice, output: *mut Output) -> Code>,
    /// Captures the effects of exactly the commands applied so far. If it declines, the library asks again later.
    snapshot: Option<unsafe extern "C" fn(engine: *mut c_void, source: *mut Source, output: *mut Output) -> Code>,
    /// Starts to receive a snapshot that replaces this engine's data. If it declines, the leader tries again later.
    restore: Option<unsafe extern "C" fn(engine: *mut c_void, sink: *mut Sink, output: *mut Output) -> Code>,
    /// Like `snapshot`, but the library hashes the bytes to compare replicas. Equal data must give equal bytes on all
    /// nodes.
    checksum: Option<unsafe extern "C" fn(engine: *mut c_void, source: *mut Source, output: *mut Output) -> Code>,
    /// Reports whether an engine that has applied nothing has data anyway. The library then rejects it. The default is
    /// false.
    has_data: Option<unsafe extern "C" fn(engine: *mut c_void, has_data: *mut bool, output: *mut Output) -> Code>,
    /// Durably deletes the data and the position, because the replica is being removed. `close` follows.
    destroy: Option<unsafe extern "C" fn(engine: *mut c_void, output: *mut Output) -> Code>,
    /// Receives the position after which commands will be applied, the members at that position, and the replica's
    /// current term.
    on_open: Option<
        unsafe extern "C" fn(
            engine: *mut c_void,
            position: Position,
            membership: *const GroupMembership,
            term: u64,
            output: *mut Output,
        ) -> Code,
    >,
    /// Receives a committed membership change, in log order with the commands.
    apply_membership: Option<
        unsafe extern "C" fn(engine: *mut c_void, membership: *const GroupMembership, output: *mut Output) -> Code,
    >,
    /// Receives the leader's node, or 0. This is only a hint, because the leader may already have changed again.
    on_leader_change: Option<unsafe extern "C" fn(engine: *mut c_void, leader: u64, term: u64)>,
    /// Called when a failed callback has stopped the replica. `close` follows.
    on_fatal: Option<unsafe extern "C" fn(engine: *mut c_void, reason: Text)>,
}

table!(EngineCallbacks: open, apply; EngineCallbacks::check_snapshots);

thread_local! {
    /// `Base::at` would allocate an empty membership after every batch.
    static WITHOUT_MEMBERS: Base = Base::at(Default::default());
    /// The buffer in which this thread passes commands.
    pub(super) static COMMANDS: Cell<Vec<Command>> = const { Cell::new(Vec::new()) };
}

impl EngineCallbacks {
    /// The log would be replaced with a snapshot that the engine cannot load at its next start.
    fn check_snapshots(&self) -> Result<()> {
        if self.durable.is_none() && self.snapshot.is_some() && self.restore.is_none() {
            return Err(Error::argument("an engine in memory that has the callback snapshot also needs restore"));
        }
        Ok(())
    }
}

impl Command {
    pub(super) fn lend_all<'a>(buffer: &mut Vec<Command>, commands: impl Iterator<Item = machine::Command<'a>>) {
        for command in commands {
            buffer.push(Command {
                index: command.index.0,
                term: command.term.0,
                data: Slice::lend(command.data),
                slot: buffer.len(),
            });
        }
    }
}

pub(crate) struct Engines(pub(crate) Arc<Foreign<EngineCallbacks>>);

/// A Rust sink returns a new engine, whereas a foreign sink changes its engine. The old and the new Rust engine share
/// the instance.
struct ForeignEngine {
    instance: Arc<Instance>,
    /// Every batch needs the next three fields. They are copies, because reading the instance would cost a cache miss.
    foreign: Arc<Foreign<EngineCallbacks>>,
    engine: State,
    is_durable: OnceCell<bool>,
}

struct Instance {
    foreign: Arc<Foreign<EngineCallbacks>>,
    engine: State,
    /// Whether the first call of `durable` has reported a position.
    is_durable: OnceLock<bool>,
    sources: Dependents<ForeignSource>,
    sinks: Dependents<ForeignSink>,
}

/// The runtime may keep a source or a sink after it has dropped the engine. A foreign one points into its engine, so it
/// is freed first.
struct Dependents<T>(Mutex<Vec<Weak<Mutex<Option<T>>>>>);

struct Dependent<T>(Arc<Mutex<Option<T>>>);

struct Restoring {
    sink: Dependent<ForeignSink>,
    instance: Weak<Instance>,
}

impl EngineFactory for Engines {
    fn open(&self, group: GroupId) -> io::Result<Box<dyn Engine>> {
        let (foreign, mut engine) = (Arc::clone(&self.0), State::default());
        demand!(foreign.table, open(foreign.state.0, group.0, &raw mut engine.0))?;
        let (sources, sinks) = (Dependents(Mutex::default()), Dependents(Mutex::default()));
        Ok(ForeignEngine::boxed(Arc::new(Instance { foreign, engine, is_durable: OnceLock::new(), sources, sinks })))
    }
}

impl ForeignEngine {
    fn boxed(instance: Arc<Instance>) -> Box<dyn Engine> {
        let (foreign, engine) = (Arc::clone(&instance.foreign), instance.engine);
        Box::new(ForeignEngine { instance, foreign, engine, is_durable: OnceCell::new() })
    }

    fn table(&self) -> &EngineCallbacks {
        &self.foreign.table
    }

    fn state(&self) -> *mut c_void {
        self.engine.0
    }

    fn source(
        &self,
        fill: impl FnOnce(*mut Source) -> io::Result<Option<Output>>,
    ) -> io::Result<Option<Box<dyn SnapshotSource + Send>>> {
        Ok(ForeignSource::new(self.foreign.clone(), fill)?
            .map(|source| Box::new(self.instance.sources.add(source)) as _))
    }
}

impl Engine for ForeignEngine {
    fn durable(&self) -> io::Result<Option<Base>> {
        let mut position = Position::default();
        let is_durable = invoke!(self.table(), durable(self.state(), &raw mut position))?.is_some();
        // The log of an engine in memory is compacted without regard to what the engine has fsynced.
        if *self.is_durable.get_or_init(|| *self.instance.is_durable.get_or_init(|| is_durable)) != is_durable {
            return Err(io::Error::other("the callback durable declines only sometimes; always report a position"));
        }
        Ok(is_durable.then(|| Base { position: position.into(), ..WITHOUT_MEMBERS.with(Base::clone) }))
    }

    fn is_empty(&self) -> io::Result<bool> {
        let mut has_data = false;
        Ok(invoke!(self.table(), has_data(self.state(), &raw mut has_data))?.is_none() || !has_data)
    }

    fn on_open(&mut self, base: &Base, term: Term) -> io::Result<()> {
        let arena = &mut Arena::default();
        let membership = GroupMembership::lend(&base.configuration, base.configuration_index, None, arena);
        invoke!(self.table(), on_open(self.state(), base.position.into(), membership, term.0)).map(drop)
    }

    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) -> io::Result<()> {
        let mut buffer = COMMANDS.take();
        Command::lend_all(&mut buffer, commands);
        if !buffer.is_empty() {
            let output = demand!(
                self.table(),
                apply(self.state(), buffer.as_ptr(), buffer.len()),
                Output::for_commands(buffer.len())
            )?;
            output.responses.into_iter().for_each(|response| responses.push(response));
        }
        buffer.clear();
        COMMANDS.set(buffer);
        Ok(())
    }

    fn read(&mut self, query: &Bytes) -> io::Result<Bytes> {
        Ok(invoke!(self.table(), read(self.state(), Slice::lend(query)))?.unwrap_or_default().into_bytes())
    }

    fn apply_membership(&mut self, index: LogIndex, configuration: &Configuration, context: &Bytes) -> io::Result<()> {
        let arena = &mut Arena::default();
        invoke!(
            self.table(),
            apply_membership(self.state(), GroupMembership::lend(configuration, index, Some(context), arena))
        )
        .map(drop)
    }

    fn on_leader_change(&mut self, leader: Option<NodeId>, term: Term) {
        notify!(self.table().on_leader_change, self.state(), id_or_zero(leader), term.0);
    }

    fn on_fatal(&mut self, reason: &str) {
        let mut arena = Arena::default();
        notify!(self.table().on_fatal, self.state(), arena.text(reason));
    }

    fn destroy(self: Box<Self>) -> io::Result<()> {
        self.instance.free_dependents();
        invoke!(self.table(), destroy(self.state())).map(drop)
    }

    fn snapshot(&mut self) -> io::Result<Option<Box<dyn SnapshotSource + Send>>> {
        self.source(|source| invoke!(self.table(), snapshot(self.state(), source)))
    }

    fn checksum(&mut self) -> io::Result<Option<Checksum>> {
        Ok(self
            .source(|source| invoke!(self.table(), checksum(self.state(), source)))?
            .map(raftyard_cluster::checksum_of))
    }

    fn restore(&mut self) -> io::Result<Option<Box<dyn EngineSink>>> {
        let sink = ForeignSink::new(self.foreign.clone(), |sink| invoke!(self.table(), restore(self.state(), sink)))?;
        Ok(sink.map(|sink| {
            Box::new(Restoring { sink: self.instance.sinks.add(sink), instance: Arc::downgrade(&self.instance) }) as _
        }))
    }
}

impl Instance {
    fn free_dependents(&self) {
        self.sources.free();
        self.sinks.free();
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        self.free_dependents();
        notify!(self.foreign.table.close, self.engine.0);
    }
}

impl<T> Dependents<T> {
    fn add(&self, dependent: T) -> Dependent<T> {
        let (shared, mut all) = (Arc::new(Mutex::new(Some(dependent))), lock(&self.0));
        all.retain(|earlier| earlier.strong_count() > 0);
        all.push(Arc::downgrade(&shared));
        Dependent(shared)
    }

    fn free(&self) {
        lock(&self.0).iter().filter_map(Weak::upgrade).for_each(|dependent| *lock(&dependent) = None);
    }
}

impl<T> Dependent<T> {
    fn with<R>(&self, call: impl FnOnce(&mut T) -> io::Result<R>) -> io::Result<R> {
        call(lock(&self.0).as_mut().ok_or_else(closed)?)
    }
}

impl<T> Drop for Dependent<T> {
    /// Frees the value under the lock, so that an engine that closes meanwhile waits for it.
    fn drop(&mut self) {
        *lock(&self.0) = None;
    }
}

impl SnapshotSource for Dependent<ForeignSource> {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        self.with(|source| source.next(bytes_max))
    }
}

impl EngineSink for Restoring {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.sink.with(|sink| sink.write_chunk(chunk))
    }

    fn finish(self: Box<Self>, base: &Base) -> io::Result<Box<dyn Engine>> {
        let instance = self.instance.upgrade().ok_or_else(closed)?;
        self.sink.with(|sink| sink.install_group(base))?;
        Ok(ForeignEngine::boxed(instance))
    }
}

fn closed() -> io::Error {
    io::Error::other("the engine was closed during the snapshot")
}
