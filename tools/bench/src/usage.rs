//! Measures this process's CPU time, and the CPU time that the hypervisor has stolen.

use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;

/// Readings of the CPU counters, or sums of their differences.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub(super) process: Duration,
    /// The calling thread: the client.
    pub(super) thread: Duration,
    steal_ticks: u64,
    all_ticks: u64,
}

impl Usage {
    pub(super) fn now() -> Usage {
        let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
        let (steal_ticks, all_ticks) = ticks_in(&stat).unwrap_or_default();
        Usage { process: cpu_time(), thread: read_clock(ClockId::ThreadCPUTime), steal_ticks, all_ticks }
    }

    /// Adds what was used since the reading `began`.
    pub(super) fn add_since(&mut self, started_at: Usage) {
        let now = Usage::now();
        self.process += now.process.saturating_sub(started_at.process);
        self.thread += now.thread.saturating_sub(started_at.thread);
        self.steal_ticks += now.steal_ticks.saturating_sub(started_at.steal_ticks);
        self.all_ticks += now.all_ticks.saturating_sub(started_at.all_ticks);
    }

    /// The share of all CPUs' time in which the hypervisor ran other guests.
    pub(super) fn steal_percent(self) -> Option<f64> {
        (self.all_ticks > 0).then(|| self.steal_ticks as f64 * 100.0 / self.all_ticks as f64)
    }
}

/// Returns the stolen ticks and the total ticks. Steal is the eighth column. Later columns are already included in the
/// first two.
fn ticks_in(stat: &str) -> Option<(u64, u64)> {
    let columns = stat.strip_prefix("cpu ")?.split_whitespace().take(8);
    let ticks = columns.map(|ticks| ticks.parse().ok()).collect::<Option<Vec<u64>>>()?;
    Some((*ticks.get(7)?, ticks.iter().sum()))
}

/// CPU time of all threads of this process since it started, in user mode and in the kernel: all nodes and the client
/// together. The same sum as getrusage's, in nanoseconds.
pub(super) fn cpu_time() -> Duration {
    read_clock(ClockId::ProcessCPUTime)
}

fn read_clock(clock: ClockId) -> Duration {
    let time = clock_gettime(clock);
    Duration::new(time.tv_sec.try_into().unwrap_or(0), time.tv_nsec.try_into().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steal_is_the_eighth_column() {
        assert_eq!(ticks_in("cpu  10 0 20 60 1 1 1 7 5 0\ncpu0 1"), Some((7, 100)));
        assert_eq!(ticks_in("cpu  10 0 20 60\ncpu0 1"), None);
    }

    #[test]
    fn cpu_time_advances() {
        let before = cpu_time();
        let mut sum = 0_u64;
        while cpu_time() == before {
            sum = std::hint::black_box(sum + 1);
        }
        assert!(cpu_time() > before);
    }
}
