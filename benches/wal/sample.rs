//! The measurements of one side in one round, and their aggregation.

use hdrhistogram::Histogram;
use raftyard_benches::cpu::cpu_time;
use serde::Serialize;
use std::time::{Duration, Instant};

/// Upper bound of the latency histogram, in nanoseconds.
const LATENCY_NS_MAX: u64 = 10_000_000_000;

/// A round is quiet if less than this share of the host's CPU time is spent outside this process. The kernel itself uses up to
/// a fifth for our writes.
pub(crate) const ELSEWHERE_MAX: f64 = 0.35;
/// Before a round, while this process is idle, the host is quiet if its CPU usage is below this share.
const ELSEWHERE_IDLE_MAX: f64 = 0.1;
/// Duration of one sample of the host's CPU usage.
const QUIET_SAMPLE: Duration = Duration::from_millis(300);

/// An empty histogram of nanoseconds.
pub(crate) fn latencies() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_NS_MAX, 3).expect("the bounds are constant")
}

/// Records a latency.
pub(crate) fn record_latency(latencies: &mut Histogram<u64>, took: Duration) {
    latencies.saturating_record(u64::try_from(took.as_nanos()).unwrap_or(u64::MAX).max(1));
}

/// Clocks and counters at the start or end of the measured window.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mark {
    at: Instant,
    cpu: Duration,
    machine_busy: Duration,
    written: u64,
}

impl Mark {
    pub(crate) fn now() -> Mark {
        Mark { at: Instant::now(), cpu: cpu_time(), machine_busy: machine_busy(), written: bytes_written() }
    }
}

/// The results of one side in one round.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Sample {
    pub(crate) ops_per_s: f64,
    pub(crate) p50_us: f64,
    pub(crate) p99_us: f64,
    pub(crate) p999_us: f64,
    /// CPU time per operation of all threads of this process, including kernel time.
    pub(crate) cpu_us: f64,
    /// CPU time per operation of the whole host, including kernel threads and other processes.
    pub(crate) machine_us: f64,
    /// Share of the host's CPU time that kernel threads and other processes used.
    pub(crate) elsewhere: f64,
    /// Bytes written per byte of payload.
    pub(crate) written: f64,
    /// Bytes of one write to the device, where known.
    pub(crate) write_bytes: f64,
}

impl Sample {
    /// Summarises the operations acknowledged between two marks. `payload_bytes` is per operation. `submitted_bytes` is the number of
    /// bytes that the log submitted to the device; if it is `None`, the kernel's counter is used.
    pub(crate) fn new(
        latencies: &Histogram<u64>,
        (begin, end): (Mark, Mark),
        payload_bytes: u64,
        submitted_bytes: Option<u64>,
    ) -> Sample {
        let ops = latencies.len().max(1) as f64;
        let per_op = |from: Duration, to: Duration| (to.saturating_sub(from)).as_secs_f64() * 1e6 / ops;
        let at = |quantile| latencies.value_at_quantile(quantile) as f64 / 1e3;
        let (busy, own) = (end.machine_busy.saturating_sub(begin.machine_busy), end.cpu.saturating_sub(begin.cpu));
        let machine = (end.at - begin.at) * cpus();
        let written = submitted_bytes.unwrap_or(end.written.saturating_sub(begin.written)) as f64;
        Sample {
            ops_per_s: latencies.len() as f64 / end.at.duration_since(begin.at).as_secs_f64(),
            p50_us: at(0.5),
            p99_us: at(0.99),
            p999_us: at(0.999),
            cpu_us: per_op(begin.cpu, end.cpu),
            machine_us: per_op(begin.machine_busy, end.machine_busy),
            elsewhere: busy.saturating_sub(own).as_secs_f64() / machine.as_secs_f64(),
            written: written / (ops * payload_bytes as f64),
            write_bytes: 0.0,
        }
    }

    /// Returns the median of each field, computed independently.
    pub(crate) fn medians(samples: &[Sample]) -> Sample {
        let of = |field: fn(&Sample) -> f64| median(samples.iter().map(field));
        Sample {
            ops_per_s: of(|s| s.ops_per_s),
            p50_us: of(|s| s.p50_us),
            p99_us: of(|s| s.p99_us),
            p999_us: of(|s| s.p999_us),
            cpu_us: of(|s| s.cpu_us),
            machine_us: of(|s| s.machine_us),
            elsewhere: of(|s| s.elsewhere),
            written: of(|s| s.written),
            write_bytes: of(|s| s.write_bytes),
        }
    }
}

/// Returns the median, or 0 if there are no numbers.
pub(crate) fn median(numbers: impl Iterator<Item = f64>) -> f64 {
    let mut sorted = numbers.collect::<Vec<_>>();
    sorted.sort_unstable_by(f64::total_cmp);
    match sorted.len() {
        0 => 0.0,
        len if len % 2 == 1 => sorted[len / 2],
        len => (sorted[len / 2 - 1] + sorted[len / 2]) / 2.0,
    }
}

/// Sleeps until the host is nearly idle, or until `patience` expires.
pub(crate) fn wait_for_quiet(patience: Duration) {
    let started = Instant::now();
    while started.elapsed() < patience {
        let before = Mark::now();
        std::thread::sleep(QUIET_SAMPLE);
        let after = Mark::now();
        let busy = after.machine_busy.saturating_sub(before.machine_busy);
        if busy.as_secs_f64() < ELSEWHERE_IDLE_MAX * ((after.at - before.at) * cpus()).as_secs_f64() {
            return;
        }
    }
}

fn cpus() -> u32 {
    std::thread::available_parallelism().map_or(1, |cpus| u32::try_from(cpus.get()).unwrap_or(u32::MAX))
}

/// Total busy time of all CPUs since boot, at the coarse resolution of kernel ticks.
fn machine_busy() -> Duration {
    let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    let numbers = stat.lines().next().unwrap_or_default().split_whitespace().skip(1);
    let ticks = numbers.filter_map(|number| number.parse::<u64>().ok()).collect::<Vec<_>>();
    // The fields are user, nice, system, idle, iowait, irq and softirq. Exclude idle, iowait and the later steal field.
    let busy = [0, 1, 2, 5, 6].iter().filter_map(|&field| ticks.get(field)).sum::<u64>();
    Duration::from_millis(busy * 1000 / rustix::param::clock_ticks_per_second())
}

/// Bytes that this process caused to be written to storage.
fn bytes_written() -> u64 {
    let io = std::fs::read_to_string("/proc/self/io").unwrap_or_default();
    let line = io.lines().find_map(|line| line.strip_prefix("write_bytes: "));
    line.and_then(|bytes| bytes.parse().ok()).unwrap_or(0)
}
