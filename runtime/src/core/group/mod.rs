//! The groups of a core: the table of their replicas, the totals over all of them, and the list of groups to poll.

pub(super) mod changing;
pub(super) mod control;
mod freshness;
pub(super) mod handoff;
mod index;
pub(super) mod lagging;
pub(super) mod prefetch;
pub(super) mod protocol;
mod queues;
pub(super) mod reads;
mod removed;
pub(super) mod replica;
mod scheduling;
pub(super) mod state;

use crate::core::context::Context;
use crate::core::fair_queue::FairQueue;
use crate::core::ids::Row;
use crate::core::machine::engine::EngineCell;
use crate::event::Event;
use crate::group::Failure;
use crate::request::Unavailable;
use index::GroupIndex;
use lagging::LaggingFollowers;
use protocol::ProtocolKey;
use raftyard_raft::{GroupId, Instant, LogIndex};
use raftyard_storage::wal::BatchSeq;
use reads::NextRound;
use removed::Removed;
use replica::Replica;
use rustc_hash::FxHashMap;
use state::ReplicaState;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::ops::{Index, IndexMut, Range};

/// The entry at which a state machine failed, and how many times in a row.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FailingEntry {
    pub(super) index: LogIndex,
    pub(super) times: u32,
    /// The members that have identified themselves as witnesses since the failure, as bits by member index.
    pub(super) witnesses: u32,
}

/// The last group that recorded anything, and the batch since which no other group has.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LastRecorded {
    pub(super) row: Row,
    pub(super) since: BatchSeq,
}

impl LastRecorded {
    #[inline]
    pub(super) fn note(&mut self, row: Row, batch: BatchSeq) {
        if self.row != row {
            *self = LastRecorded { row, since: batch };
        }
    }
}

/// The totals over the oldest waiting proposal of each group.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FirstProposals {
    /// The number of groups with a waiting proposal.
    pub(super) count: usize,
    pub(super) units: u64,
}

impl FirstProposals {
    /// Replaces the units that were `counted` for a group. Zero means that the group has no waiting proposal.
    #[inline(always)]
    fn recount(&mut self, units: u32, counted: &mut u32) {
        self.count = self.count + usize::from(units > 0) - usize::from(*counted > 0);
        self.units = self.units + u64::from(units) - u64::from(*counted);
        *counted = units;
    }
}

/// The groups of a core. A replica's row is its index in the table.
#[derive(Default)]
pub(super) struct ReplicaTable {
    table: Vec<Replica>,
    /// Rows whose groups were removed. The removal is durable, and nothing still refers to these rows.
    pub(super) free: Vec<Row>,
    pub(super) index: GroupIndex,
    /// Groups to poll at the end of the turn; each at most once.
    pub(super) dirty: Vec<Row>,
    /// Groups whose costly commands or reads wait for the budget of a later turn; each at most once.
    postponed: VecDeque<Row>,
    /// Groups whose records wait for space in a batch of the log; each at most once.
    unrecorded: FairQueue<Row>,
    /// The deadlines of the rows, including stale ones. See `scheduling`.
    deadlines: BinaryHeap<Reverse<(Instant, Row)>>,
    /// Groups that have just failed, and whose state the other components of the core have yet to drop.
    pub(super) failed: Vec<Row>,
    /// Groups whose engines are producing a snapshot, or have produced one that is still uncollected. Bounded by `snapshots_max`.
    pub(super) snapshots: Vec<Row>,
    /// Kept across restarts of a group, to recognise repeated failures. At most one entry per group.
    pub(super) failing: FxHashMap<GroupId, FailingEntry>,
    /// Groups that were removed from this core, kept for location queries.
    pub(super) removed: Removed,
    pub(super) lagging: LaggingFollowers,
    pub(super) recorded: LastRecorded,
    /// Total bytes of all groups' entries in memory.
    pub(super) log_bytes: usize,
    /// Total number of waiting reads.
    pub(super) reads: usize,
    pub(super) next_read_round: NextRound,
    /// Total number of waiting proposals.
    pub(super) proposals: usize,
    pub(super) first_proposals: FirstProposals,
}

impl ReplicaTable {
    /// Returns an empty table, and the key to the Raft state of its replicas.
    pub(super) fn with_capacity(groups: usize) -> (ReplicaTable, ProtocolKey) {
        (ReplicaTable { table: Vec::with_capacity(groups), ..ReplicaTable::default() }, ProtocolKey(()))
    }

    /// All rows, including free ones.
    pub(super) fn rows(&self) -> Range<Row> {
        0..self.count()
    }

    /// The number of rows, including free ones.
    pub(super) fn count(&self) -> Row {
        Row::try_from(self.table.len()).expect("a core hosts fewer than 2^32 groups")
    }

    pub(super) fn iter(&self) -> std::slice::Iter<'_, Replica> {
        self.table.iter()
    }

    pub(super) fn iter_mut(&mut self) -> std::slice::IterMut<'_, Replica> {
        self.table.iter_mut()
    }

    /// The row for a new group: a free one, or the next one at the end of the table.
    pub(super) fn take_free_row(&mut self) -> Row {
        self.free.pop().unwrap_or_else(|| self.count())
    }

    #[inline(always)]
    pub(super) fn get(&self, row: Row) -> Option<&Replica> {
        self.table.get(row as usize)
    }

    /// Updates the total of entry bytes after a change to one group.
    #[inline(always)]
    pub(super) fn count_log_bytes(&mut self, row: Row) {
        self.change(row).count_log_bytes();
    }

    /// Updates the totals of waiting reads and proposals after a change to one group.
    pub(super) fn count_waiting(&mut self, row: Row) {
        self.change(row).count_waiting();
    }

    /// Puts a replica into an occupied row, and returns the previous replica, which is subtracted from the totals. The core's
    /// lists hold rows, so the new replica inherits the flags that record which lists the row is on.
    pub(super) fn exchange(&mut self, row: Row, replica: Replica) -> Replica {
        self.lagging.forget(row);
        let after = &mut self.table[row as usize];
        let mut before = std::mem::replace(after, replica);
        self.log_bytes -= std::mem::take(&mut before.log_bytes_counted);
        self.reads -= std::mem::take(&mut before.reads_counted) as usize;
        self.proposals -= std::mem::take(&mut before.proposals_counted) as usize;
        self.first_proposals.recount(0, &mut before.first_units_counted);
        after.scheduled = std::mem::replace(&mut before.scheduled, Instant::NEVER);
        after.dirty = std::mem::take(&mut before.dirty);
        after.watched = std::mem::take(&mut before.watched);
        after.postponed = std::mem::take(&mut before.postponed);
        after.waits_for_batch = std::mem::take(&mut before.waits_for_batch);
        after.waits_to_campaign = std::mem::take(&mut before.waits_to_campaign);
        after.coalescing.listed = std::mem::take(&mut before.coalescing).listed;
        after.inherit_misplaced_listing(&mut before);
        before
    }

    /// Adds a replica in a new row at the end of the table.
    pub(super) fn push(&mut self, replica: Replica) {
        self.table.push(replica);
    }

    /// The replica of a group, if it runs and this core accepts new requests.
    #[inline(always)]
    pub(super) fn available(&self, cx: &Context, group: GroupId) -> Result<Row, Unavailable> {
        cx.check_running()?;
        let row = *self.index.get(&group).ok_or(Unavailable::NoSuchGroup)?;
        if self[row].runs() { Ok(row) } else { Err(Unavailable::GroupFailed) }
    }

    /// Like [`available`](Self::available), but also finds a replica that has failed or is closed.
    pub(super) fn running_or_failed(&self, cx: &Context, group: GroupId) -> Result<Row, Unavailable> {
        cx.check_running()?;
        let row = *self.index.get(&group).ok_or(Unavailable::NoSuchGroup)?;
        let has_log = self[row].runs() || matches!(self[row].state(), ReplicaState::Failed(_));
        if has_log { Ok(row) } else { Err(Unavailable::GroupFailed) }
    }

    /// Notes how many bytes of entries were recorded for a group, and in which batch.
    pub(super) fn note_recorded(&mut self, row: Row, seq: BatchSeq, bytes: usize) {
        self.recorded.note(row, seq);
        self[row].stored.note_recorded(seq, bytes);
    }

    /// Why a replica has stopped, if the reason is a failure.
    pub(super) fn failure_of(&self, row: Row) -> Option<Box<Failure>> {
        let replica = &self[row];
        replica.state.failure().map(|reason| {
            let entry = self.failing.get(&replica.raft.group()).copied().unwrap_or_default();
            Box::new(Failure { reason: reason.into_owned(), index: entry.index, times: entry.times })
        })
    }

    /// Whether the replica in `row` still expects results from this engine. It does not if it has stopped or has another engine.
    pub(super) fn expects_result_from(&self, row: Row, engine: &EngineCell) -> bool {
        let replica = &self[row];
        matches!(replica.state, ReplicaState::Running | ReplicaState::Moving(_))
            && replica.engine.as_ref().is_some_and(|known| known.cell.is(engine))
    }

    /// Reports that a replica has stopped, if the reason is a failure.
    pub(super) fn report_failure(&self, cx: &mut Context, row: Row) {
        if let Some(failure) = self.failure_of(row) {
            let group = self[row].raft.group();
            cx.report(Event::GroupFailed { group, failure });
        }
    }
}

impl Index<Row> for ReplicaTable {
    type Output = Replica;

    fn index(&self, row: Row) -> &Replica {
        &self.table[row as usize]
    }
}

impl IndexMut<Row> for ReplicaTable {
    fn index_mut(&mut self, row: Row) -> &mut Replica {
        &mut self.table[row as usize]
    }
}

#[cfg(test)]
mod tests {
    use crate::core::group::reads::Wait;
    use crate::core::host::Host;
    use crate::core::ids::Row;
    use crate::core::testing::TestHost;
    use asyncband::oneshot;
    use bytes::Bytes;
    use raftyard_raft::{Instant, LogIndex};

    fn sums(host: &Host) -> (bool, usize, usize) {
        (host.replicas.log_bytes > 0, host.replicas.reads, host.replicas.proposals)
    }

    /// A leader with one uncommitted proposal and one pending read.
    fn busy_group(host: &mut TestHost) -> Row {
        let row = host.lead_group(1, &[1, 2], &[]);
        host.append_proposal(Instant(u64::MAX), row, Bytes::from_static(b"x"), oneshot::channel().0);
        host.update(row, |held, _| {
            held.reads.push(
                Wait::Applied(LogIndex(9)),
                Some(Bytes::new()),
                Instant(u64::MAX),
                None,
                oneshot::channel().0,
            );
        });
        row
    }

    #[test]
    fn totals_exclude_a_replica_that_leaves_its_row() {
        let mut host = TestHost::new();
        let row = busy_group(&mut host);
        assert_eq!(sums(&host), (true, 1, 1));
        let fresh = host.detached_replica();
        let left = host.replicas.exchange(row, fresh);
        assert_eq!(sums(&host), (false, 0, 0));
        // The replica returns to this core, or enters another core, with its pending requests.
        host.replicas.exchange(row, left);
        host.update(row, |_, _| ());
        assert_eq!(sums(&host), (true, 1, 1));
    }

    #[test]
    fn row_is_queued_for_polling_only_once_after_an_exchange() {
        let mut host = TestHost::new();
        let row = busy_group(&mut host);
        let fresh = host.detached_replica();
        host.replicas.exchange(row, fresh);
        host.update(row, |_, _| ());
        assert_eq!(host.replicas.dirty.iter().filter(|dirty| **dirty == row).count(), 1);
    }

    #[test]
    fn the_row_of_a_removed_group_is_used_again() {
        let mut host = TestHost::new();
        let row = host.add_group(1, &[1], &[]);
        assert_eq!(host.replicas.take_free_row(), row + 1);
        host.replicas.free.push(row);
        assert_eq!(host.replicas.take_free_row(), row);
    }
}
