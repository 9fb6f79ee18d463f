//! The followers whose state machines lag, according to their reports to the leaders on this core. `apply` maintains the reports.
//! Code that chooses a leader's successor reads them, and so do admission control and compaction.

use crate::apply::ApplyState;
use crate::core::ids::Row;
use crate::wire::ApplyReport;
use raftyard_raft::{Instant, LogIndex, Raft, ReplicaId};
use rustc_hash::{FxHashMap, FxHashSet};
use std::time::Duration;

#[derive(Debug, Default)]
pub(in crate::core) struct LaggingFollowers {
    /// For each leader with lagging followers: the last report of each such follower, and when the report arrived or
    /// the follower was last asked.
    reports: FxHashMap<Row, Vec<(ApplyReport, Instant)>>,
    /// The leaders with a peer that is far behind and catches up.
    catching_up: FxHashSet<Row>,
    throttles: FxHashMap<Row, Throttle>,
    /// When `catching_up` and `throttles` expire. An idle core does not renew them.
    expires: Instant,
    /// Maximum size of each backlog of this core's own followers, while those backlogs are too large together.
    pub(in crate::core) backlog_bytes_max: Option<u64>,
}

/// Lets a log that has ended at `last` grow by `entries` per `period`.
#[derive(Clone, Copy, Debug)]
pub(in crate::core) struct Throttle {
    pub(in crate::core) since: Instant,
    pub(in crate::core) last: LogIndex,
    pub(in crate::core) entries: u64,
    pub(in crate::core) period: Duration,
}

impl LaggingFollowers {
    /// The last report of a follower of the leader in `row`, if that follower lags.
    pub(in crate::core) fn report(&self, row: Row, replica: ReplicaId) -> Option<ApplyReport> {
        self.reports.get(&row)?.iter().map(|(report, _)| *report).find(|report| report.replica == replica)
    }

    /// The state of a follower of the leader in `row`. A follower that sends no reports counts as current.
    pub(in crate::core) fn state(&self, row: Row, replica: ReplicaId) -> ApplyState {
        self.report(row, replica).map_or(ApplyState::Current, |report| report.state)
    }

    /// The lagging followers of the leader in `row`.
    pub(in crate::core) fn replicas(&self, row: Row) -> impl Iterator<Item = ReplicaId> {
        self.reports.get(&row).into_iter().flatten().map(|(report, _)| report.replica)
    }

    /// Whether the leader in `row` has a lagging follower.
    pub(in crate::core) fn has_any(&self, row: Row) -> bool {
        self.reports.contains_key(&row)
    }

    /// Removes and returns the reports to the leader in `row`.
    pub(in crate::core) fn take(&mut self, row: Row) -> Vec<(ApplyReport, Instant)> {
        self.reports.remove(&row).unwrap_or_default()
    }

    /// Stores the reports that were [taken](Self::take).
    pub(in crate::core) fn put(&mut self, row: Row, reports: Vec<(ApplyReport, Instant)>) {
        if !reports.is_empty() {
            self.reports.insert(row, reports);
        }
    }

    pub(in crate::core) fn forget(&mut self, row: Row) {
        self.reports.remove(&row);

        // Every throttled leader is in this set.
        if !self.catching_up.is_empty() && self.catching_up.remove(&row) {
            self.throttles.remove(&row);
        }
    }

    /// Forgets the throttles, and the peers that catch up.
    pub(in crate::core) fn start_period(&mut self, expires: Instant) {
        self.catching_up.clear();
        self.throttles.clear();
        self.expires = expires;
    }

    pub(in crate::core) fn note_catching_up(&mut self, row: Row) {
        self.catching_up.insert(row);
    }

    pub(in crate::core) fn is_catching_up(&self, row: Row, now: Instant) -> bool {
        now < self.expires && self.catching_up.contains(&row)
    }

    pub(in crate::core) fn throttle(&mut self, row: Row, throttle: Throttle) {
        self.throttles.insert(row, throttle);
    }

    /// Whether the leader in `row` must wait before it appends another proposal.
    #[inline(always)]
    pub(in crate::core) fn is_throttled(&self, row: Row, raft: &Raft, now: Instant) -> bool {
        !self.throttles.is_empty() && self.exceeds_throttle(row, raft, now)
    }

    #[cold]
    fn exceeds_throttle(&self, row: Row, raft: &Raft, now: Instant) -> bool {
        let Some(throttle) = self.throttles.get(&row).filter(|_| now < self.expires) else { return false };
        let appended = u128::from(raft.last().index.0.saturating_sub(throttle.last.0));

        appended * throttle.period.as_nanos() > u128::from(throttle.entries) * now.since(throttle.since).as_nanos()
    }
}
