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

use super::config::WalConfig;
use super::error::{Place, WalError, is_no_room};
use super::reader::SegmentReader;
use super::recovery::{Found, Link, Reading, look, read_header};
use crate::aligned::AlignedBuf;
use crate::format::BatchSeq;
use crate::format::segment::BATCHES_OFFSET;
use crate::io::{BLOCK_BYTES, Disk, FileName, IoOp, WriteMode};
use std::ops::ControlFlow;

/// Durably rewrites the batches at the end of the log that no later batch proves durable.
pub(super) fn rewrite_unproven(disk: &mut dyn Disk, config: &WalConfig, reading: &Reading) -> Result<(), WalError> {
    let Some(end) = reading.end.filter(|_| config.mode != WriteMode::Volatile) else { return Ok(()) };
    let Some(oldest) = end.oldest_unproven else { return Ok(()) };
    // Only a log that ran without fsync can have more unproven batches, and such a log promises no durability.
    let oldest = oldest.max(BatchSeq(end.sequence.0.saturating_sub(WalConfig::DEPTH_MAX as u64)));
    let (mut number, mut limit) = (end.segment, end.offset);
    loop {
        let link = read_header(disk, config.wal, number)?;
        let mut reader = SegmentReader::open(disk, link.path, BLOCK_BYTES as u64)?;
        let flow = rewrite_in_segment(disk, &mut reader, &link, link.end(limit), oldest);
        reader.close(disk)?;
        let exists = |number| reading.files.iter().any(|(name, _)| *name == FileName::Segment(number));
        let previous = link.header.previous.filter(|p| p.number >= reading.first && exists(p.number));
        match (flow?, previous) {
            (ControlFlow::Continue(()), Some(previous)) => (number, limit) = (previous.number, previous.end),
            _ => return Ok(()),
        }
    }
}

/// Rewrites the batches of one segment, going backwards from `end`. Breaks when it has reached the batch `oldest`.
fn rewrite_in_segment(
    disk: &mut dyn Disk,
    reader: &mut SegmentReader,
    link: &Link,
    end: u64,
    oldest: BatchSeq,
) -> Result<ControlFlow<()>, WalError> {
    let (file, block) = (reader.file(), BLOCK_BYTES as u64);
    for offset in (BATCHES_OFFSET / block..end / block).rev().map(|number| number * block) {
        let (Found::Whole(batch, bytes), _) = look(disk, reader, link.header.checksum_seed(), offset, end)? else {
            continue;
        };
        let sequence = batch.header.sequence;
        if sequence >= oldest {
            let mut buffer = AlignedBuf::new();
            buffer.extend_from_slice(bytes);
            match disk.execute(IoOp::Write { file, offset, buffer, mode: WriteMode::Dsync }) {
                Ok(_) => {}
                // A full copy-on-write filesystem rejects overwrites. The node must still start, to free space.
                Err(error) if is_no_room(error) => {
                    tracing::warn!(file = %link.path, offset, "the disk is too full to rewrite the end of the log");
                }
                Err(error) => return Err(WalError::Io { place: Place::File(link.path), error }),
            }
        }
        if sequence <= oldest {
            return Ok(ControlFlow::Break(()));
        }
    }
    Ok(ControlFlow::Continue(()))
}
