//! Determines whether there is space for a record, in the active batch and on a full disk.
//!
//! While the disk has no space for another segment, the active batch accepts only records that fit in the active
//! segment. The batch can therefore always be written, votes and terms can still be recorded for a long time, and the
//! log can be shut down.

use crate::format::record::{ENTRY_OVERHEAD_BYTES, RECORD_OVERHEAD_BYTES_MAX};
use crate::io::BLOCK_BYTES;
use crate::wal::Wal;
use crate::wal::write::Closing;

/// The space in the last segment that checkpoints and rewritten records leave free for votes.
const VOTES_BYTES: usize = 32 << 10;

impl Wal {
    /// Returns whether the active batch accepts another record. The limits on bytes and records are soft.
    ///
    /// The result is false while a checkpoint needs a whole batch. It is permanently false after the log has failed. For a
    /// full disk, see [`Wal::has_room_for`].
    #[inline]
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.has_room_for(self.config.entry_bytes_max)
    }

    /// Returns how many bytes of entries ([`raftyard_raft::Entry::cost`]) the next [`Wal::record_group`] may add. While
    /// [`Wal::has_room`] is true, a single entry of up to `entry_bytes_max` is allowed even if it exceeds this number.
    #[inline]
    #[must_use]
    pub fn room_bytes(&self) -> usize {
        if self.has_room_for(0) {
            (self.config.batch_bytes_max - self.batch.records_len()).min(self.bytes_left())
        } else {
            0
        }
    }

    /// Like [`Wal::has_room`], for a record with `entry_bytes` bytes of entries ([`raftyard_raft::Entry::cost`]). The
    /// results differ only while [`Wal::is_cramped`] is true.
    #[inline]
    #[must_use]
    pub fn has_room_for(&self, entry_bytes: usize) -> bool {
        self.failure.is_none()
            && !self.checkpoints.is_exclusive()
            && self.batch.records_len() < self.config.batch_bytes_max
            && (self.batch.record_count() as usize) < self.config.batch_groups_max
            && (!self.is_cramped()
                || entry_bytes + ENTRY_OVERHEAD_BYTES + RECORD_OVERHEAD_BYTES_MAX <= self.bytes_left())
    }

    /// Returns whether new records must fit in the active segment, because the disk has no space for another segment.
    /// [`Wal::has_room`] may then stay false for a long time. Work that adds no record must therefore not wait for
    /// `has_room`.
    #[inline]
    #[must_use]
    pub fn is_cramped(&self) -> bool {
        self.writes.are_short_of_room() || self.pipeline.is_refused()
    }

    /// Returns whether the disk has no space for another segment. While it is full, record only what frees space or is
    /// essential for progress. The condition clears automatically when segments are freed or [`Wal::retry`] finds
    /// space.
    #[inline]
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.pipeline.found_no_room(&self.config, &self.files) || self.is_cramped()
    }

    /// Returns how many more bytes the active batch may take if it must fit in the active segment. The last block is
    /// reserved for the batch that marks a clean shutdown.
    #[inline]
    pub(crate) fn bytes_left(&self) -> usize {
        if !self.is_cramped() {
            return usize::MAX;
        }
        let left = usize::try_from(self.segment.bytes_left()).unwrap_or(usize::MAX);
        left.saturating_sub(self.batch.len() + BLOCK_BYTES)
    }

    /// Like `bytes_left`, but for checkpoints and rewritten records, which must leave space for votes.
    pub(crate) fn bytes_left_for_checkpoints(&self) -> usize {
        self.bytes_left().saturating_sub(VOTES_BYTES)
    }

    /// Returns whether a batch is waiting for disk space.
    #[must_use]
    pub fn awaits_room(&self) -> bool {
        self.writes.are_short_of_room() || (self.pipeline.is_awaited() && self.is_cramped())
    }

    /// Finishes a shutdown that would otherwise wait for disk space. The next startup then recovers as after a crash.
    /// This is safe because the unwritten records were never acknowledged.
    pub(crate) fn close_without_room(&mut self) {
        if self.is_closing() && self.awaits_room() {
            self.closing = Closing::Mark(self.writes.released());
        }
    }
}
