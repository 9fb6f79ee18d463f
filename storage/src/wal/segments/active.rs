//! The segment that batches are written to.

use crate::format::segment::{ChecksumSeed, SegmentHeader};
use crate::io::{FileId, SegmentNumber};
use crate::wal::files::short;

/// The active segment and the position of the next batch in it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ActiveSegment {
    pub(super) number: SegmentNumber,
    pub(super) file: FileId,
    pub(super) checksum_seed: ChecksumSeed,
    pub(super) segment_bytes: u64,
    /// Where the next batch goes. Invariant: at most `segment_bytes`.
    pub(super) offset: u64,
}

impl ActiveSegment {
    /// Creates the active segment from its header. The next batch will be written at `offset`.
    pub(crate) fn new(header: &SegmentHeader, file: FileId, offset: u64) -> ActiveSegment {
        ActiveSegment {
            number: header.number,
            file,
            checksum_seed: header.checksum_seed(),
            segment_bytes: header.segment_bytes,
            offset,
        }
    }

    pub(crate) fn number(&self) -> SegmentNumber {
        self.number
    }

    #[inline]
    pub(crate) fn bytes_left(&self) -> u64 {
        self.segment_bytes - self.offset
    }

    /// Returns the segment number and byte offset of the next batch.
    pub(crate) fn end(&self) -> (u32, u32) {
        (short(self.number), u32::try_from(self.offset).expect("a segment fits 32 bits"))
    }

    /// Allocates `bytes` bytes for the next batch.
    pub(super) fn extend(&mut self, bytes: u64) {
        assert!(self.offset + bytes <= self.segment_bytes, "a batch ends within its segment");
        self.offset += bytes;
    }
}
