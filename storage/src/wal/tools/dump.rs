//! Dumps batches and records, in the order of the log.

use super::survey::survey;
use crate::format::BatchSeq;
use crate::format::batch::{Batch, BatchHeader};
use crate::format::echo::{self, Echo};
use crate::format::record::{Record, RecordFault, decode_all};
use crate::format::segment::{BATCHES_OFFSET, BatchPlace, SegmentHeader};
use crate::io::{BLOCK_BYTES, Disk, FilePath, SegmentNumber, WalId};
use crate::wal::error::WalError;
use crate::wal::reader::SegmentReader;
use crate::wal::recovery::{Found, Link, WINDOW_BYTES, examine, read_header};
use std::ops::ControlFlow;

/// Selects what is dumped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DumpFilter {
    /// Dump only this segment, even if it is no longer part of the log. With `None`, dump all segments of the log.
    pub segment: Option<SegmentNumber>,
    /// Dump only batches with this sequence number or a higher one.
    pub from: BatchSeq,
}

/// One item of a dump. Items are produced in log order.
#[derive(Debug)]
pub enum Dumped<'a> {
    /// The start of a segment.
    Segment {
        /// The segment's file.
        file: FilePath,
        /// The segment's header.
        header: &'a SegmentHeader,
    },
    /// The start of a batch.
    Batch {
        /// The batch's location.
        place: BatchPlace,
        /// The batch's header.
        header: &'a BatchHeader,
        /// The batch's length in bytes, including padding.
        bytes: u64,
    },
    /// One of the batch's echoes. An echo repeats the state of a group that the previous batch changed.
    Echo(Echo),
    /// A record of the batch.
    Record {
        /// The record's byte offset within the segment.
        offset: u64,
        /// The record's length in bytes.
        len: u64,
        /// The record.
        record: &'a Record<'a>,
    },
    /// The records or echoes of the batch are invalid from here on.
    Malformed(RecordFault),
    /// Blocks between two batches that contain no intact batch.
    Gap {
        /// The gap's byte offset.
        offset: u64,
        /// The gap's length in bytes.
        bytes: u64,
    },
    /// A segment of the log cannot be read.
    Unreadable(&'a WalError),
}

/// Calls `each` for every item in a log, until `each` returns `Break`. This call blocks, and holds one batch in memory
/// at a time.
///
/// # Errors
/// Fails if the directory, or the segment selected by the filter, cannot be read.
pub fn dump(
    disk: &mut dyn Disk,
    wal: WalId,
    filter: DumpFilter,
    each: &mut dyn FnMut(Dumped<'_>) -> ControlFlow<()>,
) -> Result<(), WalError> {
    if let Some(number) = filter.segment {
        let link = read_header(disk, wal, number)?;
        let end = link.header.segment_bytes;
        return segment(disk, &link, end, filter.from, each).map(drop);
    }
    for file in survey(disk, wal, None, None)? {
        let continues = match (&file.link, &file.trouble) {
            (Some(link), _) if file.counts() => match segment(disk, link, file.end(), filter.from, each) {
                Ok(continues) => continues,
                Err(error) => each(Dumped::Unreadable(&error)),
            },
            (_, Some(trouble)) => each(Dumped::Unreadable(trouble)),
            _ => ControlFlow::Continue(()),
        };
        if continues.is_break() {
            break;
        }
    }
    Ok(())
}

fn segment(
    disk: &mut dyn Disk,
    link: &Link,
    end: u64,
    from: BatchSeq,
    each: &mut dyn FnMut(Dumped<'_>) -> ControlFlow<()>,
) -> Result<ControlFlow<()>, WalError> {
    let mut reader = SegmentReader::open(disk, link.path, WINDOW_BYTES)?;
    let mut continues = each(Dumped::Segment { file: link.path, header: &link.header });
    let seed = link.header.checksum_seed();
    let (mut offset, mut behind) = (BATCHES_OFFSET, BATCHES_OFFSET);
    while continues.is_continue() && offset + BLOCK_BYTES as u64 <= end {
        match examine(disk, &mut reader, seed, offset, end) {
            Ok((Found::Intact(found, bytes), _)) => {
                let wanted = found.header.sequence >= from;
                if wanted && offset > behind {
                    continues = each(Dumped::Gap { offset: behind, bytes: offset - behind });
                }
                if wanted && continues.is_continue() {
                    continues = batch(link, offset, &found, bytes.len() as u64, each);
                }
                offset += bytes.len() as u64;
                behind = offset;
            }
            Ok(_) => offset += BLOCK_BYTES as u64,
            Err(error) => {
                reader.close(disk)?;
                return Err(error);
            }
        }
    }
    reader.close(disk)?;
    Ok(continues)
}

fn batch(
    link: &Link,
    offset: u64,
    batch: &Batch<'_>,
    bytes: u64,
    each: &mut dyn FnMut(Dumped<'_>) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let place = BatchPlace { segment: link.header.number, offset, sequence: batch.header.sequence };
    each(Dumped::Batch { place, header: &batch.header, bytes })?;
    if link.header.version > 1 {
        match echo::decode_all(batch.echo) {
            Some(mut echoes) => echoes.try_for_each(|echo| each(Dumped::Echo(echo)))?,
            None => each(Dumped::Malformed(RecordFault::Length))?,
        }
    }
    let records_at = offset + batch.records_at as u64;
    let mut continues = ControlFlow::Continue(());
    let decoded = decode_all(link.header.version, batch.records, batch.header.record_count, |record, at, len| {
        if continues.is_continue() {
            continues = each(Dumped::Record { offset: records_at + at as u64, len: len as u64, record: &record });
        }
        Ok(())
    });
    continues?;
    decoded
        .or_else(|fault| match each(Dumped::Malformed(fault)) {
            ControlFlow::Continue(()) => Ok(()),
            ControlFlow::Break(()) => Err(fault),
        })
        .map_or(ControlFlow::Break(()), ControlFlow::Continue)
}
