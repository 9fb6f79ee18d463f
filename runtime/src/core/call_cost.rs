//! Recognises an engine or a store whose calls take about the same time whatever their size, as with a slow fsync.
//!
//! The [windows](super::throughput) assume that time grows in proportion to work, so they would need many calls to
//! admit a burst that such an engine applies in one call. This module only counts.

use super::throughput::{Targets, Tick};

/// Two calls may take the same time by chance, for example if the smaller call has met a cold cache.
const CALLS_MIN: u8 = 3;
/// A prediction reaches at most this many times beyond the size of the latest call.
const EXTRAPOLATION_MAX: u64 = 128;

/// The latest run of consecutive slow calls whose durations differ by at most a quarter. It outlasts a pause, but is
/// used only when another call has continued it.
#[derive(Debug, Default)]
pub(super) struct CallCost {
    calls: u8,
    ticks: Span,
    /// The sizes of the calls before the latest call, whose results may still be arriving.
    earlier_units: Option<Span>,
    latest: Call,
    /// The highest number of followers in one call. Their leaders use the store's capacity too.
    followers: u32,
    /// The units that the disks and the links have shown that they can commit in time.
    committable: u64,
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
    /// Whether the engine was idle for longer than this call has taken.
    follows_pause: bool,
    units: u32,
    followers: u32,
}

#[derive(Clone, Copy, Debug, Default)]
struct Span {
    min: u64,
    max: u64,
}

impl CallCost {
    /// Notes the result of a job that was submitted `ticks` ago. Results that arrive together belong to one call.
    pub(super) fn note_job(&mut self, now: Tick, targets: &Targets, ticks: u32, units: u32, is_follower: bool) {
        let since_latest = if self.calls == 0 { u32::MAX } else { now.since(self.latest.ended_at) };

        if !targets.is_fast(since_latest.saturating_mul(2)) {
            // A queued job starts only when the call before it has ended.
            self.add_call(now, ticks.min(since_latest));
            self.latest.follows_pause = since_latest / 2 > ticks;
        }

        self.latest.units = self.latest.units.saturating_add(units);
        self.latest.followers += u32::from(is_follower);
        self.followers = self.followers.max(self.latest.followers);
    }

    /// Notes that `units` units were committed within `ticks`.
    pub(super) fn note_commit(&mut self, targets: &Targets, units: u64, ticks: u32) {
        let committable = units.saturating_mul(u64::from(targets.latency) * 2) / u64::from(ticks.max(1));
        self.committable = self.committable.max(committable);
    }

    /// The ticks for the running call and the next call, if recent calls of different sizes have taken the same time.
    pub(super) fn fixed_latency(&self, now: Tick, targets: &Targets) -> Option<u32> {
        let latency = u32::try_from(self.ticks.max * 2).ok().filter(|latency| *latency <= targets.latency_max)?;
        let is_recent = now.since(self.latest.ended_at) < latency;

        (is_recent && !targets.is_fast(self.ticks.min as u32) && self.have_sizes_differed()).then_some(latency)
    }

    /// The units that each busy leader may have in flight, if the calls may have a fixed cost.
    pub(super) fn window(&self, now: Tick, targets: &Targets, allowance: Allowance) -> Option<u64> {
        let ticks = self.ticks;
        let is_recent = u64::from(now.since(self.latest.ended_at)) < ticks.max;
        if !is_recent || targets.is_fast(ticks.min as u32) {
            return None;
        }

        // The first call after a pause must be followed by a larger call, or there would be nothing to compare.
        let units = self.units();
        let have_sizes_differed = self.have_sizes_differed();
        if !have_sizes_differed && !self.latest.follows_pause {
            return None;
        }

        // A proposal waits for the running call, and then for its own call.
        let allowed = u64::from(allowance.ticks);
        let spare = allowed.checked_sub(ticks.max * 2)? / 2;
        let calls_max = allowed / ticks.max - 1;

        // All variation of the durations is attributed to the sizes. A larger, earlier call proves nothing, because
        // its commands may have been cheaper.
        let latest = u64::from(self.latest.units);
        let additional = if self.calls < CALLS_MIN || !have_sizes_differed {
            latest * spare / ticks.max
        } else {
            (units.width().min(latest) * spare / ticks.width().max(1)).min(latest * EXTRAPOLATION_MAX)
        };

        // A late proposal has only the other half of the spare time for its commit.
        let committable = if allowance.ticks < targets.latency_max {
            self.committable.saturating_mul(spare) / (u64::from(targets.latency) * 2)
        } else {
            self.committable
        };

        let capacity = (latest + additional).min(calls_max.saturating_mul(allowance.call_units_max));
        let leaders = allowance.leaders.max(1) as u64;
        Some((capacity / (leaders + u64::from(self.followers))).min(committable / leaders))
    }

    fn have_sizes_differed(&self) -> bool {
        let units = self.units();
        units.width() * 2 >= units.min
    }

    fn units(&self) -> Span {
        let latest = self.latest.units;
        self.earlier_units.map_or(Span::of(latest), |earlier| earlier.with(latest))
    }

    fn add_call(&mut self, now: Tick, ticks: u32) {
        let continued = self.ticks.with(ticks);

        if continued.width() > continued.min / 4 {
            *self = CallCost { ticks: Span::of(ticks), ..CallCost::default() };
        } else {
            self.earlier_units = Some(self.units());
            self.ticks = continued;
        }

        self.calls = self.calls.saturating_add(1);
        self.latest = Call { ended_at: now, ..Call::default() };
    }
}

impl Span {
    fn of(value: u32) -> Span {
        Span { min: value.into(), max: value.into() }
    }

    fn with(self, value: u32) -> Span {
        Span { min: self.min.min(value.into()), max: self.max.max(value.into()) }
    }

    const fn width(self) -> u64 {
        self.max - self.min
    }
}
