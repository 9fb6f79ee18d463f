//! Limits warnings: the same line once a minute, and only a few different ones from one place in the code.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const WINDOW: Duration = Duration::from_secs(60);
/// Different lines from one place in a window.
const LINES_MAX: usize = 10;

/// The open window of each place.
#[derive(Default)]
pub(super) struct Limiter(BTreeMap<&'static str, Window>);

struct Window {
    began: Instant,
    written: Vec<String>,
    /// How many lines found no room, and the last of them. Repetitions of written ones don't count.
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

    /// Ends the windows that are over, and returns what they left out.
    pub(super) fn end_windows(&mut self, now: Instant) -> Vec<(u64, String)> {
        let ended = self.0.extract_if(.., |_, window| now - window.began >= WINDOW);
        ended.filter_map(|(_, window)| window.left_out).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_counted_and_drowns_no_other_line() {
        let (mut limiter, now) = (Limiter::default(), Instant::now());
        assert_eq!((0..100).filter(|group| limiter.allows("flood", format!("group {group}"), now)).count(), 10);
        assert_eq!((0..100).filter(|_| limiter.allows("other", "refused".to_owned(), now)).count(), 1);
        assert_eq!(limiter.end_windows(now + WINDOW / 2), []);
        assert_eq!(limiter.end_windows(now + WINDOW), [(90, "group 99".to_owned())]);
        assert!(limiter.allows("other", "refused".to_owned(), now + WINDOW));
    }
}
