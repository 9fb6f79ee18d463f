//! The life cycle of segments. Batches are written to the active segment while the next segment is prepared. A segment
//! that has become garbage is recycled or removed.

mod zeroing;

use crate::format::segment::{BATCHES_OFFSET, BatchPlace, ChecksumSeed, PreviousSegment, SegmentHeader};
use crate::format::{BatchSeq, FORMAT_VERSION, Writer};
use crate::io::{BLOCK_BYTES, FileId, IoOp, IoResult, SegmentNumber};
use crate::wal::Wal;
use crate::wal::error::{WalFailure, is_no_room};
use crate::wal::files::{Handle, Preparation, path, short};
use crate::wal::operations::Purpose;
use raftyard_raft::planted::{Bug, planted};
pub(super) use zeroing::Zeroing;

/// A new segment is normally at most this many times as long as the active segment. The first segment after startup is
/// short.
const GROWTH_MAX: u64 = 4;

/// The segment that batches are written to.
#[derive(Clone, Copy, Debug)]
pub(super) struct ActiveSegment {
    number: SegmentNumber,
    file: FileId,
    checksum_seed: ChecksumSeed,
    segment_bytes: u64,
    /// Where the next batch goes. Invariant: at most `segment_bytes`.
    offset: u64,
}

impl ActiveSegment {
    /// Creates the active segment from its header. The next batch will be written at `offset`.
    pub(super) fn new(header: &SegmentHeader, file: FileId, offset: u64) -> ActiveSegment {
        ActiveSegment {
            number: header.number,
            file,
            checksum_seed: header.checksum_seed(),
            segment_bytes: header.segment_bytes,
            offset,
        }
    }

    pub(super) fn number(&self) -> SegmentNumber {
        self.number
    }

    pub(super) fn bytes_left(&self) -> u64 {
        self.segment_bytes - self.offset
    }

    /// Returns the segment number and byte offset of the next batch.
    pub(super) fn end(&self) -> (u32, u32) {
        (short(self.number), u32::try_from(self.offset).expect("a segment fits 32 bits"))
    }

    pub(super) fn file(&self) -> FileId {
        self.file
    }

    pub(super) fn checksum_seed(&self) -> ChecksumSeed {
        self.checksum_seed
    }

    /// Returns the address of the next batch.
    pub(super) fn place(&self, sequence: BatchSeq) -> BatchPlace {
        BatchPlace { segment: self.number, offset: self.offset, sequence }
    }

    /// Allocates `bytes` bytes for the next batch.
    pub(super) fn extend(&mut self, bytes: u64) {
        assert!(self.offset + bytes <= self.segment_bytes, "a batch ends within its segment");
        self.offset += bytes;
    }
}

impl Wal {
    /// Makes the next segment active. Returns false if it is not ready or is too short for a batch of `bytes` bytes.
    pub(super) fn roll_over(&mut self, bytes: u64) -> bool {
        let Some((header, file)) = self.pipeline.ready() else { return false };
        let (number, segment_bytes) = (short(header.number), header.segment_bytes);
        if BATCHES_OFFSET + bytes > segment_bytes && !planted(Bug::SegmentTooShort) {
            // The segment can be removed, because it has no batch and no other segment refers to it.
            self.io.issue(Purpose::Discard, IoOp::Close(file));
            self.io.issue(Purpose::Discard, IoOp::Remove(path(self.config.wal, number)));
            self.pipeline.set_awaited(true);
            self.begin_segment(u64::from(number) + 1);
            return false;
        }
        self.segment = ActiveSegment::new(header, file, BATCHES_OFFSET);
        self.zeroing.handle_segment(self.pipeline.is_next_blank());
        self.files.add(self.segment.number, Handle::Open(file), segment_bytes);
        self.pipeline.handle_taken();
        self.files.close_surplus(self.unreleased_from().0, &mut self.io);
        self.begin_next();
        true
    }

    /// Starts preparing the segment that follows the active segment. Recycles a free file if possible.
    pub(super) fn begin_next(&mut self) {
        // A next segment that ran out of space was never renamed, so its number can be used again.
        self.begin_segment((self.segment.number.0 + 1).max(self.pipeline.next_segment().0));
    }

    fn begin_segment(&mut self, number: u64) {
        let wanted = self.next_segment_bytes();
        self.gc.set_longer(0);
        let usual = wanted == self.config.segment_bytes;
        let free = if usual { self.files.take_free() } else { None };
        if free.is_none() {
            self.pipeline.handle_reserve_empty();
        }
        let header = SegmentHeader {
            version: FORMAT_VERSION,
            wal: self.config.wal,
            number: SegmentNumber(number),
            segment_bytes: if usual && free.is_none() { self.grown_bytes() } else { wanted },
            salt: self.pipeline.salt(number),
            // The real end of the active segment is not known yet, so its full length is recorded. Recovery uses the
            // chain of sequence numbers and checksums to distinguish an intact end from a torn write.
            previous: Some(PreviousSegment { number: self.segment.number, end: self.segment.segment_bytes }),
            durable_upto: self.writes.durable_upto(),
            first: self.files.first(),
            checkpoints: self.checkpoints.complete(),
            writer: Writer::this(),
        };
        self.pipeline.begin(match free {
            Some(free) => Preparation::recycled(header, free),
            None => Preparation::allocated(header),
        });
    }

    /// Returns the length of the next segment if it is a new file and no record is oversized. Segments grow
    /// gradually, so that a log with few writes uses little space. Each is long enough for the largest batch that a
    /// core may build.
    fn grown_bytes(&self) -> u64 {
        let asked = self.config.batch_bytes_asked().map_or(u64::MAX, padded).max(padded(self.batch.len()));
        (GROWTH_MAX * self.segment.segment_bytes)
            .max(BATCHES_OFFSET.saturating_add(asked))
            .min(self.config.segment_bytes)
    }

    /// Continues preparing the rest of the active segment, the next segment and the reserve.
    pub(super) fn advance_preparations(&mut self) {
        // Batches that ran out of space have priority.
        if self.failure.is_some() || self.writes.are_short_of_room() {
            return;
        }
        // If the next segment ran out of space, a free file may work now, or the configured length instead of a larger
        // length.
        let usual = self.config.segment_bytes;
        let another = self.files.free_count() > 0 || self.pipeline.next_segment().1 > usual;
        if self.pipeline.is_over() && another && self.next_segment_bytes() == usual {
            self.begin_next();
        }
        let closing = self.is_closing();
        self.pipeline.advance(&self.config, &self.files, closing, &mut self.io);
        let unused = self.active_batch_end()..self.segment.segment_bytes;
        let is_idle = self.is_idle();
        if !closing && let Some(chunk) = self.zeroing.poll(&self.config, unused, is_idle) {
            let op = IoOp::Zero { file: self.segment.file, offset: chunk.start, len: chunk.end - chunk.start };
            self.io.issue(Purpose::Zero, op);
        }
    }

    /// Returns the offset at which the active batch would end in the active segment, even if it does not fit.
    pub(super) fn active_batch_end(&self) -> u64 {
        self.segment.offset + padded(self.batch.len())
    }

    /// Handles the result of zero-filling a chunk of the active segment. Batches do not depend on the zeroes, so a lack
    /// of space does not fail the log.
    pub(super) fn handle_zeroed(&mut self, result: IoResult) {
        self.zeroing.handle_completed(result.is_ok());
        if let Err(error) = result
            && !is_no_room(error)
        {
            self.fail(WalFailure { file: self.segment(), error });
        }
    }

    /// Frees a segment that has become garbage. Its file is either kept for recycling or removed.
    pub(super) fn free_segment(&mut self, segment: u32) {
        let Some(file) = self.files.remove(segment) else { return };
        self.index.forget_segment(segment);
        self.fetches.forget_segment(segment);
        if let Handle::Open(file) = file.handle {
            self.io.issue(Purpose::Discard, IoOp::Close(file));
        }
        let path = path(self.config.wal, segment);
        // Several segments become free at once after each checkpoint, and the log needs all of them again before the
        // next checkpoint.
        let room = self.segment_bytes_wanted() + self.config.segment_bytes;
        let taken = self.files.bytes() + self.files.free_count() as u64 * self.config.segment_bytes;
        let wanted = self.files.free_count() < self.config.reserve_segments + 2 || taken < room;
        let own = self.files.is_own(segment) || planted(Bug::EarlierFileReused);
        if wanted && own && file.bytes == self.config.segment_bytes && !planted(Bug::SourceFreedEarly) {
            self.files.add_free(path);
        } else {
            self.io.issue(Purpose::Discard, IoOp::Remove(path));
        }
    }
}

/// The length in bytes, rounded up to whole blocks.
pub(super) fn padded(bytes: usize) -> u64 {
    bytes.next_multiple_of(BLOCK_BYTES) as u64
}
