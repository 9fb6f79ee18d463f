//! The tables of a long run.

use super::sections::{Row, cell, row};
use super::{Report, ratio};
use crate::long_run::{MIB, Period};
use raftyard_terminal::value::{figure, thousands};

/// Maximum number of periods in the table. The JSON report and the charts contain all periods.
const ROWS_MAX: usize = 30;

/// Extracts one figure from a period, if the period has it.
type Figure = fn(&Period) -> Option<f64>;

const COLUMNS: [(&str, Figure); 6] = [
    ("ops/s", |period| Some(period.ops_per_s)),
    ("CPU/op, us", |period| period.cpu_us_per_op),
    ("RSS, MiB", |period| Some(period.rss_bytes as f64 / MIB)),
    ("logs, MiB", |period| Some(period.log_file_bytes as f64 / MIB)),
    ("device/log", |period| period.device_bytes_per_batch_byte),
    ("snapshots", |period| Some(period.snapshots as f64)),
];

impl Report {
    /// Returns the periods of a long run, followed by the ratio of the last period to the first.
    pub(super) fn long_run_rows(&self) -> Vec<Row> {
        let Some(long) = &self.long_run else { return Vec::new() };
        let (Some(first), Some((last, earlier))) = (long.periods.first(), long.periods.split_last()) else {
            return Vec::new();
        };
        let shown = earlier.iter().step_by(earlier.len().div_ceil(ROWS_MAX - 1).max(1)).chain([last]);
        let line = |period: &Period| {
            let mut cells = COLUMNS.map(|it| cell(it.1(period)));
            // A count has no decimals.
            cells[COLUMNS.len() - 1] = thousands(period.snapshots);
            row(&format!("{} s", figure(period.end_s)), cells)
        };
        let change = |value: Figure| ratio(value(last)?, value(first)?);
        let head = row("period ending at", COLUMNS.map(|column| column.0));
        [head]
            .into_iter()
            .chain(shown.map(line))
            .chain([row("last / first", COLUMNS.map(|it| cell(change(it.1))))])
            .collect()
    }
}
