//! Compares runs side by side. A run is compared with the first run only if their hardware baselines agree. Otherwise a
//! ratio would reflect the host, but would be attributed to the code.

use super::sections::{Row, cell, row};
use super::{Report, ratio};
use crate::baseline::spread_percent;
use crate::stages::STAGES;
use raftyard_terminal::value::figure;

/// Extracts one figure from a run, if the run has it.
type Figure = fn(&Report) -> Option<f64>;

const FIGURES: [(&str, Figure); 19] = [
    ("operations/s", |run| Some(run.throughput_ops_per_s)),
    ("knee, operations/s", |run| run.sweep.as_ref().filter(|sweep| sweep.saturated)?.knee_ops_per_s.map(f64::from)),
    ("p50, us", |run| Some(run.latency_us.p50)),
    ("p99, us", |run| Some(run.latency_us.p99)),
    ("p99.9, us", |run| Some(run.latency_us.p999)),
    ("max, us", |run| Some(run.latency_us.max)),
    ("CPU per operation, us", |run| run.cpu_us_per_op),
    ("client CPU, us", |run| run.client_cpu_us_per_op),
    ("resident bytes per replica", |run| run.rss_bytes_per_replica),
    ("baseline write p50, us", |run| Some(run.floor.pooled.own.durable_write_us.p50)),
    ("baseline RTT p50, us", |run| Some(run.floor.pooled.own.loopback_rtt_us.p50)),
    ("p50 / baseline", |run| run.p50_over_floor),
    ("p99 / contended baseline", |run| run.p99_over_contended_floor),
    ("steal, %", |run| run.steal_percent),
    ("p50 / paced write", |run| run.p50_over_paced_floor),
    ("p99 / paced write", |run| run.p99_over_paced_floor),
    ("device bytes per log byte", |run| run.device_bytes_per_batch_byte),
    ("throughput, last / first", |run| run.long_run.as_ref()?.throughput_last_over_first),
    ("memory, last / first", |run| run.long_run.as_ref()?.rss_last_over_first),
];

/// A comparison of one or more runs.
#[derive(Clone, Copy)]
pub(crate) struct Comparison<'a> {
    /// Invariant: not empty.
    pub(crate) runs: &'a [Report],
    pub(crate) tolerance_percent: u32,
}

/// The name of a run's column. Labels are not used, because they may be long or identical.
pub(super) fn letter(index: usize) -> char {
    char::from(b'A' + index as u8)
}

impl Comparison<'_> {
    /// Returns the reason why a run cannot be compared with the first run, if any. Only the sum of the uncontended
    /// medians is stable enough for this decision. The round trip varies by half from one second to the next, but that
    /// is only a few percent of a write's latency.
    pub(super) fn refusal(self, index: usize) -> Option<String> {
        if let Some(empty) = [0, index].into_iter().find(|run| index > 0 && self.runs[*run].acknowledged == 0) {
            return Some(format!(
                "{} is not compared with A: no operation was acknowledged in {}.",
                letter(index),
                letter(empty)
            ));
        }
        let [first, other] = [0, index].map(|index| &self.runs[index].floor.pooled);
        let ways = [("", Some(first.own), Some(other.own)), ("raw ", first.raw, other.raw)];
        ways.into_iter().find_map(|(way, first, other)| {
            let medians = [other?.p50(), first?.p50()];
            let (spread, tolerance) = (spread_percent(medians), self.tolerance_percent);
            let ([other, first], run) = (medians.map(figure), letter(index));
            (spread > tolerance.into()).then(|| {
                format!(
                    "{run} is not compared with A: their hardware baselines differ by {spread:.0} %, more than \
                     {tolerance} % ({way}write + RTT: {other} us versus {first} us). Repeat both runs on the same \
                     idle host."
                )
            })
        })
    }

    /// Returns the reasons why runs were not compared, followed by the warnings of each run.
    pub(super) fn warnings(self) -> Vec<String> {
        let mut warnings = (1..self.runs.len()).filter_map(|index| self.refusal(index)).collect::<Vec<_>>();
        for (index, run) in self.runs.iter().enumerate() {
            warnings.extend(run.warnings().iter().map(|warning| format!("{}: {warning}", letter(index))));
        }
        warnings
    }

    pub(super) fn figure_rows(self) -> Vec<Row> {
        let rows = FIGURES.iter().filter_map(|(name, figure)| self.line(name, figure));
        [self.head("")].into_iter().chain(rows).collect()
    }

    pub(super) fn stage_rows(self) -> Vec<Row> {
        let line =
            |name: &str| self.line(&name.replace('_', " "), |run| Some(run.stages.as_ref()?.get(name)?.latency.mean));
        let head = self.runs.iter().any(|run| run.stages.is_some()).then(|| self.head("stages, mean us"));
        head.into_iter().chain(STAGES.into_iter().filter_map(line)).collect()
    }

    fn compared(self) -> impl Iterator<Item = usize> {
        (1..self.runs.len()).filter(move |index| self.refusal(*index).is_none())
    }

    fn head(self, name: &str) -> Row {
        let ratios = self.compared().map(|index| format!("{} / A", letter(index)));
        row(name, (0..self.runs.len()).map(|index| letter(index).to_string()).chain(ratios))
    }

    fn line(self, name: &str, figure: impl Fn(&Report) -> Option<f64>) -> Option<Row> {
        let values = self.runs.iter().map(figure).collect::<Vec<_>>();
        let ratios = self.compared().map(|index| ratio(values[index]?, values[0]?));
        values.iter().any(Option::is_some).then(|| row(name, values.iter().copied().chain(ratios).map(cell)))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::sample;
    use super::*;

    #[test]
    fn only_runs_with_similar_baselines_get_a_ratio() {
        let mut runs = vec![sample(); 4];
        runs[1].floor.pooled.own.durable_write_us.p50 += 60.0;
        runs[2].floor.pooled.own.durable_write_us.p50 += 40.0;
        runs[2].throughput_ops_per_s = 3000.0;
        runs[3].floor.pooled.own.loopback_rtt_us.p50 -= 46.0;
        let comparison = Comparison { runs: &runs, tolerance_percent: 25 };
        let rows = comparison.figure_rows();
        assert_eq!(rows[0].1, ["A", "B", "C", "D", "C / A"]);
        assert_eq!(rows[1].1, ["2,000", "2,000", "3,000", "2,000", "1.50"]);
        assert!(
            comparison.warnings()[1].starts_with("D is not compared with A: their hardware baselines differ by 30 %")
        );
        assert!(Comparison { tolerance_percent: 31, ..comparison }.warnings().is_empty());
    }
}
