//! Waiting for a condition that another thread or process establishes.

use std::io::Write;
use std::panic::Location;
use std::time::{Duration, Instant};

/// The timeout for a condition that must eventually hold. It is generous, because it only determines when a hung test fails.
pub const TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Polls until `condition` holds.
///
/// # Panics
///
/// Panics after [`TIMEOUT`], with `description` in the message.
#[track_caller]
pub fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    eventually(description, || condition().then_some(()));
}

/// Calls `poll` until it returns a value, and returns that value.
///
/// # Panics
///
/// Panics after [`TIMEOUT`], with `description` in the message.
#[track_caller]
pub fn eventually<T>(description: &str, poll: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    let Some(value) = poll_within(TIMEOUT, poll) else {
        panic!("timed out after {TIMEOUT:?} while waiting for: {description}");
    };

    // Such a wait would time out on a slower host. The test harness captures `eprintln!`, but not a direct write.
    let waited = start.elapsed();
    if waited > TIMEOUT / 4 {
        let location = Location::caller();
        drop(writeln!(std::io::stderr(), "{location}: waited {waited:.0?} of {TIMEOUT:?} for: {description}"));
    }

    value
}

/// Polls until `condition` holds. Returns `false` if `timeout` passes first.
#[must_use]
pub fn holds_within(timeout: Duration, mut condition: impl FnMut() -> bool) -> bool {
    poll_within(timeout, || condition().then_some(())).is_some()
}

/// Calls `poll` until it returns a value. Returns `None` if `timeout` passes first.
///
/// The last call starts after the deadline, so a test that was descheduled does not miss a value that arrived in time.
#[must_use]
pub fn poll_within<T>(timeout: Duration, mut poll: impl FnMut() -> Option<T>) -> Option<T> {
    let start = Instant::now();
    loop {
        let expired = start.elapsed() >= timeout;
        let value = poll();
        if value.is_some() || expired {
            return value;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eventually_returns_the_first_value() {
        let mut values = [None, None, Some(3), Some(4)].into_iter();
        assert_eq!(eventually("a value", || values.next().flatten()), 3);
    }

    #[test]
    fn condition_is_checked_even_if_the_timeout_has_passed() {
        assert!(holds_within(Duration::ZERO, || true));
    }

    #[test]
    fn condition_that_never_holds_times_out() {
        assert!(!holds_within(Duration::from_millis(10), || false));
    }
}
