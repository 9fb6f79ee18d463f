//! Limits the writes that a node admits while it replays its logs.
//!
//! The groups replay independently. One group can already accept writes while the data of the other groups is still
//! missing from the node's usage, so a full node appears to have free memory.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// During the replay, a node admits writes that add up to the limit divided by this number.
const ALLOWANCE_DIVISOR: u64 = 16;

/// The memory that writes have been granted during the replay.
#[derive(Debug, Default)]
pub(super) struct Startup {
    is_over: AtomicBool,
    granted_bytes: AtomicU64,
}

impl Startup {
    /// Returns whether a command that adds up to `bytes` may proceed now.
    pub(super) fn try_grant(&self, bytes: usize, limit: impl Fn() -> u64) -> bool {
        let add = |granted: u64| Some(granted + bytes as u64).filter(|total| *total <= limit() / ALLOWANCE_DIVISOR);
        bytes == 0 || self.is_over() || self.granted_bytes.try_update(Relaxed, Relaxed, add).is_ok()
    }

    pub(super) fn is_over(&self) -> bool {
        self.is_over.load(Relaxed)
    }

    pub(super) fn finish(&self) {
        self.is_over.store(true, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_share_a_sixteenth_of_the_limit_until_the_replay_is_over() {
        let startup = Startup::default();
        assert_eq!([60, 60, 40, 1, 0].map(|bytes| startup.try_grant(bytes, || 1600)), [true, false, true, false, true]);
        startup.finish();
        assert!(startup.try_grant(1000, || 1600));
    }
}
