//! Decides how long a core polls for input before it sleeps. Polling avoids the latency of a wake-up, but uses the CPU.

use raftyard_raft::Instant;
use std::time::Duration;

/// The busy-polling state of one core.
#[derive(Debug)]
pub(super) struct Polling {
    period: Duration,
    until: Instant,
}

impl Polling {
    /// The core polls for `period` after each input. Zero disables polling.
    pub(super) const fn new(period: Duration) -> Polling {
        Polling { period, until: Instant(0) }
    }

    /// Records that the core has received an input.
    pub(super) fn handle_input(&mut self, now: Instant) {
        if !self.period.is_zero() {
            self.until = now.after(self.period);
        }
    }

    /// Returns how much of a sleep that starts at `now` the core spends polling instead.
    pub(super) fn part_of(&self, now: Instant, sleep: Duration) -> Duration {
        if now < self.until { self.until.since(now).min(sleep) } else { Duration::ZERO }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLI: Duration = Duration::from_millis(1);

    #[test]
    fn a_core_polls_after_an_input_until_the_period_or_its_sleep_ends() {
        let (mut polling, now) = (Polling::new(3 * MILLI), Instant(7));
        assert_eq!(polling.part_of(now, 10 * MILLI), Duration::ZERO);
        polling.handle_input(now);
        assert_eq!(polling.part_of(now.after(MILLI), 10 * MILLI), 2 * MILLI);
        assert_eq!(polling.part_of(now, MILLI), MILLI);
        assert_eq!(polling.part_of(now.after(4 * MILLI), 10 * MILLI), Duration::ZERO);
    }

    #[test]
    fn a_period_of_zero_never_polls() {
        let mut polling = Polling::new(Duration::ZERO);
        polling.handle_input(Instant(7));
        assert_eq!(polling.part_of(Instant(6), MILLI), Duration::ZERO);
    }
}
