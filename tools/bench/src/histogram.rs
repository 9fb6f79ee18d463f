//! Records latencies, summarises them for reports, and exports them for HdrHistogram's plotter.

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

/// Latencies beyond an hour are counted as an hour.
const NANOS_MAX: u64 = 3_600_000_000_000;
/// The number of buckets between a percentile and the percentile halfway to 100. This is HdrHistogram's default.
const TICKS_PER_HALF_DISTANCE: u32 = 5;

/// Records nanoseconds to three significant digits, and their exact sum.
pub(super) struct Recorder {
    histogram: Histogram<u64>,
    sum: u128,
}

/// A distribution in microseconds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Latency {
    pub(super) p50: f64,
    pub(super) p90: f64,
    pub(super) p99: f64,
    pub(super) p999: f64,
    pub(super) p9999: f64,
    pub(super) max: f64,
    pub(super) mean: f64,
    pub(super) stddev: f64,
    pub(super) count: u64,
    /// The upper end and the count of each bucket. Buckets hold ever fewer samples towards the tail.
    pub(super) histogram: Vec<(f64, u64)>,
}

impl Default for Recorder {
    fn default() -> Recorder {
        Recorder::new(1, 3)
    }
}

impl Recorder {
    /// Creates a recorder with two significant digits, which needs a tenth of the memory.
    pub(super) fn coarse() -> Recorder {
        Recorder::new(256, 2)
    }

    fn new(nanos_min: u64, digits: u8) -> Recorder {
        let histogram = Histogram::new_with_bounds(nanos_min, NANOS_MAX, digits).expect("the bounds are in order");
        Recorder { histogram, sum: 0 }
    }

    pub(super) fn merged<'a>(parts: impl IntoIterator<Item = &'a Recorder>) -> Recorder {
        let mut all = Recorder::default();
        for part in parts {
            all.histogram.add(&part.histogram).expect("all have the same upper bound");
            all.sum += part.sum;
        }
        all
    }

    pub(super) fn record(&mut self, nanos: u64) {
        self.histogram.saturating_record(nanos);
        self.sum += u128::from(nanos);
    }

    pub(super) fn count(&self) -> u64 {
        self.histogram.len()
    }

    pub(super) fn micros_at(&self, quantile: f64) -> f64 {
        self.histogram.value_at_quantile(quantile).min(self.histogram.max()) as f64 / 1e3
    }

    pub(super) fn summary(&self) -> Latency {
        let count = self.count();
        if count == 0 {
            return Latency::default();
        }
        let [p50, p90, p99, p999, p9999, max] = [0.5, 0.9, 0.99, 0.999, 0.9999, 1.0].map(|at| self.micros_at(at));
        let (mean, stddev) = (self.sum as f64 / count as f64 / 1e3, self.histogram.stdev() / 1e3);
        let ticks = self.histogram.iter_quantiles(TICKS_PER_HALF_DISTANCE);
        let buckets = ticks.map(|tick| (tick.value_iterated_to() as f64 / 1e3, tick.count_since_last_iteration()));
        let histogram = buckets.filter(|(_, count)| *count > 0).collect();
        Latency { p50, p90, p99, p999, p9999, max, mean, stddev, count, histogram }
    }
}

impl Latency {
    /// The names of [`Latency::percentiles`].
    pub(super) const NAMES: [&str; 6] = ["p50", "p90", "p99", "p99.9", "p99.99", "max"];

    pub(super) fn percentiles(&self) -> [f64; 6] {
        [self.p50, self.p90, self.p99, self.p999, self.p9999, self.max]
    }

    /// The upper bound of each bucket, and the cumulative number of samples.
    pub(super) fn cumulative(&self) -> impl Iterator<Item = (f64, u64)> {
        self.histogram.iter().scan(0_u64, |total, &(micros, count)| {
            *total = total.saturating_add(count);
            Some((micros, *total))
        })
    }

    /// The text of a `.hgrm` file. Values are milliseconds, as the plotter assumes. It draws several files at the
    /// percentiles of the first, row by row, so every file needs a row for every tick.
    pub(super) fn hgrm(&self) -> String {
        let mut text =
            format!("{:>12} {:>14} {:>10} {:>14}\n\n", "Value", "Percentile", "TotalCount", "1/(1-Percentile)");
        let mut quantiles = ticks().peekable();
        for (micros, total) in self.cumulative() {
            // All further ticks fall into the last bucket, so stop where less than half a sample remains.
            let reached = (total as f64).min(self.count as f64 - 0.5) / self.count as f64;
            while let Some(quantile) = quantiles.next_if(|quantile| *quantile <= reached) {
                text += &format!("{:12.6} {quantile:.12} {total:10} {:14.2}\n", micros / 1e3, 1.0 / (1.0 - quantile));
            }
        }
        text += &format!("{:12.6} {:.12} {:10}\n", self.max / 1e3, 1.0, self.count);
        text += &format!("#[Mean    = {:12.6}, StdDeviation   = {:12.6}]\n", self.mean / 1e3, self.stddev / 1e3);
        text + &format!("#[Max     = {:12.6}, Total count    = {:12}]\n", self.max / 1e3, self.count)
    }
}

/// The quantiles at which HdrHistogram reports: 0, 0.1, .. 0.5, 0.55, .. 0.75, 0.775, ..
fn ticks() -> impl Iterator<Item = f64> {
    let steps = (0..).map(|tick: u32| 0.5_f64.powi((tick / TICKS_PER_HALF_DISTANCE + 1) as i32));
    steps.scan(0.0, |next, half| Some(std::mem::replace(next, *next + half / f64::from(TICKS_PER_HALF_DISTANCE))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_hgrm_file_has_the_percentiles_in_milliseconds() {
        let mut recorder = Recorder::default();
        (1..=1000).for_each(|micros| recorder.record(micros * 1000));
        let latency = recorder.summary();
        assert_eq!((latency.mean, latency.p50.round(), latency.max.round()), (500.5, 500.0, 1000.0));
        let text = latency.hgrm();
        let numbers = |line: &str| line.split_whitespace().map(|cell| cell.parse().expect("a number")).collect();
        let rows: Vec<Vec<f64>> = text.lines().skip(2).filter(|line| !line.starts_with('#')).map(numbers).collect();
        let (last, rows) = rows.split_last().expect("rows");
        assert!(last[1..] == [1.0, 1000.0] && rows.len() > 30, "{text}");
        for row in rows {
            assert!((row[0] - row[1]).abs() < 0.002 && (row[3] * (1.0 - row[1]) - 1.0).abs() < 0.01, "{row:?}");
        }
    }
}
