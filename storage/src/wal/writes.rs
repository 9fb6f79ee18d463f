//! Tracks the writes of batches until they are stable. A batch is stable when it and all earlier batches are
//! durable.
//!
//! Some filesystems need free space even to overwrite existing blocks, because they copy on write or journal data. On
//! these filesystems, the write of a batch can run out of space. This does not fail the log. The write may have left
//! part of the batch on disk, but the batch was not acknowledged and nothing else is written at its offset. The same
//! bytes are written there again when space is available.
//!
//! A failed fsync is different. The kernel may have dropped data that it accepted earlier, and it reports this only
//! once, so the next fsync would succeed without that data. Any error from a pure fsync operation therefore fails the
//! log permanently.
//!
//! For a write with `RWF_DSYNC`, the kernel does not report whether the write or the sync failed. Every batch that the
//! kernel may have dropped is therefore written again. That means all unstable batches, even if their own write
//! succeeded, because only the first of two concurrent syncs gets the error. Stable batches were synced successfully.
//! The repeated writes use a separate fsync, so that its failure can be distinguished from a failed write.

use crate::aligned::AlignedBuf;
use crate::format::BatchSeq;
use crate::io::{BLOCK_BYTES, FileId, IoOp, SegmentNumber, WriteMode};
use crate::wal::config::WalConfig;
use crate::wal::operations::{Operations, Purpose};
use crate::wal::segments::Extent;
use std::collections::VecDeque;

/// A batch that is not stable yet.
#[derive(Debug)]
struct Submitted {
    sequence: BatchSeq,
    file: FileId,
    /// The batch's segment and byte offset.
    starts: (u32, u32),
    complete: bool,
    /// Whether it must be written again.
    again: bool,
    /// The size of the batch, without the zeroes that its first write may append.
    bytes: usize,
    /// The batch's bytes. `None` while a write of the batch is in flight.
    buffer: Option<AlignedBuf>,
}

/// The unstable batches, and the sequence number of the last stable batch.
#[derive(Debug)]
pub(super) struct Writes {
    /// Ordered by sequence number. Invariant: there are at most `WalConfig::depth` batches.
    submitted: VecDeque<Submitted>,
    stable: BatchSeq,
    /// The `durable_upto` value for the next batch. It equals `stable` unless fsync is disabled.
    durable_upto: BatchSeq,
    /// Whether the write of an unstable batch ran out of disk space.
    out_of_space: bool,
    /// Buffers that the next batches can reuse.
    buffers: Vec<AlignedBuf>,
    /// Whether the last stable batch held a huge entry.
    last_was_huge: bool,
    /// The total size of the submitted batches.
    submitted_bytes: u64,
}

impl Writes {
    /// Creates the tracker for a log whose batches up to `stable` are durable.
    pub(super) fn new(stable: BatchSeq, depth: usize) -> Writes {
        Writes {
            submitted: VecDeque::with_capacity(depth),
            stable,
            durable_upto: stable,
            out_of_space: false,
            buffers: Vec::with_capacity(depth + 1),
            last_was_huge: false,
            submitted_bytes: 0,
        }
    }

    pub(super) fn last_stable(&self) -> BatchSeq {
        self.stable
    }

    pub(super) fn durable_upto(&self) -> BatchSeq {
        self.durable_upto
    }

    /// How many batches are not stable.
    pub(super) fn count(&self) -> usize {
        self.submitted.len()
    }

    /// Returns the segment and byte offset of the first unstable batch.
    pub(super) fn first_start(&self) -> Option<(u32, u32)> {
        self.submitted.front().map(|batch| batch.starts)
    }

    /// Returns whether a batch ran out of disk space and has to be written again.
    #[inline]
    pub(super) fn are_out_of_space(&self) -> bool {
        self.out_of_space
    }

    /// An empty buffer for the next batch.
    pub(super) fn buffer(&mut self) -> AlignedBuf {
        self.buffers.pop().unwrap_or_default()
    }

    /// Returns the total size of the batches that were submitted.
    pub(super) fn submitted_bytes(&self) -> u64 {
        self.submitted_bytes
    }

    /// Issues the write of the next batch.
    pub(super) fn submit(
        &mut self,
        sequence: BatchSeq,
        mut buffer: AlignedBuf,
        extent: Extent,
        config: &WalConfig,
        io: &mut Operations,
    ) {
        let Extent { file, start: starts, needs_fsync, .. } = extent;
        let mode = if needs_fsync { WriteMode::LinkedSync } else { config.mode };
        let bytes = buffer.len();
        self.submitted_bytes += bytes as u64;
        buffer.resize(bytes + usize::try_from(extent.zero_bytes).expect("a chunk of zeroes fits in memory"));
        let purpose = Purpose::Batch { sequence, segment: extent.segment() };
        io.issue(purpose, IoOp::Write { file, offset: extent.offset(), buffer, mode });
        self.submitted.push_back(Submitted {
            sequence,
            file,
            starts,
            bytes,
            complete: false,
            again: false,
            buffer: None,
        });
    }

    /// Notes that the write of a batch succeeded.
    pub(super) fn complete(&mut self, sequence: BatchSeq, buffer: AlignedBuf) {
        let batch = self.return_buffer(sequence, buffer);
        batch.complete = !batch.again;
    }

    /// Returns a buffer to its batch. Appended zeroes are dropped, so that a repeated write needs no space for them.
    fn return_buffer(&mut self, sequence: BatchSeq, mut buffer: AlignedBuf) -> &mut Submitted {
        let batch = self.submitted.iter_mut().find(|batch| batch.sequence == sequence);
        let batch = batch.expect("a batch in flight is submitted");
        buffer.truncate(batch.bytes);
        batch.buffer = Some(buffer);
        batch
    }

    /// Marks as stable each durable batch whose predecessors are all durable too.
    pub(super) fn advance_stable(&mut self, config: &WalConfig) {
        // Batches must become stable in order, because recovery truncates the log at the first gap.
        while let Some(first) = self.submitted.pop_front_if(|first| first.complete) {
            assert_eq!(first.sequence, self.stable.next(), "batches become stable in the order of their sequence");
            self.stable = first.sequence;
            if let Some(buffer) = first.buffer {
                self.reuse(buffer, config);
            }
        }
        self.out_of_space &= !self.submitted.is_empty();
        if config.mode != WriteMode::Volatile {
            self.durable_upto = self.stable;
        }
    }

    fn reuse(&mut self, buffer: AlignedBuf, config: &WalConfig) {
        // A buffer that grew for one huge entry is not kept. While huge entries follow each other, it is kept, because
        // a new buffer has to be zeroed and paged in.
        let usual = config.batch_bytes_max.saturating_mul(3).next_multiple_of(BLOCK_BYTES);
        let huge = buffer.len() > usual / 2 && buffer.len() <= config.core_batch_bytes_max().unwrap_or(0);
        let follows_huge = std::mem::replace(&mut self.last_was_huge, huge);
        if (buffer.capacity() <= usual || (huge && follows_huge)) && self.buffers.len() <= config.depth {
            self.buffers.push(buffer);
        }
    }

    /// Handles a write that ran out of disk space. Marks all unstable batches to be written again, even if their own
    /// write succeeds.
    pub(super) fn handle_out_of_space(&mut self, sequence: BatchSeq, buffer: AlignedBuf) {
        self.out_of_space = true;
        for batch in &mut self.submitted {
            (batch.again, batch.complete) = (true, false);
        }
        self.return_buffer(sequence, buffer);
    }

    /// Writes the marked batches again, once no write of a batch is in flight.
    pub(super) fn write_again(&mut self, config: &WalConfig, io: &mut Operations) {
        if !self.out_of_space || io.is_writing_batches() {
            return;
        }
        let mode = if config.mode == WriteMode::Volatile { WriteMode::Volatile } else { WriteMode::LinkedSync };
        for batch in self.submitted.iter_mut().filter(|batch| batch.again) {
            batch.again = false;
            let buffer = batch.buffer.take().expect("a batch that is to be written again has its bytes");
            let segment = SegmentNumber(u64::from(batch.starts.0));
            let purpose = Purpose::Batch { sequence: batch.sequence, segment };
            io.issue(purpose, IoOp::Write { file: batch.file, offset: batch.starts.1.into(), buffer, mode });
        }
    }

    /// Forgets a batch whose write failed or was cancelled.
    pub(super) fn drop_batch(&mut self, sequence: BatchSeq) {
        self.submitted.retain(|batch| batch.sequence != sequence);
    }

    /// Forgets all batches without a write in flight. The log has failed, so nothing more will be written or become stable.
    pub(super) fn handle_failure(&mut self) {
        self.submitted.retain(|batch| batch.buffer.is_none());
        self.out_of_space = false;
    }
}
