//! Polling for asynchronous changes in a cluster.

use std::time::{Duration, Instant};

/// Polls until `ask` returns a value. Fails the test after 30 seconds.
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
