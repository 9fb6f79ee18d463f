//! The records that a core can add. Each call adds a record to the active batch and applies it to the index, so the
//! index is ahead of the disk. [`Wal::last_stable`] returns which batches are durable.

use super::Wal;
use crate::checksum::ChecksumCache;
use crate::format::{BatchSeq, StoreId};
use crate::io::WalId;
use crate::wal::batch::{Recorder, StateChange};
use crate::wal::index::{GroupHint, RecoveredGroup};
use raftyard_raft::{
    Configuration, DiskLoss, Entries, Entry, GroupId, HardState, LogIndex, LogPosition, NodeId, ReplicaId,
};

/// Adding records.
impl Wal {
    /// Records the creation of a replica with an empty log. Returns the sequence number of the batch that contains the
    /// record.
    ///
    /// Call this and the other `record_*` methods only while [`Wal::has_room`] is true, or after the log has failed. A
    /// failed log ignores records.
    ///
    /// # Panics
    /// Panics if the group exists, or if it previously had this or a higher replica id ([`Wal::may_create`]).
    pub fn record_creation(&mut self, group: GroupId, replica: ReplicaId, configuration: &Configuration) -> BatchSeq {
        self.recorder().record_creation(group, replica, configuration)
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
        self.record_hinted(&mut GroupHint::default(), group, replica, hard_state, entries)
    }

    /// Like [`record_group`](Wal::record_group), but faster if the caller keeps one `hint` for each group.
    ///
    /// # Panics
    /// Panics in the same cases as [`record_group`](Wal::record_group).
    #[inline(always)]
    pub fn record_hinted(
        &mut self,
        hint: &mut GroupHint,
        group: GroupId,
        replica: ReplicaId,
        hard_state: Option<HardState>,
        entries: Entries<'_>,
    ) -> BatchSeq {
        match entries {
            ([only], []) if hard_state.is_none() => self.record_entry(hint, (group, replica), only),
            _ => self.record_entries(hint, (group, replica), hard_state, entries, None),
        }
    }

    /// Like [`record_hinted`](Wal::record_hinted), but faster for large entries that the caller also sends or has received.
    ///
    /// # Panics
    /// Panics in the same cases as [`record_group`](Wal::record_group).
    pub fn record_with_checksums(
        &mut self,
        hint: &mut GroupHint,
        group: GroupId,
        replica: ReplicaId,
        hard_state: Option<HardState>,
        entries: Entries<'_>,
        checksums: &mut ChecksumCache,
    ) -> BatchSeq {
        self.record_entries(hint, (group, replica), hard_state, entries, Some(checksums))
    }

    /// With a constant number of entries, the compiler removes all loops from this copy of the function.
    #[inline(never)]
    fn record_entry(&mut self, hint: &mut GroupHint, ids: (GroupId, ReplicaId), entry: &Entry) -> BatchSeq {
        self.recorder().record_group(hint, ids, None, (std::slice::from_ref(entry), &[]), None)
    }

    #[inline(never)]
    fn record_entries(
        &mut self,
        hint: &mut GroupHint,
        ids: (GroupId, ReplicaId),
        hard_state: Option<HardState>,
        entries: Entries<'_>,
        checksums: Option<&mut ChecksumCache>,
    ) -> BatchSeq {
        self.recorder().record_group(hint, ids, hard_state, entries, checksums)
    }

    /// Like [`prefetch`](Wal::prefetch), for the group to which [`record_hinted`](Wal::record_hinted) has set `hint`.
    #[inline]
    pub fn prefetch_hinted(&self, hint: GroupHint) {
        self.index.prefetch_hinted(hint);
    }

    /// Records a change to a group's state other than its entries. Entries at or below the base (the log's starting point)
    /// are discarded.
    ///
    /// # Panics
    /// Panics if the replica is not in this log.
    pub fn record_state(&mut self, group: GroupId, replica: ReplicaId, change: StateChange) -> BatchSeq {
        self.recorder().record_state(group, replica, change)
    }

    /// Records that the entry at `position` is committed. [`RecoveredGroup::commit`] reports the position while the log
    /// contains that entry.
    ///
    /// # Panics
    /// Panics if the replica is not in this log.
    pub fn record_commit(&mut self, group: GroupId, replica: ReplicaId, position: LogPosition) -> BatchSeq {
        self.recorder().record_commit(group, replica, position)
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
        let sequence = self.recorder().record_loss(group, replica, first);
        (sequence, self.describe_recorded(group))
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
        (self.record_state(group, replica, change), self.describe_recorded(group))
    }

    /// Records a replica's current state again, unchanged.
    ///
    /// Returns the batch's sequence number and the replica's state. Once that batch is durable, all of the replica's earlier
    /// records are durable too, and the replica can be reopened with this state.
    ///
    /// # Panics
    /// Panics if the replica is not in this log.
    pub fn record_as_is(&mut self, group: GroupId, replica: ReplicaId) -> (BatchSeq, RecoveredGroup) {
        (self.record_state(group, replica, StateChange::default()), self.describe_recorded(group))
    }

    /// Records the removal of a replica. Its id cannot be used again, and its records become garbage.
    ///
    /// # Panics
    /// Panics if the replica is not in this log.
    pub fn record_removal(&mut self, group: GroupId, replica: ReplicaId) -> BatchSeq {
        self.recorder().record_removal(group, replica)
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
        self.recorder().record_chunk(group, replica, snapshot, offset, data)
    }

    /// Drops the unfinished snapshot of a group.
    pub fn abandon_snapshot(&mut self, group: GroupId) {
        if let Some(row) = self.index.row(group) {
            self.index.abandon_snapshot(row);
        }
    }

    /// Records the id of a peer's data directory. Returns the sequence number of the batch that contains the record.
    pub fn record_peer(&mut self, node: NodeId, store: StoreId) -> BatchSeq {
        self.recorder().record_peer(node, store)
    }

    /// Makes the log write a batch without changing its contents. To do so, the method records a known peer again. It does
    /// nothing if no peer is known. Like [`record_peer`](Wal::record_peer), it requires space in the active batch.
    pub fn record_noop(&mut self) {
        if let Some((&node, &store)) = self.index.peers.iter().next() {
            self.record_peer(node, store);
        }
    }

    /// Records that a replica is arriving from another log of the node. `epoch` is the replica's epoch (its number of moves)
    /// in that log. The replica's subsequent records take effect only once it has [moved in](Wal::record_moved_in). Any
    /// earlier data of the group in this log is discarded.
    pub fn record_arrival(&mut self, group: GroupId, replica: ReplicaId, epoch: u32, from: WalId) -> BatchSeq {
        self.recorder().record_arrival(group, replica, epoch, from)
    }

    /// Records that an arriving replica has moved in. All of its records must already be durable. The replica must not
    /// respond to any message until the source log has recorded that it moved out.
    ///
    /// # Panics
    /// Panics if the replica is not arriving.
    pub fn record_moved_in(&mut self, group: GroupId, replica: ReplicaId) -> BatchSeq {
        self.recorder().record_moved_in(group, replica)
    }

    /// Records that a replica has moved out to the log `to`. `epoch` is the replica's epoch (its number of moves) in that
    /// log.
    ///
    /// This method also discards a copy that never moved in. In that case, `to` is the log in which the replica stayed.
    /// `epoch` is the replica's epoch there, or 1 if it has never moved.
    ///
    /// # Panics
    /// Panics if the replica is not in this log.
    pub fn record_moved_out(&mut self, group: GroupId, replica: ReplicaId, epoch: u32, to: WalId) -> BatchSeq {
        self.recorder().record_moved_out(group, replica, epoch, to)
    }

    /// Reports that the caller has durably recorded the loss of batches ([`Recovered::damage`](crate::wal::Recovered::damage)) outside the log. Later
    /// startups then do not need to detect the loss again.
    ///
    /// Until this call, the log writes no checkpoint and frees no segment past the loss. The log therefore grows and takes
    /// longer to open. The call is unnecessary if every loss is [explained](crate::wal::Damage::explained).
    pub fn note_loss(&mut self) {
        self.checkpoints.hold(false);
    }

    fn describe_recorded(&self, group: GroupId) -> RecoveredGroup {
        self.describe(group).expect("the group's state was just recorded")
    }

    #[inline(always)]
    pub(super) fn recorder(&mut self) -> Recorder<'_> {
        Recorder::new(&mut self.batch, &mut self.index, self.failure.is_some())
    }
}
