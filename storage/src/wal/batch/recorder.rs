//! Adds records to the active batch. Each record is also applied to the index, so the index is ahead of the disk. The
//! methods of the same name on [`Wal`](crate::wal::Wal) document what each record means.

use super::{ActiveBatch, StateChange};
use crate::aligned::AlignedBuf;
use crate::checksum::ChecksumCache;
use crate::format::record::{
    CHUNK_OVERHEAD_BYTES, Chunk, EntryIn, GroupHead, Move, MoveStep, RECORD_OVERHEAD_BYTES_MAX, encode_checkpoint,
    encode_chunk, encode_commit, encode_creation, encode_group, encode_move, encode_peer, encode_promise,
    encode_removal, encode_state, group_bytes,
};
use crate::format::{BatchSeq, StoreId};
use crate::io::WalId;
use crate::wal::config::WalConfig;
use crate::wal::index::{Away, GroupHint, Index, Location, Row};
use raftyard_raft::{Configuration, Entries, GroupId, HardState, LogIndex, LogPosition, NodeId, ReplicaId};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

/// The maximum size of a batch. It keeps offsets in the batch's segment within 32 bits.
const BATCH_BYTES_MAX: usize = 2 * WalConfig::SEGMENT_BYTES_MAX as usize;

/// Write access to the active batch and the index. It keeps the two consistent.
pub(crate) struct Recorder<'a> {
    batch: &'a mut ActiveBatch,
    index: &'a mut Index,
    /// Whether the log has failed. Records are then no longer encoded.
    has_failed: bool,
}

impl<'a> Recorder<'a> {
    #[inline(always)]
    pub(crate) fn new(batch: &'a mut ActiveBatch, index: &'a mut Index, has_failed: bool) -> Recorder<'a> {
        Recorder { batch, index, has_failed }
    }

    pub(crate) fn batch(&self) -> &ActiveBatch {
        self.batch
    }

    pub(crate) fn index(&self) -> &Index {
        self.index
    }

    pub(crate) fn record_creation(
        &mut self,
        group: GroupId,
        replica: ReplicaId,
        configuration: &Configuration,
    ) -> BatchSeq {
        assert!(self.index.may_create(group, replica), "a replica id is never used twice");
        self.record(RECORD_OVERHEAD_BYTES_MAX, |out| encode_creation(out, group, replica, configuration));
        let row = self.index.create(group, replica, Arc::new(configuration.clone()));
        self.touch(row.expect("`may_create` was checked above"));
        self.batch.sequence()
    }

    #[inline(always)]
    pub(crate) fn record_group(
        &mut self,
        hint: &mut GroupHint,
        (group, replica): (GroupId, ReplicaId),
        hard_state: Option<HardState>,
        entries: Entries<'_>,
        checksums: Option<&mut ChecksumCache>,
    ) -> BatchSeq {
        let row = self.index.resolve(hint, group, replica);
        let mut indexed = self.index.group_mut(row);
        let known = &mut *indexed.tracked;
        let newest = entries.1.last().or(entries.0.last());
        let first = entries.0.first().or(entries.1.first()).map(|entry| entry.index);
        let follows = first.is_none_or(|first| first > known.base.index && first <= known.last.index.next());
        assert!(follows, "entries follow the log");
        let head = GroupHead {
            hard_state: hard_state.unwrap_or(known.hard_state),
            last: newest.map_or(known.last, |entry| entry.position()),
            ..known.head()
        };
        let location = record(
            self.batch,
            self.has_failed,
            group_bytes(entries),
            #[inline(always)]
            |out| encode_group(out, head, entries, checksums),
        );
        if let Some(hard_state) = hard_state {
            known.hard_state = hard_state;
        }
        if let (Some(first), Some(location)) = (first, location) {
            self.batch.note_entries(known, row, first);
            let all = entries.0.iter().chain(entries.1);
            indexed
                .append(location, all.map(|e| EntryIn { term: e.term, index: e.index, kind: e.kind, data: &e.data }));
        } else {
            self.batch.touch(known, row);
        }
        self.batch.sequence()
    }

    pub(crate) fn record_state(&mut self, group: GroupId, replica: ReplicaId, change: StateChange) -> BatchSeq {
        let row = self.row(group, replica);
        let mut state = self.index.at(row).state(change.reset);
        change.apply(&mut state);
        self.record(RECORD_OVERHEAD_BYTES_MAX, |out| encode_state(out, &state));
        self.index.set_state(row, &state);
        self.touch(row);
        self.batch.sequence()
    }

    pub(crate) fn record_commit(&mut self, group: GroupId, replica: ReplicaId, position: LogPosition) -> BatchSeq {
        let row = self.row(group, replica);
        self.record(RECORD_OVERHEAD_BYTES_MAX, |out| encode_commit(out, group, replica, position));
        self.index.at_mut(row).set_commit(position);
        self.touch(row);
        self.batch.sequence()
    }

    pub(crate) fn record_loss(&mut self, group: GroupId, replica: ReplicaId, first: LogIndex) -> BatchSeq {
        self.index.lose(self.row(group, replica), first);
        self.record_state(group, replica, StateChange::default())
    }

    pub(crate) fn record_removal(&mut self, group: GroupId, replica: ReplicaId) -> BatchSeq {
        let row = self.row(group, replica);
        self.record(RECORD_OVERHEAD_BYTES_MAX, |out| encode_removal(out, group, replica));
        self.touch(row);
        self.index.remove(row);
        self.batch.sequence()
    }

    /// Records the removal of a replica that this log does not hold.
    pub(crate) fn record_tombstone(&mut self, group: GroupId, replica: ReplicaId) {
        self.record(RECORD_OVERHEAD_BYTES_MAX, |out| encode_removal(out, group, replica));
        self.index.away.remove(&group);
        self.index.note_removed(group, replica);
        // The group has no row, but it still needs an echo.
        self.batch.touch_absent(group, replica);
    }

    pub(crate) fn record_chunk(
        &mut self,
        group: GroupId,
        replica: ReplicaId,
        snapshot: LogPosition,
        offset: u64,
        data: &[u8],
    ) -> BatchSeq {
        let row = self.row(group, replica);
        let known = self.index.at(row).snapshot();
        assert!(known.is_none_or(|known| known.position != snapshot), "the group already has this snapshot");
        if offset == 0 {
            // A rewritten chunk at offset 0 looks like the first chunk of a new snapshot, so an empty chunk marks the
            // real start.
            let begin = Chunk { group, replica, snapshot, offset, data: &[] };
            if let Some(location) = self.record(CHUNK_OVERHEAD_BYTES, |out| encode_chunk(out, &begin)) {
                self.index.chunk(row, snapshot, offset, 0, location);
            }
        }
        self.add_chunk(row, &Chunk { group, replica, snapshot, offset, data });
        self.touch(row);
        self.batch.sequence()
    }

    /// Adds one chunk of a snapshot. Returns the size of the record, or `None` if the log has failed.
    fn add_chunk(&mut self, row: Row, chunk: &Chunk<'_>) -> Option<u32> {
        let location = self.record(CHUNK_OVERHEAD_BYTES + chunk.data.len(), |out| encode_chunk(out, chunk))?;
        self.index.chunk(row, chunk.snapshot, chunk.offset, chunk.data.len() as u64, location);
        self.batch.note_chunk(row);
        Some(location.len)
    }

    /// Records a live snapshot chunk again. Returns the size of the record, or `None` if the log has failed.
    pub(crate) fn relocate_chunk(&mut self, row: Row, chunk: &Chunk<'_>) -> Option<u32> {
        let bytes = self.add_chunk(row, chunk)?;
        self.touch(row);
        Some(bytes)
    }

    /// Records live entries again. `encode` writes a record of at most `bytes_max` bytes. Returns the size of the record,
    /// or `None` if the log has failed.
    pub(crate) fn relocate_entries(
        &mut self,
        row: Row,
        indexes: RangeInclusive<LogIndex>,
        bytes_max: usize,
        encode: impl FnOnce(&mut AlignedBuf),
    ) -> Option<u32> {
        let location = self.record(bytes_max, encode)?;
        self.batch.note_entries(self.index.at_mut(row), row, *indexes.start());
        self.index.relocate(row, indexes, location);
        Some(location.len)
    }

    /// Records one part of a checkpoint. Returns the size of the record, or `None` if the log has failed.
    pub(crate) fn record_checkpoint(&mut self, flags: u8, body: &[u8]) -> Option<u32> {
        let location =
            self.record(RECORD_OVERHEAD_BYTES_MAX + body.len(), |out| encode_checkpoint(out, flags, 0, body))?;
        Some(location.len)
    }

    pub(crate) fn record_peer(&mut self, node: NodeId, store: StoreId) -> BatchSeq {
        self.record(RECORD_OVERHEAD_BYTES_MAX, |out| encode_peer(out, node, store));
        self.index.peers.insert(node, store);
        self.batch.note_peer(node);
        self.batch.sequence()
    }

    /// Records peers a second time in a later batch. Peer records have no echo, so the loss of one batch would
    /// otherwise lose them. Called before the active batch is written.
    pub(crate) fn repeat_peers(&mut self, config: &WalConfig) {
        for node in self.batch.take_peers() {
            if self.batch.len() + RECORD_OVERHEAD_BYTES_MAX <= config.batch_bytes_hard_max() {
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

    pub(crate) fn record_arrival(&mut self, group: GroupId, replica: ReplicaId, epoch: u32, from: WalId) -> BatchSeq {
        let before = self.index.away.get(&group).map_or(0, |away| away.epoch);
        let before = before.max(self.index.epoch(group));
        let epoch = epoch.max(before) + 1;
        self.record_move(Move { group, replica, epoch, other: from, step: MoveStep::Arrival });
        let row = self.index.arrive(group, replica, epoch, from);
        self.touch(row);
        self.batch.sequence()
    }

    pub(crate) fn record_moved_in(&mut self, group: GroupId, replica: ReplicaId) -> BatchSeq {
        let row = self.row(group, replica);
        let tracked = self.index.at(row);
        let (epoch, other) = (tracked.epoch, tracked.arriving.expect("the replica must be arriving"));
        self.record_move(Move { group, replica, epoch, other, step: MoveStep::In });
        self.index.at_mut(row).arriving = None;
        self.touch(row);
        self.batch.sequence()
    }

    pub(crate) fn record_moved_out(&mut self, group: GroupId, replica: ReplicaId, epoch: u32, to: WalId) -> BatchSeq {
        let row = self.row(group, replica);
        self.record_move(Move { group, replica, epoch, other: to, step: MoveStep::Out });
        self.touch(row);
        self.index.depart(group, Away { replica, epoch, to });
        self.batch.sequence()
    }

    /// Records the location of a group that this log does not hold.
    pub(crate) fn record_elsewhere(&mut self, group: GroupId, away: Away) {
        let Away { replica, epoch, to } = away;
        self.record_move(Move { group, replica, epoch, other: to, step: MoveStep::Out });
        self.index.depart(group, away);
        // The group has no row, but it still needs an echo.
        self.batch.touch_absent(group, replica);
    }

    fn record_move(&mut self, step: Move) {
        self.record(RECORD_OVERHEAD_BYTES_MAX, |out| encode_move(out, &step));
    }

    fn record(&mut self, bytes_max: usize, encode: impl FnOnce(&mut AlignedBuf)) -> Option<Location> {
        record(self.batch, self.has_failed, bytes_max, encode)
    }

    #[inline]
    fn row(&self, group: GroupId, replica: ReplicaId) -> Row {
        self.index.resolve(&mut GroupHint::default(), group, replica)
    }

    /// Schedules an echo of this group in the next batch.
    #[inline]
    fn touch(&mut self, row: Row) {
        self.batch.touch(self.index.at_mut(row), row);
    }
}

/// Adds a record of at most `bytes_max` bytes. Returns its location, or `None` if the log has failed.
#[inline(always)]
fn record(
    batch: &mut ActiveBatch,
    has_failed: bool,
    bytes_max: usize,
    encode: impl FnOnce(&mut AlignedBuf),
) -> Option<Location> {
    assert!(batch.len() + bytes_max <= BATCH_BYTES_MAX, "a record fits a segment");
    // Records are never written after a failure, so do not spend memory on them.
    if has_failed { None } else { Some(batch.record(encode)) }
}
