//! Determines the role of each file in a log's directory.

use crate::io::{Disk, FileName, FilePath, SegmentNumber, WalId};
use crate::wal::error::WalError;
use crate::wal::recovery::{Files, Link, list, read_header};

/// The role of a file in its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SegmentState {
    /// The segment's batches are part of the log.
    InUse,
    /// The segment's batches are part of the log only up to an offset, at which recovery truncated the log or the log
    /// ended.
    Cut {
        /// The byte offset.
        end: u64,
    },
    /// The segment is not part of the log. A startup created it but stopped before writing a batch to it.
    Passed,
    /// The next segment, prepared in advance.
    Ahead,
    /// The file is free and can be recycled as a new segment.
    Free,
    /// The file is being prepared, or is held in reserve for a full disk.
    Spare,
    /// A later segment refers to this segment, but the file does not exist.
    Missing,
}

/// A file of a log's directory.
#[derive(Clone, Debug)]
pub(super) struct Surveyed {
    pub(super) file: FilePath,
    pub(super) bytes: u64,
    pub(super) state: SegmentState,
    /// The segment's header, if it is readable. The headers of free and spare files are not read.
    pub(super) link: Option<Link>,
    /// The error that prevented reading the header.
    pub(super) trouble: Option<WalError>,
}

impl Surveyed {
    /// Returns whether the file is part of the log.
    pub(super) fn counts(&self) -> bool {
        matches!(self.state, SegmentState::InUse | SegmentState::Cut { .. } | SegmentState::Ahead)
    }

    /// Returns the byte offset at which the log ends in this file.
    pub(super) fn end(&self) -> u64 {
        match self.state {
            SegmentState::Cut { end } => end.min(self.bytes),
            _ => self.bytes,
        }
    }
}

/// Returns all files of a log, ordered by number. The log starts at segment `first`, and its last batch is in segment
/// `last`. If `last` is unknown, the newest segment is used. If `first` is unknown, it is taken from the newest header.
pub(super) fn survey(
    disk: &mut dyn Disk,
    wal: WalId,
    first: Option<SegmentNumber>,
    last: Option<SegmentNumber>,
) -> Result<Vec<Surveyed>, WalError> {
    let files = list(disk, wal)?;
    let mut surveyed = segments(disk, wal, &files, first, last)?;
    surveyed.reverse();
    for (name, bytes) in &files.names {
        if matches!(name, FileName::Spare(_)) {
            let file = FilePath::in_wal(wal, *name);
            surveyed.push(Surveyed { file, bytes: *bytes, state: SegmentState::Spare, link: None, trouble: None });
        }
    }
    Ok(surveyed)
}

/// Returns the segments, newest first. Each header specifies the previous segment and where the log ends in it.
fn segments(
    disk: &mut dyn Disk,
    wal: WalId,
    files: &Files,
    first: Option<SegmentNumber>,
    last: Option<SegmentNumber>,
) -> Result<Vec<Surveyed>, WalError> {
    let mut surveyed = Vec::new();
    let mut first = first.filter(|first| first.0 > 0);
    // The next segment to expect, where the log ends in it, and the segment that refers to it. After a lost header this
    // is `None`, and the segment with the next lower number is assumed.
    let mut expected: Option<(SegmentNumber, u64, FilePath)> = None;
    let mut ended = false;
    for &number in files.segments.iter().rev() {
        let file = FilePath::segment(wal, number);
        let bytes = files.names.iter().find(|(name, _)| *name == file.name).map_or(0, |(_, bytes)| *bytes);
        let without_header = |state| Surveyed { file, bytes, state, link: None, trouble: None };
        if ended || first.is_some_and(|first| number < first) {
            surveyed.push(without_header(SegmentState::Free));
            continue;
        }
        if let Some((wanted, _, by)) = expected
            && number != wanted
        {
            if number > wanted {
                surveyed.push(without_header(SegmentState::Passed));
                continue;
            }
            surveyed.push(missing(wal, wanted, by));
            expected = None;
        }
        let end = expected.map_or(u64::MAX, |(_, end, _)| end);
        let state = match end {
            _ if last.is_some_and(|last| number > last) => SegmentState::Ahead,
            _ if end < bytes => SegmentState::Cut { end },
            _ => SegmentState::InUse,
        };
        match read_header(disk, wal, number) {
            Ok(link) => {
                let state = if link.end(end) == bytes && end < bytes { SegmentState::InUse } else { state };
                first = first.or(Some(link.header.first));
                expected = link.header.previous.map(|previous| (previous.number, previous.end, file));
                ended = expected.is_none();
                surveyed.push(Surveyed { file, bytes, state, link: Some(link), trouble: None });
            }
            Err(error) if super::is_not_corruption(&error) => return Err(error),
            Err(error) => {
                expected = None;
                surveyed.push(Surveyed { trouble: Some(error), ..without_header(state) });
            }
        }
    }
    if let Some((wanted, _, by)) = expected.filter(|(wanted, ..)| first.is_none_or(|first| *wanted >= first))
        && !files.segments.contains(&wanted)
        && !ended
    {
        surveyed.push(missing(wal, wanted, by));
    }
    Ok(surveyed)
}

fn missing(wal: WalId, number: SegmentNumber, named_by: FilePath) -> Surveyed {
    let file = FilePath::segment(wal, number);
    let trouble = Some(WalError::SegmentMissing { file, named_by });
    Surveyed { file, bytes: 0, state: SegmentState::Missing, link: None, trouble }
}
