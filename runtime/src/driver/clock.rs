//! The node's clock.

use raftyard_raft::Instant;
use rustix::time::{ClockId, clock_gettime};

/// Returns the time since the host booted, including any time that the host was suspended. Otherwise a leader that
/// resumes would assume that its lease is still valid.
///
/// A hypervisor can also pause a virtual machine. No clock that is cheap enough to read in every turn is guaranteed to
/// advance during such a pause (`docs/internals/heartbeats.md`).
#[must_use]
pub fn now() -> Instant {
    let time = clock_gettime(ClockId::Boottime);
    let seconds = u64::try_from(time.tv_sec).expect("the time since boot is not negative");
    let nanos = u64::try_from(time.tv_nsec).expect("nanoseconds are not negative");
    Instant(seconds.saturating_mul(1_000_000_000).saturating_add(nanos))
}
