//! The node's clock.

use raftyard_raft::Instant;
use rustix::time::{ClockId, clock_gettime};

/// Returns the time since the host booted, including any time that the host was suspended. Counting that time ensures that a
/// leader's lease expires while its host is suspended.
///
/// A hypervisor can also pause a virtual machine. This clock may stop during such a pause, so a lease can then last longer
/// than intended. Raftyard reads the clock in every iteration of its event loop, and no clock that is cheap enough for this
/// is guaranteed to keep running. See `docs/internals/heartbeats.md`.
#[must_use]
pub fn now() -> Instant {
    let time = clock_gettime(ClockId::Boottime);
    let seconds = u64::try_from(time.tv_sec).expect("the time since boot is not negative");
    let nanos = u64::try_from(time.tv_nsec).expect("nanoseconds are not negative");
    Instant(seconds.saturating_mul(1_000_000_000).saturating_add(nanos))
}
