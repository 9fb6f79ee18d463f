//! Decides whether a busy core yields its CPU before it starts the next write.
//!
//! When a write completes, the core replies to callers and peers, and their next requests follow shortly. If those threads wait for
//! this CPU, a write that starts at once misses their requests. Letting them run first gives fewer and larger writes. On a dedicated
//! CPU, a yield returns immediately.
//!
//! This module reads no clock, and its decision affects performance but never correctness.

use raftyard_raft::Instant;
use std::time::Duration;

/// Maximum number of yields before one write.
const YIELDS_MAX: u32 = 2;
/// A write that has waited this long starts without another yield.
const DELAY_MAX: Duration = Duration::from_micros(500);
/// A longer yield suggests that an unrelated thread has used a whole time slice.
const SLOW_YIELD: Duration = Duration::from_millis(2);
/// After a slow yield, the core does not yield for this many times its duration, which limits the share of time that it loses.
const PAUSE_FACTOR: u32 = 30;
const PAUSE_MAX: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
pub(super) struct Yielding {
    /// The number of yields before the next write, and their total duration.
    yields: u32,
    delay: Duration,
    paused_until: Instant,
}

impl Yielding {
    pub(super) fn is_allowed(&self, now: Instant) -> bool {
        self.yields < YIELDS_MAX && self.delay < DELAY_MAX && self.paused_until <= now
    }

    /// Records a turn that started at `turn`, and the yield that followed it.
    pub(super) fn handle_yield(&mut self, turn: Instant, from: Instant, until: Instant) {
        (self.yields, self.delay) = (self.yields + 1, self.delay + until.since(turn));
        if until.since(from) >= SLOW_YIELD {
            self.paused_until = until.after(PAUSE_MAX.min(until.since(from) * PAUSE_FACTOR));
        }
    }

    /// Records that the log has started a write.
    pub(super) const fn handle_write(&mut self) {
        (self.yields, self.delay) = (0, Duration::ZERO);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Yields as often as is allowed, starts a write, and returns the number of yields.
    fn yields_before_write(yielding: &mut Yielding, now: &mut Instant, yield_us: u64) -> u32 {
        let mut count = 0;
        while yielding.is_allowed(*now) {
            let from = std::mem::replace(now, now.after(Duration::from_micros(yield_us)));
            yielding.handle_yield(from, from, *now);
            count += 1;
        }
        yielding.handle_write();
        count
    }

    #[test]
    fn each_write_waits_for_a_limited_number_of_yields_and_a_limited_time() {
        let (mut yielding, mut now) = (Yielding::default(), Instant(1));
        assert_eq!([1, 300, 900, 1].map(|micros| yields_before_write(&mut yielding, &mut now, micros)), [2, 2, 1, 2]);
    }

    #[test]
    fn a_core_next_to_a_busy_thread_loses_little_time() {
        let (mut yielding, mut now, mut lost_ms) = (Yielding::default(), Instant(1), 0);
        for _ in 0..10_000 {
            lost_ms += 4 * yields_before_write(&mut yielding, &mut now, 4000);
            now = now.after(Duration::from_micros(300));
        }
        assert!((10..150).contains(&lost_ms), "{lost_ms} of 3,000 ms");
    }
}
