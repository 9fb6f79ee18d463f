//! Keeps a complaint that recurs with every connection out of the log.

use raftyard_raft::Instant;
use std::time::Duration;

/// How long the same complaint is not logged again.
const QUIET: Duration = Duration::from_secs(300);
/// Different complaints that are logged in that time. A stranger can cause any number.
const COMPLAINTS_MAX: usize = 64;

/// The complaints that were logged lately.
#[derive(Debug, Default)]
pub(crate) struct Repeats(Vec<(String, Instant)>);

impl Repeats {
    /// Whether to log a complaint now.
    pub(crate) fn is_new(&mut self, now: Instant, complaint: &str) -> bool {
        self.0.retain(|(_, logged)| now.since(*logged) < QUIET);
        let is_new = self.0.len() < COMPLAINTS_MAX && self.0.iter().all(|(known, _)| known != complaint);
        if is_new {
            self.0.push((complaint.to_owned(), now));
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_complaint_is_repeated_after_a_while_and_a_flood_is_cut_off() {
        let (mut repeats, now) = (Repeats::default(), Instant(1));
        assert_eq!([now, now, now.after(QUIET)].map(|now| repeats.is_new(now, "no")), [true, false, true]);
        let later = now.after(QUIET * 2);
        assert_eq!((0..1000).filter(|n| repeats.is_new(later, &n.to_string())).count(), COMPLAINTS_MAX);
    }
}
