//! Borrows one replica together with the totals and the lists of its table. Code that takes several steps for one replica then
//! looks the replica up only once.

use super::replica::Replica;
use super::{FirstProposals, LastRecorded, ReplicaTable};
use crate::core::ids::Row;
use raftyard_raft::Instant;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// A replica that is being changed, and the parts of the table that depend on it.
pub(in crate::core) struct Changing<'a> {
    pub(in crate::core) replica: &'a mut Replica,
    pub(in crate::core) recorded: &'a mut LastRecorded,
    row: Row,
    dirty: &'a mut Vec<Row>,
    deadlines: &'a mut BinaryHeap<Reverse<(Instant, Row)>>,
    log_bytes: &'a mut usize,
    reads: &'a mut usize,
    proposals: &'a mut usize,
    first_proposals: &'a mut FirstProposals,
}

impl ReplicaTable {
    #[inline(always)]
    pub(in crate::core) fn change(&mut self, row: Row) -> Changing<'_> {
        let ReplicaTable { table, recorded, dirty, deadlines, log_bytes, reads, proposals, first_proposals, .. } = self;
        Changing {
            replica: &mut table[row as usize],
            recorded,
            row,
            dirty,
            deadlines,
            log_bytes,
            reads,
            proposals,
            first_proposals,
        }
    }
}

impl Changing<'_> {
    /// Updates the total of entry bytes.
    #[inline(always)]
    pub(in crate::core) fn count_log_bytes(&mut self) {
        let log_bytes = self.replica.raft.log_bytes();
        *self.log_bytes = *self.log_bytes + log_bytes - self.replica.log_bytes_counted;
        self.replica.log_bytes_counted = log_bytes;
    }

    /// Updates the totals of waiting reads and proposals.
    #[inline(always)]
    pub(in crate::core) fn count_waiting(&mut self) {
        recount(self.reads, self.replica.reads_waiting(), &mut self.replica.reads_counted);
        self.count_proposals();
    }

    #[inline(always)]
    fn count_proposals(&mut self) {
        let (count, before) = (self.replica.proposals(), self.replica.proposals_counted as usize);
        if count != before {
            recount(self.proposals, count, &mut self.replica.proposals_counted);
            if before == 0 || count < before {
                self.first_proposals.recount(self.replica.first_units(), &mut self.replica.first_units_counted);
            }
        }
    }

    /// Queues the replica for polling, unless it is queued.
    #[inline(always)]
    pub(in crate::core) fn queue_poll(&mut self) {
        if !std::mem::replace(&mut self.replica.dirty, true) {
            self.dirty.push(self.row);
        }
    }

    /// Makes sure that the replica becomes due at `at` or earlier.
    #[inline(always)]
    pub(in crate::core) fn schedule_at(&mut self, at: Instant) {
        if at < self.replica.scheduled {
            self.replica.scheduled = at;
            push_deadline(self.deadlines, at, self.row);
        }
    }

    /// Updates the totals after a poll, and schedules the next deadline. Returns whether the replica is a coalesced follower that
    /// waits for its leader or its disk.
    #[must_use]
    #[inline(always)]
    pub(in crate::core) fn end_poll(&mut self) -> bool {
        self.count_log_bytes();
        self.count_waiting();
        let is_waiting = self.replica.coalescing.follows && self.replica.raft.is_waiting();
        self.schedule_at(self.replica.next_deadline());
        is_waiting
    }

    /// Like [`end_poll`](Changing::end_poll), for a [steady](Replica::is_steady) replica without an engine, or with a
    /// quiet one. Its only requests are proposals.
    #[must_use]
    #[inline(always)]
    pub(in crate::core) fn end_steady_poll(&mut self) -> bool {
        self.count_log_bytes();
        recount(self.reads, 0, &mut self.replica.reads_counted);
        self.count_proposals();
        let is_waiting = self.replica.coalescing.follows && self.replica.raft.is_waiting();
        if !self.replica.has_coalesced_deadline() {
            let at = self.replica.raft.deadline().unwrap_or(Instant::NEVER);
            self.schedule_at(at.min(self.replica.next_proposal_expiry().unwrap_or(Instant::NEVER)));
        } else if let Some(at) = self.replica.next_proposal_expiry() {
            self.schedule_at(at);
        }
        is_waiting
    }
}

#[inline(always)]
fn recount(total: &mut usize, count: usize, counted: &mut u32) {
    if count != *counted as usize {
        *total = *total + count - *counted as usize;
        *counted = u32::try_from(count).expect("fewer than 2^32 requests are pending");
    }
}

#[inline(never)]
fn push_deadline(deadlines: &mut BinaryHeap<Reverse<(Instant, Row)>>, at: Instant, row: Row) {
    deadlines.push(Reverse((at, row)));
}
