//! The followers whose state machines lag, according to their reports to the leaders on this core. `apply` maintains the reports.
//! Code that chooses a leader's successor reads them.

use crate::apply::ApplyState;
use crate::core::ids::Row;
use crate::wire::ApplyReport;
use raftyard_raft::{Instant, ReplicaId};
use rustc_hash::FxHashMap;

/// For each leader with lagging followers: the last report of each such follower, and when the report arrived or the follower
/// was last asked.
#[derive(Debug, Default)]
pub(in crate::core) struct LaggingFollowers(FxHashMap<Row, Vec<(ApplyReport, Instant)>>);

impl LaggingFollowers {
    /// The last report of a follower of the leader in `row`, if that follower lags.
    pub(in crate::core) fn report(&self, row: Row, replica: ReplicaId) -> Option<ApplyReport> {
        self.0.get(&row)?.iter().map(|(report, _)| *report).find(|report| report.replica == replica)
    }

    /// The state of a follower of the leader in `row`. A follower that sends no reports counts as current.
    pub(in crate::core) fn state(&self, row: Row, replica: ReplicaId) -> ApplyState {
        self.report(row, replica).map_or(ApplyState::Current, |report| report.state)
    }

    /// The lagging followers of the leader in `row`.
    pub(in crate::core) fn replicas(&self, row: Row) -> impl Iterator<Item = ReplicaId> {
        self.0.get(&row).into_iter().flatten().map(|(report, _)| report.replica)
    }

    /// Whether the leader in `row` has a lagging follower.
    pub(in crate::core) fn has_any(&self, row: Row) -> bool {
        self.0.contains_key(&row)
    }

    /// Removes and returns the reports to the leader in `row`.
    pub(in crate::core) fn take(&mut self, row: Row) -> Vec<(ApplyReport, Instant)> {
        self.0.remove(&row).unwrap_or_default()
    }

    /// Stores the reports that were [taken](Self::take).
    pub(in crate::core) fn put(&mut self, row: Row, reports: Vec<(ApplyReport, Instant)>) {
        if !reports.is_empty() {
            self.0.insert(row, reports);
        }
    }

    pub(in crate::core) fn forget(&mut self, row: Row) {
        self.0.remove(&row);
    }
}
