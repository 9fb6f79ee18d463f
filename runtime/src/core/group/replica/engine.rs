//! A core's view of a group's engine: the work that was submitted to it, and the state that it last reported.
//!
//! The engine itself lives in a cell that only jobs on the group's lane may lock, so all calls to it run in order. A read or a
//! snapshot therefore includes the entries submitted before it, and the next engine opens only after this engine is closed. The
//! core submits each entry once. From the protocol's point of view, the entry is applied at that moment.

use super::Replica;
use super::apply::complete;
use super::proposals::Completed;
use crate::core::group::reads::ReadReply;
use crate::core::ids::{CoreId, Slot};
use crate::core::jobs::{Jobs, Lane, Outcome};
use crate::core::machine::engine::{EngineCell, EngineResult, EngineWork};
use crate::core::machine::{Contained, MachineFailed, contain};
use crate::group::SnapshotSource;
use crate::request::{Answer, ReadAnswer, ReadError, Unavailable};
use raftyard_raft::{Base, Instant, LogIndex, NodeId, Role, Term};
use std::collections::VecDeque;
use std::time::Duration;

/// Maximum number of jobs in flight per engine: one running and one queued, so that the engine never waits for its core.
const JOBS_IN_FLIGHT_MAX: u32 = 2;

/// A core's side of an engine.
pub(in crate::core) struct HostedEngine {
    pub(in crate::core) cell: EngineCell,
    /// The core on which the engine was opened.
    pub(in crate::core) core: CoreId,
    /// The durable position that the engine last reported, or `None` for an in-memory engine.
    pub(in crate::core) durable: Option<Base>,
    /// The highest index that the engine has applied.
    pub(in crate::core) applied: LogIndex,
    /// Whether the engine is installing a snapshot. No consequence of the installation may be recorded until it finishes.
    pub(in crate::core) installing: bool,
    /// The number of jobs in flight.
    busy: u32,
    /// The number of jobs that the engine has completed.
    completed: u64,
    /// When the engine stopped receiving new work, so that its group can move to another core.
    quiesced: Option<Instant>,
    /// The leader and term of which the engine was last notified.
    pub(in crate::core) leader: (Option<NodeId>, Term),
    /// Submitted reads with their deadlines, oldest first. The reply is `None` if the caller already has a response.
    reads: VecDeque<(Instant, Option<ReadReply>)>,
    /// The number of entries in `reads` whose callers are still waiting.
    awaited: usize,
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
            quiesced: None,
            leader: (None, Term(0)),
            reads: VecDeque::new(),
            awaited: 0,
            snapshot: EngineSnapshot::Unwanted,
            snapshot_took: Duration::ZERO,
            takeover: None,
            takeover_took: Duration::ZERO,
            asks: false,
            needs_sync: false,
        }
    }

    /// Whether the engine has completed all submitted work.
    pub(in crate::core) const fn is_idle(&self) -> bool {
        self.busy == 0 && !self.installing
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

    /// Stops submitting new work until [`resume`](Self::resume). Returns how long the engine has been quiesced.
    pub(in crate::core) fn quiesce(&mut self, now: Instant) -> Duration {
        now.since(*self.quiesced.get_or_insert(now))
    }

    /// Allows new work again. Returns whether work was held back, in which case the caller must poll the replica.
    pub(in crate::core) const fn resume(&mut self) -> bool {
        self.quiesced.take().is_some()
    }

    fn give(&mut self, slot: Slot, lane: Lane, jobs: &Jobs, work: EngineWork) {
        self.busy += 1;
        jobs.feed(lane, slot, self.cell.clone(), work);
    }

    pub(super) const fn reads(&self) -> usize {
        self.awaited
    }

    pub(in crate::core::group) fn next_expiry(&self) -> Option<Instant> {
        self.reads.iter().find(|(_, reply)| reply.is_some()).map(|(expires, _)| *expires)
    }

    /// Fails the reads that have timed out. The engine may still be executing them.
    pub(in crate::core::group) fn expire(&mut self, now: Instant, answers: &mut impl Extend<Answer>) {
        let late = self.reads.iter_mut().take_while(|(expires, _)| *expires <= now);
        for reply in late.filter_map(|(_, reply)| reply.take()) {
            self.awaited -= 1;
            answers.extend([Answer::Read(reply, Err(ReadError::TimedOut))]);
        }
    }

    pub(super) fn fail_pending(&mut self, why: Unavailable, answers: &mut impl Extend<Answer>) {
        let waiting = self.reads.iter_mut().filter_map(|(_, reply)| reply.take());
        answers.extend(waiting.map(|reply| Answer::Read(reply, Err(why.into()))));
        self.awaited = 0;
    }

    /// Requests a fresh report of the engine's durable position.
    pub(in crate::core) const fn ask(&mut self) {
        self.asks = true;
    }

    /// Like [`ask`](Self::ask), but a store syncs first. The report is the result of the next job.
    pub(in crate::core) const fn ask_to_sync(&mut self) {
        (self.asks, self.needs_sync) = (true, true);
    }

    /// Cancels the snapshot request, and returns the snapshot if it was already produced.
    pub(in crate::core) fn drop_snapshot(&mut self) -> Option<Contained<dyn SnapshotSource + Send>> {
        match std::mem::replace(&mut self.snapshot, EngineSnapshot::Unwanted) {
            EngineSnapshot::Made(_, _, source) => source,
            EngineSnapshot::Unwanted | EngineSnapshot::Wanted | EngineSnapshot::Begun(..) => None,
        }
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
                self.snapshot = EngineSnapshot::Wanted;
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
    /// Submits pending work to the engine: committed entries, the reads that those entries unblock, and a snapshot request.
    pub(in crate::core) fn feed_engine(
        &mut self,
        now: Instant,
        slot: Slot,
        bytes_max: usize,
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
        if reads.len() > 0 {
            reads.pass_barriers(raft, engine.applied, answers);
        }
        if engine.busy >= JOBS_IN_FLIGHT_MAX || engine.quiesced.is_some() {
            // A leader change that was not submitted is detected again by the next call.
            return;
        }
        if std::mem::take(&mut engine.needs_sync) && jobs.has_store() {
            (engine.busy, engine.asks) = (engine.busy + 1, false);
            jobs.sync(Lane::of(raft.group()), slot, engine.cell.clone(), raft.applied(), now);
        }
        let mut leader = (engine.leader != self.notified_leader).then_some(self.notified_leader);
        let (left, right) = raft.poll_committed(bytes_max).unwrap_or_default();
        let mut entries = [left, right].concat();
        let mut queries = Vec::new();
        if reads.len() > 0 {
            for (query, expires, reply) in reads.take_ready(raft, answers) {
                queries.push(query);
                engine.reads.push_back((expires, Some(reply)));
                engine.awaited += 1;
            }
        }
        let mut makes_snapshot = false;
        if matches!(engine.snapshot, EngineSnapshot::Wanted)
            && let Some(base) = raft.base_at(raft.applied())
        {
            engine.snapshot = EngineSnapshot::Begun(now, base);
            makes_snapshot = true;
        }
        let asks = std::mem::take(&mut engine.asks);
        if leader.is_none() && entries.is_empty() && queries.is_empty() && !makes_snapshot && !asks {
            return;
        }
        engine.leader = self.notified_leader;
        if leader.is_some() && raft.role() == Role::Leader {
            engine.takeover = Some((engine.jobs_given() + 1, now));
        }
        let (lane, applied) = (Lane::of(raft.group()), raft.applied());
        if !entries.is_empty() && (makes_snapshot || !queries.is_empty()) {
            // The entries get a separate job, so that their results do not wait for a slow read or snapshot.
            let (leader, entries) = (leader.take(), std::mem::take(&mut entries));
            engine.give(
                slot,
                lane,
                jobs,
                EngineWork { leader, entries, queries: Vec::new(), applied, makes_snapshot: false, submitted_at: now },
            );
        }
        engine.give(
            slot,
            lane,
            jobs,
            EngineWork { leader, entries, queries, applied, makes_snapshot, submitted_at: now },
        );
    }

    /// Notifies the state machine or the engine that its group has failed.
    pub(in crate::core) fn notify_fatal(&mut self, reason: &str, jobs: &Jobs) {
        let Some(engine) = &self.engine else {
            return drop(contain(|| {
                self.machine.on_fatal(reason);
                Ok(())
            }));
        };
        let (cell, failed) = (engine.cell.clone(), MachineFailed { reason: reason.to_owned(), at: None });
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

    /// Responds to the requests that an engine job has completed. Returns the proposals that were answered.
    pub(in crate::core) fn handle_engine_result(
        &mut self,
        now: Instant,
        result: EngineResult,
        answers: &mut impl Extend<Answer>,
    ) -> Option<Completed> {
        let EngineResult { entries, mut responses, answers: read, applied, durable, snapshot, .. } = result;
        let completed =
            complete(&mut self.pending, &mut self.control, (&entries[..], &[][..]), &mut responses, answers);
        let engine = self.engine.as_mut()?;
        engine.busy -= 1;
        engine.completed += 1;
        if let Some((_, given)) = engine.takeover.take_if(|(job, _)| *job == engine.completed) {
            engine.takeover_took = now.since(given);
        }
        (engine.applied, engine.durable) = (applied, durable);
        for response in read {
            let (_, reply) = engine.reads.pop_front().expect("each response belongs to a submitted read");
            if let Some(reply) = reply {
                engine.awaited -= 1;
                answers.extend([Answer::Read(reply, Ok(ReadAnswer { index: applied, response }))]);
            }
        }
        if let Some(source) = snapshot
            && let EngineSnapshot::Begun(began, base) =
                std::mem::replace(&mut engine.snapshot, EngineSnapshot::Unwanted)
        {
            engine.snapshot_took = now.since(began);
            engine.snapshot = EngineSnapshot::Made(now, base, source);
        }
        completed
    }
}
