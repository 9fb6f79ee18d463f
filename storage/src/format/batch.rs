//! A batch consists of a 64-byte header, an echo section that summarizes the previous batch, the records, and zero
//! padding up to the next block. A single write makes it durable.

use super::field::{Fields, checksum_around, is_zero, put};
use super::record::append_signed;
use super::segment::ChecksumSeed;
use super::{BatchSeq, FORMAT_VERSION};
use crate::io::{BLOCK_BYTES, SegmentNumber};
use crc32c::crc32c_append;
use std::ops::Range;

/// The magic number at the start of a batch.
pub const BATCH_MAGIC: [u8; 4] = *b"RYBT";
/// The size of a batch header, in bytes. The header is followed by the echo section, which repeats the state of the groups
/// in the previous batch.
pub const BATCH_HEADER_BYTES: usize = 64;
const CHECKSUM_AT: usize = 28;
const HEADER_CHECKSUM_AT: usize = 44;
const FLAG_OPENING: u16 = 1;
const FLAG_CLEAN: u16 = 2;
const FLAG_AFTER_LOSS: u16 = 4;

const _: () = assert!(BATCH_HEADER_BYTES < BLOCK_BYTES, "one block always holds the header");

/// The header of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchHeader {
    /// Whether this is the first batch after a startup.
    pub opening: bool,
    /// Whether this is the last batch of a clean shutdown.
    pub clean: bool,
    /// Whether the previous batch had been lost when this batch was written. If so, the echo section is empty.
    pub after_loss: bool,
    /// The batch's sequence number.
    pub sequence: BatchSeq,
    /// Every batch up to this sequence number was durable when this batch was submitted.
    pub durable_upto: BatchSeq,
    /// The checksum of the previous batch, or 0 for the first batch of a log.
    pub previous_checksum: u32,
    /// The checksum of the whole padded batch. It is computed with this field set to zero, and is seeded with the segment's
    /// salt. The header also has a separate checksum, which only the encoder and decoder see.
    pub checksum: u32,
    /// The size of the echo section, which follows the header, in bytes.
    pub echo_len: u32,
    /// The size of the records, which follow the echo section, in bytes.
    pub records_len: u32,
    /// The number of records.
    pub record_count: u32,
    /// The first segment of the log. Older segments have been freed. Zero in version 1, which never frees segments.
    pub first_segment: SegmentNumber,
}

/// A batch with a valid checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Batch<'a> {
    /// The batch header.
    pub header: BatchHeader,
    /// The echo section.
    pub echo: &'a [u8],
    /// The records.
    pub records: &'a [u8],
    /// The byte offset of the records within the batch.
    pub records_at: usize,
}

/// The reason why bytes are not a valid batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchFault {
    /// The bytes are unwritten, torn or corrupt, or were written for another offset or segment.
    Invalid,
    /// The checksum matches, but a field has a value that no version writes.
    Malformed,
}

/// Writes the header of a batch that will be stored at `offset`, and returns the batch's checksum. The buffer must
/// contain [`BATCH_HEADER_BYTES`] of space for the header, the echo section, the records, and zero padding up to a
/// block boundary.
pub fn seal(batch: &mut [u8], header: BatchHeader, seed: ChecksumSeed, offset: u64) -> u32 {
    seal_with_records(batch, header, seed, offset, &[])
}

/// Like [`seal`], but does not read the bodies of the records at `signed`, which must be in ascending order. Their share
/// of the batch's checksum is derived from their own checksums.
pub(crate) fn seal_with_records(
    batch: &mut [u8],
    header: BatchHeader,
    seed: ChecksumSeed,
    offset: u64,
    signed: &[Range<usize>],
) -> u32 {
    assert_eq!(seed.version(), FORMAT_VERSION, "only this version is written");
    let seed = seed.at(offset);
    assert!(batch.len().is_multiple_of(BLOCK_BYTES), "a batch is padded to blocks");
    assert_eq!(header.padded_bytes(), batch.len() as u64, "the lengths must match the size of the batch");
    batch[..BATCH_HEADER_BYTES].fill(0);
    put(batch, 0, BATCH_MAGIC);
    put(batch, 4, FORMAT_VERSION.to_le_bytes());
    let opening = if header.opening { FLAG_OPENING } else { 0 };
    let clean = if header.clean { FLAG_CLEAN } else { 0 };
    let after_loss = if header.after_loss { FLAG_AFTER_LOSS } else { 0 };
    put(batch, 6, (opening | clean | after_loss).to_le_bytes());
    put(batch, 8, header.sequence.0.to_le_bytes());
    put(batch, 16, header.durable_upto.0.to_le_bytes());
    put(batch, 24, header.previous_checksum.to_le_bytes());
    put(batch, 32, header.echo_len.to_le_bytes());
    put(batch, 36, header.records_len.to_le_bytes());
    put(batch, 40, header.record_count.to_le_bytes());
    put(batch, 48, header.first_segment.0.to_le_bytes());
    let header_checksum = header_checksum(seed, batch);
    put(batch, HEADER_CHECKSUM_AT, header_checksum.to_le_bytes());
    let (mut checksum, mut done) = (seed, 0);
    for record in signed {
        checksum = append_signed(crc32c_append(checksum, &batch[done..record.start]), &batch[record.clone()]);
        done = record.end;
    }
    let checksum = crc32c_append(checksum, &batch[done..]);
    put(batch, CHECKSUM_AT, checksum.to_le_bytes());
    checksum
}

/// Returns the padded size of a batch according to its header. `block` is the batch's first block, and `offset` is its
/// offset in the segment. Returns `None` if the block does not start a batch of the segment with this checksum seed.
///
/// Only the header's checksum is verified, so a payload that resembles a header is rejected cheaply. The caller must
/// check the returned size against a limit before reading that many bytes.
#[must_use]
pub fn claimed_bytes(block: &[u8], seed: ChecksumSeed, offset: u64) -> Option<u64> {
    raw(block, seed.at(offset)).map(|(_, _, header)| header.padded_bytes())
}

/// Verifies and decodes a batch.
///
/// # Errors
/// Returns a [`BatchFault`] unless `batch` is exactly one intact batch that was written at `offset` in the segment with
/// this checksum seed.
pub fn decode(batch: &[u8], seed: ChecksumSeed, offset: u64) -> Result<Batch<'_>, BatchFault> {
    let at = seed.at(offset);
    let (version, flags, header) = raw(batch, at).ok_or(BatchFault::Invalid)?;
    let is_valid = header.checksum == checksum_around(at, batch, CHECKSUM_AT);
    if header.padded_bytes() != batch.len() as u64 || !is_valid {
        return Err(BatchFault::Invalid);
    }
    let (flags_known, reserved_at) =
        if version == 1 { (FLAG_OPENING, 48) } else { (FLAG_OPENING | FLAG_CLEAN | FLAG_AFTER_LOSS, 56) };
    let reserved = &batch[reserved_at..BATCH_HEADER_BYTES];
    let records_at = BATCH_HEADER_BYTES + header.echo_len as usize;
    let records_end = records_at + header.records_len as usize;
    let padding = &batch[records_end..];
    // A sequence number above the maximum cannot have been reached by counting, and would leave no numbers for later
    // batches.
    let numbers_hold = header.sequence > header.durable_upto && header.sequence <= BatchSeq::MAX;
    let known = version == seed.version() && flags & !flags_known == 0;
    if !known || !is_zero(reserved) || !is_zero(padding) || !numbers_hold {
        return Err(BatchFault::Malformed);
    }
    let (echo, records) = (&batch[BATCH_HEADER_BYTES..records_at], &batch[records_at..records_end]);
    Ok(Batch { header, echo, records, records_at })
}

/// Returns the version, flags and fields of a header, if the header checksum is valid.
fn raw(block: &[u8], seed: u32) -> Option<(u16, u16, BatchHeader)> {
    let mut fields = Fields::new(block.get(..BATCH_HEADER_BYTES)?.strip_prefix(&BATCH_MAGIC)?);
    let version = fields.u16()?;
    let flags = fields.u16()?;
    let header = BatchHeader {
        opening: flags & FLAG_OPENING != 0,
        clean: flags & FLAG_CLEAN != 0,
        after_loss: flags & FLAG_AFTER_LOSS != 0,
        sequence: BatchSeq(fields.u64()?),
        durable_upto: BatchSeq(fields.u64()?),
        previous_checksum: fields.u32()?,
        checksum: fields.u32()?,
        echo_len: fields.u32()?,
        records_len: fields.u32()?,
        record_count: fields.u32()?,
        first_segment: SegmentNumber(0),
    };
    let holds = fields.u32()? == header_checksum(seed, block);
    let first_segment = SegmentNumber(if version == 1 { 0 } else { fields.u64()? });
    holds.then_some((version, flags, BatchHeader { first_segment, ..header }))
}

/// Returns the CRC32C of the header in `block`, seeded with `seed` and with both checksum fields set to zero.
fn header_checksum(seed: u32, block: &[u8]) -> u32 {
    let mut header = [0; BATCH_HEADER_BYTES];
    header.copy_from_slice(&block[..BATCH_HEADER_BYTES]);
    put(&mut header, CHECKSUM_AT, [0; 4]);
    put(&mut header, HEADER_CHECKSUM_AT, [0; 4]);
    crc32c_append(seed, &header)
}

impl BatchHeader {
    fn padded_bytes(&self) -> u64 {
        let bytes = BATCH_HEADER_BYTES as u64 + u64::from(self.echo_len) + u64::from(self.records_len);
        bytes.next_multiple_of(BLOCK_BYTES as u64)
    }
}
