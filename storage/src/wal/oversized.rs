//! Handles batches that do not fit in a segment of the configured length.
//!
//! A core's records always fit if the core checks for space before each record ([`WalConfig::check`]). The log's
//! internal records are bounded by [`Wal::room_for`]. However, the configured limits can change across restarts. An
//! entry that was once allowed must still be rewritten when its segment is collected or its group moves to another log.
//! The next segment is then made as long as that batch requires.
//!
//! The disk may have no space for such a segment, so a batch must never wait for it unless a core added the oversized
//! record.

use crate::format::segment::BATCHES_OFFSET;
use crate::wal::config::WalConfig;
use crate::wal::{Wal, segments::padded};

/// The maximum size of a batch. It keeps offsets in the batch's segment within 32 bits.
pub(super) const BATCH_BYTES_MAX: usize = 2 * WalConfig::SEGMENT_BYTES_MAX as usize;

impl Wal {
    /// Returns whether the active batch would still fit in a segment of the configured length with `bytes` more bytes.
    pub(super) fn room_for(&self, bytes: usize) -> bool {
        self.batch.len() + bytes <= self.config.batch_bytes_hard_max()
    }

    /// Returns whether a live record of `bytes` bytes may be rewritten into the active batch. On a full disk, space is
    /// left for votes. If the record fits in neither the active nor the next segment, the segment after them is made
    /// long enough.
    pub(super) fn may_rewrite(&mut self, bytes: usize) -> bool {
        if bytes > self.bytes_left_for_checkpoints() {
            return false;
        }
        let batch_bytes = padded(self.batch.len() + bytes);
        let next = self.pipeline.ready().map_or(0, |(header, _)| header.segment_bytes);
        if self.room_for(bytes) || batch_bytes <= self.segment.bytes_left() || BATCHES_OFFSET + batch_bytes <= next {
            return true;
        }
        if !self.is_full() {
            self.gc.set_longer(padded(bytes));
        }
        false
    }

    /// Returns the length that the next segment needs for a waiting batch and for an oversized record that must be
    /// rewritten.
    pub(super) fn next_segment_bytes(&self) -> u64 {
        let waiting = if self.pipeline.is_awaited() { BATCHES_OFFSET + padded(self.batch.len()) } else { 0 };
        self.config.segment_bytes.max(waiting) + self.gc.longer()
    }
}
