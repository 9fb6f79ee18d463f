//! Reads a log batch by batch, and determines which batches are missing and where the log ends.
//!
//! D is the highest sequence number that any valid batch or segment header proves durable. A missing batch at or below
//! D is corruption, and reading continues after it. The first missing batch above D is a torn write, and the log ends
//! there.

use super::chain::Link;
use super::replay::{BatchAt, Hole, Replay};
use super::{Damage, LogEnd, RecoveryStats};
use crate::format::BatchSeq;
use crate::format::batch::{self, BATCH_MAGIC, Batch, BatchFault, BatchHeader};
use crate::format::echo;
use crate::format::record::{RecordFault, decode_all, decode_one};
use crate::format::segment::{BatchPlace, ChecksumSeed};
use crate::io::{BLOCK_BYTES, Disk, FilePath, SegmentNumber};
use crate::wal::error::WalError;
use crate::wal::reader::SegmentReader;
use raftyard_raft::GroupId;

const BLOCK: u64 = BLOCK_BYTES as u64;
/// The number of bytes of a segment that are read at once. A larger batch is still read in full.
pub(crate) const WINDOW_BYTES: u64 = 1 << 20;

/// The state that is carried from one segment to the next.
#[derive(Default)]
pub(super) struct Walk {
    pub(super) replay: Replay,
    pub(super) stats: RecoveryStats,
    pub(super) end: Option<LogEnd>,
    pub(super) damage: Vec<Damage>,
    pub(super) holes: Vec<Hole>,
    /// Whether the last batch marks a clean shutdown.
    pub(super) clean: bool,
    pub(super) first_segment: SegmentNumber,
    /// Whether the next batch must contain the checksum of the previous batch.
    begun: bool,
    /// Whether the next batch may have any sequence number.
    any: bool,
    /// Whether to scan only for the end items of checkpoints instead of replaying records.
    searches: bool,
    checksum: u32,
    /// Valid batches after a gap. They are held back until it is known whether the missing batches were durable.
    waiting: Vec<WaitingBatch>,
    /// Where the first missing batch should start, and the version of that segment.
    broken: Option<(FilePath, u64, u16)>,
    /// Where the last kept batch ends, and the version of that segment.
    kept_end: Option<(FilePath, u64, u16)>,
    /// Whether a partly written batch was seen.
    torn: bool,
    /// The audit's findings, or `None` if this walk is not an audit.
    pub(super) audit: Option<Audit>,
}

/// The findings of an audit, which checks every record by its own checksum.
#[derive(Debug, Default)]
pub(crate) struct Audit {
    /// Records that fail their own checksum although their batch is intact. Each item has the file, the byte offset,
    /// the batch and the fault.
    pub(crate) records: Vec<(FilePath, u64, BatchSeq, RecordFault)>,
    /// The batches that directly follow a gap.
    pub(crate) after_gap: Vec<AfterGap>,
}

/// A batch that directly follows a gap.
#[derive(Debug)]
pub(crate) struct AfterGap {
    pub(crate) file: FilePath,
    /// The batch's byte offset in the file.
    pub(crate) offset: u64,
    pub(crate) sequence: BatchSeq,
    /// The groups that the previous batch touched, according to this batch's echoes.
    pub(crate) touched: Vec<GroupId>,
}

impl Audit {
    fn batch(&mut self, link: &Link, offset: u64, batch: &Batch<'_>, after_lost: bool) {
        let BatchHeader { sequence, record_count, .. } = batch.header;
        let (version, records) = (link.header.version, batch.records);
        let records_at = offset + batch.records_at as u64;
        // If the records cannot even be delimited, the caller reports that error.
        let _ = decode_all(version, records, record_count, |_, at, len| {
            if let Err(fault) = decode_one(version, &records[at..at + len]) {
                self.records.push((link.path, records_at + at as u64, sequence, fault));
            }
            Ok(())
        });
        if after_lost {
            let touched = echo::decode_all(batch.echo).into_iter().flatten().map(|echo| echo.group).collect();
            self.after_gap.push(AfterGap { file: link.path, offset, sequence, touched });
        }
    }
}

/// An intact batch that comes after missing batches.
struct WaitingBatch {
    link: Link,
    offset: u64,
    sequence: BatchSeq,
    bytes: Vec<u8>,
    broken: (FilePath, u64, u16),
}

impl Walk {
    /// Starts a replay at the batch `from`, or else at the first batch found. `whole` means that no segment has been
    /// freed, so the first batch must have sequence number 1.
    pub(super) fn new(from: Option<BatchPlace>, whole: bool) -> Walk {
        let mut walk = Walk { begun: from.is_none() && whole, ..Walk::default() };
        walk.stats.last = from.map_or(BatchSeq(0), |place| place.sequence.previous());
        walk.any = from.is_none() && !whole;
        walk
    }

    /// Starts a walk that only searches for the end items of checkpoints and for the log's first segment.
    pub(super) fn searching() -> Walk {
        Walk { any: true, searches: true, ..Walk::default() }
    }

    /// Checks every batch and record, and replays nothing.
    pub(super) fn auditing(whole: bool) -> Walk {
        Walk { audit: Some(Audit::default()), searches: true, ..Walk::new(None, whole) }
    }

    /// Reads the batches of one segment from offset `from` to `end`.
    pub(super) fn segment(&mut self, disk: &mut dyn Disk, link: &Link, end: u64, from: u64) -> Result<(), WalError> {
        let mut reader = SegmentReader::open(disk, link.path, WINDOW_BYTES)?;
        self.stats.segments += 1;
        self.first_segment = self.first_segment.max(link.header.first);
        let read = self.batches(disk, &mut reader, link, end, from);
        reader.close(disk)?;
        read
    }

    fn batches(
        &mut self,
        disk: &mut dyn Disk,
        reader: &mut SegmentReader,
        link: &Link,
        end: u64,
        mut offset: u64,
    ) -> Result<(), WalError> {
        let seed = link.header.checksum_seed();
        // If startup truncated the log, it fsynced the kept batches before it wrote this header.
        self.note_durable(link.header.durable_upto)?;
        while offset + BLOCK <= end {
            let (found, checked) = examine(disk, reader, seed, offset, end)?;
            self.stats.checked_bytes += checked;
            match found {
                Found::Intact(batch, bytes) => {
                    self.batch(link, offset, &batch, bytes)?;
                    offset += bytes.len() as u64;
                    continue;
                }
                Found::Malformed => {
                    let sequence = self.stats.last.next();
                    return Err(WalError::Malformed { file: link.path, offset, sequence, fault: RecordFault::Field });
                }
                Found::Torn => self.torn = true,
                Found::Nothing => {}
            }
            self.broken.get_or_insert((link.path, offset, link.header.version));
            offset += BLOCK;
        }
        Ok(())
    }

    fn batch(&mut self, link: &Link, offset: u64, batch: &Batch<'_>, bytes: &[u8]) -> Result<(), WalError> {
        let BatchHeader { sequence, durable_upto, previous_checksum, .. } = batch.header;
        if std::mem::take(&mut self.any) {
            if self.searches || sequence == BatchSeq(1) {
                self.stats.last = sequence.previous();
                self.lose_front();
            } else {
                // The log's oldest segments were freed, and the checkpoint that described their groups is lost. A group
                // without a later record is therefore unknown.
                self.lose((link.path, offset, link.header.version), sequence.previous(), false)?;
            }
        }
        let newest = self.waiting.last().map_or(self.stats.last, |waiting| waiting.sequence);
        let follows = sequence == self.stats.last.next() && self.waiting.is_empty();
        if sequence <= newest || (self.begun && follows && previous_checksum != self.checksum) {
            // A killed process wrote this batch. It is not part of the log, but its `durable_upto` is still valid
            // evidence.
            self.torn = true;
            return self.note_durable(durable_upto);
        }
        if follows {
            return self.keep(link, offset, batch);
        }
        let broken = self.broken.take().unwrap_or((link.path, offset, link.header.version));
        self.waiting.push(WaitingBatch { link: *link, offset, sequence, bytes: bytes.to_vec(), broken });
        self.note_durable(durable_upto)
    }

    /// Notes that a batch or header proves all batches up to `durable_upto` durable.
    fn note_durable(&mut self, durable_upto: BatchSeq) -> Result<(), WalError> {
        self.stats.durable_upto = self.stats.durable_upto.max(durable_upto);
        // If the missing batches were durable, the gap is corruption, and the batches after it are kept.
        while let Some(next) = self.waiting.first() {
            let follows = next.sequence == self.stats.last.next();
            if next.sequence.previous() > self.stats.durable_upto && !follows {
                return Ok(());
            }
            let WaitingBatch { link, offset, bytes, broken, sequence } = self.waiting.remove(0);
            let batch =
                batch::decode(&bytes, link.header.checksum_seed(), offset).expect("the batch was already verified");
            if !follows {
                self.lose(broken, sequence.previous(), !batch.header.after_loss)?;
            }
            self.keep(&link, offset, &batch)?;
        }
        Ok(())
    }

    /// Marks the batches from the next expected batch up to `last` as lost.
    fn lose(&mut self, broken: (FilePath, u64, u16), last: BatchSeq, echoed: bool) -> Result<(), WalError> {
        let first = self.stats.last.next();
        let (file, offset, version) = broken;
        if version == 1 && !self.searches {
            // Version 1 has no echoes, so the affected groups cannot be determined.
            return Err(WalError::Damaged { file, offset, sequence: first });
        }
        let hole = Hole { first, last, explained: first == last && echoed };
        self.note_hole(file, offset, hole);
        self.replay.interrupted(hole);
        self.stats.last = last;
        Ok(())
    }

    /// During an audit, reports a gap before the first batch found. The number of missing batches is unknown, but at
    /// least one is missing, because a segment always starts with a batch.
    fn lose_front(&mut self) {
        let Some((file, offset, _)) = self.broken.filter(|_| self.audit.is_some()) else { return };
        self.note_hole(file, offset, Hole { first: self.stats.last, last: self.stats.last, explained: false });
    }

    fn note_hole(&mut self, file: FilePath, offset: u64, hole: Hole) {
        let Hole { first, last, explained } = hole;
        self.holes.push(hole);
        self.damage.push(Damage { file, offset, first, last, explained });
    }

    fn keep(&mut self, link: &Link, offset: u64, batch: &Batch<'_>) -> Result<(), WalError> {
        let header = batch.header;
        let segment = u32::try_from(link.header.number.0).map_err(|_| WalError::Exhausted { wal: link.header.wal })?;
        let at = BatchAt { version: link.header.version, segment, offset };
        let sequence = header.sequence;
        let replayed = if self.searches { self.replay.examine(at, batch) } else { self.replay.batch(at, batch) };
        replayed.map_err(|fault| WalError::Malformed { file: link.path, offset, sequence, fault })?;
        if let Some(audit) = &mut self.audit {
            let after_lost = self.holes.last().is_some_and(|hole| hole.last.next() == sequence);
            audit.batch(link, offset, batch, after_lost);
        }
        let bytes = (batch.records_at + batch.records.len()).next_multiple_of(BLOCK_BYTES) as u64;
        self.begun = true;
        self.broken = None;
        self.stats.batches += 1;
        self.stats.records += u64::from(header.record_count);
        self.stats.bytes += bytes;
        self.stats.last = sequence;
        self.stats.durable_upto = self.stats.durable_upto.max(header.durable_upto);
        self.first_segment = self.first_segment.max(header.first_segment);
        self.checksum = header.checksum;
        self.clean = header.clean;
        self.torn = false;
        let end = offset + bytes;
        self.kept_end = Some((link.path, end, link.header.version));
        // Losing one batch without records is harmless. Failed startups could leave several opening batches in a row.
        let sealed = !header.opening && header.record_count == 0 && header.durable_upto.next() == sequence;
        self.end = Some(LogEnd {
            segment: link.header.number,
            offset: end,
            sequence,
            checksum: header.checksum,
            lost: false,
            oldest_unproven: (!sealed).then(|| header.durable_upto.next()),
        });
        Ok(())
    }

    /// Finishes the walk at the end of the log. Missing batches at the end are marked as lost if they were durable.
    pub(super) fn finish(&mut self) -> Result<(), WalError> {
        self.torn |= !self.waiting.is_empty();
        let broken = self.waiting.first().map(|waiting| waiting.broken).or(self.broken);
        self.waiting.clear();
        let Some(end) = &mut self.end else { return Ok(()) };
        self.stats.tear = broken.filter(|_| self.torn).map(|(file, offset, _)| (file, offset));
        self.clean &= !self.torn;
        let durable = self.stats.durable_upto;
        if self.stats.last < durable {
            (end.sequence, end.lost) = (durable, true);
            self.clean = false;
            let broken = broken.or(self.kept_end).expect("the log has an end");
            self.lose(broken, durable, false)?;
        }
        Ok(())
    }
}

/// The data found at the start of a block.
pub(crate) enum Found<'a> {
    Nothing,
    /// A valid batch header whose batch is incomplete or corrupt.
    Torn,
    Intact(Batch<'a>, &'a [u8]),
    /// A batch with a valid checksum but with contents that no version writes.
    Malformed,
}

/// Examines the block at `offset` in a segment whose batches end at `end`. Also returns the number of bytes that were
/// checksummed.
pub(crate) fn examine<'a>(
    disk: &mut dyn Disk,
    reader: &'a mut SegmentReader,
    seed: ChecksumSeed,
    offset: u64,
    end: u64,
) -> Result<(Found<'a>, u64), WalError> {
    let block = reader.bytes(disk, offset, BLOCK)?;
    if !block.starts_with(&BATCH_MAGIC) {
        return Ok((Found::Nothing, 0));
    }
    // Check the claimed length against the end of the segment before reading that many bytes.
    let claimed = batch::claimed_bytes(block, seed, offset).filter(|claimed| *claimed <= end - offset);
    let Some(claimed) = claimed else { return Ok((Found::Nothing, 0)) };
    let bytes = reader.bytes(disk, offset, claimed)?;
    let found = match batch::decode(bytes, seed, offset) {
        Ok(batch) => Found::Intact(batch, bytes),
        Err(BatchFault::Invalid) => Found::Torn,
        Err(BatchFault::Malformed) => Found::Malformed,
    };
    Ok((found, claimed))
}
