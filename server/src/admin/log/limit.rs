//! Rate-limits warnings. An identical line is logged once per minute, and each call site may log only a few distinct
//! lines.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const WINDOW: Duration = Duration::from_secs(60);
/// Maximum number of distinct lines from one call site in a window.
const LINES_MAX: usize = 10;

/// The current window of each call site.
#[derive(Default)]
pub(super) struct Limiter(BTreeMap<&'static str, Window>);

struct Window {
    began: Instant,
    written: Vec<String>,
    /// The number of suppressed lines, and the last such line. Repetitions of lines that were written are not counted.
    left_out: Option<(u64, String)>,
}

impl Limiter {
    pub(super) fn allows(&mut self, place: &'static str, line: String, now: Instant) -> bool {
        let window = self.0.entry(place).or_insert(Window { began: now, written: Vec::new(), left_out: None });
        if window.written.contains(&line) {
            return false;
        }
        if window.written.len() == LINES_MAX {
            window.left_out = Some((window.left_out.as_ref().map_or(1, |(lines, _)| lines + 1), line));
            return false;
        }
        window.written.push(line);
        true
    }

    /// Closes the expired windows, and returns the count and the last line that each has suppressed.
    pub(super) fn end_windows(&mut self, now: Instant) -> Vec<(u64, String)> {
        let ended = self.0.extract_if(.., |_, window| now - window.began >= WINDOW);
        ended.filter_map(|(_, window)| window.left_out).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_lines_is_counted_and_does_not_suppress_other_lines() {
        let (mut limiter, now) = (Limiter::default(), Instant::now());
        assert_eq!((0..100).filter(|group| limiter.allows("flood", format!("group {group}"), now)).count(), 10);
        assert_eq!((0..100).filter(|_| limiter.allows("other", "refused".to_owned(), now)).count(), 1);
        assert_eq!(limiter.end_windows(now + WINDOW / 2), []);
        assert_eq!(limiter.end_windows(now + WINDOW), [(90, "group 99".to_owned())]);
        assert!(limiter.allows("other", "refused".to_owned(), now + WINDOW));
    }
}
