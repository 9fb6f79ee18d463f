//! Finds the segments of a log by following the header links from the newest segment back to the start of replay.

use crate::format::segment::{BATCHES_OFFSET, HeaderFault, SegmentHeader, decode_header};
use crate::io::{BLOCK_BYTES, Directory, Disk, FileName, FilePath, IoOp, IoOutput, SegmentNumber, WalId};
use crate::marker;
use crate::wal::error::{Place, WalError};
use crate::wal::reader::{SegmentReader, execute};
use std::collections::BTreeSet;

/// A segment of the chain.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Link {
    pub(crate) path: FilePath,
    /// The segment's header, with `segment_bytes` replaced by the actual length of the file.
    pub(crate) header: SegmentHeader,
    /// The length that the header on disk specifies.
    named_bytes: u64,
}

impl Link {
    /// Returns the offset at which the log ends in this segment, given the `end` field of the next segment's header.
    pub(crate) fn end(&self, end: u64) -> u64 {
        if end == self.named_bytes { self.header.segment_bytes } else { end.min(self.header.segment_bytes) }
    }

    /// Returns the header as it is stored in the file.
    pub(crate) fn written_header(&self) -> SegmentHeader {
        SegmentHeader { segment_bytes: self.named_bytes, ..self.header }
    }
}

/// The files of a log's directory.
pub(crate) struct Files {
    pub(crate) names: Vec<(FileName, u64)>,
    pub(crate) segments: BTreeSet<SegmentNumber>,
}

pub(crate) fn list(disk: &mut dyn Disk, wal: WalId) -> Result<Files, WalError> {
    let directory = Directory::Wal(wal);
    let names = match execute(disk, Place::Directory(directory), IoOp::List(directory))? {
        IoOutput::Names(names) => names,
        _ => panic!("a listing must return names"),
    };
    let segments = names.iter().filter_map(|(name, _)| name.segment());
    Ok(Files { segments: segments.collect(), names })
}

/// Returns the segment with the highest number, or `None` if there are no segments. Fails if the marker names a newer
/// segment.
pub(super) fn newest(disk: &mut dyn Disk, wal: WalId, files: &Files) -> Result<Option<Link>, WalError> {
    let Some(&number) = files.segments.last() else { return Ok(None) };
    if let Some(marked) = marker::find(&files.names).filter(|marked| *marked > number) {
        return Err(WalError::NewestSegmentMissing { file: FilePath::segment(wal, marked) });
    }

    read_header(disk, wal, number).map(Some)
}

/// Fails if the log has no marker, although the writer of `last`, the segment with the last batch, made the marker
/// durable before that batch.
pub(super) fn check_marker_exists(wal: WalId, files: &Files, last: &Link) -> Result<(), WalError> {
    if last.header.writer.keeps_marker() && marker::find(&files.names).is_none() {
        return Err(WalError::MarkerMissing { wal });
    }
    Ok(())
}

/// Returns the chain of segments from `from` to `newest`, oldest first. If `from` is `None`, the chain starts at
/// `first`.
pub(super) fn chain(
    disk: &mut dyn Disk,
    wal: WalId,
    files: &Files,
    newest: Link,
    from: Option<SegmentNumber>,
    first: SegmentNumber,
) -> Result<Vec<Link>, WalError> {
    let mut chain = vec![newest];
    loop {
        let link = *chain.last().expect("the chain contains the newest segment");
        let previous = link.header.previous.map(|previous| previous.number);
        let Some(number) = previous.filter(|number| *number >= first && *number >= from.unwrap_or(first)) else {
            break;
        };
        if !files.segments.contains(&number) {
            return Err(WalError::SegmentMissing { file: FilePath::segment(wal, number), named_by: link.path });
        }
        // The loop terminates because the decoder checks that segment numbers strictly decrease.
        chain.push(read_header(disk, wal, number)?);
    }
    chain.reverse();
    Ok(chain)
}

pub(crate) fn read_header(disk: &mut dyn Disk, wal: WalId, number: SegmentNumber) -> Result<Link, WalError> {
    let path = FilePath::segment(wal, number);
    let mut reader = SegmentReader::open(disk, path, BATCHES_OFFSET)?;
    let bytes = reader.len();
    let decoded = decode_header(reader.bytes(disk, 0, BATCHES_OFFSET)?);
    reader.close(disk)?;
    let header = match decoded {
        Ok(header) => header,
        Err(HeaderFault::Invalid) => return Err(WalError::HeaderDamaged { file: path }),
        Err(HeaderFault::UnknownVersion { version, writer }) => {
            return Err(WalError::UnknownVersion { file: path, version, writer });
        }
    };
    if header.number != number || header.wal != wal {
        return Err(WalError::Misplaced { file: path });
    }
    // Older builds could write the last batch past the stated length, so a file may be longer by whole blocks.
    if header.segment_bytes > bytes || !bytes.is_multiple_of(BLOCK_BYTES as u64) {
        return Err(WalError::Length { file: path, bytes, expected: header.segment_bytes });
    }
    let named_bytes = header.segment_bytes;
    Ok(Link { path, header: SegmentHeader { segment_bytes: bytes, ..header }, named_bytes })
}
