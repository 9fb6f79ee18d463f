//! Work that may block. A core never runs such work itself. It hands the work to the driver as jobs, and receives each result
//! through its mailbox.

use super::ids::{CoreId, Row};
use super::machine::checksum::Progress;
use super::machine::claim::{Claim, ReadReply};
use super::machine::engine::{EngineCell, EngineWork};
use super::machine::query::QueryWork;
use super::machine::store::{apply_together, runs_alone};
use super::machine::{MachineFailed, OpenedMachine};
use crate::request::Answer;
use crate::store::{ConcurrentReads, Gauge, SharedStore};
use crate::sync::work_for;
use bytes::Bytes;
use raftyard_raft::{Base, Entry, GroupId, LogIndex};
use raftyard_storage::prefetch::prefetch;
use raftyard_storage::wal::RecoveredGroup;
use rustc_hash::FxHashMap;
use std::cell::{Ref, RefCell, RefMut};
use std::collections::VecDeque;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;

/// Maximum number of unused [`EngineWork`] values that a core keeps, and of unused [`QueryWork`] values.
const SPARE_MAX: usize = 2048;
/// An [`EngineWork`] that has had more entries than this is not kept.
const SPARE_ENTRIES_MAX: usize = 64;

/// The queue for the jobs that involve one group's engine. The jobs of a lane run in order, one at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lane(GroupId);

impl Lane {
    /// The lane of a store's background syncs. If a group has this id, its jobs only wait longer.
    const SYNCS: Lane = Lane(GroupId(u64::MAX));

    /// The lane of a group's engine.
    pub(crate) const fn of(group: GroupId) -> Lane {
        Lane(group)
    }

    /// A second lane for a group's snapshots. If another group has the resulting id, the jobs of both only wait longer.
    const fn of_sources(group: GroupId) -> Lane {
        Lane(GroupId(group.0 ^ (1 << 62)))
    }

    pub(crate) const fn group(self) -> GroupId {
        self.0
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
    /// A read that runs concurrently with the other jobs of its group.
    Read(Box<QueryWork>),
    Engine(Box<EngineWork>),
    /// Work for a store that must not be part of a batch.
    Alone(Box<EngineWork>),
    /// Entries for a store, which may apply them together with the entries of other groups.
    Store {
        /// The size of the entries. The core computes it while the entries are in its cache.
        bytes: u32,
        work: Box<EngineWork>,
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
            Work::Read(mut work) => {
                let _core = work_for(self.core);
                work.run();
                Done(Finished::Read(work))
            }
            Work::Engine(mut work) => {
                work.finish();
                Done(Finished::Work(work))
            }
            Work::Alone(mut work) => {
                if work.entries.is_empty() {
                    work.finish();
                } else {
                    apply_together(std::slice::from_mut(&mut work));
                }
                Done(Finished::Work(work))
            }
            Work::Store { .. } => Job::run_batch(vec![self]).pop().expect("each job has a result"),
        }
    }

    /// The size of the job's entries, if the job can be part of a [batch](Job::run_batch).
    #[must_use]
    pub fn batch_bytes(&self) -> Option<usize> {
        match &self.work {
            Work::Store { bytes, .. } => Some(*bytes as usize),
            Work::Call(_) | Work::Read(_) | Work::Engine(_) | Work::Alone(_) => None,
        }
    }

    /// Whether the job only passes entries to an engine.
    pub(crate) fn only_applies(&self) -> bool {
        matches!(&self.work, Work::Engine(work) if work.other.is_none())
    }

    /// Whether the job may take time in proportion to its group's data, or may wait for an fsync.
    pub(crate) const fn is_long(&self) -> bool {
        matches!(self.work, Work::Call(_) | Work::Alone(_))
    }

    /// Prefetches the memory that is `depth` pointers away from the work of an engine's job or of a read.
    #[inline]
    pub(crate) fn prefetch(&self, depth: usize) {
        match (&self.work, depth) {
            (Work::Engine(work), 0) => prefetch(&**work),
            (Work::Engine(work), 1) => work.prefetch_parts(),
            (Work::Engine(work), _) => work.prefetch_arguments(),
            (Work::Read(work), 0) => prefetch(&**work),
            (Work::Read(work), 1) => work.prefetch_parts(),
            _ => {}
        }
    }

    /// Whether the job is a read that may take long, and should not occupy a thread that applies entries.
    pub(crate) const fn is_concurrent_read(&self) -> bool {
        matches!(self.work, Work::Read(_))
    }

    /// Runs jobs of different lanes of one node together, and returns their results in the same order.
    ///
    /// # Panics
    /// Panics if a job has no [`batch_bytes`](Job::batch_bytes).
    #[must_use]
    pub fn run_batch(jobs: Vec<Job>) -> Vec<Done> {
        let _core = jobs.first().map(|job| work_for(job.core));
        let work_of = |job: Job| match job.work {
            Work::Store { work, .. } => work,
            Work::Call(_) | Work::Read(_) | Work::Engine(_) | Work::Alone(_) => {
                panic!("the job cannot be part of a batch")
            }
        };
        let mut works: Vec<_> = jobs.into_iter().map(work_of).collect();
        apply_together(&mut works);
        works.into_iter().map(|work| Done(Finished::Work(work))).collect()
    }
}

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Job").field("lane", &self.lane).finish_non_exhaustive()
    }
}

/// The result of a job, for the core that submitted it.
pub struct Done(pub(super) Finished);

/// All kinds of result are boxed to keep mailbox entries small.
pub(super) enum Finished {
    /// An engine has processed a batch of work.
    Work(Box<EngineWork>),
    Read(Box<QueryWork>),
    Other(Box<Outcome>),
}

impl fmt::Debug for Done {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Done").finish_non_exhaustive()
    }
}

impl Done {
    /// Takes the answer to a concurrent read, whose caller then does not wait for the core's next turn. The core still
    /// needs this result, and responds itself if this method is not called.
    #[inline]
    pub fn take_read_answer(&mut self) -> Option<Answer> {
        if let Finished::Read(work) = &mut self.0 { work.take_answer() } else { None }
    }

    /// Like [`take_read_answer`](Done::take_read_answer), for a proposal that was the only one of its core.
    ///
    /// Deliver the answer only after this result is in the core's mailbox. The caller's next request then finds the
    /// entry applied.
    #[inline]
    pub fn take_proposal_answer(&mut self) -> Option<Answer> {
        if let Finished::Work(work) = &mut self.0 { work.take_answer() } else { None }
    }

    /// The result for a job that was dropped because the core that should have run it is gone.
    #[cfg_attr(not(feature = "executor"), expect(dead_code, reason = "threads do whatever they are given"))]
    pub(crate) fn lost() -> Done {
        Done::of(Outcome::Woken)
    }

    #[inline]
    pub(super) fn work(&self) -> Option<&EngineWork> {
        if let Finished::Work(work) = &self.0 { Some(work) } else { None }
    }

    #[inline]
    pub(super) fn prefetch(&self) {
        match &self.0 {
            Finished::Work(work) => prefetch(&**work),
            Finished::Read(work) => prefetch(&**work),
            Finished::Other(_) => {}
        }
    }

    /// Prefetches the allocations to which the job's work points.
    #[inline]
    pub(super) fn prefetch_parts(&self) {
        match &self.0 {
            Finished::Work(work) => work.prefetch_parts(),
            Finished::Read(work) => work.claim.prefetch(),
            Finished::Other(_) => {}
        }
    }

    fn of(outcome: Outcome) -> Done {
        Done(Finished::Other(Box::new(outcome)))
    }
}

pub(super) enum Outcome {
    /// An engine has installed a snapshot. On success, `result` is its durable position.
    Installed { row: Row, engine: EngineCell, result: Result<Option<Base>, MachineFailed> },
    /// An engine was opened, or failed to open.
    Opened { id: OpeningId, group: Box<RecoveredGroup>, result: Result<OpenedMachine, String> },
    /// The engine of a removed group deleted its data, or failed to.
    Destroyed { id: OpeningId, row: Row, result: Result<(), MachineFailed> },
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
    /// The number of concurrent reads that were submitted, and the number whose results have arrived.
    reads: (u64, u64),
    #[expect(clippy::vec_box, reason = "the allocations are reused")]
    spare: Vec<Box<EngineWork>>,
    #[expect(clippy::vec_box, reason = "the allocations are reused")]
    spare_reads: Vec<Box<QueryWork>>,
}

impl Jobs {
    pub(super) fn new(core: CoreId, store: Option<Arc<SharedStore>>) -> Jobs {
        let (elsewhere, waiting, reads, spare, spare_reads) = Default::default();
        Jobs(Rc::new(RefCell::new(Queue { core, store, elsewhere, waiting, count: 0, reads, spare, spare_reads })))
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

    /// The lane that reads a group's snapshots. In the group's own lane, each read would delay the commands.
    pub(super) fn lane_of_sources(&self, group: GroupId) -> Lane {
        let queue = self.0.borrow();
        let isolation = queue.store.as_ref().and_then(|store| store.isolation.as_ref());

        match isolation {
            Some(isolation) if isolation.has_concurrent_sources && isolation.resident != Some(group) => {
                Lane::of_sources(group)
            }
            _ => Lane::of(group),
        }
    }

    /// Notes that a group arrived from another core, with an engine that was opened on `core`.
    ///
    /// A store's group is not bound to that core, because its commands would keep waiting for that core's batches.
    pub(super) fn enter(&self, lane: Lane, core: CoreId) {
        let mut queue = self.0.borrow_mut();
        if core != queue.core && queue.store.is_none() {
            queue.elsewhere.insert(lane, core);
        }
    }

    /// A group moved to another core.
    pub(super) fn leave(&self, lane: Lane) {
        self.0.borrow_mut().elsewhere.remove(&lane);
    }

    pub(super) fn give(&self, lane: Lane, work: impl FnOnce() -> Outcome + Send + 'static) {
        self.push(lane, Work::Call(Box::new(move || Done::of(work()))));
    }

    /// Returns an [`EngineWork`] without entries, results or other work.
    #[inline]
    pub(super) fn new_work(&self) -> Box<EngineWork> {
        let mut queue = self.0.borrow_mut();
        queue.spare.pop().unwrap_or_else(|| Box::new(EngineWork::new(queue.store.clone())))
    }

    /// Keeps the allocations of a successful job for a later job. Its entries and results must have been taken.
    #[inline]
    pub(super) fn reuse(&self, mut work: Box<EngineWork>) {
        let mut queue = self.0.borrow_mut();
        if queue.spare.len() < SPARE_MAX && work.entries.capacity() <= SPARE_ENTRIES_MAX {
            work.cell = None;
            queue.spare.push(work);
        }
    }

    /// Submits work to an engine.
    #[inline]
    pub(super) fn feed(&self, work: Box<EngineWork>) {
        let lane = Lane::of(work.group);
        if work.store.as_ref().is_some_and(|store| runs_alone(store, &work)) {
            return self.push(lane, Work::Alone(work));
        }
        if work.store.is_none() || work.entries.is_empty() {
            return self.push(lane, Work::Engine(work));
        }
        let bytes = work.entries.iter().map(Entry::cost).sum::<usize>().try_into().unwrap_or(u32::MAX);
        self.push(lane, Work::Store { bytes, work });
    }

    /// Syncs the store for a group without holding the group's lane. Returns false if the store does not support that.
    #[cold]
    pub(super) fn sync_in_background(&self, group: GroupId) -> bool {
        let Some(store) = self.store().filter(|store| store.syncs_in_background()) else { return false };

        if store.request_sync(group) {
            self.give(Lane::SYNCS, move || {
                store.sync_requested();
                Outcome::Woken
            });
        }
        true
    }

    /// Submits a [concurrent read](ConcurrentReads) to the store. Returns its claim, which holds `reply`.
    pub(super) fn read(&self, row: Row, group: GroupId, index: LogIndex, query: Bytes, reply: ReadReply) -> Claim {
        let queue = &mut *self.0.borrow_mut();
        let store = queue.store.as_ref().expect("only a store has concurrent reads");

        let mut work = queue.spare_reads.pop().unwrap_or_else(|| Box::new(QueryWork::new(Arc::clone(store))));
        work.row = row;
        work.group = group;
        work.index = index;
        work.data = Some(query);
        work.claim.renew(reply);
        let claim = work.claim.clone();

        queue.count += 1;
        queue.reads.0 += 1;
        // Each read gets a lane that is very unlikely to be in use. If the lane is in use, the read only waits longer.
        let lane = Lane(GroupId(!(u64::from(queue.core.0) << 48) ^ queue.reads.0));
        queue.waiting.push_back(Job { lane, core: queue.core, work: Work::Read(work) });
        claim
    }

    /// The number of concurrent reads whose results have not arrived, including those that have timed out.
    pub(super) fn reads(&self) -> usize {
        let (submitted, done) = self.0.borrow().reads;
        (submitted - done) as usize
    }

    /// Notes that a concurrent read has ended, and keeps its allocations. Its response must have been taken.
    pub(super) fn finish_read(&self, work: Box<QueryWork>) {
        let mut queue = self.0.borrow_mut();
        queue.reads.1 += 1;
        if queue.spare_reads.len() < SPARE_MAX {
            queue.spare_reads.push(work);
        }
    }

    pub(super) fn concurrent_reads(&self) -> Option<ConcurrentReads> {
        self.0.borrow().store.as_ref()?.concurrent_reads.clone()
    }

    /// See [`SharedStore::durable_version`]. Returns `None` if the node has no store.
    #[inline]
    pub(super) fn durable_version(&self) -> Option<u32> {
        self.0.borrow().store.as_deref().map(SharedStore::durable_version)
    }

    /// The store's gauge. Submit no job while it is borrowed.
    #[inline]
    pub(super) fn gauge(&self) -> Option<Ref<'_, Gauge>> {
        Ref::filter_map(self.0.borrow(), |queue| queue.store.as_ref()?.gauge.as_deref()).ok()
    }

    /// Whether the store reports that it advances, although jobs may wait for a long time.
    pub(super) fn is_store_busy(&self) -> bool {
        self.gauge().is_some_and(|gauge| gauge.is_busy())
    }

    /// Whether the engines are the groups of one store.
    pub(super) fn has_store(&self) -> bool {
        self.0.borrow().store.is_some()
    }

    #[inline]
    fn push(&self, lane: Lane, work: Work) {
        let core = self.core_of(lane);
        let mut queue = self.0.borrow_mut();
        queue.count += 1;
        queue.waiting.push_back(Job { lane, core, work });
    }

    /// The first job that a proposal may wait for, among the jobs that the driver has yet to take. Submit no job while
    /// it is borrowed.
    pub(super) fn awaited_work(&self) -> Option<RefMut<'_, EngineWork>> {
        RefMut::filter_map(self.0.borrow_mut(), |queue| {
            queue.waiting.iter_mut().find_map(|job| match &mut job.work {
                Work::Engine(work) | Work::Store { work, .. } if work.needs_responses => Some(&mut **work),
                _ => None,
            })
        })
        .ok()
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

    /// Drops the rarer results of a job, which may include a snapshot that is no longer needed.
    #[cold]
    pub(super) fn discard_other_work(&self, work: &mut EngineWork) {
        if let Some(snapshot) = work.other.take().and_then(|other| other.snapshot) {
            self.discard(work.group, snapshot);
        }
    }

    /// Drops a value that belongs to an engine. That may be slow, so it runs as a job.
    pub(super) fn discard(&self, group: GroupId, what: impl Send + 'static) {
        self.discard_in(Lane::of(group), what);
    }

    /// Drops a value after the earlier jobs of a lane.
    pub(super) fn discard_in(&self, lane: Lane, what: impl Send + 'static) {
        self.give(lane, move || {
            drop(what);
            Outcome::Woken
        });
    }
}

/// Identifies an engine that is being opened or destroyed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct OpeningId(pub(super) u64);
