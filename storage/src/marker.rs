//! The marker: an empty file whose name gives the number of a log's newest segment. Nothing else refers to that
//! segment, so without the marker a log that has lost its newest files would look like an intact, shorter log.
//!
//! The marker must never name a segment that a crash could lose. It therefore moves forward only after the segment's
//! name is durable, and it is durably moved back before an unused segment is removed. A segment gets its first batch
//! only after the marker durably names it. Moving the marker is a rename, which is atomic and needs no free block.

use crate::io::{FileName, FilePath, IoOp, SegmentNumber, WalId};

/// The number in a marker that names no segment.
pub(crate) const NO_SEGMENT: SegmentNumber = SegmentNumber(0);

pub(crate) const fn path(wal: WalId, number: SegmentNumber) -> FilePath {
    FilePath::in_wal(wal, FileName::Marker(number))
}

/// Returns the operation that makes the marker name another segment. It is durable after an fsync of the directory.
pub(crate) const fn rename(wal: WalId, from: SegmentNumber, to: SegmentNumber) -> IoOp {
    IoOp::Rename { from: path(wal, from), to: path(wal, to) }
}

/// Returns the number in the marker of a directory listing. If files were copied over an existing log, there may be
/// several markers, and the highest counts.
pub(crate) fn find(names: &[(FileName, u64)]) -> Option<SegmentNumber> {
    let numbers = names.iter().filter_map(|(name, _)| match name {
        FileName::Marker(number) => Some(*number),
        _ => None,
    });
    numbers.max()
}
