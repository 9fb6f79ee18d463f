//! From one segment to the next: the active one takes the batches, the next one is made meanwhile, and a segment that
//! is garbage becomes a free file.

use super::Wal;
use super::files::{Handle, Preparation, path, short};
use super::operations::Purpose;
use crate::format::segment::{BATCHES_OFFSET, BatchPlace, ChecksumSeed, PreviousSegment, SegmentHeader};
use crate::format::{BatchSeq, FORMAT_VERSION, Writer};
use crate::io::{BLOCK_BYTES, FileId, IoOp, SegmentNumber};
use raftyard_raft::planted::{Bug, planted};

/// A new segment is at most so many times longer than the active one: the first segment of a start is short.
const GROWTH_MAX: u64 = 4;

/// The segment that takes the batches.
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
    /// The segment with that header, whose next batch goes to `offset`.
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

    /// Where the next batch goes: the number of the segment, and the offset there in bytes.
    pub(super) fn end(&self) -> (u32, u32) {
        (short(self.number), u32::try_from(self.offset).expect("a segment fits 32 bits"))
    }

    pub(super) fn file(&self) -> FileId {
        self.file
    }

    pub(super) fn checksum_seed(&self) -> ChecksumSeed {
        self.checksum_seed
    }

    /// The place of the next batch.
    pub(super) fn place(&self, sequence: BatchSeq) -> BatchPlace {
        BatchPlace { segment: self.number, offset: self.offset, sequence }
    }

    /// Makes room for a batch of so many bytes at the end.
    pub(super) fn extend(&mut self, bytes: u64) {
        assert!(self.offset + bytes <= self.segment_bytes, "a batch ends within its segment");
        self.offset += bytes;
    }
}

impl Wal {
    /// Makes the next segment the active one. Returns false if it is not ready, or too short for a batch of so many
    /// bytes.
    pub(super) fn roll_over(&mut self, bytes: u64) -> bool {
        let Some((header, file)) = self.pipeline.ready() else { return false };
        let (number, segment_bytes) = (short(header.number), header.segment_bytes);
        if BATCHES_OFFSET + bytes > segment_bytes && !planted(Bug::SegmentTooShort) {
            // It holds no batch, and no other segment names it.
            self.io.issue(Purpose::Discard, IoOp::Close(file));
            self.io.issue(Purpose::Discard, IoOp::Remove(path(self.config.wal, number)));
            self.pipeline.set_awaited(true);
            self.begin_segment(u64::from(number) + 1);
            return false;
        }
        self.segment = ActiveSegment::new(header, file, BATCHES_OFFSET);
        self.files.add(self.segment.number, Handle::Open(file), segment_bytes);
        self.pipeline.handle_taken();
        self.files.close_surplus(self.unreleased_from().0, &mut self.io);
        self.begin_next();
        true
    }

    /// Begins to make the segment that follows the active one: out of a free file, if there is one.
    pub(super) fn begin_next(&mut self) {
        // A next segment that found no room was never named, so that its number is free.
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
            // Where the active one will end is not known yet, so its whole length counts: the chain of sequences and
            // checksums tells a whole end from a torn one.
            previous: Some(PreviousSegment { number: self.segment.number, end: self.segment.segment_bytes }),
            durable_upto: self.writes.durable_upto(),
            first: self.files.first(),
            checkpoints: self.checkpoints.complete(),
            writer: Writer::this(),
        };
        self.pipeline.begin(match free {
            Some(free) => Preparation::recycled(header, free, self.config.zero_chunk_bytes),
            None => Preparation::fresh(header, self.config.zero_chunk_bytes),
        });
    }

    /// Length of the next segment if it is a new file and no record needs a longer one: short enough to be zero-filled
    /// before the active one is full, and long enough for the largest batch that a core may form.
    fn grown_bytes(&self) -> u64 {
        let asked = self.config.batch_bytes_asked().map_or(u64::MAX, padded).max(padded(self.batch.len()));
        (GROWTH_MAX * self.segment.segment_bytes)
            .max(BATCHES_OFFSET.saturating_add(asked))
            .min(self.config.segment_bytes)
    }

    /// Goes on with the next segment and the reserve.
    pub(super) fn advance_preparations(&mut self) {
        // Batches that found no room come first.
        if self.failure.is_some() || self.writes.are_short_of_room() {
            return;
        }
        // There was no room for the next segment: a free file, or the usual length in place of a greater one, may do.
        let usual = self.config.segment_bytes;
        let another = self.files.free_count() > 0 || self.pipeline.next_segment().1 > usual;
        if self.pipeline.is_over() && another && self.next_segment_bytes() == usual {
            self.begin_next();
        }
        let closing = self.is_closing();
        self.pipeline.advance(&self.config, &self.files, self.segment.segment_bytes, closing, &mut self.io);
    }

    /// A segment is garbage: its file becomes free, or is removed.
    pub(super) fn free_segment(&mut self, segment: u32) {
        let Some(file) = self.files.remove(segment) else { return };
        self.index.forget_segment(segment);
        self.fetches.forget_segment(segment);
        if let Handle::Open(file) = file.handle {
            self.io.issue(Purpose::Discard, IoOp::Close(file));
        }
        let path = path(self.config.wal, segment);
        // Several become free at once, after each checkpoint, and the log needs them all again before the next.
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
