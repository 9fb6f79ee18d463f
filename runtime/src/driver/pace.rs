//! Measures how fast a core processes requests, to predict when a full mailbox will have free space.

use crate::pace::{Smoothed, retry_after};
use raftyard_raft::Instant;
use std::time::Duration;

/// Only turns that leave requests in the mailbox are measured, because any other turn is followed by a sleep of unknown
/// length.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// The time and size of the last batch of requests, if the core left more requests in the mailbox.
    last: Option<(Instant, usize)>,
    /// Smoothed time for a thousand requests.
    thousand: Smoothed,
}

impl Pace {
    /// Records that `requests` requests were taken from the mailbox, and whether `more` requests remain.
    pub(super) fn took(&mut self, now: Instant, requests: usize, more: bool) {
        if let Some((before, worked_off)) = self.last {
            let nanos = now.since(before).as_nanos() as u64;
            self.thousand.add_nanos(nanos.saturating_mul(1000) / worked_off as u64);
        }
        self.last = (more && requests > 0).then_some((now, requests));
    }

    /// The delay to suggest to a sender when this many requests must be processed first.
    pub(super) fn retry_after(&self, requests: usize) -> Duration {
        let nanos = self.thousand.mean().as_nanos() as u64;
        retry_after(Duration::from_nanos(nanos.saturating_mul(requests as u64) / 1000))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(millis: u64) -> Instant {
        Instant(millis * 1_000_000)
    }

    #[test]
    fn throughput_is_measured_only_while_requests_remain() {
        let mut pace = Pace::default();
        assert_eq!(pace.retry_after(8_000), Duration::from_millis(1), "nothing is known");
        pace.took(at(0), 100, true);
        pace.took(at(1), 100, false);
        assert_eq!(pace.retry_after(1_000), Duration::from_millis(10), "100 in a millisecond");
        // The core slept, so this interval does not reflect its throughput.
        pace.took(at(5_000), 1, false);
        pace.took(at(9_000), 1, true);
        assert_eq!(pace.retry_after(1_000), Duration::from_millis(10));
        assert_eq!(pace.retry_after(usize::MAX), Duration::from_secs(1));
    }
}
