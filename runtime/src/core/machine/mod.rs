//! Calls into the application's state machines and engines. A panic in a call stops only the state machine's own group. This
//! folder knows nothing about replicas or about the rest of the core.

pub(super) mod checksum;
pub(super) mod claim;
pub(super) mod engine;
pub(super) mod envelope;
pub(crate) mod feed;
pub(super) mod opening;
mod position;
pub(super) mod query;
pub(super) mod shared_reply;
pub(super) mod store;
pub(super) mod witness;

use crate::consistency::Checksum;
use crate::engine::{Closing, Engine, EngineSink, Withdrawn};
use crate::group::{
    Commands, GroupOptions, Responses, SnapshotSink, SnapshotSource, StateMachine, StateMachineFactory,
};
use engine::EngineCell;
use raftyard_raft::{Base, GroupId, LogIndex, LogPosition, Term};
use std::io;
use std::ops::{Deref, DerefMut};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// A state machine panicked or returned an error, and can no longer be used.
#[derive(Clone, Debug)]
pub(crate) struct MachineFailed {
    pub(crate) reason: String,
    /// The last entry passed to it, if it failed while applying entries.
    pub(super) at: Option<LogIndex>,
    pub(super) kind: FailureKind,
}

/// The payload of a state machine's error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailureKind {
    Closing,
    Withdrawn,
    Other,
}

impl MachineFailed {
    pub(super) const fn new(reason: String, at: Option<LogIndex>) -> MachineFailed {
        MachineFailed { reason, at, kind: FailureKind::Other }
    }

    /// Returns an error that fails a further call in the same way.
    pub(super) fn into_error(self) -> io::Error {
        match self.kind {
            FailureKind::Closing => io::Error::other(Closing(self.reason)),
            FailureKind::Withdrawn => io::Error::other(Withdrawn(self.reason)),
            FailureKind::Other => io::Error::other(self.reason),
        }
    }

    #[cold]
    fn of_error(error: &io::Error) -> MachineFailed {
        let kind = match error.get_ref() {
            Some(payload) if payload.is::<Closing>() => FailureKind::Closing,
            Some(payload) if payload.is::<Withdrawn>() => FailureKind::Withdrawn,
            _ => FailureKind::Other,
        };
        MachineFailed { reason: error.to_string(), at: None, kind }
    }
}

/// An object made by the application: a state machine, a snapshot of one, or the sink for a snapshot. Dropping it may
/// panic like any call to it, and that panic is contained too.
pub(super) struct Contained<T: Disposable + ?Sized>(Option<Box<T>>);

impl<T: Disposable + ?Sized> Contained<T> {
    pub(super) fn new(held: Box<T>) -> Contained<T> {
        Contained(Some(held))
    }

    /// Takes the object out, for a call that consumes it.
    pub(super) fn into_inner(mut self) -> Box<T> {
        self.0.take().expect("it is held until it is taken")
    }
}

impl<T: Disposable + ?Sized> Deref for Contained<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_deref().expect("it is held until it is taken")
    }
}

impl<T: Disposable + ?Sized> DerefMut for Contained<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.as_deref_mut().expect("it is held until it is taken")
    }
}

impl<T: Disposable + ?Sized> Drop for Contained<T> {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(T::dispose);
    }
}

/// Selects the thread on which an application's object is dropped.
pub(super) trait Disposable {
    fn dispose(self: Box<Self>) {
        drop_contained(self);
    }
}

impl Disposable for dyn StateMachine {}
impl Disposable for dyn SnapshotSource {}
impl Disposable for dyn SnapshotSink {}

macro_rules! disposed_off_core {
    ($($object:ty),+) => {$(
        impl Disposable for $object {
            fn dispose(self: Box<Self>) {
                crate::off_core::run(|| drop_contained(self));
            }
        }
    )+};
}

disposed_off_core!(dyn Engine, dyn EngineSink, dyn SnapshotSource + Send, Checksum);

fn drop_contained<T: ?Sized>(object: Box<T>) {
    let ended = contain(|| {
        drop(object);
        Ok(())
    });
    if let Err(failed) = ended {
        tracing::warn!(reason = failed.reason, "a state machine panicked while it was being closed");
    }
}

/// A placeholder for a dropped state machine, until another is opened. It is never called.
pub(super) struct NoMachine;

impl StateMachine for NoMachine {
    fn apply(&mut self, _: Commands<'_>, _: &mut Responses) {
        unreachable!("a group without a machine is not fed");
    }
}

/// A group's state machine. It either runs on the group's core, or is an engine together with its durable position (`None` for an
/// in-memory engine).
pub(super) enum Machine {
    OnCore(Contained<dyn StateMachine>),
    Engine(EngineCell, Option<Base>),
    /// This node is a witness of the group, and has no data.
    None,
}

/// The options of a group, if it has any.
pub(super) fn options_of(machines: &dyn StateMachineFactory, group: GroupId) -> Option<Box<GroupOptions>> {
    let options = contain(|| Ok(machines.options(group))).unwrap_or_else(|failed| {
        tracing::error!(%group, reason = failed.reason, "the state machine factory failed to return the group's options; its log is not compacted automatically until the replica is restarted");

        // The application may rely on its log staying complete.
        GroupOptions { compact_by_hand: true, ..GroupOptions::default() }
    });
    (options != GroupOptions::default()).then(|| Box::new(options))
}

/// [`Machine::open`] or [`Machine::open_after_removal`].
pub(super) type Opener = fn(&dyn StateMachineFactory, GroupId, EngineCell) -> Result<Machine, MachineFailed>;

impl Machine {
    /// Opens the state machine of a group. An engine is stored in `cell`. The previous engine in the cell is closed first,
    /// because both may use the same files.
    pub(super) fn open(
        machines: &dyn StateMachineFactory,
        group: GroupId,
        cell: EngineCell,
    ) -> Result<Machine, MachineFailed> {
        if options_of(machines, group).is_some_and(|options| options.witness) {
            drop(cell.open().take());
            return Ok(Machine::None);
        }
        let Some(threads) = machines.apply_threads() else {
            return Ok(Machine::OnCore(Contained::new(contain(|| Ok(machines.open(group)))?)));
        };
        let mut guard = cell.open();
        drop(guard.take());
        *guard = Some(Contained::new(contain(|| threads.engines().open(group))?));
        drop(guard);
        Ok(Machine::Engine(cell, None))
    }

    /// Like [`open`](Machine::open), for a group whose replica this node has removed. Data that the removal has left
    /// behind may belong to an earlier group with the same id, so it must be deleted before a new replica starts.
    pub(super) fn open_after_removal(
        machines: &dyn StateMachineFactory,
        group: GroupId,
        cell: EngineCell,
    ) -> Result<Machine, MachineFailed> {
        let mut machine = Machine::open(machines, group, cell.clone())?;
        if !machine.has_durable_entries()? {
            return Ok(machine);
        }

        machine.destroy()?;
        let mut machine = Machine::open(machines, group, cell)?;
        if machine.has_durable_entries()? {
            let reason =
                "its state machine still has the data of a removed replica; delete that data, and implement `destroy`";
            return Err(MachineFailed::new(reason.to_owned(), None));
        }
        Ok(machine)
    }

    fn has_durable_entries(&mut self) -> Result<bool, MachineFailed> {
        Ok(self.durable()?.is_some_and(|base| base.position.index > LogIndex(0)))
    }

    fn destroy(self) -> Result<(), MachineFailed> {
        match self {
            Machine::OnCore(machine) => contain(|| machine.into_inner().destroy()),
            Machine::Engine(cell, _) => {
                let engine = cell.open().take();
                engine.map_or(Ok(()), |engine| contain(|| engine.into_inner().destroy()))
            }
            Machine::None => Ok(()),
        }
    }

    /// The state machine's durable position, or `None` if it is in memory.
    pub(super) fn durable(&mut self) -> Result<Option<Base>, MachineFailed> {
        match self {
            Machine::OnCore(machine) => contain(|| Ok(machine.durable())),
            Machine::Engine(cell, durable) => {
                *durable = cell.call(|engine| contain(|| engine.durable()))?;
                Ok(durable.clone())
            }
            Machine::None => Ok(None),
        }
    }

    /// Whether the state machine reports that it holds no data.
    pub(super) fn is_empty(&self) -> Result<bool, MachineFailed> {
        match self {
            Machine::OnCore(machine) => contain(|| Ok(machine.is_empty())),
            Machine::Engine(cell, _) => cell.call(|engine| contain(|| engine.is_empty())),
            Machine::None => Ok(true),
        }
    }

    /// Notifies the state machine of the base and term with which its replica starts.
    fn on_open(&mut self, base: &Base, term: Term) -> Result<(), MachineFailed> {
        match self {
            Machine::OnCore(machine) => contain(|| {
                machine.on_open(base, term);
                Ok(())
            }),
            Machine::Engine(cell, _) => cell.call(|engine| contain(|| engine.on_open(base, term))),
            Machine::None => Ok(()),
        }
    }

    /// Restores the state machine from a complete snapshot. Returns `None` if it does not support snapshots.
    pub(super) fn restored(self, base: &Base, bytes: &[u8]) -> Result<Option<Machine>, MachineFailed> {
        match self {
            Machine::OnCore(mut machine) => {
                let Some(mut sink) = contain(|| Ok(machine.restore().map(Contained::new)))? else { return Ok(None) };
                let restored = contain(|| {
                    sink.write(bytes)?;
                    sink.into_inner().finish(base)
                });
                Ok(Some(Machine::OnCore(Contained::new(restored?))))
            }
            Machine::Engine(cell, durable) => {
                let restored = cell.call(|engine| {
                    let Some(mut sink) = contain(|| Ok(engine.restore()?.map(Contained::new)))? else {
                        return Ok(None);
                    };
                    contain(|| {
                        sink.write(bytes)?;
                        sink.into_inner().finish(base).map(Some)
                    })
                })?;
                Ok(restored.map(|restored| {
                    *cell.open() = Some(Contained::new(restored));
                    Machine::Engine(cell, durable)
                }))
            }
            Machine::None => Ok(Some(Machine::None)),
        }
    }
}

/// A state machine and the position of its state. `holds` is `None` if it has no durable state.
pub(super) struct OpenedMachine {
    pub(super) machine: Machine,
    pub(super) holds: Option<Base>,
    /// Whether the state machine contains data although it has applied no entries.
    pub(super) preloaded: bool,
    /// Set if the disk lost part of the log, the state machine is ahead of the remaining log, and neither contains the members at
    /// the state machine's position. The replica would act on an outdated configuration, so it counts as completely lost. Its
    /// replacement learns the members from the leader.
    pub(super) members_lost: bool,
    /// Whether the state machine has reported an index without a term. The term in `holds` is then the log's, or zero if the log
    /// does not know it.
    pub(super) lacks_term: bool,
    /// The entry of the log that rules out the state machine's position.
    pub(super) contradicted_by: Option<LogPosition>,
}

impl OpenedMachine {
    pub(super) const fn new(machine: Machine, holds: Option<Base>) -> OpenedMachine {
        OpenedMachine {
            machine,
            holds,
            preloaded: false,
            members_lost: false,
            lacks_term: false,
            contradicted_by: None,
        }
    }
}

/// Calls a state machine, and converts an error or a panic into `MachineFailed`.
#[inline(always)]
pub(crate) fn contain<T>(call: impl FnOnce() -> io::Result<T>) -> Result<T, MachineFailed> {
    match catch_unwind(AssertUnwindSafe(call)) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) => Err(MachineFailed::of_error(&error)),
        Err(panic) => Err(MachineFailed::new(panic_text(panic.as_ref()), None)),
    }
}

pub(super) fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().copied().or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    text.unwrap_or("a panic without a message").to_owned()
}
