//! Decides whether a replica needs a deadline, and schedules that deadline.
//!
//! Only one heap entry per row is valid: the one that matches the replica's `scheduled` time. Stale entries are skipped when they
//! reach the top, so postponing a deadline on every heartbeat costs nothing.

use super::ReplicaTable;
use super::replica::coalescing::HeartbeatListing;
use crate::core::ids::Row;
use raftyard_raft::Instant;
use std::cmp::Reverse;

impl ReplicaTable {
    /// Schedules a replica's next deadline, so that it is handled even while the replica waits to be polled.
    #[inline(always)]
    pub(in crate::core) fn schedule(&mut self, row: Row) {
        self.schedule_at(row, self[row].next_deadline());
    }

    /// Makes sure that `row` becomes due at `at` or earlier.
    #[inline]
    pub(in crate::core) fn schedule_at(&mut self, row: Row, at: Instant) {
        self.change(row).schedule_at(at);
    }

    /// Keeps the deadlines from `until` on out of the heap, unless the row is already in the heap. The caller must call
    /// [`end_deferral`](ReplicaTable::end_deferral) by that time.
    #[inline]
    pub(in crate::core) fn defer_deadlines(&mut self, row: Row, until: Instant) {
        let replica = &mut self[row];
        if replica.scheduled == Instant::NEVER {
            replica.scheduled = until;
        }
    }

    /// Returns whether the row's deadlines were still deferred. In that case, the caller must schedule the next deadline.
    #[inline]
    #[must_use]
    pub(in crate::core) fn end_deferral(&mut self, row: Row, until: Instant) -> bool {
        let replica = &mut self[row];
        let is_deferred = replica.scheduled == until;
        if is_deferred {
            replica.scheduled = Instant::NEVER;
        }
        is_deferred
    }

    /// Removes and returns the next row that is due at `now`. The caller must schedule the row's next deadline.
    pub(in crate::core) fn pop_due(&mut self, now: Instant) -> Option<Row> {
        while self.next_deadline()? <= now {
            let Reverse((at, row)) = self.deadlines.pop()?;
            if self[row].scheduled == at {
                self[row].scheduled = Instant::NEVER;
                return Some(row);
            }
        }
        None
    }

    /// The earliest time in the heap. It may belong to a stale entry, but waking up too early is harmless.
    pub(in crate::core) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.peek().map(|&Reverse((at, _))| at)
    }

    /// Whether a replica is idle and has no deadline that could expire.
    pub(in crate::core) fn is_idle(&self, row: Row) -> bool {
        let replica = &self[row];
        replica.coalescing.listed == HeartbeatListing::No
            && replica.next_expiry().is_none()
            && replica.has_coalesced_deadline()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::group::replica::Replica;
    use crate::core::machine::Machine;
    use crate::core::testing::TestHost;
    use raftyard_raft::{GroupId, Raft, ReplicaId, Restored};
    use std::sync::Arc;

    #[test]
    fn only_the_earliest_deadline_of_a_row_counts() {
        let mut host = TestHost::new();
        host.lead_group(1, &[1], &[]);
        host.lead_group(2, &[1], &[]);
        let replicas = &mut host.parts.replicas;
        while replicas.pop_due(Instant::NEVER).is_some() {}
        for (row, at) in [(1, 50), (1, 20), (1, 30), (0, 40)] {
            replicas.schedule_at(row, Instant(at));
        }
        assert_eq!(replicas.next_deadline(), Some(Instant(20)));
        assert_eq!(replicas.pop_due(Instant(10)), None);
        assert_eq!([(); 3].map(|()| replicas.pop_due(Instant(60))), [Some(1), Some(0), None]);
    }

    #[test]
    fn deadline_stays_with_its_row_when_the_replica_leaves() {
        let (mut source, mut destination) = (TestHost::new(), TestHost::new());
        source.lead_group(1, &[1], &[]);
        destination.lead_group(2, &[1], &[]);
        let (source, destination) = (&mut source.parts.replicas, &mut destination.parts.replicas);
        while source.pop_due(Instant::NEVER).or(destination.pop_due(Instant::NEVER)).is_some() {}
        source.schedule_at(0, Instant(20));
        let members = Arc::clone(source[0].raft.configuration());
        let placeholder = Raft::new(GroupId(3), ReplicaId(1), Restored::fresh(members), Arc::default(), Instant(0), 1);
        let moved = source.exchange(0, Replica::new(placeholder.expect("a new replica is valid"), Machine::None));
        destination.push(moved);
        destination.schedule_at(1, Instant(30));
        assert_eq!((source.pop_due(Instant(30)), destination.pop_due(Instant(30))), (Some(0), Some(1)));
    }
}
