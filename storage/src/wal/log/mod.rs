//! [`Wal`], which owns the parts of a running log. Its fields are private to this folder, and all of its methods are here:
//!
//! | File | Methods |
//! |---|---|
//! | `mod.rs` | Read-only queries |
//! | `records.rs` | Adding records to the active batch |
//! | `io.rs` | Submitting batches, fetching, dispatching completions, and shutdown |
//! | `blocking.rs` | Startup and other calls that block while no core is running on the log |
//!
//! A method here only passes values between the parts. A decision that one part can make belongs in that part.

mod blocking;
mod io;
mod records;

use crate::format::BatchSeq;
use crate::io::{FilePath, WalId};
use crate::wal::batch::{ActiveBatch, Share, Space};
use crate::wal::checkpoint::Checkpoints;
use crate::wal::config::WalConfig;
use crate::wal::error::WalFailure;
use crate::wal::fetch::Fetches;
use crate::wal::files::{Files, opening_reserve_bytes};
use crate::wal::gc::GarbageCollection;
use crate::wal::index::{Index, RecoveredGroup};
use crate::wal::moves::Places;
use crate::wal::operations::Operations;
use crate::wal::segments::Segments;
use crate::wal::volume::{FreeSpace, VolumeLimits};
use crate::wal::writes::Writes;
use raftyard_raft::{Configuration, Entry, GroupId, LogPosition, ReplicaId};
use std::sync::Arc;
use std::time::Duration;

/// A running log.
#[derive(Debug)]
pub struct Wal {
    config: WalConfig,
    /// The state of each group, including records that are not durable yet.
    index: Index,
    batch: ActiveBatch,
    writes: Writes,
    segments: Segments,
    files: Files,
    checkpoints: Checkpoints,
    gc: GarbageCollection,
    volume: VolumeLimits,
    fetches: Fetches,
    io: Operations,
    failure: Option<WalFailure>,
    closing: Closing,
    /// How long replicas honor lease promises after a restart. The value is durable.
    promised: Duration,
    /// The number of logs that the node has, once it is known. The node may have had more logs in the past. A group
    /// that moved to one of the removed logs is no longer there.
    logs: u16,
}

/// The progress of a clean shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Closing {
    No,
    /// The final checkpoint is being written.
    Checkpoint,
    /// The shutdown is complete once this batch is stable. It is normally the batch that marks the clean shutdown.
    Mark(BatchSeq),
}

/// The state of the log.
impl Wal {
    /// Returns the log's settings.
    #[must_use]
    pub fn config(&self) -> &WalConfig {
        &self.config
    }

    /// Returns how long after the next restart the replicas will keep the promises not to vote that they give now. Leases
    /// depend on these promises. The value is durable.
    #[must_use]
    pub const fn promise(&self) -> Duration {
        self.promised
    }

    /// Returns the sequence number of the active batch, which receives new records.
    #[must_use]
    pub const fn active_batch(&self) -> BatchSeq {
        self.batch.sequence()
    }

    /// Returns the sequence number up to which all batches are durable. These batches are called *stable*, and everything
    /// that they contain may be acknowledged.
    #[must_use]
    pub fn last_stable(&self) -> BatchSeq {
        self.writes.last_stable()
    }

    /// Returns the error that stopped the log, if it has failed.
    #[must_use]
    pub fn failure(&self) -> Option<&WalFailure> {
        self.failure.as_ref()
    }

    /// Returns whether the active batch is empty and no batch is in flight. The log may still be preparing the next segment,
    /// but that work can safely be abandoned at any point.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.batch.is_empty() && self.writes.count() == 0
    }

    /// Returns whether the shutdown has finished, either cleanly or because the log failed.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.failure.is_some() || matches!(self.closing, Closing::Mark(mark) if mark <= self.writes.last_stable())
    }

    /// Returns the file of the active segment.
    #[must_use]
    pub fn segment(&self) -> FilePath {
        FilePath::segment(self.config.wal, self.segments.active().number())
    }

    /// Returns the log's disk usage.
    #[must_use]
    pub fn usage(&self) -> Usage {
        let free = self.files.free_count() as u64 * self.config.segment_bytes;
        Usage { segments: self.files.bytes(), free, live: self.index.live_bytes_total() }
    }

    /// Returns the approximate memory in bytes that the index uses for the locations of live records.
    #[must_use]
    pub fn index_bytes(&self) -> u64 {
        self.index.location_bytes()
    }

    /// Returns the total size of the batches that were submitted since the log was opened. It includes their padding,
    /// checkpoints and rewritten records, but not zero-filling.
    #[must_use]
    pub fn batch_bytes(&self) -> u64 {
        self.writes.submitted_bytes()
    }
}

/// Space in the active batch and on the disk.
impl Wal {
    /// Charges the following records to `share`, until another share is selected. Returns the previous selection, which is
    /// [`Share::Entries`] at first.
    ///
    /// A full batch still accepts the records of a share until they are as large as the batch's entries, or as an eighth of a
    /// batch if that is more. [`Wal::has_room`], [`Wal::has_room_for`] and [`Wal::room_bytes`] refer to the selected share.
    #[inline]
    pub fn select_share(&mut self, share: Share) -> Share {
        self.batch.select_share(share)
    }

    /// Returns the size in bytes of the records in the active batch that were charged to `share`.
    #[must_use]
    pub fn batch_bytes_of(&self, share: Share) -> usize {
        self.batch.bytes_of(share)
    }

    /// Like [`Wal::has_room`], for a share that need not be selected.
    #[inline]
    #[must_use]
    pub fn has_room_in(&self, share: Share) -> bool {
        self.space(&self.config).accepts_in(&self.batch, Some(share), self.config.entry_bytes_max)
    }

    /// Returns whether the active batch accepts another record. The limits on bytes and records are soft.
    ///
    /// The result is false while a checkpoint needs a whole batch. It is permanently false after the log has failed. For a
    /// full disk, see [`Wal::has_room_for`].
    #[inline]
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.has_room_for(self.config.entry_bytes_max)
    }

    /// Like [`Wal::has_room`], for a record with `entry_bytes` bytes of entries ([`raftyard_raft::Entry::cost`]). The
    /// results differ only while [`Wal::is_confined`] is true.
    #[inline]
    #[must_use]
    pub fn has_room_for(&self, entry_bytes: usize) -> bool {
        self.space(&self.config).accepts(&self.batch, entry_bytes)
    }

    /// Returns whether the active batch has reached its limit on bytes or records. Unless [`Wal::is_confined`] is true, this is
    /// the only way in which adding records can make [`Wal::has_room`] false, and it is cheaper to check.
    #[inline]
    #[must_use]
    pub fn is_batch_full(&self) -> bool {
        self.batch.is_full(&self.config)
    }

    /// Returns how many bytes of entries ([`raftyard_raft::Entry::cost`]) the next [`Wal::record_group`] may add. While
    /// [`Wal::has_room`] is true, a single entry of up to `entry_bytes_max` is allowed even if it exceeds this number.
    #[inline]
    #[must_use]
    pub fn room_bytes(&self) -> usize {
        self.space(&self.config).entry_bytes_left(&self.batch)
    }

    /// Returns how many of these entries currently fit in one record. The result is at least one.
    #[must_use]
    pub fn entries_that_fit(&self, entries: &[Entry]) -> usize {
        let (mut bytes, bytes_max) = (0, self.room_bytes());
        let fit = entries.iter().take_while(|entry| {
            bytes += entry.cost();
            bytes <= bytes_max
        });
        fit.count().max(1)
    }

    /// Returns whether new records must fit in the active segment, because the disk has no space for another segment.
    /// [`Wal::has_room`] may then stay false for a long time. Work that adds no record must therefore not wait for
    /// `has_room`.
    #[inline]
    #[must_use]
    pub fn is_confined(&self) -> bool {
        self.writes.are_out_of_space() || self.segments.pipeline().is_next_unavailable()
    }

    /// Returns whether the disk has no space for another segment. While it is full, record only what frees space or is
    /// essential for progress. The condition clears automatically when segments are freed or [`Wal::retry`] finds
    /// space.
    #[inline]
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.segments.pipeline().ran_out_of_space(&self.config, &self.files) || self.is_confined()
    }

    /// Returns the limits that follow from the last call of [`Wal::handle_volume`].
    #[must_use]
    pub const fn volume_limits(&self) -> VolumeLimits {
        self.volume
    }

    /// Returns whether the log has to release space to the other data on its volume, even if it receives no records.
    #[inline]
    fn must_shrink(&self) -> bool {
        self.volume.free_space() != FreeSpace::Ample && self.exceeds_volume_limit()
    }

    fn exceeds_volume_limit(&self) -> bool {
        let Usage { segments, free, .. } = self.usage();
        let (_, next_segment_bytes) = self.segments.pipeline().next_segment();

        segments + free + next_segment_bytes + opening_reserve_bytes(&self.config) > self.volume.file_bytes_max()
    }

    /// Returns whether a batch is waiting for disk space.
    #[must_use]
    pub fn awaits_room(&self) -> bool {
        self.writes.are_out_of_space() || (self.segments.pipeline().is_awaited() && self.is_confined())
    }

    /// Returns the current limits of the active batch. The result borrows only `config`, so that the caller can add records
    /// while it holds the result.
    #[inline(always)]
    fn space<'a>(&self, config: &'a WalConfig) -> Space<'a> {
        Space {
            config,
            accepts_records: self.failure.is_none() && !self.checkpoints.is_exclusive(),
            is_confined: self.is_confined(),
            segment_bytes_left: self.segments.active().bytes_left(),
        }
    }
}

/// The groups in the log. The results include records that are not durable yet.
impl Wal {
    /// Returns a group's members as of the start of its log. Groups with the same members share one allocation.
    #[must_use]
    pub fn configuration(&self, group: GroupId) -> Option<Arc<Configuration>> {
        self.index.group(group).map(|tracked| Arc::clone(&tracked.configuration))
    }

    /// Returns whether a replica with this id can be created. This log must not have a replica of the group now. It must
    /// also never have had a replica of the group with this id or a higher id.
    #[must_use]
    pub fn may_create(&self, group: GroupId, replica: ReplicaId) -> bool {
        self.index.may_create(group, replica)
    }

    /// Returns the id of a group's last removed replica, or `None` if this log currently has a replica of the group.
    #[must_use]
    pub fn removed_replica(&self, group: GroupId) -> Option<ReplicaId> {
        self.index.removed.get(&group).copied()
    }

    /// Returns a group's epoch in this log, which is the number of times that it has moved on this node.
    #[must_use]
    pub fn epoch(&self, group: GroupId) -> u32 {
        self.index.epoch(group)
    }

    /// Returns the state that recovery would produce for a group if all of its records were durable.
    #[must_use]
    pub fn describe(&self, group: GroupId) -> Option<RecoveredGroup> {
        self.index.group(group).map(RecoveredGroup::of)
    }

    /// Returns the last entry of a group's log that was [recorded as committed](Wal::record_commit).
    #[must_use]
    pub fn commit(&self, group: GroupId) -> Option<LogPosition> {
        self.index.group(group)?.commit()
    }

    /// Returns whether a group's log contains the entry at this position, or starts directly after this position.
    #[must_use]
    pub fn holds(&self, group: GroupId, position: LogPosition) -> bool {
        self.index.group(group).is_some_and(|tracked| tracked.term(position.index) == Some(position.term))
    }

    /// Returns the total size in bytes of the records that hold a group's entries. Takes time linear in the number of
    /// records.
    #[must_use]
    pub fn entry_bytes(&self, group: GroupId) -> u64 {
        self.index.group(group).map_or(0, |tracked| tracked.runs.iter().map(|run| u64::from(run.location.len)).sum())
    }

    /// Returns the groups whose replicas were removed from this log, excluding groups that moved to another log.
    pub fn removed(&self) -> impl Iterator<Item = GroupId> + '_ {
        self.index.removed.keys().copied().filter(|group| !self.index.away.contains_key(group))
    }

    /// Returns whether every group that ever moved out of this log has moved back.
    #[must_use]
    pub fn has_all_groups(&self) -> bool {
        self.index.away.is_empty()
    }

    /// Returns the log to which a group moved when it left this log.
    #[must_use]
    pub fn moved_to(&self, group: GroupId) -> Option<WalId> {
        self.index.moved_to(group, self.logs)
    }

    /// Returns this log's view of where groups are located, for [`Settled::compare`](crate::wal::Settled::compare).
    #[must_use]
    pub fn places(&self) -> Places {
        Places::of(&self.index, self.config.wal, self.checkpoints.are_held(), self.last_stable())
    }

    /// Loads the log's in-memory index for the given groups into the CPU cache. Pass the groups that will be recorded next,
    /// up to a few dozen. With many thousands of groups, most of the index is not cached, and prefetching lets the cache
    /// misses overlap.
    pub fn prefetch(&self, groups: impl IntoIterator<Item = GroupId>) {
        groups.into_iter().for_each(|group| self.index.prefetch(group));
    }

    /// The highest removed replica of each group.
    pub(crate) fn tombstones(&self) -> impl Iterator<Item = (GroupId, ReplicaId)> + '_ {
        self.index.removed.iter().map(|(group, replica)| (*group, *replica))
    }

    pub(super) fn index(&self) -> &Index {
        &self.index
    }
}

/// The disk usage of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The total size of the segment files, in bytes.
    pub segments: u64,
    /// The total size of the files that are kept for future segments, in bytes.
    pub free: u64,
    /// The total size of the live records without padding, in bytes.
    pub live: u64,
}
