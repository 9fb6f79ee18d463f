//! The records that a core can add. Each call adds a record to the active batch and applies it to the index, so the
//! index is ahead of the disk. [`Wal::released`] returns which batches are durable.

use crate::aligned::AlignedBuf;
use crate::format::record::{
    CHUNK_OVERHEAD_BYTES, Chunk, EntryIn, GroupHead, RECORD_OVERHEAD_BYTES_MAX, State, encode_chunk, encode_creation,
    encode_group, encode_peer, encode_promise, encode_removal, encode_state, group_bytes,
};
use crate::format::{BatchSeq, StoreId};
use crate::wal::Wal;
use crate::wal::index::{Location, Slot};
use crate::wal::oversized::BATCH_BYTES_MAX;
use crate::wal::recovery::RecoveredGroup;
use raftyard_raft::{
    Configuration, DiskLoss, Entries, Entry, GroupId, HardState, LogIndex, LogPosition, NodeId, ReplicaId,
};
use std::sync::Arc;
use std::time::Duration;

/// A change to a group's state other than its entries. `None` leaves a field unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StateChange {
    /// The new starting point (base) of the group's log. The tuple contains the position before the first entry, the
    /// configuration at that position, and the index of the entry that contains this configuration.
    pub base: Option<(LogPosition, Configuration, LogIndex)>,
    /// Whether a snapshot replaces the whole log. If so, entries after the base are discarded too.
    pub reset: bool,
    /// The new term and vote.
    pub hard_state: Option<HardState>,
    /// The restriction that applies to the replica because it lost data on disk.
    pub limit: Option<DiskLoss>,
    /// The position and length of the group's new snapshot. Its chunks must already have been recorded with
    /// [`Wal::record_chunk`]. The previous snapshot is discarded.
    pub snapshot: Option<(LogPosition, u64)>,
    /// The group's new identity, or zero if it is unknown. The identity distinguishes unrelated groups that have the same
    /// id.
    pub identity: Option<u64>,
}

impl StateChange {
    /// Returns a change that sets all of a replica's state. Use it to copy the replica to another log. The replica's entries
    /// and snapshot chunks must be recorded separately.
    #[must_use]
    pub fn whole(known: &RecoveredGroup) -> StateChange {
        StateChange {
            base: Some((known.base, (*known.configuration).clone(), known.configuration_index)),
            reset: true,
            hard_state: Some(known.hard_state),
            limit: Some(known.limit),
            snapshot: known.snapshot,
            identity: Some(known.identity),
        }
    }
}

impl Wal {
    /// Returns how many of these entries currently fit in one record. The result is at least one.
    #[must_use]
    pub fn fitting(&self, entries: &[Entry]) -> usize {
        let (mut bytes, bytes_max) = (0, self.room_bytes());
        let fit = entries.iter().take_while(|entry| {
            bytes += entry.cost();
            bytes <= bytes_max
        });
        fit.count().max(1)
    }

    /// Records the creation of a replica with an empty log. Returns the sequence number of the batch that contains the
    /// record.
    ///
    /// Call this and the other `record_*` methods only while [`Wal::has_room`] is true, or after the log has failed. A
    /// failed log ignores records.
    ///
    /// # Panics
    /// Panics if the group exists, or if it previously had this or a higher replica id ([`Wal::may_create`]).
    pub fn record_creation(&mut self, group: GroupId, replica: ReplicaId, configuration: &Configuration) -> BatchSeq {
        assert!(self.may_create(group, replica), "a replica id is never used twice");
        self.record(RECORD_OVERHEAD_BYTES_MAX, |out| encode_creation(out, group, replica, configuration));
        let slot = self.index.create(group, replica, Arc::new(configuration.clone()));
        self.touch(slot.expect("`may_create` was checked above"));
        self.batch.sequence()
    }

    /// Returns a group's members as of the start of its log. Groups with the same members share one allocation.
    #[must_use]
    pub fn configuration(&self, group: GroupId) -> Option<Arc<Configuration>> {
        self.index.slot(group).map(|slot| Arc::clone(&self.index.at(slot).configuration))
    }

    /// Returns whether a replica with this id can be created. This log must not have a replica of the group now. It must
    /// also never have had a replica of the group with this id or a higher id.
    #[must_use]
    pub fn may_create(&self, group: GroupId, replica: ReplicaId) -> bool {
        let used = self.index.removed.get(&group).is_some_and(|gone| replica <= *gone);
        // If the group moved away, only the log that it moved to knows which ids were used.
        !used && self.index.slot(group).is_none() && !self.index.away.contains_key(&group)
    }

    /// Returns the id of a group's last removed replica, or `None` if this log currently has a replica of the group.
    #[must_use]
    pub fn removed_replica(&self, group: GroupId) -> Option<ReplicaId> {
        self.index.removed.get(&group).copied()
    }

    /// Records a group's new entries, and its hard state if that has changed. The entries replace any stored entries at or
    /// after the first entry's index. Returns the sequence number of the batch that contains the record.
    ///
    /// The entries may exceed [`Wal::room_bytes`]. In that case, their write may have to wait for a segment that is long
    /// enough.
    ///
    /// # Panics
    /// Panics if the replica is not in this log, or if the entries are not contiguous with its log or with each other.
    pub fn record_group(
        &mut self,
        group: GroupId,
        replica: ReplicaId,
        hard_state: Option<HardState>,
        entries: Entries<'_>,
    ) -> BatchSeq {
        match entries {
            // With a constant number of entries, the compiler removes all loops from this copy of the function.
            ([only], []) => self.record_entries(group, replica, hard_state, (std::slice::from_ref(only), &[])),
            _ => self.record_entries(group, replica, hard_state, entries),
        }
    }

    #[inline(always)]
    fn record_entries(
        &mut self,
        group: GroupId,
        replica: ReplicaId,
        hard_state: Option<HardState>,
        entries: Entries<'_>,
    ) -> BatchSeq {
        let slot = self.slot(group, replica);
        let known = self.index.at(slot);
        let newest = entries.1.last().or(entries.0.last());
        let first = entries.0.first().or(entries.1.first()).map(|entry| entry.index);
        let follows = first.is_none_or(|first| first > known.base.index && first <= known.last.index.next());
        assert!(follows, "entries follow the log");
        let head = GroupHead {
            hard_state: hard_state.unwrap_or(known.hard_state),
            last: newest.map_or(known.last, |entry| entry.position()),
            ..known.head()
        };
        let location = self.record(
            group_bytes(entries),
            #[inline(always)]
            |out| encode_group(out, head, entries),
        );
        self.index.at_mut(slot).hard_state = head.hard_state;
        if let (Some(first), Some(location)) = (first, location) {
            let all = entries.0.iter().chain(entries.1);
            let all = all.map(|e| EntryIn { term: e.term, index: e.index, kind: e.kind, data: &e.data });
            self.index.append(slot, location, all);
            self.batch.note_entries(slot, first);
        }
        self.touch(slot);
        self.batch.sequence()
    }

    /// Loads the log's in-memory index for the given groups into the CPU cache. Pass the groups that will be recorded next,
    /// up to a few dozen. With many thousands of groups, most of the index is not cached, and prefetching lets the cache
    /// misses overlap.
    pub fn look_ahead(&self, groups: impl IntoIterator<Item = GroupId>) {
        groups.into_iter().for_each(|group| self.index.prefetch(group));
    }

    /// Records a change to a group's state other than its entries. Entries at or below the base (the log's starting point)
    /// are discarded.
    ///
    /// # Panics
    /// Panics if the replica is not in this log.
    pub fn record_state(&mut self, group: GroupId, replica: ReplicaId, change: StateChange) -> BatchSeq {
        let slot = self.slot(group, replica);
        let mut state = self.index.at(slot).state(change.reset);
        change.apply(&mut state);
        self.record(RECORD_OVERHEAD_BYTES_MAX, |out| encode_state(out, &state));
        self.index.set_state(slot, &state);
        self.touch(slot);
        self.batch.sequence()
    }

    /// Records that a replica's entries from `first` on are unreadable. Those entries are removed from its log. The replica
    /// is then restricted (`DiskLoss::Bound`) until it has caught up to its previous last position.
    ///
    /// Returns the batch's sequence number and the replica's new state. Once that batch is durable, reopen the replica with
    /// this state.
    ///
    /// # Panics
    /// Panics if the replica is not in this log.
    pub fn record_loss(&mut self, group: GroupId, replica: ReplicaId, first: LogIndex) -> (BatchSeq, RecoveredGroup) {
        let slot = self.slot(group, replica);
        self.index.lose(slot, first);
        let seq = self.record_state(group, replica, StateChange::default());
        (seq, RecoveredGroup::of(self.index.at(slot)))
    }

    /// Records that a replica's log, vote and term are unknown ([`DiskLoss::Amnesia`]).
    ///
    /// Returns the batch's sequence number and the replica's new state. Once that batch is durable, reopen the replica with
    /// this state.
    ///
    /// # Panics
    /// Panics if the replica is not in this log.
    pub fn record_amnesia(&mut self, group: GroupId, replica: ReplicaId) -> (BatchSeq, RecoveredGroup) {
        let change = StateChange { limit: Some(DiskLoss::Amnesia), reset: true, ..StateChange::default() };
        let seq = self.record_state(group, replica, change);
        (seq, RecoveredGroup::of(self.index.at(self.slot(group, replica))))
    }

    /// Records a replica's current state again, unchanged.
    ///
    /// Returns the batch's sequence number and the replica's state. Once that batch is durable, all of the replica's earlier
    /// records are durable too, and the replica can be reopened with this state.
    ///
    /// # Panics
    /// Panics if the replica is not in this log.
    pub fn record_as_is(&mut self, group: GroupId, replica: ReplicaId) -> (BatchSeq, RecoveredGroup) {
        let seq = self.record_state(group, replica, StateChange::default());
        (seq, RecoveredGroup::of(self.index.at(self.slot(group, replica))))
    }

    /// Records the removal of a replica. Its id cannot be used again, and its records become garbage.
    ///
    /// # Panics
    /// Panics if the replica is not in this log.
    pub fn record_removal(&mut self, group: GroupId, replica: ReplicaId) -> BatchSeq {
        let slot = self.slot(group, replica);
        self.record(RECORD_OVERHEAD_BYTES_MAX, |out| encode_removal(out, group, replica));
        self.touch(slot);
        self.index.remove(slot);
        self.batch.sequence()
    }

    /// Records the next chunk of a state machine snapshot that includes all entries up to `snapshot`. A chunk at offset
    /// 0 starts a new snapshot. The snapshot becomes the group's snapshot only when [`Wal::record_state`] refers to it.
    ///
    /// # Panics
    /// Panics if the replica is not in this log, or if the group's current snapshot already has that position.
    pub fn record_chunk(
        &mut self,
        group: GroupId,
        replica: ReplicaId,
        snapshot: LogPosition,
        offset: u64,
        data: &[u8],
    ) -> BatchSeq {
        let slot = self.slot(group, replica);
        let known = self.index.at(slot).snapshot();
        assert!(known.is_none_or(|known| known.position != snapshot), "the group already has this snapshot");
        if offset == 0 {
            // A rewritten chunk at offset 0 looks like the first chunk of a new snapshot, so an empty chunk marks the
            // real start.
            let begin = Chunk { group, replica, snapshot, offset, data: &[] };
            if let Some(location) = self.record(CHUNK_OVERHEAD_BYTES, |out| encode_chunk(out, &begin)) {
                self.index.chunk(slot, snapshot, offset, 0, location);
            }
        }
        let chunk = Chunk { group, replica, snapshot, offset, data };
        let location = self.record(CHUNK_OVERHEAD_BYTES + data.len(), |out| encode_chunk(out, &chunk));
        if let Some(location) = location {
            self.index.chunk(slot, snapshot, offset, data.len() as u64, location);
            self.batch.note_chunk(slot);
        }
        self.touch(slot);
        self.batch.sequence()
    }

    /// Drops the unfinished snapshot of a group.
    pub fn abandon_snapshot(&mut self, group: GroupId) {
        if let Some(slot) = self.index.slot(group) {
            self.index.abandon_snapshot(slot);
        }
    }

    /// Records the id of a peer's data directory. Returns the sequence number of the batch that contains the record.
    pub fn record_peer(&mut self, node: NodeId, store: StoreId) -> BatchSeq {
        self.record(RECORD_OVERHEAD_BYTES_MAX, |out| encode_peer(out, node, store));
        self.index.peers.insert(node, store);
        self.batch.note_peer(node);
        self.batch.sequence()
    }

    /// Makes the log write a batch without changing its contents. To do so, the method records a known peer again. It does
    /// nothing if no peer is known. Like [`record_peer`](Wal::record_peer), it requires space in the active batch.
    pub fn record_noop(&mut self) {
        if let Some((&node, &store)) = self.index.peers.iter().next() {
            self.record_peer(node, store);
        }
    }

    /// Records peers a second time in a later batch. Peer records have no echo, so the loss of one batch would
    /// otherwise lose them. Called before the active batch is written.
    pub(crate) fn repeat_peers(&mut self) {
        for node in self.batch.take_peers() {
            if self.room_for(RECORD_OVERHEAD_BYTES_MAX) {
                let store = self.index.peers[&node];
                self.record(RECORD_OVERHEAD_BYTES_MAX, |out| encode_peer(out, node, store));
            } else {
                self.batch.note_peer(node);
            }
        }
    }

    pub(crate) fn record_promise(&mut self, wait: Duration) -> BatchSeq {
        self.record(RECORD_OVERHEAD_BYTES_MAX, |out| encode_promise(out, wait));
        self.index.promise = wait;
        self.batch.sequence()
    }

    /// Adds a record. Returns its location, or `None` if the log has failed.
    #[inline(always)]
    pub(crate) fn record(&mut self, bytes_max: usize, encode: impl FnOnce(&mut AlignedBuf)) -> Option<Location> {
        assert!(self.batch.len() + bytes_max <= BATCH_BYTES_MAX, "a record fits a segment");
        // Records are never written after a failure, so do not spend memory on them.
        if self.failure.is_none() { Some(self.batch.record(encode)) } else { None }
    }

    #[inline]
    pub(crate) fn slot(&self, group: GroupId, replica: ReplicaId) -> Slot {
        self.index.replica(group, replica).expect("the replica must be in this log")
    }

    /// Schedules an echo of this group in the next batch.
    #[inline]
    pub(crate) fn touch(&mut self, slot: Slot) {
        self.batch.touch(&mut self.index, slot);
    }
}

impl StateChange {
    fn apply(self, state: &mut State) {
        if let Some((base, configuration, configuration_index)) = self.base {
            assert!(self.reset || base.index <= state.last.index, "only a reset goes beyond the log");
            (state.base, state.configuration, state.configuration_index) = (base, configuration, configuration_index);
            if self.reset || base.index == state.last.index {
                state.last = base;
            }
        }
        state.hard_state = self.hard_state.unwrap_or(state.hard_state);
        state.limit = self.limit.unwrap_or(state.limit);
        state.snapshot = self.snapshot.or(state.snapshot);
        state.identity = self.identity.unwrap_or(state.identity);
    }
}
