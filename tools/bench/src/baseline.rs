//! The hardware baseline of a run: the latency of one durable write and one round trip before, during and after the
//! load.

use super::BenchError;
use super::usage::{self, Usage};
use raftyard_node::baseline::{self, Samples, Via};
use raftyard_terminal::interrupt::Interrupt;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::time::Duration;

/// Maximum percentage by which one baseline may exceed another and still be comparable. An idle host drifts by 10 to 15
/// %.
pub(super) const TOLERANCE_PERCENT: u32 = 25;
/// The cluster counts as idle when it uses a tenth of a CPU or less for this long.
const IDLE_TIME: Duration = Duration::from_millis(20);
const IDLE_CHECKS_MAX: usize = 50;

/// The hardware baseline in the report.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Baseline {
    /// The pooled samples from before, during and after the load.
    #[serde(flatten)]
    pub(super) pooled: Probes,
    pub(super) writers: Option<u16>,
    pub(super) before: Option<Probes>,
    pub(super) amid: Option<Probes>,
    pub(super) after: Option<Probes>,
}

/// The four measurements of the baseline. Reports from earlier versions contain only the first.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Probes {
    /// Measured through a core's I/O code.
    #[serde(flatten)]
    pub(super) own: Pair,
    /// Measured through blocking system calls.
    pub(super) raw: Option<Pair>,
    /// The same two measurements, with one concurrent writer per node.
    pub(super) contended: Option<Pair>,
    pub(super) contended_raw: Option<Pair>,
    pub(super) steal_percent: Option<f64>,
}

/// The two operations that every replicated write needs.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Pair {
    /// One durable write of 4 KiB.
    pub(super) durable_write_us: Quantiles,
    /// 128 bytes to another thread over loopback, and back.
    pub(super) loopback_rtt_us: Quantiles,
}

/// Percentiles in microseconds.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Quantiles {
    pub(super) p50: f64,
    pub(super) p99: f64,
    #[serde(default)]
    pub(super) count: usize,
}

/// Measures the baseline at several moments, and pools their samples.
pub(super) struct BaselineMeter {
    directory: PathBuf,
    /// Selects the I/O code that the nodes use.
    own: Via,
    writers: u16,
    /// The duration of each of the eight measurements that are taken at a time.
    time: Duration,
    pooled: [Samples; 4],
    moments: Vec<Probes>,
    usage: Usage,
}

impl BaselineMeter {
    /// Creates a meter for a load that lasts `duration`. A short run gets short baseline measurements.
    pub(super) fn new(directory: PathBuf, own: Via, writers: u16, duration: Duration) -> BaselineMeter {
        let time = (duration / 64).clamp(Duration::from_millis(10), Duration::from_millis(250));
        BaselineMeter {
            directory,
            own,
            writers,
            time,
            pooled: Default::default(),
            moments: Vec::new(),
            usage: Usage::default(),
        }
    }

    /// Call this only while no load is running. A baseline that the load has inflated would make every ratio look
    /// better than it is.
    pub(super) fn measure(&mut self, interrupt: &Interrupt) -> Result<(), BenchError> {
        wait_until_idle();
        let started_at = Usage::now();
        let mut samples = <[Samples; 4]>::default();
        let ways = [(self.own, false), (Via::SystemCalls, false), (self.own, true), (Via::SystemCalls, true)];
        for ((samples, pooled), (via, contended)) in samples.iter_mut().zip(&mut self.pooled).zip(ways) {
            BenchError::check(interrupt)?;
            let measured = match contended {
                true => baseline::contended(&self.directory, via, self.writers, self.time),
                false => baseline::alone(&self.directory, via, self.time),
            };
            *samples = measured.map_err(BenchError::Baseline)?;
            pooled.writes.extend(&samples.writes);
            pooled.round_trips.extend(&samples.round_trips);
        }
        let mut usage = Usage::default();
        usage.add_since(started_at);
        self.usage.add_since(started_at);
        self.moments.push(Probes::of(samples, usage));
        Ok(())
    }

    pub(super) fn finish(self) -> Baseline {
        let pooled = Probes::of(self.pooled, self.usage);
        let mut moments = self.moments.into_iter();
        let before = moments.next();
        let after = moments.next_back();

        Baseline { pooled, writers: Some(self.writers), before, amid: moments.next(), after }
    }
}

/// Waits for the cluster to become idle. After the last reply, followers still catch up and groups take a while to go
/// idle.
fn wait_until_idle() {
    for _ in 0..IDLE_CHECKS_MAX {
        let before = usage::cpu_time();
        std::thread::sleep(IDLE_TIME);
        if usage::cpu_time().saturating_sub(before) <= IDLE_TIME / 10 {
            return;
        }
    }
}

impl Baseline {
    pub(super) fn moments(&self) -> [Option<&Probes>; 3] {
        [&self.before, &self.amid, &self.after].map(Option::as_ref)
    }

    /// How far the sum of the medians moved during the run.
    pub(super) fn drift_percent(&self) -> f64 {
        spread_percent(self.moments().into_iter().flatten().map(|probes| probes.own.p50()))
    }
}

/// By how much the highest value exceeds the lowest.
pub(super) fn spread_percent(values: impl IntoIterator<Item = f64>) -> f64 {
    let (low, high) = values.into_iter().fold((f64::INFINITY, 0.0), |(low, high), it| (it.min(low), it.max(high)));
    if high > low { (high / low - 1.0) * 100.0 } else { 0.0 }
}

impl Probes {
    fn of(samples: [Samples; 4], usage: Usage) -> Probes {
        let [own, others @ ..] = samples.map(|samples| Pair {
            durable_write_us: Quantiles::of(samples.writes),
            loopback_rtt_us: Quantiles::of(samples.round_trips),
        });
        let [raw, contended, contended_raw] = others.map(Some);
        Probes { own, raw, contended, contended_raw, steal_percent: usage.steal_percent() }
    }

    /// Returns the four write measurements, followed by the four round-trip measurements.
    pub(super) fn all(&self) -> [[Option<Quantiles>; 4]; 2] {
        let pairs = [Some(self.own), self.raw, self.contended, self.contended_raw];
        [pairs.map(|pair| Some(pair?.durable_write_us)), pairs.map(|pair| Some(pair?.loopback_rtt_us))]
    }
}

impl Pair {
    pub(super) fn p50(self) -> f64 {
        self.durable_write_us.p50 + self.loopback_rtt_us.p50
    }

    pub(super) fn p99(self) -> f64 {
        self.durable_write_us.p99 + self.loopback_rtt_us.p99
    }
}

impl Quantiles {
    /// Computes the quantiles of unsorted samples. They are zero if there are no samples.
    pub(super) fn of(mut samples: Vec<Duration>) -> Quantiles {
        samples.sort_unstable();
        let at = |percent: usize| {
            let rank = (samples.len() * percent).div_ceil(100).max(1);
            samples.get(rank - 1).map_or(0.0, |sample| sample.as_nanos() as f64 / 1e3)
        };
        Quantiles { p50: at(50), p99: at(99), count: samples.len() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failing_writer_stops_the_other_writers() {
        let program = std::env::current_exe().expect("this program");
        let scratch = tempfile::tempdir_in(program.parent().expect("a folder on a disk")).expect("a directory");
        std::fs::write(scratch.path().join("raw-1"), "in the way").expect("written");
        assert!(baseline::contended(scratch.path(), Via::SystemCalls, 3, Duration::from_millis(1)).is_err());
    }

    #[test]
    fn quantiles_of_few_samples_are_not_interpolated() {
        let of = |samples: &[u64]| {
            let quantiles = Quantiles::of(samples.iter().copied().map(Duration::from_micros).collect());
            (quantiles.p50.round(), quantiles.p99.round())
        };
        assert_eq!(of(&[]), (0.0, 0.0));
        assert_eq!(of(&[7]), (7.0, 7.0));
        assert_eq!(of(&[4, 1, 3, 2]), (2.0, 4.0));
    }
}
