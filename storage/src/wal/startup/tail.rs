//! Writes the last batches of a recovered log again, because an fsync cannot prove that they are durable.
//!
//! After a failed fsync, a cache may keep returning data that will never reach the medium, and a later fsync of the
//! same file succeeds without writing that data. The failure may have occurred in any earlier process and leaves no
//! trace. A batch is therefore trusted only if a later batch names it as durable, or if this process has written it.
//!
//! This is the only code that writes to a file of an earlier process. It writes exactly the bytes that it has read and
//! verified, at the same offsets, and no later process reuses the file. The order of this write and a late write of a
//! killed process therefore does not matter. The caller has already made the header of the new segment durable, which
//! names these batches as durable. If a power failure during the write corrupts a block, the next recovery reports a
//! loss and does not mistake it for a torn write.

use crate::aligned::AlignedBuf;
use crate::format::BatchSeq;
use crate::format::segment::BATCHES_OFFSET;
use crate::io::{BLOCK_BYTES, Disk, FileId, FileName, FilePath, IoError, IoOp, WriteMode};
use crate::wal::config::WalConfig;
use crate::wal::error::{Place, WalError, is_out_of_space};
use crate::wal::reader::{EIO, SegmentReader, execute, open_file};
use crate::wal::recovery::{Found, Link, Reading, examine, read_header};

/// The batches at the end of a log that no later batch proves durable.
#[derive(Default)]
pub(super) struct Tail {
    batches: Vec<Unproven>,
}

struct Unproven {
    sequence: BatchSeq,
    path: FilePath,
    offset: u64,
    bytes: Vec<u8>,
}

impl Tail {
    /// Reads the batches again. Fails if a batch that recovery has kept can no longer be read, because the cache has
    /// dropped it. The next startup then finds an ordinary torn write.
    pub(super) fn read(disk: &mut dyn Disk, config: &WalConfig, reading: &Reading) -> Result<Tail, WalError> {
        let mut tail = Tail::default();
        let Some(end) = reading.end.filter(|_| config.mode != WriteMode::Volatile) else { return Ok(tail) };
        let Some(oldest) = end.oldest_unproven else { return Ok(tail) };
        // Only a log that ran without fsync can have more unproven batches, and such a log promises no durability.
        let oldest = oldest.max(BatchSeq(end.sequence.0.saturating_sub(WalConfig::DEPTH_MAX as u64)));
        let exists = |number| reading.files.iter().any(|(name, _)| *name == FileName::Segment(number));
        let mut next = Some((end.segment, end.offset));
        while let Some((number, limit)) = next {
            let link = read_header(disk, config.wal, number)?;
            let mut reader = SegmentReader::open(disk, link.path, BLOCK_BYTES as u64)?;
            let reached = tail.read_backwards(disk, &mut reader, &link, link.end(limit), oldest);
            reader.close(disk)?;
            let previous = link.header.previous.filter(|p| p.number >= reading.first && exists(p.number));
            next = if reached? { None } else { previous.map(|previous| (previous.number, previous.end)) };
        }
        let replayed_from = reading.recovered.stats.checkpoint.map_or(oldest, |place| place.sequence.max(oldest));
        let is_lost = |sequence| reading.recovered.damage.iter().any(|run| (run.first..=run.last).contains(&sequence));
        let is_found = |sequence| tail.batches.iter().any(|batch| batch.sequence == sequence);
        if (replayed_from.0..=end.sequence.0).map(BatchSeq).all(|sequence| is_found(sequence) || is_lost(sequence)) {
            return Ok(tail);
        }
        let place = Place::File(FilePath::segment(config.wal, end.segment));
        Err(WalError::Io { place, error: IoError { operation: "read", errno: EIO } })
    }

    /// Writes the batches durably.
    pub(super) fn rewrite(&self, disk: &mut dyn Disk) -> Result<(), WalError> {
        for batch in &self.batches {
            let place = Place::File(batch.path);
            let (file, _) = open_file(disk, batch.path)?;
            let written = match write(disk, file, batch.offset, &batch.bytes) {
                // A copy-on-write filesystem needs free space for an overwrite. It needs less for one block at a time.
                Err(error) if is_out_of_space(error) => (batch.offset..)
                    .step_by(BLOCK_BYTES)
                    .zip(batch.bytes.chunks(BLOCK_BYTES))
                    .try_for_each(|(offset, block)| write(disk, file, offset, block)),
                written => written,
            };
            written.map_err(|error| WalError::Io { place, error })?;
            execute(disk, place, IoOp::Close(file))?;
        }
        Ok(())
    }

    /// Collects the batches of one segment, going backwards from `end`. Returns whether it reached the batch `oldest`.
    fn read_backwards(
        &mut self,
        disk: &mut dyn Disk,
        reader: &mut SegmentReader,
        link: &Link,
        end: u64,
        oldest: BatchSeq,
    ) -> Result<bool, WalError> {
        let block = BLOCK_BYTES as u64;
        for offset in (BATCHES_OFFSET / block..end / block).rev().map(|number| number * block) {
            let (Found::Intact(batch, bytes), _) = examine(disk, reader, link.header.checksum_seed(), offset, end)?
            else {
                continue;
            };
            let sequence = batch.header.sequence;
            if sequence >= oldest {
                self.batches.push(Unproven { sequence, path: link.path, offset, bytes: bytes.to_vec() });
            }
            if sequence <= oldest {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn write(disk: &mut dyn Disk, file: FileId, offset: u64, bytes: &[u8]) -> Result<(), IoError> {
    let mut buffer = AlignedBuf::new();
    buffer.extend_from_slice(bytes);
    disk.execute(IoOp::Write { file, offset, buffer, mode: WriteMode::Dsync }).map(drop)
}
