//! Work that may block. A core never runs such work itself. It hands the work to the driver as jobs, and receives each result
//! through its mailbox.

use super::ids::{CoreId, Slot};
use super::machine::checksum::Progress;
use super::machine::engine::{EngineCell, EngineResult, EngineWork};
use super::machine::store::{StoreWork, apply_together};
use super::machine::{MachineFailed, OpenedMachine, contain};
use crate::store::SharedStore;
use raftyard_raft::{Base, Entry, GroupId, Instant, LogIndex};
use raftyard_storage::wal::RecoveredGroup;
use rustc_hash::FxHashMap;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;

/// The queue for all jobs that involve one group's engine, including its snapshots. The jobs of a lane run in order, one at a
/// time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lane(GroupId);

impl Lane {
    /// The lane of a group's engine.
    pub(crate) const fn of(group: GroupId) -> Lane {
        Lane(group)
    }
}

/// A unit of work that may block or take a long time.
pub struct Job {
    lane: Lane,
    core: CoreId,
    work: Work,
}

enum Work {
    Call(Box<dyn FnOnce() -> Done + Send>),
    /// Entries for a store, which may apply them together with the entries of other groups.
    Store {
        slot: Slot,
        /// The size of the entries. The core computes it while the entries are in its cache.
        bytes: usize,
        work: Box<StoreWork>,
    },
}

impl Job {
    /// The job's lane. The job must run after all earlier jobs of that lane.
    #[must_use]
    pub const fn lane(&self) -> Lane {
        self.lane
    }

    /// The core on which the lane's engine was opened. If the group has moved since, this is not the core that hosts it now.
    #[must_use]
    pub const fn core(&self) -> CoreId {
        self.core
    }

    /// Runs the job. It never panics.
    #[must_use]
    pub fn run(self) -> Done {
        match self.work {
            Work::Call(call) => call(),
            Work::Store { .. } => Job::run_batch(vec![self]).pop().expect("each job has a result"),
        }
    }

    /// The size of the job's entries, if the job can be part of a [batch](Job::run_batch).
    #[must_use]
    pub fn batch_bytes(&self) -> Option<usize> {
        match &self.work {
            Work::Call(_) => None,
            Work::Store { bytes, .. } => Some(*bytes),
        }
    }

    /// Runs jobs of different lanes of one node together, and returns their results in the same order.
    ///
    /// # Panics
    /// Panics if a job has no [`batch_bytes`](Job::batch_bytes).
    #[must_use]
    pub fn run_batch(jobs: Vec<Job>) -> Vec<Done> {
        let parts = jobs.into_iter().map(|job| match job.work {
            Work::Store { slot, work, .. } => (slot, *work),
            Work::Call(_) => panic!("the job cannot be part of a batch"),
        });
        let (slots, works): (Vec<_>, Vec<_>) = parts.unzip();
        let results = slots.into_iter().zip(apply_together(works));
        results.map(|(slot, (engine, result))| Done(Box::new(Outcome::Applied { slot, engine, result }))).collect()
    }
}

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Job").field("lane", &self.lane).finish_non_exhaustive()
    }
}

/// The result of a job, for the core that submitted it. It is boxed to keep mailbox entries small.
pub struct Done(pub(super) Box<Outcome>);

impl fmt::Debug for Done {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Done").finish_non_exhaustive()
    }
}

impl Done {
    /// The result for a job that was dropped because the core that should have run it is gone.
    #[cfg_attr(not(feature = "executor"), expect(dead_code, reason = "threads do whatever they are given"))]
    pub(crate) fn lost() -> Done {
        Done(Box::new(Outcome::Woken))
    }
}

pub(super) enum Outcome {
    /// An engine has processed a batch of work.
    Applied { slot: Slot, engine: EngineCell, result: Result<EngineResult, MachineFailed> },
    /// An engine has installed a snapshot. On success, `result` is its durable position.
    Installed { slot: Slot, engine: EngineCell, result: Result<Option<Base>, MachineFailed> },
    /// An engine was opened, or failed to open.
    Opened { id: OpeningId, group: Box<RecoveredGroup>, result: Result<OpenedMachine, String> },
    /// The engine of a removed group deleted its data, or failed to.
    Destroyed { id: OpeningId, slot: Slot, result: Result<(), MachineFailed> },
    /// An engine has worked on its checksum.
    Checksum(Progress),
    /// The job has no result. It only wakes the core, whose next turn checks the shared state.
    Woken,
}

/// The jobs that the driver has yet to take from a core, and the number of unfinished jobs.
#[derive(Clone)]
pub(super) struct Jobs(Rc<RefCell<Queue>>);

struct Queue {
    core: CoreId,
    store: Option<Arc<SharedStore>>,
    /// The lanes whose engines were opened on another core.
    elsewhere: FxHashMap<Lane, CoreId>,
    waiting: VecDeque<Job>,
    /// The number of jobs whose results have not arrived yet.
    count: usize,
}

impl Jobs {
    pub(super) fn new(core: CoreId, store: Option<Arc<SharedStore>>) -> Jobs {
        let (elsewhere, waiting) = (FxHashMap::default(), VecDeque::new());
        Jobs(Rc::new(RefCell::new(Queue { core, store, elsewhere, waiting, count: 0 })))
    }

    /// The store that serves all groups, if the node has one.
    pub(super) fn store(&self) -> Option<Arc<SharedStore>> {
        self.0.borrow().store.clone()
    }

    /// The core on which the engine of this lane was opened, or would be.
    pub(super) fn core_of(&self, lane: Lane) -> CoreId {
        let queue = self.0.borrow();
        queue.elsewhere.get(&lane).copied().unwrap_or(queue.core)
    }

    /// Notes that a group arrived from another core, with an engine that was opened on `core`.
    pub(super) fn enter(&self, lane: Lane, core: CoreId) {
        let mut queue = self.0.borrow_mut();
        if core != queue.core {
            queue.elsewhere.insert(lane, core);
        }
    }

    /// A group moved to another core.
    pub(super) fn leave(&self, lane: Lane) {
        self.0.borrow_mut().elsewhere.remove(&lane);
    }

    pub(super) fn give(&self, lane: Lane, work: impl FnOnce() -> Outcome + Send + 'static) {
        self.push(lane, Work::Call(Box::new(move || Done(Box::new(work())))));
    }

    /// Submits work to the engine in `cell`.
    pub(super) fn feed(&self, lane: Lane, slot: Slot, cell: EngineCell, work: EngineWork) {
        let store = self.0.borrow().store.clone();
        match store {
            Some(store) if !work.entries.is_empty() => {
                let bytes = work.entries.iter().map(Entry::cost).sum();
                let work = Box::new(StoreWork { store, group: lane.0, cell, work });
                self.push(lane, Work::Store { slot, bytes, work });
            }
            _ => self.give(lane, move || {
                let result = cell.call(|engine| work.finish(engine, None));
                Outcome::Applied { slot, engine: cell, result }
            }),
        }
    }

    /// Submits a job that syncs the store, and reports the durable position of a group that has applied up to `applied`.
    pub(super) fn sync(&self, lane: Lane, slot: Slot, cell: EngineCell, applied: LogIndex, now: Instant) {
        let store = self.0.borrow().store.clone();
        let work = EngineWork {
            leader: None,
            entries: Vec::new(),
            queries: Vec::new(),
            applied,
            makes_snapshot: false,
            submitted_at: now,
        };
        self.give(lane, move || {
            let result = cell.call(|engine| {
                contain(|| store.map_or(Ok(()), |store| store.sync_for(lane.0)))?;
                work.finish(engine, None)
            });
            Outcome::Applied { slot, engine: cell, result }
        });
    }

    /// Whether the engines are the groups of one store.
    pub(super) fn has_store(&self) -> bool {
        self.0.borrow().store.is_some()
    }

    fn push(&self, lane: Lane, work: Work) {
        let core = self.core_of(lane);
        let mut queue = self.0.borrow_mut();
        queue.count += 1;
        queue.waiting.push_back(Job { lane, core, work });
    }

    /// The next job for the driver.
    pub(super) fn next(&self) -> Option<Job> {
        self.0.borrow_mut().waiting.pop_front()
    }

    /// Notes that a job's result has arrived.
    pub(super) fn note_done(&self) {
        self.0.borrow_mut().count -= 1;
    }

    /// Whether the results of all jobs have arrived.
    pub(super) fn is_idle(&self) -> bool {
        self.0.borrow().count == 0
    }

    /// Closes an engine, after its earlier jobs.
    pub(super) fn close_engine(&self, group: GroupId, cell: EngineCell) {
        self.give(Lane::of(group), move || {
            drop(cell.open().take());
            Outcome::Woken
        });
    }

    /// Drops a value that belongs to an engine. That may be slow, so it runs as a job.
    pub(super) fn discard(&self, group: GroupId, what: impl Send + 'static) {
        self.give(Lane::of(group), move || {
            drop(what);
            Outcome::Woken
        });
    }
}

/// Identifies an engine that is being opened or destroyed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct OpeningId(pub(super) u64);
