//! Measures how fast proposals complete, whatever limits them: the disk, a link or the state machine. Admission control uses the
//! results to predict how long another proposal would take. This module only counts.
//!
//! Work is measured in *units*. Times are measured from the moment when a proposal was appended to its log.

use super::config::CoreConfig;
use raftyard_raft::{GroupId, Instant};
use std::time::Duration;

/// A proposal counts as one unit, plus one unit per this many bytes.
pub(super) const UNIT_BYTES: usize = 256;
/// A tick is 2 to this power of nanoseconds.
const TICK_BITS: u32 = 12;
/// A proposal is fast if it takes less than one in this many parts of the target latency.
const FAST_SHARE: u32 = 16;
/// A group stores the latency of a single proposal in steps of 2 to this power of ticks, so that it fits into 16 bits.
const BASE_BITS: u32 = 8;

/// The work that a proposal of `bytes` bytes causes.
#[inline(always)]
pub(super) const fn units_of(bytes: usize) -> u32 {
    // A command is smaller than 4 GiB.
    1 + (bytes / UNIT_BYTES) as u32
}

/// A time in ticks of about 4 microseconds, which is small enough to be stored with every proposal. It wraps after five hours.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tick(u32);

impl Tick {
    #[inline(always)]
    pub(super) const fn of(now: Instant) -> Tick {
        Tick((now.0 >> TICK_BITS) as u32)
    }

    #[inline(always)]
    pub(super) const fn since(self, earlier: Tick) -> u32 {
        self.0.wrapping_sub(earlier.0)
    }
}

/// Converts a duration to ticks. The result can be multiplied by four.
pub(super) fn ticks_of(duration: Duration) -> u32 {
    u32::try_from(duration.as_nanos() >> TICK_BITS).unwrap_or(u32::MAX).clamp(1, u32::MAX / 4)
}

pub(super) const fn duration_of(ticks: u32) -> Duration {
    Duration::from_nanos((ticks as u64) << TICK_BITS)
}

/// The latencies that admission control aims for, in ticks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Targets {
    /// The latency of an appended proposal under overload. It is short enough for a leadership transfer, which must commit all
    /// entries within an election timeout.
    pub(super) latency: u32,
    /// The highest target, for proposals that are slow even without any load.
    pub(super) latency_max: u32,
    pub(super) timeout: u32,
}

impl Targets {
    pub(super) fn new(config: &CoreConfig) -> Targets {
        let timeout = config.proposal_timeout;
        Targets {
            latency: ticks_of((timeout / 5).min(config.raft.election_timeout_max / 2)),
            latency_max: ticks_of(timeout / 5 * 3),
            timeout: ticks_of(timeout),
        }
    }

    #[inline(always)]
    pub(super) const fn is_fast(&self, ticks: u32) -> bool {
        ticks < self.latency / FAST_SHARE
    }

    /// The target latency if a single proposal takes `base` ticks. A lower target would leave the disk, the link or the engine idle.
    #[inline(always)]
    pub(super) fn above(&self, base: u32) -> u32 {
        base.saturating_mul(2).min(self.latency_max).max(self.latency)
    }
}

/// The latest of the proposals that a group has completed together.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub(super) latency: u32,
    pub(super) units: u32,
    /// The units that the group had in flight when the proposal was appended, including the proposal.
    pub(super) queued: u32,
    /// Whether the proposal was the group's only proposal in flight at that time.
    pub(super) was_first: bool,
}

/// What a group's window depends on, apart from its own measurements.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    /// The window to which a group may grow at once if it is not fast.
    pub(super) initial: u32,
    /// The window of the core's average busy group.
    pub(super) average: u32,
    /// Whether most of the group's proposals are committed and wait for its engine.
    pub(super) waits_for_engine: bool,
    /// A single proposal that takes longer than this has probably waited for other groups. If that raised its group's target, the
    /// group would lengthen the queue for the others, and they would raise their targets in turn.
    pub(super) base_max: u32,
}

impl Sample {
    /// The units that are added to a measured window. Groups that share a first-in, first-out queue see the same latency, so they
    /// would keep their shares however unequal those are. A window below the core's `average` therefore grows, at the cost of the others.
    ///
    /// That growth has no effect while the average is below two proposals, because a window admits only whole
    /// proposals. A group with more than twice the average therefore loses one proposal, if it keeps at least two.
    #[inline(never)]
    fn correction(self, average: u32) -> i64 {
        let is_coarse = (self.units..self.units.saturating_mul(2)).contains(&average);
        if is_coarse && self.queued > average.saturating_mul(2) && self.queued / 3 >= self.units {
            return -i64::from(self.units);
        }

        average.saturating_sub(self.queued).min(self.units.saturating_mul(2).max(self.queued / 4)).into()
    }
}

/// How many units a group can complete within its target latency.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct GroupThroughput {
    /// The units, or zero if nothing has been measured.
    window: u32,
    measured_at: Tick,
    /// The latency of a single proposal. See [`BASE_BITS`].
    base: u16,
    speed: Speed,
    /// [`OVERLOADED`] and [`WAITS_FOR_ENGINE`]. They share one byte, because every replica stores them.
    marks: u8,
}

/// A proposal has waited in vain, and the group has been busy and slow since then.
const OVERLOADED: u8 = 1;
/// See [`Bounds::waits_for_engine`].
const WAITS_FOR_ENGINE: u8 = 2;

/// How the latest measurement compares with the target latency.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Speed {
    #[default]
    Fast,
    Moderate,
    /// The latency exceeds half of the target and 1.25 times that of a single proposal, so the window shows the group's true rate.
    Slow,
    TimedOut,
}

impl GroupThroughput {
    #[inline(always)]
    pub(super) fn target(&self, targets: &Targets) -> u32 {
        // An engine applies entries in batches, and has up to two of them in flight. Proposals that wait for the engine do not delay
        // a leadership transfer, so the group gets twice the target latency.
        let engine_latency = if self.marks & WAITS_FOR_ENGINE != 0 { targets.latency } else { 0 };
        targets.above(self.base_ticks().max(engine_latency))
    }

    #[inline(always)]
    pub(super) fn base_ticks(&self) -> u32 {
        u32::from(self.base) << BASE_BITS
    }

    /// Returns the window and the speed, unless the group has completed nothing for so long that they mean little.
    #[inline(always)]
    pub(super) fn current(&self, now: Tick, targets: &Targets) -> Option<(u32, Speed)> {
        let is_recent = || now.since(self.measured_at) < self.target(targets).max(targets.timeout / 4) * 2;
        (self.window > 0 && is_recent()).then_some((self.window, self.speed))
    }

    /// Whether the group was fast when it was last measured, and its window has at least `units` units.
    #[inline(always)]
    pub(super) fn is_fast_with(&self, units: u32) -> bool {
        self.speed == Speed::Fast && units <= self.window
    }

    /// A cheaper form of [`note`](GroupThroughput::note) for a group that stays fast. Returns false if `note` must follow.
    #[inline(always)]
    pub(super) fn note_still_fast(&mut self, now: Tick, targets: &Targets, sample: Sample) -> bool {
        let window = self.window.max(sample.queued.saturating_mul(2));
        let is_still_fast = self.speed == Speed::Fast
            && targets.is_fast(sample.latency)
            && u64::from(window) * u64::from(sample.latency) <= u64::from(sample.queued) * u64::from(targets.latency);
        if is_still_fast {
            (self.window, self.measured_at, self.marks) = (window, now, 0);
        }
        is_still_fast
    }

    #[inline(always)]
    pub(super) const fn is_overloaded(&self) -> bool {
        self.marks & OVERLOADED != 0
    }

    pub(super) const fn note_overloaded(&mut self) {
        self.marks |= OVERLOADED;
    }

    #[inline(always)]
    pub(super) fn has_timed_out(&self) -> bool {
        self.speed == Speed::TimedOut
    }

    /// Adjusts the window. Beyond the initial window, it at most doubles per round trip, because other groups may be growing too.
    #[inline(always)]
    pub(super) fn note(
        &mut self,
        now: Tick,
        targets: &Targets,
        sample: Sample,
        Bounds { initial, average, waits_for_engine, base_max }: Bounds,
    ) {
        let is_fast = targets.is_fast(sample.latency);
        let is_busy = sample.latency >= targets.latency / 2 || (!is_fast && sample.queued >= self.window / 4);
        let is_overloaded = self.is_overloaded() && is_busy && self.current(now, targets).is_some();
        self.marks = if is_overloaded { OVERLOADED } else { 0 } | if waits_for_engine { WAITS_FOR_ENGINE } else { 0 };
        // Rounding up lets a second proposal join a single slow one.
        let base = u16::try_from((sample.latency >> BASE_BITS) + 1).unwrap_or(u16::MAX);
        let base_max = if sample.was_first { u16::try_from(base_max >> BASE_BITS).unwrap_or(u16::MAX) } else { 0 };
        self.base = base.min(self.base.max(base_max));
        let target = self.target(targets);
        // The correction can double the latency, so it is not applied if even a single proposal is slow.
        let is_corrected = !is_fast && self.base_ticks() * 2 <= targets.latency;
        let correction = if is_corrected { sample.correction(average) } else { 0 };
        let measured = u64::from(sample.queued) * u64::from(target) / u64::from(sample.latency.max(1));
        let measured = measured.saturating_add_signed(correction);
        // A call of an engine may take as long for one command as for many, so a single command says little about its rate.
        let is_single_call = waits_for_engine && sample.was_first && sample.latency < target;
        let measured = measured.max(if is_single_call { self.window.min(initial).into() } else { 0 });
        let grown = self.window.max(sample.queued.saturating_mul(2)).max(if is_fast { 0 } else { initial });
        (self.window, self.measured_at) = (grown.min(u32::try_from(measured).unwrap_or(u32::MAX)).max(1), now);
        self.speed = match sample.latency {
            _ if is_fast => Speed::Fast,
            // Only time in a queue says something about the rate.
            latency if latency < (target / 2).max(self.base_ticks() / 4 * 5) => Speed::Moderate,
            _ => Speed::Slow,
        };
    }

    /// Records that a proposal has timed out, which gives only an upper limit for the group's rate.
    pub(super) const fn note_timeout(&mut self, now: Tick) {
        (self.window, self.measured_at, self.speed) = (1, now, Speed::TimedOut);
    }
}

/// How many units all groups of a core together can complete within the core's target latency.
#[derive(Debug, Default)]
pub(super) struct CoreThroughput {
    /// The units that were completed, each weighted by how recent it is. Under a steady load, this is the rate times the target.
    recent: u64,
    /// The part of that period in which proposals were in flight, in 1,024ths, with the same weights.
    busy: u64,
    /// The units that were ever completed.
    completed: u64,
    /// The latency of a proposal on an idle core, and of the last proposal that was the first in its group.
    base: u32,
    first_latency: u32,
    /// The number of ticks for which the core still counts as slow.
    slow_for: u32,
    /// The number of groups that had proposals in flight at the last heartbeat.
    busy_groups: usize,
    /// The last group that was slow while the core was shared.
    slow_group: GroupId,
    /// The number of ticks for which several slow groups still count as sharing a queue. One of them can be idle at a heartbeat.
    contended_for: u32,
    /// The window per group that had proposals in flight at the last heartbeat.
    average: u32,
    aged_at: Tick,
}

impl CoreThroughput {
    #[inline(always)]
    pub(super) const fn window(&self) -> u64 {
        self.recent
    }

    #[inline(always)]
    pub(super) const fn average_window(&self) -> u32 {
        self.average
    }

    pub(super) const fn busy_groups(&self) -> usize {
        self.busy_groups
    }

    /// One slow group says nothing about the others.
    #[inline(always)]
    const fn is_shared(&self) -> bool {
        self.busy_groups > 1
    }

    /// See [`Bounds::base_max`].
    #[inline(always)]
    pub(super) const fn base_max(&self) -> u32 {
        if self.is_shared() || self.contended_for > 0 { self.base } else { u32::MAX }
    }

    /// The latency of a proposal on an idle core.
    pub(super) const fn base_ticks(&self) -> u32 {
        self.base
    }

    /// Changes whenever a proposal completes.
    #[inline(always)]
    pub(super) const fn completed(&self) -> u64 {
        self.completed
    }

    /// Whether a recent proposal took more than half of the target latency.
    #[inline(always)]
    pub(super) const fn is_slow(&self) -> bool {
        self.slow_for > 0
    }

    pub(super) fn target(&self, targets: &Targets) -> u32 {
        targets.above(self.base)
    }

    /// The predicted time in ticks to complete `units` units.
    pub(super) fn time_for(&self, units: u64, targets: &Targets) -> u64 {
        units.saturating_mul(u64::from(self.target(targets)) * self.busy / 1024) / self.recent.max(1)
    }

    #[inline(always)]
    pub(super) fn note(&mut self, targets: &Targets, group: GroupId, units: u32, sample: Sample) {
        self.recent += u64::from(units);
        self.completed += u64::from(units);
        if sample.was_first {
            self.first_latency = sample.latency;
        }
        if sample.latency > targets.latency / 2 && self.is_shared() {
            let is_contended = std::mem::replace(&mut self.slow_group, group) != group && self.is_slow();
            self.slow_for = self.target(targets) * 2;
            if is_contended {
                self.contended_for = self.slow_for;
            }
        }
    }

    /// Reduces the weight of past completions. Runs with each heartbeat. `groups` is the number of groups with proposals in flight.
    pub(super) fn age(&mut self, now: Tick, targets: &Targets, groups: usize) {
        let elapsed = now.since(std::mem::replace(&mut self.aged_at, now));
        self.contended_for = self.contended_for.saturating_sub(elapsed);
        let is_unloaded = groups <= 1 && self.contended_for == 0;
        self.base = if is_unloaded { self.first_latency } else { self.base.min(self.first_latency) };
        let target = u64::from(self.target(targets));
        let kept = 1024 * target / (target + u64::from(elapsed));
        self.recent = self.recent * kept / 1024;
        self.average = u32::try_from(self.recent / groups.max(1) as u64).unwrap_or(u32::MAX);
        self.busy = self.busy * kept / 1024 + if groups > 0 { 1024 - kept } else { 0 };
        self.slow_for = self.slow_for.saturating_sub(elapsed);
        self.busy_groups = groups;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_of_several_groups_raises_no_target_while_one_of_them_is_briefly_idle() {
        let targets = Targets { latency: 1000, latency_max: 3000, timeout: 5000 };
        let may_raise = |slow_groups: [u64; 2], pause: u32| {
            let (mut core, sample) =
                (CoreThroughput::default(), Sample { latency: 1200, units: 1, queued: 1, was_first: true });
            core.age(Tick(0), &targets, 2);
            slow_groups.into_iter().for_each(|group| core.note(&targets, GroupId(group), 1, sample));
            core.age(Tick(pause), &targets, 1);
            core.base_max() >= sample.latency
        };
        assert!(!may_raise([1, 2], 100));
        assert!(may_raise([1, 2], 2000), "the other group has stayed idle");
        assert!(may_raise([1, 1], 100), "only one group is slow");
    }
}
