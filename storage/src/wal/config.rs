//! The settings of a log, and their limits.

use crate::format::batch::BATCH_HEADER_BYTES;
use crate::format::echo::ECHO_BYTES;
use crate::format::record::{ENTRY_OVERHEAD_BYTES, RECORD_OVERHEAD_BYTES_MAX};
use crate::format::segment::BATCHES_OFFSET;
use crate::io::{BLOCK_BYTES, WalId, WriteMode};
use std::time::Duration;

/// Settings of one log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalConfig {
    /// The id of the log.
    pub wal: WalId,
    /// Whether the node's manifest lists this log. If so, a missing log is an error and is not created again.
    pub initialised: bool,
    /// The length of a new segment, in bytes. Must be a multiple of the block size, from
    /// [`WalConfig::SEGMENT_BYTES_MIN`] to [`WalConfig::SEGMENT_BYTES_MAX`]. Default: 64 MiB.
    pub segment_bytes: u64,
    /// The size in bytes at which a batch is full. This is a soft limit: the record that crosses it is still accepted.
    /// Default: 1 MiB.
    pub batch_bytes_max: usize,
    /// The number of records at which a batch is full. Default: 4,096.
    pub batch_groups_max: usize,
    /// The maximum size of one entry's data, in bytes. An almost full batch plus one entry of this size must fit in a
    /// segment. Default: 8 MiB.
    pub entry_bytes_max: usize,
    /// The maximum number of writes in flight, from 1 to [`WalConfig::DEPTH_MAX`]. Default: 1.
    pub depth: usize,
    /// How a batch is made durable. With [`WriteMode::Volatile`], batches that were reported as durable can be lost.
    /// Default: [`WriteMode::Adaptive`].
    pub mode: WriteMode,
    /// How long after a restart the replicas keep the promises not to vote that they gave before it. Leases depend on these
    /// promises. Opening the log stores this value durably, unless the log already stores a longer one. Default: zero.
    pub promise: Duration,
    /// The number of bytes written between the starts of two checkpoints. The interval is longer if checkpoints are
    /// large. Default: 256 MiB.
    pub checkpoint_bytes: u64,
    /// Old segments are rewritten once the log is larger than twice its live bytes plus this many segments. A small
    /// volume lowers the number. Default: 4.
    pub spare_segments: usize,
    /// The number of segment-sized files held in reserve. When the disk is full, garbage collection copies live records
    /// into them. Default: 2.
    pub reserve_segments: usize,
    /// The maximum chunk size in bytes for zero-filling a new segment and for reading old segments. A running log zero-fills
    /// at most a few chunks ahead of its batches. It skips the zero-filling while the average batch is larger than 32 KiB, or than
    /// half this size. Default: 256 KiB.
    pub zero_chunk_bytes: u64,
}

/// An invalid value in a [`WalConfig`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WalConfigError {
    /// `segment_bytes` is out of range or is not a multiple of the block size.
    #[error(
        "segment_bytes = {bytes}: must be a multiple of {BLOCK_BYTES} between {min} and {max}",
        min = WalConfig::SEGMENT_BYTES_MIN,
        max = WalConfig::SEGMENT_BYTES_MAX
    )]
    SegmentBytes {
        /// The rejected value.
        bytes: u64,
    },
    /// The largest possible batch does not fit in a segment.
    #[error(
        "a full batch (batch_bytes_max = {batch_bytes_max}) plus the largest entry (entry_bytes_max = \
         {entry_bytes_max}) does not fit in segment_bytes = {segment_bytes}; raise segment_bytes, or lower \
         batch_bytes_max or entry_bytes_max"
    )]
    BatchExceedsSegment {
        /// The batch limit.
        batch_bytes_max: usize,
        /// The entry limit.
        entry_bytes_max: usize,
        /// The segment's length.
        segment_bytes: u64,
    },
    /// A batch or entry limit is zero.
    #[error("batch_bytes_max, batch_groups_max and entry_bytes_max must be at least 1")]
    Zero,
    /// `depth` is out of range.
    #[error("depth = {depth}: must be between 1 and {max}", max = WalConfig::DEPTH_MAX)]
    Depth {
        /// The rejected value.
        depth: usize,
    },
    /// `zero_chunk_bytes` is zero or is not a multiple of the block size.
    #[error("zero_chunk_bytes = {bytes}: must be a positive multiple of {BLOCK_BYTES}")]
    ZeroChunkBytes {
        /// The rejected value.
        bytes: u64,
    },
}

impl WalConfig {
    /// The minimum segment length, intended for tests.
    pub const SEGMENT_BYTES_MIN: u64 = 256 << 10;
    /// The maximum segment length. It keeps lengths and counts within 32 bits.
    pub const SEGMENT_BYTES_MAX: u64 = 1 << 30;
    /// The maximum number of writes in flight.
    pub const DEPTH_MAX: usize = 4;

    /// Returns the default settings for a log that is not listed in a manifest yet.
    #[must_use]
    pub fn new(wal: WalId) -> WalConfig {
        WalConfig {
            wal,
            initialised: false,
            segment_bytes: 64 << 20,
            batch_bytes_max: 1 << 20,
            batch_groups_max: 4096,
            entry_bytes_max: 8 << 20,
            depth: 1,
            mode: WriteMode::Adaptive,
            promise: Duration::ZERO,
            checkpoint_bytes: 256 << 20,
            spare_segments: 4,
            reserve_segments: 2,
            zero_chunk_bytes: 256 << 10,
        }
    }

    /// Returns the maximum number of groups per batch for a segment of this length. The limit keeps a batch's echo section,
    /// which summarizes the groups of the previous batch, within an eighth of the segment.
    #[must_use]
    pub fn batch_groups_max_in(segment_bytes: u64) -> usize {
        usize::try_from(segment_bytes / 8).unwrap_or(usize::MAX) / ECHO_BYTES
    }

    /// Sets the segment length, and lowers the other limits so that batches fit in a segment.
    #[must_use]
    pub fn with_segment_bytes(mut self, segment_bytes: u64) -> WalConfig {
        let quarter = usize::try_from(segment_bytes / 4).unwrap_or(usize::MAX);
        self.segment_bytes = segment_bytes;
        self.batch_bytes_max = self.batch_bytes_max.min(quarter);
        self.entry_bytes_max = self.entry_bytes_max.min(quarter);
        self.batch_groups_max = self.batch_groups_max.min(Self::batch_groups_max_in(segment_bytes));
        self.zero_chunk_bytes = self.zero_chunk_bytes.min(segment_bytes);
        self.checkpoint_bytes = self.checkpoint_bytes.min(segment_bytes.saturating_mul(4));
        self
    }

    /// Checks every setting.
    ///
    /// # Errors
    /// Returns the first setting that is out of range.
    pub fn check(&self) -> Result<(), WalConfigError> {
        let block = BLOCK_BYTES as u64;
        let segment_allowed = Self::SEGMENT_BYTES_MIN..=Self::SEGMENT_BYTES_MAX;
        if !segment_allowed.contains(&self.segment_bytes) || !self.segment_bytes.is_multiple_of(block) {
            return Err(WalConfigError::SegmentBytes { bytes: self.segment_bytes });
        }
        if self.batch_bytes_max == 0 || self.batch_groups_max == 0 || self.entry_bytes_max == 0 {
            return Err(WalConfigError::Zero);
        }
        if !(1..=Self::DEPTH_MAX).contains(&self.depth) {
            return Err(WalConfigError::Depth { depth: self.depth });
        }
        if self.zero_chunk_bytes == 0 || !self.zero_chunk_bytes.is_multiple_of(block) {
            return Err(WalConfigError::ZeroChunkBytes { bytes: self.zero_chunk_bytes });
        }
        if self.core_batch_bytes_max().is_none_or(|bytes| bytes > self.batch_bytes_hard_max()) {
            return Err(WalConfigError::BatchExceedsSegment {
                batch_bytes_max: self.batch_bytes_max,
                entry_bytes_max: self.entry_bytes_max,
                segment_bytes: self.segment_bytes,
            });
        }
        Ok(())
    }

    /// Returns the size of the largest batch that fits in a segment of the configured length, including the header and
    /// the echoes. The log defers its internal records to the next batch if they would exceed this size.
    pub(crate) fn batch_bytes_hard_max(&self) -> usize {
        usize::try_from(self.segment_bytes - BATCHES_OFFSET).expect("a segment fits 32 bits")
    }

    /// Returns the size of the largest batch that a core can build if it checks for space before each record. That is
    /// an almost full batch plus one entry of the maximum size.
    pub(crate) fn core_batch_bytes_max(&self) -> Option<usize> {
        // A snapshot's position goes into the same batch as the entries after it.
        let beside_entry = BATCH_HEADER_BYTES + 2 * RECORD_OVERHEAD_BYTES_MAX + ENTRY_OVERHEAD_BYTES;
        let echo = self.batch_groups_max.checked_mul(ECHO_BYTES)?;
        let bytes = self.batch_bytes_max.checked_add(self.entry_bytes_max)?.checked_add(beside_entry)?;
        let bytes = bytes.checked_add(echo)?;
        bytes.checked_next_multiple_of(BLOCK_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_limits_are_valid_for_every_segment_length() {
        for segment_bytes in [256 << 10, 1 << 20, 64 << 20, 1 << 30] {
            WalConfig::new(WalId(0)).with_segment_bytes(segment_bytes).check().unwrap();
        }
    }

    #[test]
    fn entry_limit_larger_than_a_segment_is_rejected() {
        let config = WalConfig { segment_bytes: 1 << 20, ..WalConfig::new(WalId(0)) };
        let error = config.check().unwrap_err();
        assert!(matches!(error, WalConfigError::BatchExceedsSegment { .. }));
        assert!(error.to_string().contains("entry_bytes_max = 8388608"), "{error}");
    }
}
