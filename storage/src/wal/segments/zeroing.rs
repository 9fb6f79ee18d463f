//! Zero-fills the active segment a short distance ahead of the batches.
//!
//! A new segment's blocks are allocated but have never been written. The first durable write to such a block also has to
//! update the filesystem's metadata, which takes about as long as the write itself. Zero-filling does this for many
//! blocks at once. It also doubles the bytes that reach the disk, so it pays only for small batches.
//!
//! Zero-filling uses small chunks. While the log has gaps between its batches, it writes the chunks in those gaps, and
//! fsyncs them too if a gap is long enough. A saturated log has no gaps, so it appends each chunk to the write of a batch.
//! That saves a write and an fsync.
//!
//! Zero-filling must never overwrite a batch. Two rules ensure this:
//!
//! 1. A chunk starts at or after the end of the last submitted batch.
//! 2. A batch that would reach or pass a chunk in flight waits for that chunk. This includes a batch that starts the next
//!    segment, so no chunk is in flight when a segment is closed or recycled.

use crate::format::BatchSeq;
use crate::io::{BLOCK_BYTES, WriteMode};
use crate::wal::config::WalConfig;
use std::ops::Range;

/// A chunk holds about this many batches. One of them pays for the chunk's metadata.
const CHUNK_BATCHES: u64 = 8;
/// A chunk that is appended to a batch holds about this many batches.
const APPENDED_CHUNK_BATCHES: u64 = 16;
/// Above this average size of the batches, writing their bytes twice costs as much as the metadata does.
const BATCH_BYTES_MAX: u64 = 32 << 10;
/// The smallest chunk is this fraction of [`WalConfig::zero_chunk_bytes`].
const SMALLEST_CHUNK_DIVISOR: u64 = 8;
/// The number of chunks that are kept ahead of the batches. Below half of this, zero-filling does not wait for a gap.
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
    /// The batch to whose write the chunk in flight is appended, if any.
    carrier: Option<Carrier>,
    /// Whether an fsync of the chunks is in flight.
    is_syncing: bool,
    /// Whether a batch was submitted since the last chunk. An idle log therefore does no I/O.
    due: bool,
    batch_bytes_mean: u64,
    /// One bit for each of the latest batches, which is set if the log was idle before that batch. The lowest bit is for
    /// the next batch.
    gaps: u16,
}

/// A batch whose write includes a chunk.
#[derive(Clone, Copy, Debug)]
struct Carrier {
    batch: BatchSeq,
    /// Whether a write ran out of space. The batch is then written again without the chunk.
    has_failed: bool,
}

impl Zeroing {
    /// Creates the state for a segment whose blocks are all written.
    pub(super) fn new() -> Zeroing {
        Zeroing {
            filled: u64::MAX,
            synced: u64::MAX,
            in_flight: None,
            carrier: None,
            is_syncing: false,
            due: false,
            batch_bytes_mean: 0,
            gaps: u16::MAX,
        }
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

    /// Returns how many zero bytes to append to the write of the batch that was just submitted. `unused` is the part of the
    /// segment after that batch.
    ///
    /// The chunk counts as in flight until the batch is stable.
    pub(super) fn append_to(&mut self, config: &WalConfig, batch: BatchSeq, unused: Range<u64>) -> u64 {
        // A batch that reaches unwritten blocks has to update the metadata anyway.
        let reaches_unwritten = self.filled < unused.start;
        if !reaches_unwritten
            || unused.is_empty()
            || self.in_flight.is_some()
            || !self.is_saturated()
            || !self.pays(config)
        {
            return 0;
        }
        let end = unused.end.min(unused.start + self.chunk_bytes(config, APPENDED_CHUNK_BATCHES));
        (self.in_flight, self.carrier) = (Some(unused.start..end), Some(Carrier { batch, has_failed: false }));
        end - unused.start
    }

    /// Notes that the batches up to `stable` are durable.
    pub(super) fn handle_stable(&mut self, stable: BatchSeq) {
        let Some(carrier) = self.carrier.take_if(|carrier| carrier.batch <= stable) else { return };
        self.handle_completed(!carrier.has_failed);
        if !carrier.has_failed {
            // The write was durable, which includes the metadata of all blocks that it covered.
            self.synced = self.filled;
        }
    }

    /// Notes that the write of a batch ran out of space.
    pub(super) const fn handle_out_of_space(&mut self) {
        if let Some(carrier) = &mut self.carrier {
            carrier.has_failed = true;
        }
    }

    /// Returns the chunk to zero-fill now. `unused` is the part of the segment after all batches, including the active
    /// batch. `is_idle` is true in a gap between batches.
    pub(super) fn poll(&mut self, config: &WalConfig, unused: Range<u64>, is_idle: bool) -> Option<Range<u64>> {
        self.gaps |= u16::from(is_idle);
        if !self.due || self.filled >= unused.end || self.in_flight.is_some() {
            return None;
        }
        if self.is_saturated() || !self.pays(config) {
            return None;
        }
        let (mean, chunk) = (self.batch_bytes_mean, self.chunk_bytes(config, CHUNK_BATCHES));
        let lead = chunk * if is_idle { LEAD_CHUNKS } else { LEAD_CHUNKS / 2 };
        if self.filled >= unused.start + lead {
            return None;
        }
        // If the batches have caught up, skip the blocks of the next two, so that they do not wait for this chunk.
        let start = if self.filled > unused.start { self.filled } else { unused.start + whole_blocks(2 * mean) };
        self.due = false;
        self.in_flight = (start < unused.end).then(|| start..unused.end.min(start + chunk));
        self.in_flight.clone()
    }

    /// Whether most of the latest batches followed their predecessor without a gap.
    const fn is_saturated(&self) -> bool {
        self.gaps.count_ones() < u16::BITS / 2
    }

    /// Whether the batches are durable, and small enough to gain from zero-filling.
    fn pays(&self, config: &WalConfig) -> bool {
        self.batch_bytes_mean <= BATCH_BYTES_MAX.min(config.zero_chunk_bytes / 2) && config.mode != WriteMode::Volatile
    }

    /// The size of a chunk for about this many batches.
    fn chunk_bytes(&self, config: &WalConfig, batches: u64) -> u64 {
        let chunk_max = config.zero_chunk_bytes;
        whole_blocks((batches * self.batch_bytes_mean).clamp(chunk_max / SMALLEST_CHUNK_DIVISOR, chunk_max))
    }

    /// Returns whether an idle log should fsync its last chunk now, so that no batch has to flush it. That pays only in a long gap, so
    /// no batch must have started since the chunk did.
    pub(super) fn poll_sync(&mut self) -> bool {
        let is_wanted = !self.due && self.in_flight.is_none() && self.synced < self.filled && self.filled != u64::MAX;
        if is_wanted {
            // The fsync counts as an empty chunk, so that the segment stays active until it has completed.
            (self.in_flight, self.is_syncing) = (Some(self.filled..self.filled), true);
        }
        is_wanted
    }

    pub(super) const fn is_syncing(&self) -> bool {
        self.is_syncing
    }

    /// Notes that the fsync of the chunks has completed.
    pub(super) fn handle_synced(&mut self) {
        self.handle_completed(true);
        (self.synced, self.is_syncing) = (self.filled, false);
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
