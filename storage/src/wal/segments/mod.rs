//! The life cycle of segments. Batches are written to the active segment while the next segment is prepared. A segment
//! that has become garbage is recycled or removed.
//!
//! A batch normally fits in a segment of the configured length ([`WalConfig::check`]). However, the configured limits can
//! change across restarts. An entry that was once allowed must still be rewritten when its segment is collected or its
//! group moves to another log. The next segment is then made as long as that batch requires. The disk may have no space
//! for such a segment, so a batch must never wait for it unless a core added the oversized record.

mod active;
mod zeroing;

use crate::format::segment::{BATCHES_OFFSET, BatchPlace, ChecksumSeed, PreviousSegment, SegmentHeader};
use crate::format::{BatchSeq, FORMAT_VERSION, Writer};
use crate::io::{FileId, FilePath, IoOp, IoResult, SegmentNumber};
use crate::wal::batch::padded;
use crate::wal::config::WalConfig;
use crate::wal::error::{WalFailure, is_out_of_space};
use crate::wal::files::{Files, Handle, Pipeline, Preparation, short};
use crate::wal::operations::{Operations, Purpose};
pub(super) use active::ActiveSegment;
use zeroing::Zeroing;

/// A new segment is normally at most this many times as long as the active segment. The first segment after startup is
/// short.
const GROWTH_MAX: u64 = 4;

/// The active segment and the preparation of its successor.
#[derive(Debug)]
pub(super) struct Segments {
    active: ActiveSegment,
    zeroing: Zeroing,
    pipeline: Pipeline,
    /// The extra length in bytes that the next segment needs for an oversized record that must be rewritten.
    extra_bytes: u64,
}

/// The facts about the log that determine the length and the header of a new segment.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogState {
    /// The size of the active batch in bytes, rounded up to whole blocks.
    pub(super) batch_bytes: u64,
    pub(super) durable_upto: BatchSeq,
    /// The last two durable checkpoints, newest first.
    pub(super) checkpoints: [Option<BatchPlace>; 2],
    /// The segment of the oldest write in flight.
    pub(super) oldest_write: Option<u32>,
}

/// The part of a segment that is allocated to one batch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Extent {
    pub(super) file: FileId,
    /// The segment and the byte offset.
    pub(super) start: (u32, u32),
    pub(super) checksum_seed: ChecksumSeed,
    /// Whether the batch needs an fsync of the whole file, because zero-filling has changed the file's metadata.
    pub(super) needs_fsync: bool,
    /// The number of zero bytes to write after the batch, in the same write.
    pub(super) zero_bytes: u64,
}

impl Extent {
    pub(super) fn segment(&self) -> SegmentNumber {
        SegmentNumber(self.start.0.into())
    }

    pub(super) fn offset(&self) -> u64 {
        self.start.1.into()
    }
}

impl Segments {
    pub(super) fn new(active: ActiveSegment, pipeline: Pipeline) -> Segments {
        Segments { active, zeroing: Zeroing::new(), pipeline, extra_bytes: 0 }
    }

    #[inline]
    pub(super) fn active(&self) -> &ActiveSegment {
        &self.active
    }

    /// Returns the state of the files that are being prepared.
    #[inline]
    pub(super) fn pipeline(&self) -> &Pipeline {
        &self.pipeline
    }

    /// Returns whether a batch of `batch_bytes` bytes has to wait for the next segment or for zero-filling.
    pub(super) fn blocks(&self, batch_bytes: u64) -> bool {
        (self.pipeline.is_awaited() && self.pipeline.ready().is_none()) || self.is_zeroing_within(batch_bytes)
    }

    /// Returns whether a batch of `batch_bytes` bytes would reach or pass a write of zeroes that is in flight.
    pub(super) fn is_zeroing_within(&self, batch_bytes: u64) -> bool {
        self.zeroing.blocks(self.active.offset + batch_bytes)
    }

    /// Allocates the next `bytes` bytes of the active segment to a batch.
    pub(super) fn allocate(&mut self, sequence: BatchSeq, bytes: u64, config: &WalConfig) -> Extent {
        let ActiveSegment { file, checksum_seed, offset, .. } = self.active;
        let start = self.active.end();
        self.active.extend(bytes);
        self.pipeline.handle_written(bytes);
        let needs_fsync = self.zeroing.handle_batch(offset..offset + bytes);
        let zero_bytes = self.zeroing.append_to(config, sequence, offset + bytes..self.active.segment_bytes);
        Extent { file, start, checksum_seed, needs_fsync, zero_bytes }
    }

    /// Notes that the batches up to `stable` are durable.
    pub(super) fn handle_stable(&mut self, stable: BatchSeq) {
        self.zeroing.handle_stable(stable);
    }

    /// Notes that the write of a batch ran out of space.
    pub(super) const fn handle_out_of_space(&mut self) {
        self.zeroing.handle_out_of_space();
    }

    /// Notes whether the caller is waiting for the next segment.
    pub(super) fn set_awaited(&mut self, awaited: bool) {
        self.pipeline.set_awaited(awaited);
    }

    /// Lets the reserve grow without waiting for batches.
    pub(super) fn hasten_reserve(&mut self, config: &WalConfig) {
        self.pipeline.handle_written(config.segment_bytes);
    }

    /// Makes the next segment that is started `bytes` bytes longer than configured.
    pub(super) fn request_extra_bytes(&mut self, bytes: u64) {
        self.extra_bytes = bytes;
    }

    /// Makes the next segment active. Returns false if it is not ready or is too short for the active batch. The batch
    /// then waits for a suitable segment.
    pub(super) fn roll_over(
        &mut self,
        log: LogState,
        config: &WalConfig,
        files: &mut Files,
        io: &mut Operations,
    ) -> bool {
        self.pipeline.set_awaited(true);
        let Some((header, file)) = self.pipeline.ready() else { return false };
        let (number, segment_bytes) = (short(header.number), header.segment_bytes);
        if BATCHES_OFFSET + log.batch_bytes > segment_bytes {
            // The segment can be removed, because it has no batch and no other segment refers to it.
            io.issue(Purpose::Discard, IoOp::Close(file));
            self.prepare(u64::from(number) + 1, log, config, files);
            self.pipeline.replace_segment(SegmentNumber(number.into()));
            return false;
        }
        self.active = ActiveSegment::new(header, file, BATCHES_OFFSET);
        self.zeroing.handle_segment(self.pipeline.is_next_blank());
        files.add(self.active.number, Handle::Open(file), segment_bytes);
        self.pipeline.handle_taken();
        files.close_surplus(log.oldest_write.unwrap_or(number), io);
        self.prepare_next(log, config, files);
        true
    }

    /// Starts preparing the segment that follows the active segment. Recycles a free file if possible.
    pub(super) fn prepare_next(&mut self, log: LogState, config: &WalConfig, files: &mut Files) {
        // A next segment that ran out of space has been removed, so its number can be used again.
        self.prepare((self.active.number.0 + 1).max(self.pipeline.next_segment().0), log, config, files);
    }

    fn prepare(&mut self, number: u64, log: LogState, config: &WalConfig, files: &mut Files) {
        let wanted = self.next_segment_bytes(log.batch_bytes, config);
        self.extra_bytes = 0;
        let usual = wanted == config.segment_bytes;
        let free = if usual { files.take_free() } else { None };
        if free.is_none() {
            self.pipeline.handle_reserve_empty();
        }
        let header = SegmentHeader {
            version: FORMAT_VERSION,
            wal: config.wal,
            number: SegmentNumber(number),
            segment_bytes: if usual && free.is_none() { self.grown_bytes(log.batch_bytes, config) } else { wanted },
            salt: self.pipeline.salt(number),
            // The real end of the active segment is not known yet, so its full length is recorded. Recovery uses the
            // chain of sequence numbers and checksums to distinguish an intact end from a torn write.
            previous: Some(PreviousSegment { number: self.active.number, end: self.active.segment_bytes }),
            durable_upto: log.durable_upto,
            first: files.first(),
            checkpoints: log.checkpoints,
            writer: Writer::this(),
        };
        self.pipeline.begin(match free {
            Some(free) => Preparation::recycled(header, free),
            None => Preparation::allocated(header),
        });
    }

    /// Returns the length that the next segment needs for a waiting batch and for an oversized record that must be
    /// rewritten.
    fn next_segment_bytes(&self, batch_bytes: u64, config: &WalConfig) -> u64 {
        let waiting = if self.pipeline.is_awaited() { BATCHES_OFFSET + batch_bytes } else { 0 };
        config.segment_bytes.max(waiting) + self.extra_bytes
    }

    /// Returns the length of the next segment if it is a new file and no record is oversized. Segments grow
    /// gradually, so that a log with few writes uses little space. Each is long enough for the largest batch that a
    /// core may build.
    fn grown_bytes(&self, batch_bytes: u64, config: &WalConfig) -> u64 {
        let asked = config.core_batch_bytes_max().map_or(u64::MAX, padded).max(batch_bytes);
        (GROWTH_MAX * self.active.segment_bytes).max(BATCHES_OFFSET.saturating_add(asked)).min(config.segment_bytes)
    }

    /// Returns whether the next segment ran out of space and another attempt may succeed now. That is the case if a free
    /// file is available, or if the configured length is enough instead of a larger length.
    pub(super) fn should_prepare_again(&self, batch_bytes: u64, config: &WalConfig, files: &Files) -> bool {
        let usual = config.segment_bytes;
        self.pipeline.is_finished()
            && (files.free_count() > 0 || self.pipeline.next_segment().1 > usual)
            && self.next_segment_bytes(batch_bytes, config) == usual
    }

    /// Resumes the preparations that ran out of space or descriptors. Returns whether the caller must call
    /// [`prepare_next`](Self::prepare_next).
    pub(super) fn retry(&mut self) -> bool {
        self.pipeline.retry();
        self.pipeline.is_finished()
    }

    /// Issues the next steps in preparing the next segment and the reserve.
    pub(super) fn advance_preparations(
        &mut self,
        is_closing: bool,
        config: &WalConfig,
        files: &Files,
        io: &mut Operations,
    ) {
        self.pipeline.advance(config, files, is_closing, io);
    }

    /// Zero-fills the next chunk or fsyncs the last chunk, if that is due. `is_idle` is true in a gap between batches.
    pub(super) fn advance_zeroing(&mut self, batch_bytes: u64, is_idle: bool, config: &WalConfig, io: &mut Operations) {
        let unused = self.active.offset + batch_bytes..self.active.segment_bytes;
        if let Some(chunk) = self.zeroing.poll(config, unused, is_idle) {
            let op = IoOp::Zero { file: self.active.file, offset: chunk.start, len: chunk.end - chunk.start };
            io.issue(Purpose::Zero, op);
        } else if is_idle && self.zeroing.poll_sync() {
            io.issue(Purpose::SyncZeroes, IoOp::Sync(self.active.file));
        }
    }

    /// Handles the result of a step in preparing a file. The segments from `first_written` on may have writes in flight. A
    /// returned error is fatal for the log.
    pub(super) fn handle_prepared(
        &mut self,
        purpose: Purpose,
        result: IoResult,
        first_written: u32,
        config: &WalConfig,
        files: &mut Files,
        io: &mut Operations,
    ) -> Result<(), WalFailure> {
        if let Err(error) = &result
            && self.pipeline.lacks_descriptor(purpose, error)
        {
            // The operation had no effect, so the log does not fail.
            if !files.close_idle(first_written, io) {
                self.pipeline.wait(purpose, *error);
            }
            return Ok(());
        }
        self.pipeline.handle(purpose, result, config, files, io)
    }

    /// Handles the result of zero-filling a chunk of the active segment. A returned error is fatal for the log. Batches do
    /// not depend on the zeroes, so a lack of space is not an error.
    pub(super) fn handle_zeroed(&mut self, result: IoResult, config: &WalConfig) -> Result<(), WalFailure> {
        self.zeroing.handle_completed(result.is_ok());
        match result {
            Err(error) if !is_out_of_space(error) => {
                Err(WalFailure { file: FilePath::segment(config.wal, self.active.number), error })
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the fsync of a chunk is in flight.
    pub(super) const fn is_syncing_zeroes(&self) -> bool {
        self.zeroing.is_syncing()
    }

    /// Handles the result of the fsync of a chunk. A returned error is fatal for the log.
    pub(super) fn handle_zeroes_synced(&mut self, result: IoResult, config: &WalConfig) -> Result<(), WalFailure> {
        self.zeroing.handle_synced();
        result.map(drop).map_err(|error| WalFailure { file: FilePath::segment(config.wal, self.active.number), error })
    }
}
