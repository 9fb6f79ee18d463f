//! Work that may block. A core never does it itself: it gives it out as jobs, and what came of each comes back as mail.

use super::consistency::Progress;
use super::group::deadlines::Slot;
use super::group::engine::{EngineCell, Fed};
use super::group::machine::{MachineFailed, OpenedMachine};
use super::lifecycle::opening::OpeningId;
use super::port::CoreId;
use raftyard_raft::{Base, GroupId};
use raftyard_storage::wal::RecoveredGroup;
use rustc_hash::FxHashMap;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt;
use std::rc::Rc;

/// The engine of a group, and what is read from it and written for it: jobs of one lane are done in order, one at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lane(GroupId);

impl Lane {
    /// The lane of a group's engine.
    pub(crate) const fn of(group: GroupId) -> Lane {
        Lane(group)
    }
}

/// Something that may block, and may take long.
pub struct Job {
    lane: Lane,
    core: CoreId,
    work: Box<dyn FnOnce() -> Done + Send>,
}

impl Job {
    /// The jobs behind which it has to wait.
    #[must_use]
    pub const fn lane(&self) -> Lane {
        self.lane
    }

    /// The core on which the lane's engine was opened: another one if the group has moved since.
    #[must_use]
    pub const fn core(&self) -> CoreId {
        self.core
    }

    /// Does it. It never panics.
    #[must_use]
    pub fn run(self) -> Done {
        (self.work)()
    }
}

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Job").field("lane", &self.lane).finish_non_exhaustive()
    }
}

/// What came of a job, for the core that gave it. Small, as all mail is.
pub struct Done(pub(super) Box<Outcome>);

impl fmt::Debug for Done {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Done").finish_non_exhaustive()
    }
}

impl Done {
    /// A job was dropped, because the core that was to do it is gone.
    #[cfg_attr(not(feature = "executor"), expect(dead_code, reason = "threads do whatever they are given"))]
    pub(crate) fn lost() -> Done {
        Done(Box::new(Outcome::Stirred))
    }
}

pub(super) enum Outcome {
    /// An engine has done what it was given.
    Fed { slot: Slot, engine: EngineCell, result: Result<Fed, MachineFailed> },
    /// An engine was replaced by a snapshot. What it holds durably.
    Installed { slot: Slot, engine: EngineCell, result: Result<Option<Base>, MachineFailed> },
    /// An engine was opened, or could not be.
    Opened { id: OpeningId, group: Box<RecoveredGroup>, result: Result<OpenedMachine, String> },
    /// The engine of a removed group deleted what it had, or failed to.
    Destroyed { id: OpeningId, slot: Slot, result: Result<(), MachineFailed> },
    /// An engine has worked on its checksum.
    Checksum(Progress),
    /// Something that the next turn looks at by itself.
    Stirred,
}

/// The jobs of a core that the driver has yet to take, and how many it has.
#[derive(Clone)]
pub(super) struct Jobs(Rc<RefCell<Queue>>);

struct Queue {
    core: CoreId,
    /// The lanes whose engines were opened on another core.
    elsewhere: FxHashMap<Lane, CoreId>,
    waiting: VecDeque<Job>,
    /// Jobs that have no outcome yet.
    count: usize,
}

impl Jobs {
    pub(super) fn new(core: CoreId) -> Jobs {
        let (elsewhere, waiting) = (FxHashMap::default(), VecDeque::new());
        Jobs(Rc::new(RefCell::new(Queue { core, elsewhere, waiting, count: 0 })))
    }

    /// The core on which the engine of this lane was opened, or would be.
    pub(super) fn core_of(&self, lane: Lane) -> CoreId {
        let queue = self.0.borrow();
        queue.elsewhere.get(&lane).copied().unwrap_or(queue.core)
    }

    /// A group came from another core, with an engine that was opened on `core`.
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
        let core = self.core_of(lane);
        let mut queue = self.0.borrow_mut();
        queue.count += 1;
        queue.waiting.push_back(Job { lane, core, work: Box::new(move || Done(Box::new(work()))) });
    }

    /// The next job for the driver.
    pub(super) fn next(&self) -> Option<Job> {
        self.0.borrow_mut().waiting.pop_front()
    }

    /// A job has an outcome.
    pub(super) fn note_done(&self) {
        self.0.borrow_mut().count -= 1;
    }

    /// Whether all jobs have their outcome.
    pub(super) fn is_idle(&self) -> bool {
        self.0.borrow().count == 0
    }

    /// Drops something of an engine, which may take long.
    pub(super) fn discard(&self, group: GroupId, what: impl Send + 'static) {
        self.give(Lane::of(group), move || {
            drop(what);
            Outcome::Stirred
        });
    }
}
