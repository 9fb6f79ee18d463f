//! A core's view of a group's engine: the work that was submitted to it, and the state that it last reported.
//!
//! The engine itself lives in a cell that only jobs on the group's lane may lock, so all calls to it run in order. A read or a
//! snapshot therefore includes the entries submitted before it, and the next engine opens only after this engine is closed. The
//! only exceptions are the [concurrent reads](super::concurrent_reads) of a store. The core submits each entry once.
//! From the protocol's point of view, the entry is applied at that moment.

use super::Replica;
use super::apply::complete;
use super::concurrent_reads::{Stage, SubmittedRead, SubmittedReads};
use super::proposals::Completed;
use crate::core::call_cost::CallCost;
use crate::core::config::CoreConfig;
use crate::core::group::protocol::Protocol;
use crate::core::group::reads::{ReadReply, ReadyRead};
use crate::core::ids::{CoreId, Row};
use crate::core::jobs::{Jobs, Lane, Outcome};
use crate::core::machine::claim::Claim;
use crate::core::machine::engine::{EngineCell, EngineWork, OtherWork};
use crate::core::machine::{Contained, MachineFailed, contain};
use crate::core::throughput::{Tick, duration_of};
use crate::group::SnapshotSource;
use crate::request::{Answer, ReadAnswer, ReadError, Unavailable};
use crate::store::ConcurrentReads;
use bytes::Bytes;
use raftyard_raft::{Base, Entries, Entry, Instant, LogIndex, NodeId, Role, Term};
use std::collections::VecDeque;
use std::time::Duration;

/// Maximum number of jobs in flight per engine: one running and one queued, so that the engine never waits for its core.
const JOBS_IN_FLIGHT_MAX: u8 = 2;
/// An engine whose last job took longer than this gets one job at a time. A queued job would add a whole call to the latency of every
/// proposal, and would save only a round trip to the core.
const SLOW_JOB: Duration = Duration::from_millis(250);

/// A core's side of an engine. The fields that a write needs come first, so that they share a cache line.
#[repr(C)]
pub(in crate::core) struct HostedEngine {
    pub(in crate::core) cell: EngineCell,
    /// The highest index that the engine has applied.
    pub(in crate::core) applied: LogIndex,
    /// The number of jobs that the engine has completed.
    completed: u64,
    /// The store's [version](Jobs::durable_version) when the engine was last asked for its durable position.
    durable_version: u32,
    /// The ticks from the submission of the last job to its result.
    pub(super) job_ticks: u32,
    last_submission: Tick,
    /// The number of jobs in flight.
    busy: u8,
    /// Whether the replica had nothing to do but to apply commands when it was last polled, and nothing has been asked of the engine
    /// since. The result of a job then needs no further poll.
    is_quiet: bool,
    /// Whether the engine is installing a snapshot. No consequence of the installation may be recorded until it finishes.
    pub(in crate::core) installing: bool,
    /// The core on which the engine was opened.
    pub(in crate::core) core: CoreId,
    /// The durable position that the engine last reported, or `None` for an in-memory engine.
    pub(in crate::core) durable: Option<Base>,
    /// When the engine stopped receiving new work, so that its group can move to another core.
    quiesced: Option<Instant>,
    /// The leader and term of which the engine was last notified.
    leader: (Option<NodeId>, Term),
    /// The reads in the lane that have no deadline, with their timeouts, oldest first. The reply is `None` if the
    /// caller already has a response.
    reads: VecDeque<(Instant, Option<ReadReply>)>,
    /// The number of entries in `reads` whose callers are still waiting.
    awaited: usize,
    /// The concurrent reads, and the reads in the lane that have a deadline.
    claimed_reads: SubmittedReads,
    snapshot: EngineSnapshot,
    /// How long the engine took to produce its last snapshot.
    snapshot_took: Duration,
    /// The number and submission time of the outstanding job that notifies the engine that its replica leads.
    takeover: Option<(u64, Instant)>,
    /// How long the last such job took.
    takeover_took: Duration,
    /// Whether to query the engine's durable position even if there is nothing to apply.
    asks: bool,
    /// Whether a compaction waits for the durable position to advance.
    needs_sync: bool,
    /// It is allocated at the first slow call, unless the group uses a store.
    pub(super) call_cost: Option<Box<CallCost>>,
}

/// The state of a snapshot that was requested from an engine.
enum EngineSnapshot {
    Unwanted,
    Wanted,
    /// The job was submitted at this time, and the snapshot will have this base.
    Begun(Instant, Base),
    /// The engine returned a snapshot, or none, at this time. The result is kept until the requester collects it.
    Made(Instant, Base, Option<Contained<dyn SnapshotSource + Send>>),
}

impl HostedEngine {
    pub(in crate::core) fn new(cell: EngineCell, durable: Option<Base>, applied: LogIndex) -> HostedEngine {
        HostedEngine {
            cell,
            core: CoreId(0),
            durable,
            applied,
            installing: false,
            busy: 0,
            completed: 0,
            // This differs from the store's version, so the first job asks for the durable position.
            durable_version: u32::MAX,
            job_ticks: 0,
            last_submission: Tick::default(),
            is_quiet: false,
            quiesced: None,
            leader: (None, Term(0)),
            reads: VecDeque::new(),
            awaited: 0,
            claimed_reads: SubmittedReads::default(),
            snapshot: EngineSnapshot::Unwanted,
            snapshot_took: Duration::ZERO,
            takeover: None,
            takeover_took: Duration::ZERO,
            asks: false,
            needs_sync: false,
            call_cost: None,
        }
    }

    /// Whether the engine has completed all submitted work.
    pub(in crate::core) const fn is_idle(&self) -> bool {
        self.busy == 0 && !self.installing
    }

    #[inline]
    fn takes_job(&self) -> bool {
        self.busy == 0 || (self.busy < JOBS_IN_FLIGHT_MAX && duration_of(self.job_ticks) <= SLOW_JOB)
    }

    /// Whether no result is outstanding that only this core could handle.
    pub(in crate::core) fn may_leave_core(&self) -> bool {
        self.is_idle() && self.claimed_reads.len() == 0
    }

    #[inline(always)]
    pub(in crate::core) const fn is_quiet(&self) -> bool {
        self.is_quiet
    }

    /// Notes that a snapshot replaces the engine. The new engine has not been notified of a leader.
    pub(super) const fn forget_leader(&mut self) {
        (self.leader, self.is_quiet) = ((None, Term(0)), false);
    }

    /// When the last job was submitted.
    pub(in crate::core) const fn last_submission(&self) -> Tick {
        self.last_submission
    }

    pub(in crate::core) const fn jobs_completed(&self) -> u64 {
        self.completed
    }

    pub(in crate::core) fn jobs_given(&self) -> u64 {
        self.completed + u64::from(self.busy)
    }

    /// The expected duration of the outstanding work that any other leader would have to repeat: producing a snapshot, and
    /// learning that it leads. The estimate is the time that the same work took last time.
    pub(in crate::core) fn expected_leader_work(&self) -> Duration {
        let snapshot = matches!(self.snapshot, EngineSnapshot::Begun(..)).then_some(self.snapshot_took);
        snapshot.into_iter().chain(self.takeover.map(|_| self.takeover_took)).sum()
    }

    pub(super) fn reads(&self) -> usize {
        if self.is_quiet { 0 } else { self.awaited + self.claimed_reads.len() }
    }

    pub(in crate::core::group) fn next_expiry(&self) -> Option<Instant> {
        if self.is_quiet {
            return None;
        }
        let in_lane = self.reads.iter().find(|(_, reply)| reply.is_some()).map(|(expires, _)| *expires);
        in_lane.into_iter().chain(self.claimed_reads.next_expiry()).min()
    }

    /// Fails the reads that have timed out. The engine may still be executing them.
    pub(in crate::core::group) fn expire(&mut self, now: Instant, answers: &mut impl Extend<Answer>) {
        self.claimed_reads.expire(now, answers);
        let late = self.reads.iter_mut().take_while(|(expires, _)| *expires <= now);
        for reply in late.filter_map(|(_, reply)| reply.take()) {
            self.awaited -= 1;
            answers.extend([Answer::Read(reply, Err(ReadError::TimedOut))]);
        }
    }

    pub(super) fn fail_pending(&mut self, why: Unavailable, answers: &mut impl Extend<Answer>) {
        self.claimed_reads.fail_pending(why, answers);
        let waiting = self.reads.iter_mut().filter_map(|(_, reply)| reply.take());
        answers.extend(waiting.map(|reply| Answer::Read(reply, Err(why.into()))));
        self.awaited = 0;
    }

    /// Whether a snapshot is requested, in progress, or was produced less than `timeout` ago.
    pub(in crate::core) fn keeps_snapshot(&self, now: Instant, timeout: Duration) -> bool {
        match self.snapshot {
            EngineSnapshot::Unwanted => false,
            EngineSnapshot::Wanted | EngineSnapshot::Begun(..) => true,
            EngineSnapshot::Made(at, ..) => at.after(timeout) > now,
        }
    }

    /// Returns the requested snapshot if the engine has produced it. Otherwise makes sure that one is requested, and returns
    /// `Err(true)` if the request is new. A new request is submitted at the next poll.
    pub(super) fn take_snapshot(&mut self) -> Result<(Base, Option<Contained<dyn SnapshotSource + Send>>), bool> {
        match std::mem::replace(&mut self.snapshot, EngineSnapshot::Unwanted) {
            EngineSnapshot::Made(_, base, source) => Ok((base, source)),
            EngineSnapshot::Unwanted => {
                (self.snapshot, self.is_quiet) = (EngineSnapshot::Wanted, false);
                Err(true)
            }
            in_progress => {
                self.snapshot = in_progress;
                Err(false)
            }
        }
    }
}

impl Replica {
    /// The engine, if the group uses one instead of a state machine on the core.
    #[inline(always)]
    pub(in crate::core) fn engine(&self) -> Option<&HostedEngine> {
        self.engine.as_deref()
    }

    #[inline(always)]
    pub(in crate::core) const fn has_engine(&self) -> bool {
        self.engine.is_some()
    }

    /// Notes on which core the engine of a new replica was opened.
    pub(in crate::core) fn note_engine_core(&mut self, core: impl FnOnce() -> CoreId) {
        if let Some(engine) = &mut self.engine {
            engine.core = core();
        }
    }

    /// Stops submitting new work to an engine that keeps its group from leaving the core. Returns how long the engine has been
    /// quiesced, or `None` if the group can leave.
    pub(in crate::core) fn quiesce_engine(&mut self, now: Instant) -> Option<Duration> {
        let engine = self.engine.as_mut().filter(|engine| !engine.may_leave_core())?;
        engine.is_quiet = false;
        Some(now.since(*engine.quiesced.get_or_insert(now)))
    }

    /// Allows new work again. Returns whether work was held back, in which case the caller must poll the replica.
    pub(in crate::core) fn resume_engine(&mut self) -> bool {
        let Some(engine) = &mut self.engine else { return false };
        engine.is_quiet = false;
        engine.quiesced.take().is_some()
    }

    /// Requests a fresh report of the engine's durable position.
    pub(in crate::core) fn ask_engine(&mut self) {
        if let Some(engine) = &mut self.engine {
            (engine.asks, engine.is_quiet) = (true, false);
        }
    }

    /// Like [`ask_engine`](Self::ask_engine), but a store syncs first. The report is the result of the next job.
    pub(in crate::core) fn ask_engine_to_sync(&mut self) {
        if let Some(engine) = &mut self.engine {
            (engine.asks, engine.needs_sync, engine.is_quiet) = (true, true, false);
        }
    }

    /// Cancels the request for a snapshot of the engine, and discards the snapshot if it was already produced.
    pub(in crate::core) fn drop_engine_snapshot(&mut self, jobs: &Jobs) {
        let Some(engine) = &mut self.engine else { return };
        if let EngineSnapshot::Made(_, _, Some(source)) =
            std::mem::replace(&mut engine.snapshot, EngineSnapshot::Unwanted)
        {
            jobs.discard(self.raft.group(), source);
        }
    }

    /// Notes that the engine starts to install a snapshot.
    pub(in crate::core) fn start_installation(&mut self) {
        if let Some(engine) = &mut self.engine {
            engine.installing = true;
        }
    }

    /// Submits pending work to the engine: committed entries, the reads that those entries unblock, and a snapshot request.
    pub(in crate::core) fn feed_engine(
        &mut self,
        now: Instant,
        row: Row,
        config: &CoreConfig,
        jobs: &Jobs,
        answers: &mut impl Extend<Answer>,
    ) {
        self.notified_leader = self.changed_leader().unwrap_or(self.notified_leader);
        let Replica { raft, reads, engine: Some(engine), control, .. } = self else { return };
        if let Some(held) = control {
            held.check_transfer(raft, answers);
            control.take_if(|control| control.is_empty());
        }
        reads.note_age(raft);
        engine.is_quiet = false;
        if reads.len() > 0 {
            self.serve_outside_lane(now, row, config, jobs, answers);
        }
        let Some(engine) = &mut self.engine else { return };
        if !engine.takes_job() || engine.quiesced.is_some() {
            // A leader change that was not submitted is detected again by the next call.
            return;
        }
        if std::mem::take(&mut engine.needs_sync) && jobs.has_store() {
            engine.asks = false;
            self.submit(now, row, jobs, jobs.new_work(), Some(OtherWork { syncs: true, ..OtherWork::default() }));
        }
        let Replica { raft, reads, engine: Some(engine), .. } = self else { return };
        let mut leader = (engine.leader != self.notified_leader).then_some(self.notified_leader);
        let bytes_max = job_bytes_max(raft, self.pending.len(), config.apply_bytes_max, jobs);
        let entries = raft.poll_committed(bytes_max).map(|(left, right)| {
            let mut work = jobs.new_work();
            work.entries.extend(left.iter().chain(right).cloned());
            work
        });
        let mut queries = Vec::new();
        let mut claimed_queries = Vec::new();
        if reads.len() > 0 {
            let concurrent = jobs.concurrent_reads();
            let is_concurrent = |query: &Bytes| concurrent.as_ref().is_some_and(|reads| (reads.selects)(query));
            let is_ready = |index, query: &Bytes| index <= raft.applied() && !is_concurrent(query);
            reads.take_ready(now, raft, is_ready, answers, |ReadyRead { query, expires, has_deadline, reply }| {
                if has_deadline {
                    let claim = engine.claimed_reads.push_in_lane(raft.applied(), expires, reply);
                    claimed_queries.push((claim, Some(query)));
                    return;
                }

                queries.push(query);
                // The lane keeps its reads in order, so they must also expire in order.
                let expires = engine.reads.back().map_or(expires, |(previous, _)| expires.max(*previous));
                engine.reads.push_back((expires, Some(reply)));
                engine.awaited += 1;
            });
        }
        let mut makes_snapshot = false;
        if matches!(engine.snapshot, EngineSnapshot::Wanted)
            && let Some(base) = raft.base_at(raft.applied())
        {
            engine.snapshot = EngineSnapshot::Begun(now, base);
            makes_snapshot = true;
        }
        let asks = std::mem::take(&mut engine.asks);
        engine.leader = self.notified_leader;
        if leader.is_some() && raft.role() == Role::Leader {
            engine.takeover = Some((engine.jobs_given() + 1, now));
        }
        let has_queries = !queries.is_empty() || !claimed_queries.is_empty();
        let has_other_work = makes_snapshot || has_queries || (entries.is_none() && (asks || leader.is_some()));
        // The entries get a separate job, so that their results do not wait for a slow read or snapshot.
        if let Some(work) = entries {
            let other = (asks || leader.is_some()).then(|| OtherWork { leader: leader.take(), ..OtherWork::default() });
            self.submit(now, row, jobs, work, other);
        }
        if has_other_work {
            let other = OtherWork { leader, queries, claimed_queries, makes_snapshot, ..OtherWork::default() };
            self.submit(now, row, jobs, jobs.new_work(), Some(other));
        }
    }

    /// Resolves the barriers and submits the concurrent reads whose index the engine has applied.
    pub(in crate::core) fn serve_outside_lane(
        &mut self,
        now: Instant,
        row: Row,
        config: &CoreConfig,
        jobs: &Jobs,
        answers: &mut impl Extend<Answer>,
    ) {
        let Replica { raft, reads, engine: Some(engine), .. } = self else { return };
        reads.pass_barriers(raft, engine.applied, answers);
        if reads.len() == 0 || engine.quiesced.is_some() {
            return;
        }

        let Some(ConcurrentReads { selects: is_concurrent, timed_out }) = jobs.concurrent_reads() else { return };
        let is_ready = |index, query: &Bytes| index <= engine.applied && is_concurrent(query);
        reads.take_ready(now, raft, is_ready, answers, |ReadyRead { query, expires, reply, .. }| {
            let claim = jobs.read(row, raft.group(), engine.applied, query, reply);
            let timed_out = ReadAnswer { index: engine.applied, response: timed_out.clone() };
            let stage = Stage::new(now, expires, config.proposal_timeout);

            engine.claimed_reads.push(SubmittedRead { claim, stage, expires, timed_out });
            engine.is_quiet = false;
        });
    }

    /// Like [`feed_engine`](Replica::feed_engine), for a [steady](Replica::is_steady) replica whose engine is quiet. Returns whether
    /// a job was submitted.
    #[inline]
    pub(in crate::core) fn feed_commands(&mut self, now: Instant, row: Row, bytes_max: usize, jobs: &Jobs) -> bool {
        let Replica { raft, engine: Some(engine), .. } = self else { return false };
        if !engine.takes_job() {
            return false;
        }
        // A follower would evict the entries at the end of this poll, so they can move into the job.
        let moves = raft.role() != Role::Leader && raft.first_in_memory() == raft.applied().next();
        let bytes_max = job_bytes_max(raft, self.pending.len(), bytes_max, jobs);
        let Some((left, right)) = raft.poll_committed(bytes_max) else { return false };
        let mut work = jobs.new_work();
        if moves {
            let applied = raft.applied();
            raft.evict_into(applied, |entry| work.entries.push(entry));
            raft.shrink_to_fit();
        } else {
            work.entries.extend(left.iter().chain(right).cloned());
        }
        self.submit(now, row, jobs, work, None);
        true
    }

    /// Submits a job that leaves the engine at the applied index of the protocol.
    #[inline]
    fn submit(&mut self, now: Instant, row: Row, jobs: &Jobs, mut work: Box<EngineWork>, other: Option<OtherWork>) {
        let Replica { raft, pending, engine: Some(engine), .. } = self else { return };
        let knows_durable = jobs
            .durable_version()
            .is_some_and(|version| std::mem::replace(&mut engine.durable_version, version) == version);
        (work.row, work.group, work.cell) = (row, raft.group(), Some(engine.cell.clone()));
        (work.applied, work.submitted_at, work.needs_responses) = (raft.applied(), now, !pending.is_empty());
        work.calls_engine = !knows_durable || !engine.is_idle() || other.is_some();
        work.other = other.map(Box::new);
        (engine.busy, engine.last_submission) = (engine.busy + 1, Tick::of(now));
        jobs.feed(work);
    }

    /// Decides whether the engine is quiet, at the end of a poll. `needs_maintenance` is whether the replica's log needs any.
    pub(in crate::core) fn update_quietness(&mut self, needs_maintenance: bool) {
        let is_steady = self.is_steady() && !self.has_entries_to_apply() && !self.is_former_member();
        let Some(engine) = &mut self.engine else { return };
        engine.is_quiet = is_steady
            && !needs_maintenance
            && self.raft.configuration_index() <= engine.applied
            && engine.leader == self.notified_leader
            && engine.takeover.is_none()
            && engine.quiesced.is_none()
            && engine.reads.is_empty()
            && engine.claimed_reads.len() == 0
            && matches!(engine.snapshot, EngineSnapshot::Unwanted)
            && !engine.asks
            && !engine.needs_sync;
    }

    /// Notifies the state machine or the engine that its group has failed.
    pub(in crate::core) fn notify_fatal(&mut self, reason: &str, jobs: &Jobs) {
        let Some(engine) = &self.engine else {
            return drop(contain(|| {
                self.machine.on_fatal(reason);
                Ok(())
            }));
        };
        let (cell, failed) = (engine.cell.clone(), MachineFailed::new(reason.to_owned(), None));
        // If one of the engine's own calls failed, it was already notified and closed.
        jobs.give(Lane::of(self.raft.group()), move || {
            drop(cell.call(|_| Err::<(), _>(failed)));
            Outcome::Woken
        });
    }

    /// Called when the engine has installed a snapshot. `durable` is its new durable position.
    pub(in crate::core) fn end_installation(&mut self, durable: Option<Base>) {
        let applied = self.raft.base().position.index;
        if let Some(engine) = &mut self.engine {
            (engine.installing, engine.durable, engine.applied) = (false, durable, applied);
        }
    }

    /// Responds to the requests that a successful job has completed, and takes its results. Returns the proposals that were answered.
    #[inline]
    pub(in crate::core) fn handle_engine_result(
        &mut self,
        now: Instant,
        work: &mut EngineWork,
        answers: &mut impl Extend<Answer>,
    ) -> Option<Completed> {
        let (entries, responses) = ((&work.entries[..], &[][..]), work.responses.as_mut().ok()?);
        let completed = complete(&mut self.pending, &mut self.control, entries, responses, answers);
        let engine = self.engine.as_mut()?;
        (engine.busy, engine.completed, engine.applied) = (engine.busy - 1, engine.completed + 1, work.applied);
        engine.job_ticks = Tick::of(now).since(Tick::of(work.submitted_at));
        if work.calls_engine {
            engine.durable = work.durable.take();
        }
        if let Some(other) = &mut work.other {
            engine.handle_other_results(now, other, answers);
        }
        completed
    }

    /// Responds to a concurrent read.
    pub(in crate::core) fn handle_read_result(
        &mut self,
        claim: &Claim,
        response: Option<Bytes>,
        answers: &mut impl Extend<Answer>,
    ) {
        if let Some(engine) = &mut self.engine {
            engine.claimed_reads.complete(claim, response, answers);
        }
    }
}

impl HostedEngine {
    #[inline(never)]
    fn handle_other_results(&mut self, now: Instant, other: &mut OtherWork, answers: &mut impl Extend<Answer>) {
        if let Some((_, given)) = self.takeover.take_if(|(job, _)| *job == self.completed) {
            self.takeover_took = now.since(given);
        }
        for response in other.queries.drain(..) {
            let (_, reply) = self.reads.pop_front().expect("each response belongs to a submitted read");
            if let Some(reply) = reply {
                self.awaited -= 1;
                answers.extend([Answer::Read(reply, Ok(ReadAnswer { index: self.applied, response }))]);
            }
        }
        for (claim, response) in other.claimed_queries.drain(..) {
            self.claimed_reads.complete(&claim, response, answers);
        }
        if other.makes_snapshot
            && let EngineSnapshot::Begun(began, base) = std::mem::replace(&mut self.snapshot, EngineSnapshot::Unwanted)
        {
            self.snapshot_took = now.since(began);
            self.snapshot = EngineSnapshot::Made(now, base, other.snapshot.take());
        }
    }
}

/// The size of a replica's next job. A slow store gets a backlog in small parts, so that its progress is visible and
/// other groups do not wait for long. Admission control has already limited the entries of the waiting `proposals`.
#[inline(always)]
fn job_bytes_max(raft: &mut Protocol, proposals: usize, bytes_max: usize, jobs: &Jobs) -> usize {
    let has_backlog = raft.commit().0 > raft.applied().0 + proposals as u64 + 1;
    if has_backlog { claim_budget(raft, bytes_max, jobs).unwrap_or(bytes_max) } else { bytes_max }
}

#[inline(never)]
fn claim_budget(raft: &mut Protocol, bytes_max: usize, jobs: &Jobs) -> Option<usize> {
    let size = |(left, right): Entries<'_>| left.iter().chain(right).map(Entry::cost).sum();
    jobs.gauge()?.claim(raft.group(), |limit| raft.peek_committed(limit.min(bytes_max), size))
}
