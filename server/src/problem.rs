//! The kinds of problems that the nodes and `raftyard cluster status` report, and the runbook for each kind.

use serde::{Deserialize, Serialize};

/// Each kind with its page in `docs/server/runbooks`, worst first. The last two kinds are changes in progress, which
/// only `raftyard cluster status` reports.
pub(crate) const RUNBOOKS: &[(&str, &str)] = &[
    ("waiting", "unhealthy-node"),
    ("log_failed", "corrupt-log"),
    ("core_stuck", "unhealthy-node"),
    ("no_majority", "lost-majority"),
    ("disk_full", "full-disk"),
    ("memory_full", "out-of-memory"),
    ("groups_failed", "corrupt-log"),
    ("no_leader", "lost-majority"),
    ("resharding_stalled", "resharding"),
    ("apply_stalled", "overload"),
    ("peer_down", "unhealthy-node"),
    ("under_replicated", "unhealthy-node"),
    ("not_ready", "unhealthy-node"),
    ("requests_failing", "overload"),
    ("restarting", "unhealthy-node"),
    ("disk_slow", "overload"),
    ("replicas_behind", "unhealthy-node"),
    ("frequent_elections", "unhealthy-node"),
    ("connections_rejected", "overload"),
    ("disk_filling", "full-disk"),
    ("memory_filling", "out-of-memory"),
    ("beacon_unhealthy", "unhealthy-node"),
    ("certificate_expiring", "rotate-credentials"),
    ("resharding", "resharding"),
    ("moving", "unhealthy-node"),
];

/// A problem. It may come from another release, so its kind need not be in [`RUNBOOKS`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Problem {
    pub(crate) kind: String,
    /// The affected node or core.
    pub(crate) subject: Option<u64>,
    pub(crate) message: String,
    /// A path in the source distribution.
    pub(crate) runbook: String,
}

impl Problem {
    /// # Panics
    /// If the kind has no runbook.
    pub(crate) fn new(kind: &str, subject: Option<u64>, message: String) -> Problem {
        let (_, page) = RUNBOOKS.iter().find(|(name, _)| *name == kind).expect("every kind has a runbook");
        Problem { kind: kind.to_owned(), subject, message, runbook: format!("docs/server/runbooks/{page}.md") }
    }

    /// The key that sorts the worst problem first.
    pub(crate) fn rank(&self) -> Option<usize> {
        RUNBOOKS.iter().position(|(name, _)| *name == self.kind)
    }

    /// The text that follows the message and names the kind and the runbook.
    pub(crate) fn reference(&self) -> String {
        match self.runbook.as_str() {
            "" => format!("[{}]", self.kind),
            runbook => format!("[{}, see {runbook}]", self.kind),
        }
    }
}
