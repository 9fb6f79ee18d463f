//! Deduplicates warnings that would otherwise be logged for every connection.

use raftyard_raft::Instant;
use std::time::Duration;

/// How long a repeated warning is suppressed.
const QUIET: Duration = Duration::from_secs(300);
/// Maximum number of distinct warnings that are logged within `QUIET`. An unauthenticated client can cause any number
/// of them.
const WARNINGS_MAX: usize = 64;

/// The warnings that were logged recently.
#[derive(Debug, Default)]
pub(crate) struct LogThrottle(Vec<(String, Instant)>);

impl LogThrottle {
    /// Whether to log this warning now.
    pub(crate) fn is_new(&mut self, now: Instant, warning: &str) -> bool {
        self.0.retain(|(_, logged)| now.since(*logged) < QUIET);
        let is_new = self.0.len() < WARNINGS_MAX && self.0.iter().all(|(known, _)| known != warning);
        if is_new {
            self.0.push((warning.to_owned(), now));
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_is_logged_again_after_the_quiet_period_and_floods_are_capped() {
        let (mut log_throttle, now) = (LogThrottle::default(), Instant(1));
        assert_eq!([now, now, now.after(QUIET)].map(|now| log_throttle.is_new(now, "no")), [true, false, true]);
        let later = now.after(QUIET * 2);
        assert_eq!((0..1000).filter(|n| log_throttle.is_new(later, &n.to_string())).count(), WARNINGS_MAX);
    }
}
