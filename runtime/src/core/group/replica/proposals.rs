//! The proposals that a replica has appended and not yet answered, and the measurement of how fast they complete.

use super::Replica;
use crate::core::call_cost::{Allowance, CallCost, SlowJob};
use crate::core::context::Context;
use crate::core::machine::engine::EngineWork;
use crate::core::machine::shared_reply::ProposalReply;
use crate::core::throughput::{Bounds, GroupThroughput, Sample, Tick, units_of};
use crate::request::{Answer, ProposeError, Unknown};
use raftyard_raft::{Instant, LogPosition};

/// The units that a group may have in flight while it is not known to be slow.
const INITIAL_WINDOW: u32 = 512;
/// The same limit for a group with an engine, which may take milliseconds even for a small command.
const INITIAL_ENGINE_WINDOW: u32 = 64;

/// A proposal that is waiting for its result.
#[derive(Debug)]
pub(in crate::core::group) struct Pending {
    pub(super) position: LogPosition,
    pub(super) expires: Instant,
    pub(super) reply: ProposalReply,
    pub(super) work: Work,
}

/// A proposal's part of the work that its group has in flight.
#[derive(Clone, Copy, Debug)]
pub(super) struct Work {
    /// The proposal's range in a wrapping count of the group's units.
    start: u32,
    end: u32,
    /// The start of the oldest pending proposal when this proposal was appended.
    oldest: u32,
    appended_at: Tick,
}

/// The proposals that were answered together.
#[derive(Clone, Copy, Debug)]
pub(in crate::core) struct Completed {
    /// The deadline and the start of the oldest proposal.
    pub(super) expires: Instant,
    pub(super) start: u32,
    pub(super) newest: Work,
}

impl Pending {
    /// Starts the description of the completed proposals with this proposal.
    #[inline(always)]
    pub(super) const fn completed(&self) -> Completed {
        Completed { expires: self.expires, start: self.work.start, newest: self.work }
    }
}

impl Replica {
    /// Keeps `reply` until the entry at `position` is applied. Earlier proposals at the same index or later lost their
    /// entries here when another leader truncated the log. Those entries may still exist on other members, so the
    /// outcome is unknown.
    #[inline(always)]
    pub(in crate::core) fn wait(
        &mut self,
        cx: &mut Context,
        (position, units): (LogPosition, u32),
        expires: Instant,
        reply: ProposalReply,
    ) {
        let start = loop {
            match self.pending.back() {
                Some(back) if back.position.index < position.index => break back.work.end,
                Some(_) => self.fail_newest(cx),
                None => {
                    // This returns to the start of the buffer, which is the part that `prefetch_parts` loads.
                    self.pending.clear();
                    break 0;
                }
            }
        };
        let oldest = self.pending.front().map_or(0, |front| front.work.start);
        let work = Work { start, end: start.wrapping_add(units), oldest, appended_at: Tick::of(cx.now) };
        self.pending.push_back(Pending { position, expires, reply, work });
    }

    #[cold]
    fn fail_newest(&mut self, cx: &mut Context) {
        if let Some(lost) = self.pending.pop_back() {
            cx.answer(Answer::Propose(lost.reply, Err(ProposeError::Unknown(Unknown::LeaderChanged))));
        }
    }

    /// The reply channel of the oldest waiting proposal, if its entry has this position.
    pub(in crate::core) fn reply_for(&mut self, position: LogPosition) -> Option<&mut ProposalReply> {
        self.pending.front_mut().filter(|front| front.position == position).map(|front| &mut front.reply)
    }

    /// The number of waiting proposals.
    #[inline(always)]
    pub(in crate::core) fn proposals(&self) -> usize {
        self.pending.len()
    }

    /// The units of the waiting proposals, and the age of the oldest of them in ticks. Returns `None` if no proposal is waiting.
    #[inline(always)]
    pub(in crate::core) fn work_in_flight(&self, now: Tick) -> Option<(u32, u32)> {
        let (start, end) = self.units_range()?;
        Some((end.wrapping_sub(start), now.since(self.pending.front()?.work.appended_at)))
    }

    /// The number of waiting proposals that are not committed, and the age of the oldest of them in ticks.
    pub(in crate::core) fn uncommitted_proposals(&self, now: Tick) -> Option<(usize, u32)> {
        let committed = self.pending.partition_point(|pending| pending.position.index <= self.raft.commit());
        let oldest = self.pending.get(committed)?;

        Some((self.pending.len() - committed, now.since(oldest.work.appended_at)))
    }

    /// The units of the oldest waiting proposal, or zero.
    #[inline(always)]
    pub(in crate::core) fn first_units(&self) -> u32 {
        self.pending.front().map_or(0, |front| front.work.end.wrapping_sub(front.work.start))
    }

    /// The units that this group may have in flight while it is not known to be slow.
    #[inline(always)]
    pub(in crate::core) const fn initial_window(&self) -> u32 {
        if self.engine.is_some() { INITIAL_ENGINE_WINDOW } else { INITIAL_WINDOW }
    }

    /// How fast the proposals complete while this replica leads.
    #[inline(always)]
    pub(in crate::core) const fn throughput(&self) -> &GroupThroughput {
        &self.throughput
    }

    /// Notes that proposals were rejected because they would have waited too long.
    pub(in crate::core) fn note_overloaded(&mut self) {
        self.throughput.note_overloaded();
    }

    /// Forgets the measurements of a replica that no longer leads.
    pub(in crate::core) fn forget_throughput(&mut self) {
        self.throughput = GroupThroughput::default();
    }

    /// The units that the group has proposed since it was last polled.
    #[inline(always)]
    pub(in crate::core) const fn share_used(&self) -> u16 {
        self.share_used
    }

    /// Charges a proposal to the group's share of the turn.
    #[inline(always)]
    pub(in crate::core) fn charge_share(&mut self, units: u32) {
        self.share_used = self.share_used.saturating_add(u16::try_from(units).unwrap_or(u16::MAX));
    }

    /// Gives the group a new share, because it is being polled.
    #[inline(always)]
    pub(in crate::core) const fn reset_share(&mut self) {
        self.share_used = 0;
    }

    /// Updates the measurements of this group and of its core.
    #[inline(always)]
    pub(in crate::core) fn note_completed(
        &mut self,
        cx: &mut Context,
        Completed { expires, start, newest }: Completed,
    ) {
        let now = Tick::of(cx.now);
        let sample = Sample {
            latency: now.since(newest.appended_at),
            units: newest.end.wrapping_sub(newest.start),
            queued: newest.end.wrapping_sub(newest.oldest),
            was_first: newest.start == newest.oldest,
        };
        if !self.throughput.note_still_fast(now, &cx.targets, sample) {
            self.adjust_window(cx, now, sample);
        }
        cx.throughput.note(&cx.targets, self.raft.group(), newest.end.wrapping_sub(start), sample);
        cx.note_response_time(expires);
    }

    /// Measures a job of the engine that has taken `ticks`, and was not fast.
    #[cold]
    pub(in crate::core) fn note_slow_job(&mut self, cx: &mut Context, work: &EngineWork, ticks: u32) {
        let now = Tick::of(cx.now);
        let targets = cx.targets;
        let units = work.entries.iter().map(|entry| units_of(entry.data.len())).sum();

        // An engine serves only one group, so no other leader uses its capacity.
        let is_follower = cx.jobs.has_store() && !work.needs_responses;
        let job = SlowJob { group: self.raft.group(), ticks, units, is_follower };

        if let Some(cost) = self.call_cost_mut(cx) {
            cost.note_job(now, &targets, job);
        }
    }

    /// The time of the engine's latest job, or zero without an engine.
    pub(in crate::core) fn job_ticks(&self) -> u32 {
        self.engine().map_or(0, |engine| engine.job_ticks)
    }

    /// The window that a fixed cost per call allows, while `leaders` groups of the core are busy.
    #[inline(never)]
    pub(in crate::core) fn burst_window(&self, cx: &Context, leaders: usize) -> Option<u64> {
        let call_units_max = units_of(cx.config.apply_bytes_max).into();
        let allowance = Allowance { ticks: cx.targets.latency_max, call_units_max, leaders };

        self.call_cost(cx)?.window(Tick::of(cx.now), &cx.targets, allowance)
    }

    /// The measurements of the engine's calls. An overloaded group must not rely on them.
    pub(in crate::core) fn call_cost<'a>(&'a self, cx: &'a Context) -> Option<&'a CallCost> {
        if self.throughput.is_overloaded() || self.throughput.has_timed_out() {
            return None;
        }

        Some(self.engine()?.call_cost.as_deref().unwrap_or(&cx.store_cost))
    }

    fn call_cost_mut<'a>(&'a mut self, cx: &'a mut Context) -> Option<&'a mut CallCost> {
        let engine = self.engine.as_mut()?;
        Some(if cx.jobs.has_store() { &mut cx.store_cost } else { engine.call_cost.get_or_insert_default() })
    }

    #[inline(never)]
    fn adjust_window(&mut self, cx: &mut Context, now: Tick, sample: Sample) {
        let uncommitted = || self.raft.last().index.0 - self.raft.commit().0;
        let waits_for_engine = self.engine.as_ref().is_some_and(|engine| match self.pending.len() as u64 {
            // A slow link and a slow engine both tend to complete all of a group's proposals at once.
            0 => engine.job_ticks >= sample.latency / 2,
            waiting => uncommitted() * 2 <= waiting,
        });
        let (average, base_max) = (cx.throughput.average_window(), cx.throughput.base_max());
        let bounds = Bounds { initial: self.initial_window(), average, waits_for_engine, base_max };
        self.throughput.note(now, &cx.targets, sample, bounds);

        let targets = cx.targets;
        let job_ticks = self.job_ticks();
        let committed = u64::from(sample.queued) * cx.throughput.busy_groups().max(1) as u64;
        if !targets.is_fast(job_ticks)
            && let Some(cost) = self.call_cost_mut(cx)
        {
            cost.note_commit(&targets, committed, sample.latency.saturating_sub(job_ticks));
        }
    }

    #[inline(always)]
    fn units_range(&self) -> Option<(u32, u32)> {
        Some((self.pending.front()?.work.start, self.pending.back()?.work.end))
    }
}
