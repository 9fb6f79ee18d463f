//! Waits for what a cluster does in its own time.

use std::time::{Duration, Instant};

/// Asks until there is an answer, and fails the test after 30 seconds without one.
pub(crate) fn eventually<T>(what: &str, mut ask: impl FnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(answer) = ask() {
            return answer;
        }
        assert!(began.elapsed() < Duration::from_secs(30), "no {what} in time");
        std::thread::sleep(Duration::from_millis(5));
    }
}
