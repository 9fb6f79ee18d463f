//! The figures of each host in a run with `--hosts`.

use super::Report;
use super::sections::{Row, cell, row};
use crate::long_run::MIB;
use crate::meters::Readings;
use serde::{Deserialize, Serialize};

/// One host in the report.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct HostSummary {
    pub(crate) address: String,
    /// The CPU time of this node, divided by the operations of the whole cluster.
    pub(crate) cpu_us_per_op: Option<f64>,
    /// The shortest round trip from the client.
    pub(crate) rtt_min_us: f64,
    /// How far this host's monotonic clock is ahead of the client's.
    pub(crate) clock_ahead_s: f64,
    #[serde(flatten)]
    pub(crate) readings: Readings,
}

impl Report {
    pub(super) fn host_rows(&self) -> Vec<Row> {
        if self.hosts.is_empty() {
            return Vec::new();
        }

        let header = row("host", ["CPUs", "pinned", "CPU/op, us", "RSS, MiB", "write, us", "RTT, us"]);
        [header].into_iter().chain(self.hosts.iter().map(HostSummary::row)).collect()
    }
}

impl HostSummary {
    fn row(&self) -> Row {
        let readings = &self.readings;
        let cells = [
            readings.cpus.to_string(),
            if readings.pinned { "yes" } else { "no" }.to_owned(),
            cell(self.cpu_us_per_op),
            cell(Some(readings.rss_bytes as f64 / MIB)),
            cell(Some(readings.durable_write_us())),
            cell(Some(self.rtt_min_us)),
        ];
        row(&self.address, cells)
    }
}
