//! Scans one segment: reads its batches in order and passes their records to a [`Relocation`].
//!
//! Data must never be rewritten unless a checksum has verified it, and must never be treated as lost after a single failed
//! read.

use super::relocation::Relocation;
use crate::aligned::AlignedBuf;
use crate::format::record::{EntriesIn, GroupRecord, Record, decode_all, decode_any};
use crate::format::segment::{BATCHES_OFFSET, ChecksumSeed, decode_header};
use crate::format::{BatchSeq, batch};
use crate::io::{BLOCK_BYTES, IoError};
use crate::wal::config::WalConfig;
use crate::wal::files::Span;
use crate::wal::index::{Location, Run};
use crate::wal::reader::is_medium_error;

/// The number of bytes of a segment that are held in memory. A larger window allows more records to be merged. A batch
/// that exceeds the window is held in full. The window is read in chunks, because one large read would delay the next
/// batch.
///
/// A saturated disk may complete only one read per batch. If the log writes large batches, the chunks and the window therefore
/// grow to the number of bytes that must be scanned per batch.
const WINDOW_BYTES: u64 = 4 << 20;
const BLOCK: u64 = BLOCK_BYTES as u64;
/// Unreadable data counts as lost after this many attempts. Between two attempts, a batch must have become durable,
/// which shows that the disk is working.
const READ_ERRORS_MAX: u32 = 8;

/// A segment that is being rewritten.
#[derive(Debug)]
pub(super) struct Rewrite {
    segment: u32,
    bytes: u64,
    seed: Option<ChecksumSeed>,
    /// Where the next batch starts.
    at: u64,
    window_offset: u64,
    /// The offset at which the window will end once it is read. `wanted` is the minimum number of bytes that it must
    /// have.
    window_end: u64,
    wanted: u64,
    /// The number of bytes that must be scanned per batch, as a multiple of the block size.
    pace_bytes: u64,
    /// The length of the chunk that is being read.
    chunk_len: u64,
    window: AlignedBuf,
    /// Whether a read is in flight.
    reading: bool,
    /// A read failed somewhere before this offset. Up to this offset, only the necessary blocks are read, so that a bad
    /// sector does not affect other batches.
    blockwise_upto: u64,
    /// The number of records of the batch at `at` that have been processed.
    records_done: usize,
    /// The number of failed reads at `at`. `failed_at` is the last stable batch at the time of the latest failure.
    read_errors: u32,
    failed_at: Option<BatchSeq>,
    /// Whether this is the second pass, because the first pass did not find all live records.
    second: bool,
}

/// The result of [`Rewrite::step`].
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// This many bytes of batches were processed.
    Scanned(u64),
    /// These bytes must be read first.
    Read(Span),
    /// The active batch has no space, or a failed read cannot be retried yet.
    Wait,
}

impl Rewrite {
    pub(super) fn new(segment: u32, bytes: u64) -> Rewrite {
        Rewrite {
            segment,
            bytes,
            seed: None,
            at: 0,
            window_offset: 0,
            window_end: 0,
            wanted: 0,
            pace_bytes: 0,
            chunk_len: 0,
            window: AlignedBuf::new(),
            reading: false,
            blockwise_upto: 0,
            records_done: 0,
            read_errors: 0,
            failed_at: None,
            second: false,
        }
    }

    /// Starts the second pass over the same segment.
    pub(super) fn second(&self) -> Rewrite {
        Rewrite { second: true, ..Rewrite::new(self.segment, self.bytes) }
    }

    pub(super) fn is_second(&self) -> bool {
        self.second
    }

    pub(super) fn segment(&self) -> u32 {
        self.segment
    }

    /// Returns whether more of the segment remains and no read is in flight.
    pub(super) fn can_continue(&self) -> bool {
        !self.reading && self.at < self.bytes
    }

    /// Whether the segment was read to its end.
    pub(super) fn is_finished(&self) -> bool {
        !self.reading && self.at >= self.bytes
    }

    /// Skips the rest of the segment, because it no longer has live records.
    pub(super) fn skip_rest(&mut self) {
        self.at = self.bytes;
    }

    /// Allows a failed read to be retried immediately.
    pub(super) fn retry(&mut self) {
        self.failed_at = None;
    }

    fn bytes_at(&self, offset: u64, len: u64) -> Option<&[u8]> {
        let at = usize::try_from(offset.checked_sub(self.window_offset)?).ok()?;
        self.window.get(at..at.checked_add(usize::try_from(len).ok()?)?)
    }

    /// Returns the entries of a run, if their record is in the window and matches the index.
    pub(super) fn entries_of(&self, run: &Run, whose: &GroupRecord<'_>) -> Option<EntriesIn<'_>> {
        let Location { segment, offset, len } = run.location;
        let bytes = (segment == self.segment).then(|| self.bytes_at(offset.into(), len.into())).flatten()?;
        let (Record::Group(record) | Record::Relocated(record)) = decode_any(bytes).ok()? else { return None };
        let is = (record.group, record.replica) == (whose.group, whose.replica) && !record.entries.is_empty();
        let holds = is && record.entries.first() <= run.first && record.entries.last() >= run.last();
        holds.then_some(record.entries)
    }

    /// Rewrites the next batch of the segment, or some of its records. The scan should advance by `pace_bytes` per written batch.
    pub(super) fn step(
        &mut self,
        relocation: &mut Relocation<'_, '_>,
        stable: BatchSeq,
        pace_bytes: u64,
        config: &WalConfig,
    ) -> Step {
        self.pace_bytes = pace_bytes.next_multiple_of(BLOCK);
        if self.failed_at.is_some_and(|refused| stable <= refused) {
            return Step::Wait;
        }
        let Some(header) = self.bytes_at(self.at, BLOCK) else {
            return Step::Read(self.start_window(BLOCK, config));
        };
        let Some(seed) = self.seed else {
            // Either copy of the header is sufficient. If both are corrupt, no batch can be verified, and all live
            // records in the segment are lost.
            let blocks = [header, &[0; BLOCK_BYTES]].concat();
            let known = decode_header(&blocks).ok().filter(|known| known.number.0 == u64::from(self.segment));
            self.seed = known.map(|known| known.checksum_seed());
            self.at = match self.seed {
                Some(_) => BATCHES_OFFSET,
                None if self.at == 0 => BLOCK,
                None => self.bytes,
            };
            return Step::Scanned(0);
        };
        let claimed = batch::claimed_bytes(header, seed, self.at).filter(|bytes| *bytes <= self.bytes - self.at);
        let Some(claimed) = claimed else {
            return self.pass(BLOCK);
        };
        let Some(bytes) = self.bytes_at(self.at, claimed) else {
            return Step::Read(self.start_window(claimed, config));
        };
        let Ok(found) = batch::decode(bytes, seed, self.at) else {
            return self.pass(BLOCK);
        };
        let records_at = self.at + found.records_at as u64;
        let (mut seen, mut done) = (0, self.records_done);
        let read = decode_all(seed.version(), found.records, found.header.record_count, |record, at, len| {
            if seen == done && relocation.has_space() {
                let short = |value: u64| u32::try_from(value).expect("a segment fits 32 bits");
                let location =
                    Location { segment: self.segment, offset: short(records_at + at as u64), len: short(len as u64) };
                done += usize::from(relocation.relocate(self, location, &record));
            }
            seen += 1;
            Ok(())
        });
        self.records_done = done;
        if read.is_ok() && done < seen {
            return Step::Wait;
        }
        self.pass(claimed)
    }

    /// Moves past `bytes` bytes of the segment.
    fn pass(&mut self, bytes: u64) -> Step {
        self.at += bytes;
        (self.records_done, self.read_errors) = (0, 0);
        Step::Scanned(bytes)
    }

    /// Starts a new window of at least `bytes` bytes at the current offset. Returns its first chunk.
    fn start_window(&mut self, bytes: u64, config: &WalConfig) -> Span {
        let usual = WINDOW_BYTES.max(self.pace_bytes);
        let len = if self.at < self.blockwise_upto { bytes } else { bytes.max(usual) }.min(self.bytes - self.at);
        self.window.clear();
        (self.window_offset, self.window_end, self.wanted) = (self.at, self.at + len, bytes);
        self.next_chunk(config)
    }

    /// Returns the next chunk of the window, which the caller must read.
    fn next_chunk(&mut self, config: &WalConfig) -> Span {
        let offset = self.window_offset + self.window.len() as u64;
        self.chunk_len = config.zero_chunk_bytes.max(self.pace_bytes).min(self.window_end - offset);
        self.reading = true;
        Span { segment: self.segment, offset, len: self.chunk_len }
    }

    pub(super) fn cancel_read(&mut self) {
        self.reading = false;
    }

    /// Handles the result of reading a chunk. Returns the next chunk if the window is incomplete.
    ///
    /// The next chunk follows the current `pace_bytes`, because the load may have risen since the window was started.
    pub(super) fn handle_read(
        &mut self,
        result: Result<AlignedBuf, IoError>,
        stable: BatchSeq,
        pace_bytes: u64,
        config: &WalConfig,
    ) -> Option<Span> {
        self.reading = false;
        self.pace_bytes = self.pace_bytes.max(pace_bytes.next_multiple_of(BLOCK));

        match result {
            Ok(chunk) => {
                self.window.extend_from_slice(&chunk);
                let have = self.window.len() as u64;
                if chunk.len() as u64 == self.chunk_len && self.window_offset + have < self.window_end {
                    return Some(self.next_chunk(config));
                }
                if have < self.wanted {
                    // The file ends in the middle of the data that looked like a batch.
                    self.at += BLOCK;
                }
            }
            Err(error) => self.handle_read_error(error, stable),
        }
        None
    }

    fn handle_read_error(&mut self, error: IoError, stable: BatchSeq) {
        if self.window.len() as u64 >= self.wanted {
            // The bytes that were already read are sufficient. The rest is read again when it is needed.
            return;
        }
        if self.at >= self.blockwise_upto {
            self.blockwise_upto = self.window_end;
            return;
        }
        self.read_errors += u32::from(is_medium_error(&error));
        if self.read_errors < READ_ERRORS_MAX {
            self.failed_at = Some(stable);
            return;
        }
        // The live records of this batch are lost. Their replicas will be restricted, and will get the entries back
        // from their leaders.
        tracing::error!(segment = self.segment, offset = self.at, %error, "cannot read part of an old segment; if that part held records that were still needed, this node has lost them");
        (self.at, self.read_errors) = (self.at + BLOCK, 0);
    }
}
