//! Samples a long run once per period, to show whether throughput, memory and disk use stay level.
//!
//! The sampling runs on a separate thread, because reading files would stall the client and distort the latencies.

use super::disk::{DiskMeter, Written};
use super::ledger::Ledger;
use super::load::Plan;
use super::report::ratio;
use super::usage::cpu_time;
use raftyard_terminal::memory::resident_bytes;
use raftyard_terminal::value::figure;
use serde::{Deserialize, Serialize};
use std::io::Write;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

/// A run is divided into at least this many periods.
const PERIODS_MIN: u32 = 10;
const PERIOD_MAX: Duration = Duration::from_secs(60);
/// How often resident memory is read within a period.
const MEMORY_INTERVAL: Duration = Duration::from_secs(1);
pub(super) const MIB: f64 = (1 << 20) as f64;

/// The course of a long run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct LongRun {
    pub(super) period_s: f64,
    /// The throughput in the last period divided by the throughput in the first period.
    pub(super) throughput_last_over_first: Option<f64>,
    /// The same ratio for resident memory.
    pub(super) rss_last_over_first: Option<f64>,
    /// The number of snapshots that all replicas took, including during the warm-up.
    pub(super) snapshots: u64,
    pub(super) periods: Vec<Period>,
}

/// The measurements of one period. All figures cover all nodes together.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Period {
    pub(super) end_s: f64,
    pub(super) ops_per_s: f64,
    /// None if nothing was acknowledged.
    pub(super) cpu_us_per_op: Option<f64>,
    /// The highest resident memory in the period.
    pub(super) rss_bytes: u64,
    /// The size of the log files at the end of the period.
    pub(super) log_file_bytes: u64,
    pub(super) snapshots: u64,
    pub(super) device_bytes_per_batch_byte: Option<f64>,
}

/// The sources of a long run's samples.
pub(super) struct Monitor<'a, 'nodes> {
    pub(super) disk: &'a mut DiskMeter<'nodes>,
    pub(super) ledger: &'a Ledger,
    /// The number of operations that the client has had acknowledged.
    pub(super) acknowledged: &'a AtomicU64,
}

#[derive(Clone, Copy)]
struct Counters {
    at: Instant,
    acknowledged: u64,
    cpu: Duration,
    snapshots: u64,
}

impl Monitor<'_, '_> {
    /// Samples a load that starts now. Returns after the last period, or when the sender of `stop` is dropped. Also
    /// returns the bytes that were written in the meantime.
    pub(super) fn run(self, plan: Plan, stop: &Receiver<()>) -> (LongRun, Written) {
        let count = (plan.duration.div_duration_f64(PERIOD_MAX).round() as u32).max(PERIODS_MIN);
        let (start, length) = (Instant::now() + plan.warmup, plan.duration / count);
        watch_memory(start, stop);
        let mut running = true;
        let (mut before, mut total, mut periods) = (self.counters(), self.disk.take(), Vec::new());
        while running && periods.len() < count as usize {
            let end = length * (periods.len() as u32 + 1);
            let rss_bytes;
            (rss_bytes, running) = watch_memory(start + end, stop);
            let (now, written) = (self.counters(), self.disk.take());
            let operations = (now.acknowledged - before.acknowledged) as f64;
            let period = Period {
                end_s: end.as_secs_f64(),
                ops_per_s: operations / (now.at - before.at).as_secs_f64(),
                cpu_us_per_op: ratio((now.cpu - before.cpu).as_secs_f64() * 1e6, operations),
                rss_bytes,
                log_file_bytes: self.disk.file_bytes(),
                snapshots: now.snapshots - before.snapshots,
                device_bytes_per_batch_byte: written.ratio(),
            };
            period.print(plan.duration);
            periods.push(period);
            total += written;
            before = now;
        }
        (LongRun::of(length, periods, self.ledger.snapshots()), total)
    }

    fn counters(&self) -> Counters {
        let acknowledged = self.acknowledged.load(Ordering::Relaxed);
        Counters { at: Instant::now(), acknowledged, cpu: cpu_time(), snapshots: self.ledger.snapshots() }
    }
}

/// Waits until `deadline`. Returns the highest resident memory, and whether the load is still running.
fn watch_memory(deadline: Instant, stop: &Receiver<()>) -> (u64, bool) {
    let mut highest = 0;
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let running = stop.recv_timeout(left.min(MEMORY_INTERVAL)) == Err(RecvTimeoutError::Timeout);
        highest = highest.max(resident_bytes());
        if !running || left <= MEMORY_INTERVAL {
            return (highest, running);
        }
    }
}

impl LongRun {
    fn of(length: Duration, periods: Vec<Period>, snapshots: u64) -> LongRun {
        let change = |value: fn(&Period) -> f64| ratio(value(periods.last()?), value(periods.first()?));
        LongRun {
            period_s: length.as_secs_f64(),
            throughput_last_over_first: change(|period| period.ops_per_s),
            rss_last_over_first: change(|period| period.rss_bytes as f64),
            snapshots,
            periods,
        }
    }
}

impl Period {
    /// Prints a line of progress. Unlike the progress bar, the line also appears if standard error is a file.
    fn print(&self, duration: Duration) {
        let [end, rate, resident, files] =
            [self.end_s, self.ops_per_s, self.rss_bytes as f64 / MIB, self.log_file_bytes as f64 / MIB].map(figure);
        let total = figure(duration.as_secs_f64());
        let mut stderr = std::io::stderr().lock();
        // Erase the progress bar, which the client redraws on the next line.
        let erase = if std::io::IsTerminal::is_terminal(&stderr) { "\r\x1b[2K" } else { "" };
        // The run continues even if standard error is closed.
        let _ = writeln!(
            stderr,
            "{erase}{end} of {total} s: {rate} operations/s, {resident} MiB resident, {files} MiB of log files"
        );
    }
}
