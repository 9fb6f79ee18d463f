//! Learns how long callers wait for a command before they drop it.
//!
//! Many programs wrap a request in their executor's timeout and pass no deadline. A leader would then keep a queue that
//! is longer than any of them waits. After a drop, the attempts of commands without an explicit timeout therefore
//! get the age of the dropped command as their deadline.
//!
//! This never fails a more patient command: its attempt is at worst rejected and repeated,
//! and beyond that age it uses its real deadline.

use super::Router;
use raftyard_raft::Instant;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// An earlier drop is probably not caused by a timeout.
const AGE_MIN: Duration = Duration::from_millis(50);
/// How long a drop affects other commands.
const REMEMBERED_FOR: Duration = Duration::from_secs(5);

/// The last command that was dropped. Both fields are in nanoseconds.
#[derive(Default)]
pub(super) struct Patience {
    age: AtomicU64,
    remembered_until: AtomicU64,
}

/// Reports its command as dropped, unless it is [completed](Awaited::complete).
pub(super) struct Awaited<'a> {
    router: &'a Router,
    started: Instant,
}

impl Patience {
    /// When the caller of a command will probably drop it.
    #[inline]
    pub(super) fn expected_drop(&self, started: Instant, now: Instant) -> Instant {
        if now.0 >= self.remembered_until.load(Ordering::Relaxed) {
            return Instant::NEVER;
        }

        let expected = Instant(started.0.saturating_add(self.age.load(Ordering::Relaxed)));
        if now < expected { expected } else { Instant::NEVER }
    }

    fn note_drop(&self, started: Instant, now: Instant) {
        if now.since(started) >= AGE_MIN {
            self.age.store(now.0 - started.0, Ordering::Relaxed);
            self.remembered_until.store(now.after(REMEMBERED_FOR).0, Ordering::Relaxed);
        }
    }
}

impl<'a> Awaited<'a> {
    pub(super) const fn new(router: &'a Router, started: Instant) -> Awaited<'a> {
        Awaited { router, started }
    }

    pub(super) const fn complete(self) {
        std::mem::forget(self);
    }
}

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        self.router.patience.note_drop(self.started, self.router.instant());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drop_limits_only_younger_commands_and_only_for_a_while() {
        let second = |number| Instant(0).after(Duration::from_secs(number));
        let patience = Patience::default();
        patience.note_drop(second(0), second(2));

        assert_eq!(patience.expected_drop(second(3), second(4)), second(5));
        assert_eq!(patience.expected_drop(second(3), second(5)), Instant::NEVER);
        assert_eq!(patience.expected_drop(second(7), second(7)), Instant::NEVER);
    }
}
