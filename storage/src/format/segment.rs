//! The segment header, which is stored twice, in the first two blocks of a segment.

use super::field::{Fields, checksum_around, is_zero, put};
use super::{BatchSeq, FORMAT_VERSION, FORMAT_VERSION_OLDEST, Writer};
use crate::io::{BLOCK_BYTES, SegmentNumber, WalId};
use crc32c::{crc32c, crc32c_append};

/// The magic number at the start of a segment header.
pub const SEGMENT_MAGIC: [u8; 8] = *b"RYSEGMNT";
/// The byte offset of a segment's first batch, after the two copies of the header.
pub const BATCHES_OFFSET: u64 = 2 * BLOCK_BYTES as u64;
const CHECKSUM_AT: usize = 12;
const WRITER_AT: usize = 128;
const RESERVED_AT: usize = 136;
const RESERVED_AT_V1: usize = 72;

/// The header of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentHeader {
    /// Format version of the segment and of all batches in it.
    pub version: u16,
    /// The log that the segment belongs to.
    pub wal: WalId,
    /// The segment number. The first segment of a log is 1.
    pub number: SegmentNumber,
    /// The segment's length in bytes. This length was durable before the file was renamed to a segment. A shorter file
    /// therefore indicates corruption, and never a torn write.
    pub segment_bytes: u64,
    /// A random value that seeds every batch checksum, so that stale bytes and payloads cannot be mistaken for a batch
    /// of this segment.
    pub salt: [u8; 16],
    /// The previous segment of the log.
    pub previous: Option<PreviousSegment>,
    /// Every batch up to this sequence was durable before this header was written.
    pub durable_upto: BatchSeq,
    /// The first segment of the log when this header was written. Older segments were free.
    pub first: SegmentNumber,
    /// The last two complete checkpoints that were durable when this header was written, newest first.
    pub checkpoints: [Option<BatchPlace>; 2],
    /// The version of the program that wrote the segment.
    pub writer: Writer,
}

/// The location of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchPlace {
    /// The segment that contains the batch.
    pub segment: SegmentNumber,
    /// The batch's byte offset within the segment.
    pub offset: u64,
    /// The batch's sequence number.
    pub sequence: BatchSeq,
}

impl BatchPlace {
    pub(crate) const BYTES: usize = 24;

    pub(crate) fn bytes(place: Option<BatchPlace>) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        if let Some(place) = place {
            put(&mut bytes, 0, place.segment.0.to_le_bytes());
            put(&mut bytes, 8, place.offset.to_le_bytes());
            put(&mut bytes, 16, place.sequence.0.to_le_bytes());
        }
        bytes
    }

    /// Returns `Some(None)` if all fields are zero, which means no batch, and `None` if the address is invalid.
    pub(crate) fn read(fields: &mut Fields<'_>) -> Option<Option<BatchPlace>> {
        let (segment, offset, sequence) = (fields.u64()?, fields.u64()?, fields.u64()?);
        match (segment, offset, sequence) {
            (0, 0, 0) => Some(None),
            (0, _, _) | (_, _, 0) => None,
            _ if offset < BATCHES_OFFSET || !offset.is_multiple_of(BLOCK_BYTES as u64) => None,
            _ => Some(Some(BatchPlace { segment: SegmentNumber(segment), offset, sequence: BatchSeq(sequence) })),
        }
    }
}

/// A reference from a segment to the previous segment of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PreviousSegment {
    /// The previous segment's number, which is lower than that of the referring segment.
    pub number: SegmentNumber,
    /// The byte offset at which recovery truncated the previous segment. Batches at or after this offset are not part
    /// of the log.
    pub end: u64,
}

/// The reason why a block is not a valid segment header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeaderFault {
    /// The block is unwritten, torn or corrupt.
    Invalid,
    /// The header is intact, but its format version is unknown.
    UnknownVersion {
        /// The version.
        version: u16,
        /// The version of the program that wrote the header, if known.
        writer: Writer,
    },
}

impl SegmentHeader {
    /// Encodes both copies of the header into the first two blocks of a segment.
    pub fn encode(&self, blocks: &mut [u8]) {
        assert_eq!(blocks.len(), 2 * BLOCK_BYTES, "a segment header is two blocks");
        let (first, second) = blocks.split_at_mut(BLOCK_BYTES);
        self.encode_block(first);
        second.copy_from_slice(first);
    }

    fn encode_block(&self, block: &mut [u8]) {
        assert_eq!(self.version, FORMAT_VERSION, "only this version is written");
        block.fill(0);
        put(block, 0, SEGMENT_MAGIC);
        put(block, 8, FORMAT_VERSION.to_le_bytes());
        put(block, 10, self.wal.0.to_le_bytes());
        put(block, 16, self.number.0.to_le_bytes());
        put(block, 24, self.segment_bytes.to_le_bytes());
        put(block, 32, self.salt);
        if let Some(previous) = self.previous {
            put(block, 48, previous.number.0.to_le_bytes());
            put(block, 56, previous.end.to_le_bytes());
        }
        put(block, 64, self.durable_upto.0.to_le_bytes());
        put(block, 72, self.first.0.to_le_bytes());
        put(block, 80, BatchPlace::bytes(self.checkpoints[0]));
        put(block, 104, BatchPlace::bytes(self.checkpoints[1]));
        put(block, WRITER_AT, self.writer.bytes());
        let checksum = checksum_around(0, block, CHECKSUM_AT);
        put(block, CHECKSUM_AT, checksum.to_le_bytes());
    }

    /// Decodes one copy of the header.
    ///
    /// # Errors
    /// Returns a [`HeaderFault`] if the block is not a header that this version can read.
    pub fn decode(block: &[u8]) -> Result<SegmentHeader, HeaderFault> {
        if block.len() != BLOCK_BYTES || !block.starts_with(&SEGMENT_MAGIC) {
            return Err(HeaderFault::Invalid);
        }
        let mut fields = Fields::new(&block[SEGMENT_MAGIC.len()..]);
        let version = fields.u16().ok_or(HeaderFault::Invalid)?;
        let wal = fields.u16().map(WalId).ok_or(HeaderFault::Invalid)?;
        let checksum = fields.u32().ok_or(HeaderFault::Invalid)?;
        if checksum != checksum_around(0, block, CHECKSUM_AT) {
            return Err(HeaderFault::Invalid);
        }
        // Trust an unknown version only if the checksum is valid. The magic, the version and the checksum have the same
        // offsets in all versions.
        if !(FORMAT_VERSION_OLDEST..=FORMAT_VERSION).contains(&version) {
            let writer = block[WRITER_AT..].first_chunk().map_or_else(Writer::default, |b| Writer::from_bytes(*b));
            return Err(HeaderFault::UnknownVersion { version, writer });
        }
        let reserved_at = if version == 1 { RESERVED_AT_V1 } else { RESERVED_AT };
        let header = Self::decode_body(version, wal, &mut fields).filter(|_| is_zero(&block[reserved_at..]));
        header.ok_or(HeaderFault::Invalid)
    }

    fn decode_body(version: u16, wal: WalId, fields: &mut Fields<'_>) -> Option<SegmentHeader> {
        let number = SegmentNumber(fields.u64()?);
        let segment_bytes = fields.u64()?;
        let salt = fields.array()?;
        let previous_number = SegmentNumber(fields.u64()?);
        let previous_end = fields.u64()?;
        let durable_upto = BatchSeq(fields.u64()?);
        let previous = match (previous_number.0, previous_end) {
            (0, 0) => None,
            // An end offset without a previous segment is invalid.
            (0, _) => return None,
            _ => Some(PreviousSegment { number: previous_number, end: previous_end }),
        };
        let in_order = number > previous_number && durable_upto <= BatchSeq::MAX;
        let mut header = SegmentHeader {
            version,
            wal,
            number,
            segment_bytes,
            salt,
            previous,
            durable_upto,
            // In version 1 no segment was ever freed.
            first: SegmentNumber(1),
            checkpoints: [None; 2],
            writer: Writer::default(),
        };
        if version > 1 {
            header.first = SegmentNumber(fields.u64()?);
            header.checkpoints = [BatchPlace::read(fields)?, BatchPlace::read(fields)?];
            header.writer = Writer::read(fields)?;
        }
        (in_order && header.first.0 > 0 && header.first <= number).then_some(header)
    }

    /// Returns the seed for the checksums of this segment's batches.
    #[must_use]
    pub fn checksum_seed(&self) -> ChecksumSeed {
        ChecksumSeed { salt: crc32c(&self.salt), version: self.version }
    }
}

/// The seed for the checksums of a segment's batches. It includes the segment's salt. From version 2 on, it also includes
/// the batch's offset, so a batch is invalid at any other offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChecksumSeed {
    salt: u32,
    version: u16,
}

impl ChecksumSeed {
    /// Returns the seed for the batch that starts at byte `offset`.
    #[must_use]
    pub fn at(self, offset: u64) -> u32 {
        if self.version == 1 { self.salt } else { crc32c_append(self.salt, &offset.to_le_bytes()) }
    }

    /// Format version of the segment.
    #[must_use]
    pub const fn version(self) -> u16 {
        self.version
    }
}

/// Decodes a segment's header from its first two blocks. If both copies are valid, returns the copy with the higher
/// segment number.
///
/// # Errors
/// Returns a [`HeaderFault`] if neither copy is valid.
pub fn decode_header(blocks: &[u8]) -> Result<SegmentHeader, HeaderFault> {
    let (first, second) = blocks.split_at_checked(BLOCK_BYTES).ok_or(HeaderFault::Invalid)?;
    match (SegmentHeader::decode(first), SegmentHeader::decode(second)) {
        (Ok(a), Ok(b)) => Ok(if b.number > a.number { b } else { a }),
        (Ok(header), Err(_)) | (Err(_), Ok(header)) => Ok(header),
        (Err(HeaderFault::Invalid), Err(fault)) | (Err(fault), Err(_)) => Err(fault),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(number: u64) -> SegmentHeader {
        SegmentHeader {
            version: FORMAT_VERSION,
            wal: WalId(3),
            number: SegmentNumber(number),
            segment_bytes: 1 << 20,
            salt: [7; 16],
            previous: Some(PreviousSegment { number: SegmentNumber(4), end: 12288 }),
            durable_upto: BatchSeq(99),
            first: SegmentNumber(2),
            checkpoints: [
                Some(BatchPlace { segment: SegmentNumber(3), offset: 8192, sequence: BatchSeq(77) }),
                Some(BatchPlace { segment: SegmentNumber(2), offset: 12288, sequence: BatchSeq(44) }),
            ],
            writer: Writer::this(),
        }
    }

    #[test]
    fn either_header_copy_suffices_and_the_higher_number_wins() {
        let mut blocks = vec![0; 2 * BLOCK_BYTES];
        header(9).encode(&mut blocks);
        assert_eq!(decode_header(&blocks), Ok(header(9)));
        for copy in 0..2 {
            let mut damaged = blocks.clone();
            damaged[copy * BLOCK_BYTES + 70] ^= 1;
            assert_eq!(decode_header(&damaged), Ok(header(9)));
        }
        let mut newer = vec![0; 2 * BLOCK_BYTES];
        header(10).encode(&mut newer);
        blocks[BLOCK_BYTES..].copy_from_slice(&newer[BLOCK_BYTES..]);
        assert_eq!(decode_header(&blocks), Ok(header(10)));
        blocks[0] ^= 1;
        blocks[BLOCK_BYTES] ^= 1;
        assert_eq!(decode_header(&blocks), Err(HeaderFault::Invalid));
    }

    #[test]
    fn reserved_and_unused_fields_must_be_zero() {
        for (at, number) in [(RESERVED_AT - 1, 9), (RESERVED_AT, 9), (BLOCK_BYTES - 1, 9), (56, 4)] {
            let mut block = vec![0; BLOCK_BYTES];
            let previous = None;
            SegmentHeader { previous, ..header(number) }.encode_block(&mut block);
            assert!(SegmentHeader::decode(&block).is_ok());
            block[at] = 1;
            let checksum = checksum_around(0, &block, CHECKSUM_AT);
            put(&mut block, CHECKSUM_AT, checksum.to_le_bytes());
            assert_eq!(SegmentHeader::decode(&block), Err(HeaderFault::Invalid), "byte {at}");
        }
    }

    #[test]
    fn unknown_version_is_reported_with_its_writer() {
        let mut block = vec![0; BLOCK_BYTES];
        header(9).encode_block(&mut block);
        put(&mut block, 8, 3u16.to_le_bytes());
        assert_eq!(SegmentHeader::decode(&block), Err(HeaderFault::Invalid), "a damaged version proves nothing");
        let checksum = checksum_around(0, &block, CHECKSUM_AT);
        put(&mut block, CHECKSUM_AT, checksum.to_le_bytes());
        let expected = HeaderFault::UnknownVersion { version: 3, writer: Writer::this() };
        assert_eq!(SegmentHeader::decode(&block), Err(expected));
    }
}
