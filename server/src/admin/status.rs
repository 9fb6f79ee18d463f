//! The document at `/status.json`, which is also the source of the status page and of `raftyard status`. Its size does
//! not depend on the number of groups. Fields may be added, and readers ignore the fields that they do not know.

use crate::problem::Problem;
use serde::{Deserialize, Serialize};

/// A node's view of itself and its cluster. Rates and latencies are those of the last ten seconds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Status {
    pub(super) node: u64,
    pub(super) version: String,
    /// `None` until the cores have reported their health.
    pub(super) io_driver: Option<String>,
    pub(super) uptime_seconds: u64,
    pub(super) phase: Phase,
    pub(super) waiting_for: Option<String>,
    pub(super) ready: bool,
    /// Worst first.
    pub(super) problems: Vec<Problem>,
    pub(super) nodes: Vec<NodeRow>,
    pub(super) groups: Groups,
    /// Counts all groups that hold slots, including those that this node does not host.
    pub(super) groups_without_majority: u64,
    /// Of the same groups, the number that have fewer copies than they should have.
    pub(super) groups_under_replicated: u64,
    pub(super) resharding: Option<Resharding>,
    pub(super) connections: u64,
    pub(super) reads: Requests,
    pub(super) writes: Requests,
    pub(super) cores: Vec<CoreRow>,
    /// The filesystem of the data directory.
    pub(super) filesystem: Option<Space>,
    pub(super) memory: Option<crate::memory::Summary>,
    pub(super) certificates: Vec<CertificateRow>,
    /// The problem of the node's beacon member.
    pub(super) beacon_trouble: Option<String>,
    /// The crashes of the last 30 minutes that no clean shutdown has followed, up to three.
    pub(super) recent_crashes: usize,
    pub(super) busiest: Vec<BusyGroup>,
    pub(super) unhealthy: Vec<UnhealthyGroup>,
    /// The last two minutes, oldest first.
    pub(super) history: Vec<HistoryPoint>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Phase {
    Waiting,
    #[default]
    Loading,
    Serving,
    Leaving,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct NodeRow {
    pub(super) node: u64,
    pub(super) address: String,
    pub(super) zone: String,
    pub(super) version: String,
    pub(super) up: bool,
    pub(super) starting: bool,
    pub(super) cores: u16,
    /// The number of groups with slots in which the node is a voter.
    pub(super) groups: u64,
    pub(super) leads: u64,
    /// The node's replicas that are down, in the groups that the reporting node leads.
    pub(super) replicas_down: u64,
    pub(super) replicas_lagging: u64,
    /// Its replicas whose state machines are stalled, in the same groups.
    pub(super) replicas_stalled: u64,
    pub(super) apply_lag_entries: u64,
}

/// The groups hosted here.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Groups {
    pub(super) led: u64,
    pub(super) followed: u64,
    pub(super) leaderless: u64,
    pub(super) failed: u64,
}

/// A resharding in progress.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Resharding {
    /// The new number of groups.
    pub(super) groups: u16,
    pub(super) moved_slots: u16,
    /// The time since the resharding last made progress.
    pub(super) stalled_seconds: u64,
    pub(super) stage: Option<Stage>,
    pub(super) old_groups: u16,
    pub(super) old_without_leader: u64,
    pub(super) new_without_leader: u64,
}

/// The stages of a resharding, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Stage {
    Creating,
    Moving,
    Finishing,
}

/// The reads or the writes of clients. The quantiles cover requests with any outcome.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Requests {
    /// Only the requests that succeeded.
    pub(super) per_second: f64,
    pub(super) errors_per_second: f64,
    pub(super) redirects_per_second: f64,
    pub(super) p50_ms: Option<f64>,
    pub(super) p99_ms: Option<f64>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct CertificateRow {
    /// `node`, `ca`, `beacon` or `beacon_ca`.
    pub(super) certificate: String,
    /// In seconds since the Unix epoch.
    pub(super) expires_at: u64,
    pub(super) remaining_seconds: u64,
    /// Whether it is time to renew the certificate.
    pub(super) expiring: bool,
}

/// The quantiles are estimated from buckets, and absent if nothing happened.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Traffic {
    pub(super) per_second: f64,
    pub(super) p50_ms: Option<f64>,
    pub(super) p99_ms: Option<f64>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct CoreRow {
    pub(super) core: u16,
    pub(super) groups: Groups,
    pub(super) proposals_pending: u64,
    /// The replicas whose state machines are stalled.
    pub(super) apply_stalled: u64,
    pub(super) entries_per_second: f64,
    pub(super) bytes_per_second: f64,
    pub(super) log_bytes: u64,
    pub(super) disk_writes: Traffic,
    pub(super) disk_slow: bool,
    pub(super) disk_full: bool,
    pub(super) log_failure: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Space {
    pub(super) size_bytes: u64,
    pub(super) available_bytes: u64,
    /// Reserved blocks are neither used nor available.
    pub(super) used_bytes: u64,
}

/// The work for a group in its core's last window of ten seconds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct BusyGroup {
    pub(super) group: u64,
    /// Its first and last slot, if it has any.
    pub(super) slots: Option<(u16, u16)>,
    pub(super) core: u16,
    pub(super) bytes: u64,
    pub(super) apply_ms: f64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct UnhealthyGroup {
    pub(super) group: u64,
    pub(super) slots: Option<(u16, u16)>,
    pub(super) problem: String,
}

/// The requests of about one second.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct HistoryPoint {
    pub(super) reads: Requests,
    pub(super) writes: Requests,
}

impl Status {
    /// The node's state in a word or two.
    pub(super) fn state(&self) -> &'static str {
        match self.phase {
            Phase::Waiting => "waiting",
            Phase::Loading => "loading",
            Phase::Leaving => "shutting down",
            Phase::Serving if !self.ready => "not ready",
            Phase::Serving if self.problems.is_empty() => "healthy",
            Phase::Serving => "degraded",
        }
    }

    /// The state, and the worst problem.
    pub(super) fn summary(&self) -> String {
        match self.problems.first() {
            Some(problem) => format!("{}: {}", self.state(), printable(&problem.message)),
            None => self.state().to_owned(),
        }
    }
}

/// Sanitizes untrusted text, so that it has no line breaks or terminal control sequences.
pub(super) fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}
