//! The followers whose state machines lag, according to their reports to the leaders on this core. `apply` maintains the reports.
//! Code that chooses a leader's successor reads them.

use crate::apply::ApplyState;
use crate::core::ids::Slot;
use crate::wire::ApplyReport;
use raftyard_raft::{Instant, ReplicaId};
use rustc_hash::FxHashMap;

/// For each leader with lagging followers: the last report of each such follower, and when the report arrived or the follower
/// was last asked.
#[derive(Debug, Default)]
pub(in crate::core) struct LaggingFollowers(FxHashMap<Slot, Vec<(ApplyReport, Instant)>>);

impl LaggingFollowers {
    /// The last report of a follower of the leader in `slot`, if that follower lags.
    pub(in crate::core) fn report(&self, slot: Slot, replica: ReplicaId) -> Option<ApplyReport> {
        self.0.get(&slot)?.iter().map(|(report, _)| *report).find(|report| report.replica == replica)
    }

    /// The state of a follower of the leader in `slot`. A follower that sends no reports counts as current.
    pub(in crate::core) fn state(&self, slot: Slot, replica: ReplicaId) -> ApplyState {
        self.report(slot, replica).map_or(ApplyState::Current, |report| report.state)
    }

    /// The lagging followers of the leader in `slot`.
    pub(in crate::core) fn replicas(&self, slot: Slot) -> impl Iterator<Item = ReplicaId> {
        self.0.get(&slot).into_iter().flatten().map(|(report, _)| report.replica)
    }

    /// Whether the leader in `slot` has a lagging follower.
    pub(in crate::core) fn has_any(&self, slot: Slot) -> bool {
        self.0.contains_key(&slot)
    }

    /// Removes and returns the reports to the leader in `slot`.
    pub(in crate::core) fn take(&mut self, slot: Slot) -> Vec<(ApplyReport, Instant)> {
        self.0.remove(&slot).unwrap_or_default()
    }

    /// Stores the reports that were [taken](Self::take).
    pub(in crate::core) fn put(&mut self, slot: Slot, reports: Vec<(ApplyReport, Instant)>) {
        if !reports.is_empty() {
            self.0.insert(slot, reports);
        }
    }

    pub(in crate::core) fn forget(&mut self, slot: Slot) {
        self.0.remove(&slot);
    }
}
