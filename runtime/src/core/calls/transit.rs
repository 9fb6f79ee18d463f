//! Estimates how long a call was delayed on its connection, so that the delay counts against the call's remaining time.
//!
//! A call can wait in a socket for as long as its receiver is paused or the network drops packets. The clocks of two
//! nodes cannot be compared, but their progress can, so the delay is measured relative to the fastest recent call. The
//! connection's setup and the sender's clock samples count as calls, so a new or idle connection has a reference too.

use raftyard_raft::Instant;
use std::time::Duration;

/// The reference is the fastest call of the last two periods that had calls. If one of the clocks jumps, the estimates
/// are therefore wrong for at most two periods.
const PERIOD: Duration = Duration::from_secs(1);

/// The times of one call, on the sender's clock and on the receiver's clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Passage {
    pub(super) sent: Instant,
    pub(super) received: Instant,
}

/// The fastest recent calls of one connection.
#[derive(Debug)]
pub(super) struct Transit {
    previous: Passage,
    current: Passage,
    period_start: Passage,
    has_skipped_sample: bool,
}

impl Transit {
    pub(super) fn new(first: Passage) -> Transit {
        Transit { previous: first, current: first, period_start: first, has_skipped_sample: false }
    }

    /// Records a clock sample. A delayed sample would become the only reference of an idle connection, so it is
    /// skipped. A second such sample in a row is recorded, because a clock may have jumped.
    pub(super) fn note_sample(&mut self, sample: Passage, drift_ppm: u32) {
        self.has_skipped_sample = !self.has_skipped_sample && sample.delay_after(self.current, drift_ppm) > 0;

        if !self.has_skipped_sample {
            self.note(sample, drift_ppm);
        }
    }

    /// Records a call, and returns its delay in nanoseconds. Each clock may drift by `drift_ppm`.
    #[inline]
    pub(super) fn note(&mut self, call: Passage, drift_ppm: u32) -> u64 {
        let delay = call.delay_after(self.current, drift_ppm);

        // A period must pass on both clocks, or a backlog that arrives in parts would become the reference.
        if call.received >= self.period_start.received.after(PERIOD)
            && call.sent >= self.period_start.sent.after(PERIOD)
        {
            *self = Transit { previous: self.current, ..Transit::new(call) };
        } else if delay == 0 {
            self.current = call;
        }

        delay.max(call.delay_after(self.previous, drift_ppm))
    }
}

impl Passage {
    /// How many nanoseconds longer than `earlier` this call has certainly taken.
    #[inline]
    fn delay_after(self, earlier: Passage, drift_ppm: u32) -> u64 {
        let here = self.received.0.saturating_sub(earlier.received.0);
        let there = self.sent.0.saturating_sub(earlier.sent.0);
        let drift = here / 1_000_000 * 2 * u64::from(drift_ppm);

        here.saturating_sub(there).saturating_sub(drift)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the delays of calls that follow a call at time zero. All times are in milliseconds.
    fn delays<const N: usize>(calls: [(u64, u64); N]) -> [u64; N] {
        let passage = |(sent, received): (u64, u64)| Passage {
            sent: Instant((77_000 + sent) * 1_000_000),
            received: Instant(received * 1_000_000),
        };
        let mut transit = Transit::new(passage((0, 0)));

        calls.map(|call| transit.note(passage(call), 5_000) / 1_000_000)
    }

    #[test]
    fn calls_that_have_waited_for_a_paused_receiver_are_delayed() {
        assert_eq!(delays([(100, 3000), (2000, 3000), (3000, 3000)]), [2870, 970, 0]);
    }

    #[test]
    fn a_backlog_that_arrives_in_parts_keeps_its_delay() {
        assert_eq!(delays([(100, 3000), (200, 4100)]), [2870, 3859]);
    }

    #[test]
    fn clock_drift_is_not_a_delay() {
        assert_eq!(delays([(990_000, 1_000_000)]), [0]);
    }

    #[test]
    fn a_clock_jump_is_forgotten() {
        assert_eq!(delays([(0, 60_000), (1000, 61_000), (2000, 62_000)]), [59_400, 59_390, 0]);
    }
}
