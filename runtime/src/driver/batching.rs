//! Decides when new proposals stay in the mailbox until the log's write in flight has completed.
//!
//! A proposal that arrives during a write has to wait for the next write anyway. If the core takes the proposal at
//! once, the followers can write it earlier, which saves up to the duration of one write. The price is a wake-up, a turn
//! and a send to each follower for every few proposals. The core holds proposals only if they arrive so fast that this
//! price matters, and if its writes are so short that the delay does not.
//!
//! This module only counts. It reads no clock, and its decision affects performance but never correctness.

use raftyard_raft::Instant;
use raftyard_storage::io::IoId;
use std::time::Duration;

/// Maximum time that proposals are held after a write has started. A slow or hung disk therefore does not delay their
/// replication, their rejection or the start of their timeout by more than this. The value exceeds the kernel's tick,
/// because a shorter sleep would have to reprogram a hardware timer.
const HOLD_MAX: Duration = Duration::from_millis(5);
/// The load is measured over periods of at least this length.
const PERIOD: Duration = Duration::from_millis(20);
/// With fewer proposals per write, holding them saves too few turns.
const PROPOSALS_PER_WRITE_MIN: u64 = 3;
/// With fewer proposals per second, the core has enough idle time to run a turn for each of them.
const PROPOSALS_PER_SECOND_MIN: u128 = 7000;
/// With fewer writes per second, the delay is too long for the minimum rate of proposals. Holding saves more at higher rates, so
/// this limit falls in proportion: twice the rate justifies writes that take twice as long, up to [`HOLD_MAX`].
const WRITES_PER_SECOND_MIN: u128 = 1000;
/// How long the load counts as high after a period in which it was. A core is slower when it does not hold proposals, so it
/// might not reach the limits again if one slow write ended the holding.
const LOADED_FOR: Duration = Duration::from_millis(200);

/// The writes in flight and the recent load of one core.
#[derive(Debug)]
pub(super) struct Batching {
    /// Maximum number of batches that the log writes concurrently.
    depth: usize,
    in_flight: Vec<IoId>,
    last_write: Instant,
    period: Period,
    /// The load counts as high until this time.
    loaded_until: Instant,
}

#[derive(Debug)]
struct Period {
    start: Instant,
    writes: u64,
    proposals: u64,
}

impl Batching {
    pub(super) const fn new(depth: usize) -> Batching {
        let period = Period { start: Instant(0), writes: 0, proposals: 0 };
        Batching { depth, in_flight: Vec::new(), last_write: Instant(0), period, loaded_until: Instant(0) }
    }

    /// Records that the core has taken a proposal.
    pub(super) const fn handle_proposal(&mut self) {
        self.period.proposals += 1;
    }

    /// Records that the log has started a write.
    pub(super) fn handle_write(&mut self, now: Instant, id: IoId) {
        self.in_flight.push(id);
        self.last_write = now;
        self.period.writes += 1;
        let Period { start, writes, proposals } = self.period;
        let elapsed = now.since(start);
        if elapsed >= PERIOD {
            let per_second = |count| u128::from(count) * 1_000_000 / elapsed.as_micros();
            if proposals >= writes * PROPOSALS_PER_WRITE_MIN
                && elapsed.as_micros() <= HOLD_MAX.as_micros() * u128::from(writes)
                && per_second(proposals) >= PROPOSALS_PER_SECOND_MIN
                && per_second(proposals) * per_second(writes) >= PROPOSALS_PER_SECOND_MIN * WRITES_PER_SECOND_MIN
            {
                self.loaded_until = now.after(LOADED_FOR);
            }
            self.period = Period { start: now, writes: 0, proposals: 0 };
        }
    }

    /// Records that a disk operation of any kind has completed.
    pub(super) fn handle_completion(&mut self, id: IoId) {
        self.in_flight.retain(|write| *write != id);
    }

    /// Whether the load is high, and no write is in flight.
    pub(super) fn is_between_busy_writes(&self, now: Instant) -> bool {
        now < self.loaded_until && self.in_flight.is_empty()
    }

    /// Returns the time at which the hold expires, or `None` if the core must take proposals now.
    pub(super) fn holds_until(&self, now: Instant) -> Option<Instant> {
        let until = self.last_write.after(HOLD_MAX);
        (now < self.loaded_until && self.in_flight.len() >= self.depth && now < until).then_some(until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs 300 ms of writes that start `interval_us` apart, each with the same number of proposals.
    fn run(batching: &mut Batching, now: &mut Instant, interval_us: u64, proposals: usize) {
        for _ in 0..300_000 / interval_us {
            *now = now.after(Duration::from_micros(interval_us));
            (0..proposals).for_each(|_| batching.handle_proposal());
            batching.handle_write(*now, IoId(0));
            batching.handle_completion(IoId(0));
        }
    }

    fn under_load(depth: usize) -> (Batching, Instant) {
        let (mut batching, mut now) = (Batching::new(depth), Instant(0));
        run(&mut batching, &mut now, 200, 20);
        (batching, now)
    }

    fn holds_during_a_write(batching: &mut Batching, now: Instant) -> bool {
        batching.handle_write(now, IoId(1));
        let holds = batching.holds_until(now).is_some();
        batching.handle_completion(IoId(1));
        holds
    }

    #[test]
    fn proposals_are_held_only_while_the_load_is_high() {
        let (mut batching, mut now) = (Batching::new(1), Instant(0));
        for (interval_us, proposals, holds, load) in [
            (2000, 1, false, "a low rate"),
            (200, 20, true, "a high rate with large batches"),
            (800, 4, false, "a moderate rate"),
            (50, 2, false, "a few clients on a fast disk"),
            (200, 4, true, "a high rate with small batches"),
            (4000, 100, false, "a high rate on a slow disk"),
            (2500, 150, true, "a very high rate with long writes"),
            (10_000, 1000, false, "a very high rate on a very slow disk"),
        ] {
            run(&mut batching, &mut now, interval_us, proposals);
            assert_eq!(holds_during_a_write(&mut batching, now), holds, "{load}");
        }
    }

    #[test]
    fn one_slow_write_does_not_end_the_holding() {
        let (mut batching, now) = under_load(1);
        assert!(holds_during_a_write(&mut batching, now.after(Duration::from_millis(100))));
    }

    #[test]
    fn the_first_write_after_an_idle_period_holds_nothing() {
        let (mut batching, now) = under_load(1);
        assert!(!holds_during_a_write(&mut batching, now.after(Duration::from_secs(1))));
    }

    #[test]
    fn proposals_are_held_only_while_the_log_cannot_start_another_write() {
        let (mut batching, now) = under_load(2);
        assert_eq!(batching.holds_until(now), None);
        batching.handle_write(now, IoId(1));
        assert_eq!(batching.holds_until(now), None);
        batching.handle_write(now, IoId(2));
        batching.handle_completion(IoId(3));
        assert!(batching.holds_until(now).is_some(), "an unrelated operation has completed");
        batching.handle_completion(IoId(1));
        assert_eq!(batching.holds_until(now), None);
    }

    #[test]
    fn a_write_that_hangs_holds_proposals_for_a_bounded_time() {
        let (mut batching, now) = under_load(1);
        batching.handle_write(now, IoId(1));
        let until = now.after(HOLD_MAX);
        assert_eq!(batching.holds_until(now.after(HOLD_MAX / 2)), Some(until));
        assert_eq!(batching.holds_until(until), None);
    }
}
