//! Zero-fills the active segment a short distance ahead of the batches.
//!
//! A new segment's blocks are allocated but have never been written. The first durable write to such a block also has to
//! update the filesystem's metadata, which takes about as long as the write itself. Zero-filling does this for many
//! blocks at once. It also doubles the bytes that reach the disk, so it pays only for small batches.
//!
//! Zero-filling uses small chunks and prefers the gaps between batches, because the next fsync has to flush the zeroes
//! too. A saturated log has no gaps, so every chunk delays a batch. It uses larger chunks, which delay fewer batches.
//!
//! Zero-filling must never overwrite a batch. Two rules ensure this:
//!
//! 1. A chunk starts at or after the end of the last submitted batch.
//! 2. A batch that would reach or pass a chunk in flight waits for that chunk. This includes a batch that starts the next
//!    segment, so no chunk is in flight when a segment is closed or recycled.

use crate::io::{BLOCK_BYTES, WriteMode};
use crate::wal::config::WalConfig;
use std::ops::Range;

/// A chunk holds about this many batches. One of them pays for the chunk's metadata.
const CHUNK_BATCHES: u64 = 8;
/// A chunk of a saturated log holds about this many batches, unless that exceeds [`WalConfig::zero_chunk_bytes`].
const SATURATED_CHUNK_BATCHES: u64 = 64;
/// A log whose batches are smaller on average has only a few writers, whose p99 latency a large chunk would double.
const SATURATED_BATCH_BYTES_MIN: u64 = 6 << 10;
/// Above this average size of the batches, writing their bytes twice costs as much as the metadata does.
const BATCH_BYTES_MAX: u64 = 32 << 10;
/// The smallest chunk is this fraction of [`WalConfig::zero_chunk_bytes`].
const SMALLEST_CHUNK_DIVISOR: u64 = 8;
/// The number of chunks that are kept ahead of the batches. Below half of this, zero-filling does not wait for a gap.
/// In a saturated log, only one of these chunks is large.
const LEAD_CHUNKS: u64 = 4;
/// The number of batches that the moving average of their size covers.
const MEAN_BATCHES: u64 = 8;

/// The state of zero-filling. All offsets refer to the active segment.
#[derive(Debug)]
pub(super) struct Zeroing {
    /// No block before this offset needs zero-filling.
    filled: u64,
    /// The chunks before this offset are covered by an fsync.
    synced: u64,
    in_flight: Option<Range<u64>>,
    /// Whether a batch was submitted since the last chunk. An idle log therefore does no I/O.
    due: bool,
    batch_bytes_mean: u64,
    /// One bit for each of the latest batches, which is set if the log was idle before that batch. The lowest bit is for
    /// the next batch.
    gaps: u16,
}

impl Zeroing {
    /// Creates the state for a segment whose blocks are all written.
    pub(super) fn new() -> Zeroing {
        Zeroing { filled: u64::MAX, synced: u64::MAX, in_flight: None, due: false, batch_bytes_mean: 0, gaps: u16::MAX }
    }

    /// Notes that another segment became active. `is_blank` is true if its blocks have never been written.
    pub(super) fn handle_segment(&mut self, is_blank: bool) {
        self.filled = if is_blank { 0 } else { u64::MAX };
        self.synced = self.filled;
    }

    /// Returns whether a batch that would end at offset `end` has to wait.
    pub(super) fn blocks(&self, end: u64) -> bool {
        self.in_flight.as_ref().is_some_and(|chunk| end > chunk.start)
    }

    /// Notes that a batch is submitted. Returns whether the batch needs an fsync of the whole file.
    ///
    /// The metadata that marks a chunk as written must be durable, or its blocks read as zeroes after a power failure.
    /// A write with `RWF_DSYNC` that overwrites blocks may skip the filesystem's fsync, so the log does not rely on it.
    pub(super) fn handle_batch(&mut self, batch: Range<u64>) -> bool {
        self.due = true;
        self.gaps <<= 1;
        self.batch_bytes_mean = (self.batch_bytes_mean * (MEAN_BATCHES - 1) + (batch.end - batch.start)) / MEAN_BATCHES;
        let needs_fsync = self.synced < self.filled && self.synced < batch.end;
        if needs_fsync {
            self.synced = self.filled;
        }
        needs_fsync
    }

    /// Returns the chunk to zero-fill now. `unused` is the part of the segment after all batches, including the active
    /// batch. `is_idle` is true in a gap between batches.
    pub(super) fn poll(&mut self, config: &WalConfig, unused: Range<u64>, is_idle: bool) -> Option<Range<u64>> {
        self.gaps |= u16::from(is_idle);
        if !self.due || self.filled >= unused.end || self.in_flight.is_some() {
            return None;
        }
        let (mean, chunk_max) = (self.batch_bytes_mean, config.zero_chunk_bytes);
        if mean > BATCH_BYTES_MAX.min(chunk_max / 2) || config.mode == WriteMode::Volatile {
            return None;
        }
        let chunk_of =
            |batches: u64| whole_blocks((batches * mean).clamp(chunk_max / SMALLEST_CHUNK_DIVISOR, chunk_max));
        let chunk = chunk_of(if self.is_saturated() { SATURATED_CHUNK_BATCHES } else { CHUNK_BATCHES });
        let lead_chunks = if is_idle { LEAD_CHUNKS } else { LEAD_CHUNKS / 2 };
        let lead = chunk + (lead_chunks - 1) * chunk_of(CHUNK_BATCHES);
        if self.filled >= unused.start + lead {
            return None;
        }
        // If the batches have caught up, skip the blocks of the next two, so that they do not wait for this chunk.
        let start = if self.filled > unused.start { self.filled } else { unused.start + whole_blocks(2 * mean) };
        self.due = false;
        self.in_flight = (start < unused.end).then(|| start..unused.end.min(start + chunk));
        self.in_flight.clone()
    }

    /// Whether the log has many writers, and most of its latest batches followed their predecessor without a gap.
    const fn is_saturated(&self) -> bool {
        self.batch_bytes_mean >= SATURATED_BATCH_BYTES_MIN && self.gaps.count_ones() < u16::BITS / 2
    }

    /// Notes that the chunk in flight has completed. If it failed, the rest of the segment is not zero-filled.
    pub(super) fn handle_completed(&mut self, succeeded: bool) {
        let chunk = self.in_flight.take().expect("a chunk is in flight");
        // A failed chunk may be partly written, so it needs an fsync too.
        self.filled = if succeeded { chunk.end } else { u64::MAX };
    }
}

fn whole_blocks(bytes: u64) -> u64 {
    bytes.next_multiple_of(BLOCK_BYTES as u64)
}
