//! Rate-limits warnings. An identical line is logged once per minute, and each call site may log only a few distinct
//! lines.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const WINDOW: Duration = Duration::from_secs(60);
/// Maximum number of distinct lines from one call site in a window.
const LINES_MAX: usize = 10;

/// The current window of each call site.
#[derive(Default)]
pub(super) struct RateLimiter(BTreeMap<&'static str, Window>);

struct Window {
    started_at: Instant,
    written: Vec<String>,
    /// The number of suppressed lines, and the last such line. Repetitions of lines that were written are not counted.
    suppressed: Option<(u64, String)>,
}

impl RateLimiter {
    pub(super) fn allows(&mut self, call_site: &'static str, line: String, now: Instant) -> bool {
        let window =
            self.0.entry(call_site).or_insert(Window { started_at: now, written: Vec::new(), suppressed: None });
        if window.written.contains(&line) {
            return false;
        }
        if window.written.len() == LINES_MAX {
            window.suppressed = Some((window.suppressed.as_ref().map_or(1, |(lines, _)| lines + 1), line));
            return false;
        }
        window.written.push(line);
        true
    }

    /// Closes the expired windows, and returns the count and the last line that each has suppressed.
    pub(super) fn close_windows(&mut self, now: Instant) -> Vec<(u64, String)> {
        let expired = self.0.extract_if(.., |_, window| now - window.started_at >= WINDOW);
        expired.filter_map(|(_, window)| window.suppressed).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_lines_is_counted_and_does_not_suppress_other_lines() {
        let (mut limiter, now) = (RateLimiter::default(), Instant::now());
        assert_eq!((0..100).filter(|group| limiter.allows("flood", format!("group {group}"), now)).count(), 10);
        assert_eq!((0..100).filter(|_| limiter.allows("other", "refused".to_owned(), now)).count(), 1);
        assert_eq!(limiter.close_windows(now + WINDOW / 2), []);
        assert_eq!(limiter.close_windows(now + WINDOW), [(90, "group 99".to_owned())]);
        assert!(limiter.allows("other", "refused".to_owned(), now + WINDOW));
    }
}
