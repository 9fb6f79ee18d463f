//! Drops the unsynced writes of any [`Engine`] in a test, by replaying its durable writes into a new engine.

use super::{Engine, EngineFactory, EngineSink};
use crate::consistency::Checksum;
use crate::group::{Command, Commands, GroupOptions, Responses, SnapshotSource};
use crate::sync::lock;
use bytes::Bytes;
use raftyard_raft::{Base, Configuration, Entry, EntryKind, GroupId, LogIndex, NodeId, Term};
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard};

/// Records the writes to one node's engines in memory, so that a test can simulate a power failure.
///
/// Open the node with the result of [`recover`](EngineJournal::recover). After `TestCluster::lose_power`, call `recover` again with
/// a factory for new storage. Each engine then has only the writes up to the last position that [`Engine::durable`] returned.
#[derive(Clone, Debug, Default)]
pub struct EngineJournal(Arc<Mutex<BTreeMap<GroupId, History>>>);

impl EngineJournal {
    /// Replays the durable writes into the engines that `engines` opens, forgets the other writes, and records the later ones.
    ///
    /// The storage must be in the same state at each call, which is usually an empty directory. The node that used the previous
    /// storage must have stopped. The replay drops each engine when it is done. After an engine is dropped and opened again,
    /// [`Engine::durable`] must return the position of the last command that it applied.
    ///
    /// # Errors
    /// Returns the errors of the engines. Also returns an error if an engine does not start and end at the positions that
    /// were recorded.
    pub fn recover<F: EngineFactory>(&self, engines: F) -> io::Result<JournaledEngines<F>> {
        for (group, history) in self.locked().iter_mut() {
            history.forget_unsynced();
            history.replay(*group, &engines)?;
        }
        Ok(JournaledEngines { engines, journal: self.clone() })
    }

    /// Returns the number of commands that a power failure would lose now. An in-memory engine loses all of its commands.
    #[must_use]
    pub fn unsynced(&self) -> usize {
        self.locked().values().map(History::unsynced).sum()
    }

    fn locked(&self) -> MutexGuard<'_, BTreeMap<GroupId, History>> {
        lock(&self.0)
    }
}

/// Opens engines whose writes are recorded in an [`EngineJournal`].
#[derive(Clone, Debug)]
pub struct JournaledEngines<F> {
    engines: F,
    journal: EngineJournal,
}

impl<F: EngineFactory> EngineFactory for JournaledEngines<F> {
    fn open(&self, group: GroupId) -> io::Result<Box<dyn Engine>> {
        let recorder = Recorder { journal: self.journal.clone(), group };
        let engine = JournaledEngine { engine: self.engines.open(group)?, recorder };
        // The log applies the entries after this position again.
        engine.durable()?;
        engine.recorder.update(History::forget_unsynced);
        Ok(Box::new(engine))
    }

    fn options(&self, group: GroupId) -> GroupOptions {
        self.engines.options(group)
    }
}

/// The calls that have changed one group's engine.
#[derive(Debug, Default)]
struct History {
    calls: Vec<Call>,
    /// The durable index before the first call.
    initial: Option<LogIndex>,
    /// It is `None` for an in-memory engine.
    durable: Option<LogIndex>,
}

#[derive(Debug)]
enum Call {
    Open(Base, Term),
    Apply(Vec<Entry>),
    ApplyMembership {
        index: LogIndex,
        configuration: Configuration,
        context: Bytes,
    },
    Restore {
        data: Vec<u8>,
        base: Base,
    },
    /// Deletes the data that the storage had before the first call.
    Destroy,
}

impl History {
    fn unsynced(&self) -> usize {
        let count = |call: &Call| match call {
            Call::Apply(entries) => entries.iter().filter(|entry| Some(entry.index) > self.durable).count(),
            _ => 0,
        };
        self.calls.iter().map(count).sum()
    }

    fn forget_unsynced(&mut self) {
        let Some(durable) = self.durable else { return self.calls.clear() };
        self.calls.retain_mut(|call| match call {
            Call::Open(..) | Call::Destroy => true,
            Call::Apply(entries) => {
                entries.retain(|entry| entry.index <= durable);
                !entries.is_empty()
            }
            Call::ApplyMembership { index, .. } => *index <= durable,
            Call::Restore { base, .. } => base.position.index <= durable,
        });
    }

    fn replay(&self, group: GroupId, engines: &impl EngineFactory) -> io::Result<()> {
        let Some(durable) = self.durable else { return Ok(()) };
        let expect_index = |engine: &dyn Engine, expected: LogIndex, remedy: &str| {
            let index = engine.durable()?.map(|base| base.position.index).unwrap_or_default();
            let error = || {
                io::Error::other(format!(
                    "the engine of group {group} is at index {index} instead of {expected} {remedy}"
                ))
            };
            if index == expected { Ok(()) } else { Err(error()) }
        };
        let mut engine = engines.open(group)?;
        expect_index(&*engine, self.initial.unwrap_or_default(), "before the replay: start with empty storage")?;
        for call in &self.calls {
            match call {
                Call::Open(base, term) => {
                    drop(engine);
                    engine = engines.open(group)?;
                    engine.on_open(base, *term)?;
                }
                Call::Apply(entries) => {
                    engine.apply(Commands::new((entries, &[]), &AtomicU64::new(0)), &mut Responses::default())?;
                }
                Call::ApplyMembership { index, configuration, context } => {
                    engine.apply_membership(*index, configuration, context)?;
                }
                Call::Restore { data, base } => {
                    let rejected = || {
                        io::Error::other(format!(
                            "the engine of group {group} declined a snapshot during the replay: it must accept every snapshot that it accepted before"
                        ))
                    };
                    let mut sink = engine.restore()?.ok_or_else(rejected)?;
                    sink.write(data)?;
                    engine = sink.finish(base)?;
                }
                Call::Destroy => {
                    engine.destroy()?;
                    engine = engines.open(group)?;
                }
            }
        }
        drop(engine);
        expect_index(
            &*engines.open(group)?,
            durable,
            "after the replay: store the engine's writes and its position when it is dropped",
        )
    }
}

/// Access to the history of one group.
#[derive(Clone)]
struct Recorder {
    journal: EngineJournal,
    group: GroupId,
}

impl Recorder {
    fn update(&self, change: impl FnOnce(&mut History)) {
        change(self.journal.locked().entry(self.group).or_default());
    }

    fn record(&self, call: Call) {
        self.update(|history| history.calls.push(call));
    }
}

struct JournaledEngine {
    engine: Box<dyn Engine>,
    recorder: Recorder,
}

impl Engine for JournaledEngine {
    fn durable(&self) -> io::Result<Option<Base>> {
        let base = self.engine.durable()?;
        self.recorder.update(|history| {
            history.durable = base.as_ref().map(|base| base.position.index);
            history.initial = history.initial.or(history.durable);
        });
        Ok(base)
    }

    fn is_empty(&self) -> io::Result<bool> {
        self.engine.is_empty()
    }

    fn on_open(&mut self, base: &Base, term: Term) -> io::Result<()> {
        self.engine.on_open(base, term)?;
        self.recorder.record(Call::Open(base.clone(), term));
        Ok(())
    }

    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) -> io::Result<()> {
        let entry = |Command { index, term, data }| Entry { term, index, kind: EntryKind::Command, data: data.clone() };
        // A call that fails may have made some of its commands durable.
        self.recorder.record(Call::Apply(commands.clone().map(entry).collect()));
        self.engine.apply(commands, responses)
    }

    fn read(&mut self, query: &Bytes) -> io::Result<Bytes> {
        self.engine.read(query)
    }

    fn apply_membership(&mut self, index: LogIndex, configuration: &Configuration, context: &Bytes) -> io::Result<()> {
        self.recorder.record(Call::ApplyMembership {
            index,
            configuration: configuration.clone(),
            context: context.clone(),
        });
        self.engine.apply_membership(index, configuration, context)
    }

    fn on_leader_change(&mut self, leader: Option<NodeId>, term: Term) {
        self.engine.on_leader_change(leader, term);
    }

    fn on_fatal(&mut self, reason: &str) {
        self.engine.on_fatal(reason);
    }

    fn destroy(self: Box<Self>) -> io::Result<()> {
        self.engine.destroy()?;
        self.recorder.update(|history| {
            *history = match history.initial {
                None | Some(LogIndex(0)) => History::default(),
                initial => History { calls: vec![Call::Destroy], initial, durable: Some(LogIndex(0)) },
            };
        });
        Ok(())
    }

    fn snapshot(&mut self) -> io::Result<Option<Box<dyn SnapshotSource + Send>>> {
        self.engine.snapshot()
    }

    fn checksum(&mut self) -> io::Result<Option<Checksum>> {
        self.engine.checksum()
    }

    fn restore(&mut self) -> io::Result<Option<Box<dyn EngineSink>>> {
        let recorder = self.recorder.clone();
        Ok(self
            .engine
            .restore()?
            .map(|sink| Box::new(Sink { sink, recorder, data: Vec::new() }) as Box<dyn EngineSink>))
    }
}

struct Sink {
    sink: Box<dyn EngineSink>,
    recorder: Recorder,
    data: Vec<u8>,
}

impl EngineSink for Sink {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.data.extend_from_slice(chunk);
        self.sink.write(chunk)
    }

    fn finish(self: Box<Self>, base: &Base) -> io::Result<Box<dyn Engine>> {
        let Sink { sink, recorder, data } = *self;
        let engine = JournaledEngine { engine: sink.finish(base)?, recorder };
        engine.recorder.record(Call::Restore { data, base: base.clone() });
        engine.durable()?;
        Ok(Box::new(engine))
    }
}
