//! Recognises an engine or a store whose calls take a time that hardly depends on their size, as with a slow fsync.
//!
//! The [windows](super::throughput) assume that time grows in proportion to work, so they would need many calls to
//! admit a burst that such an engine applies in one call. This module only counts.

use super::throughput::{Targets, Tick};
use raftyard_raft::GroupId;
use std::collections::VecDeque;

/// Two calls may take the same time by chance, for example if the smaller call has met a cold cache.
const CALLS_MIN: usize = 3;
/// Older calls are forgotten, so that one stall has no lasting effect.
const CALLS_MAX: usize = 8;
/// A call is also forgotten if a later call is this many times as long or as short.
const VARIATION_MAX: u64 = 5;
/// A prediction reaches at most this many times beyond the size of the latest call.
const EXTRAPOLATION_MAX: u64 = 128;

/// The latest slow calls, from the oldest to the newest. They outlast a pause only if the next call confirms them.
#[derive(Debug, Default)]
pub(super) struct CallCost {
    calls: VecDeque<Call>,
    latest_group: GroupId,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct SlowJob {
    pub(super) group: GroupId,
    /// The time since the job was submitted.
    pub(super) ticks: u32,
    pub(super) units: u32,
    pub(super) is_follower: bool,
}

/// The limits within which the work in flight must complete.
#[derive(Clone, Copy, Debug)]
pub(super) struct Allowance {
    pub(super) ticks: u32,
    pub(super) call_units_max: u64,
    /// The number of busy leaders that share the calls.
    pub(super) leaders: usize,
}

#[derive(Debug, Default)]
struct Call {
    ended_at: Tick,
    /// Whether the engine had no slow job for longer than this call has taken.
    follows_pause: bool,
    /// Whether a job of this call has followed the job of another group.
    is_shared: bool,
    ticks: u64,
    units: u64,
    /// The number of followers in the call. Their leaders use the store's capacity too.
    followers: u64,
    /// The units that the disks and the links have shown that they can commit in time.
    committable: u64,
}

#[derive(Clone, Copy, Debug)]
struct Span {
    min: u64,
    max: u64,
}

impl CallCost {
    /// Notes the result of a job. Results that arrive together belong to one call.
    pub(super) fn note_job(&mut self, now: Tick, targets: &Targets, job: SlowJob) {
        let since_latest = self.calls.back().map_or(u32::MAX, |latest| now.since(latest.ended_at));
        let follows_pause = since_latest / 2 > job.ticks;

        if !targets.is_fast(since_latest.saturating_mul(2)) {
            // A queued job starts only when the call before it has ended.
            let ticks = job.ticks.min(since_latest).into();
            self.add_call(targets, Call { ended_at: now, follows_pause, ticks, ..Call::default() });
        }

        let previous_group = std::mem::replace(&mut self.latest_group, job.group);
        if let Some(latest) = self.calls.back_mut() {
            latest.is_shared |= !follows_pause && job.group != previous_group;
            latest.units += u64::from(job.units);
            latest.followers += u64::from(job.is_follower);
        }
    }

    /// Notes that `units` units were committed within `ticks`.
    pub(super) fn note_commit(&mut self, targets: &Targets, units: u64, ticks: u32) {
        let committable = units.saturating_mul(u64::from(targets.latency) * 2) / u64::from(ticks.max(1));

        if let Some(latest) = self.calls.back_mut() {
            latest.committable = latest.committable.max(committable);
        }
    }

    /// The ticks that a new proposal may need, if the recent calls appear to have a fixed cost.
    pub(super) fn fixed_latency(&self, now: Tick, targets: &Targets) -> Option<u32> {
        (self.may_be_fixed(now, targets) && self.show_fixed_cost()).then(|| self.latency() as u32)
    }

    /// Whether the calls have shown a fixed cost, or the next call may show one.
    pub(super) fn may_be_fixed(&self, now: Tick, targets: &Targets) -> bool {
        let Some(latest) = self.calls.back() else { return false };
        let latency = self.latency();
        let is_recent = u64::from(now.since(latest.ended_at)) < latency;

        // The first calls after a pause must grow, or there would be nothing to compare.
        let is_starting = || self.calls.iter().rev().take(CALLS_MIN).any(|call| call.follows_pause);

        is_recent
            && latency <= targets.latency_max.into()
            && self.are_slow(targets)
            && (self.show_fixed_cost() || is_starting())
    }

    /// The units that each busy leader may have in flight, if the calls may have a fixed cost.
    pub(super) fn window(&self, now: Tick, targets: &Targets, allowance: Allowance) -> Option<u64> {
        let latest = self.calls.back()?;
        let longest = self.span(|call| call.ticks).max;
        let is_overdue = u64::from(now.since(latest.ended_at)) >= longest;
        if is_overdue || !self.may_be_fixed(now, targets) {
            return None;
        }

        // Both of the jobs for which a proposal waits may become longer.
        let spare = u64::from(allowance.ticks).checked_sub(self.latency())? / 2;
        let calls_max = u64::from(allowance.ticks) / longest - 1;
        let capacity = latest.units + self.additional_units(latest, spare);
        let capacity = capacity.min(calls_max.saturating_mul(allowance.call_units_max));

        // A late proposal has only the other half of the spare time for its commit.
        let mut committable = self.span(|call| call.committable).max;
        if allowance.ticks < targets.latency_max {
            committable = committable.saturating_mul(spare) / (u64::from(targets.latency) * 2);
        }

        let leaders = allowance.leaders.max(1) as u64;
        let followers = self.span(|call| call.followers).max;
        Some((capacity / (leaders + followers)).min(committable / leaders))
    }

    /// A proposal waits for its group's job in flight, and then for its own job. If groups share the calls, each job
    /// can miss the start of a call.
    fn latency(&self) -> u64 {
        let longest = self.span(|call| call.ticks).max;
        if !self.calls.iter().any(|call| call.is_shared) {
            return 2 * longest;
        }

        let mean = self.calls.iter().map(|call| call.ticks).sum::<u64>() / self.calls.len() as u64;
        2 * (mean + longest)
    }

    /// The units that would lengthen the latest call by at most `spare` ticks.
    fn additional_units(&self, latest: &Call, spare: u64) -> u64 {
        // This holds even if all of the call's time was due to its size.
        let proportional = latest.units * spare / latest.ticks.max(1);
        if self.calls.len() < CALLS_MIN || !self.show_fixed_cost() {
            return proportional;
        }

        // All variation of the durations is attributed to the sizes. A larger, earlier call proves nothing, because
        // its commands may have been cheaper.
        let units = self.span(|call| call.units).width().min(latest.units);
        let ticks = self.span(|call| call.ticks).width().max(1);
        (units * spare / ticks).min(latest.units * EXTRAPOLATION_MAX).max(proportional)
    }

    fn are_slow(&self, targets: &Targets) -> bool {
        !targets.is_fast(self.span(|call| call.ticks).min as u32)
    }

    /// Whether the ratio of the sizes is at least 1.5, and at least 1.2 times the ratio of the durations.
    fn show_fixed_cost(&self) -> bool {
        let units = self.span(|call| call.units);
        let ticks = self.span(|call| call.ticks);

        units.width() * 2 >= units.min && units.max * ticks.min * 5 >= units.min * ticks.max * 6
    }

    fn add_call(&mut self, targets: &Targets, call: Call) {
        let earlier = self.span(|earlier| earlier.ticks);
        let shortest = earlier.min.min(call.ticks);
        let confirms_earlier = earlier.max.max(call.ticks) - shortest <= shortest / 4;

        if !self.are_slow(targets) || (call.follows_pause && !confirms_earlier) {
            self.calls.clear();
        }
        self.calls.push_back(call);

        let varies_too_much = |ticks: Span| ticks.max > ticks.min * VARIATION_MAX;
        while self.calls.len() > CALLS_MAX || varies_too_much(self.span(|call| call.ticks)) {
            self.calls.pop_front();
        }
    }

    fn span(&self, value_of: impl Fn(&Call) -> u64) -> Span {
        let values = || self.calls.iter().map(&value_of);
        Span { min: values().min().unwrap_or(0), max: values().max().unwrap_or(0) }
    }
}

impl Span {
    const fn width(self) -> u64 {
        self.max - self.min
    }
}
