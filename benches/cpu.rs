//! The CPU usage of this process.

use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;

/// Returns the CPU time of all threads of this process, including their time in the kernel.
#[must_use]
pub fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}
