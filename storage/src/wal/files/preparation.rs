//! Creates a segment step by step. Each step is one operation, and is issued only after the previous step has
//! succeeded.
//!
//! Durability depends on the order of the steps:
//!
//! 1. The file's blocks and its length are durable before the header is written.
//! 2. The header is durable before the file is renamed to a segment's name.
//! 3. The name is durable before the [marker](crate::marker) is moved to it.
//! 4. The marker is durable before the first batch is written.
//!
//! A file with a segment's name therefore always has a valid header and its full length, unless it is corrupt.
//!
//! A running log only allocates a new file's blocks, and zero-fills them just before it needs them (`wal/segments/zeroing.rs`).
//!
//! A former segment is recycled without zero-filling, because its blocks are already written and its old batches do not
//! match the new salt. Only files that this process created are recycled, because writes of an earlier process may
//! still be in flight to other files.

use crate::aligned::AlignedBuf;
use crate::format::segment::{BATCHES_OFFSET, SegmentHeader};
use crate::io::{BLOCK_BYTES, Directory, FileId, FileName, FilePath, IoOp, IoOutput, SegmentNumber, WalId, WriteMode};
use crate::marker;

const BLOCK: u64 = BLOCK_BYTES as u64;

/// A file that is being prepared.
#[derive(Debug)]
pub(crate) struct Preparation {
    wal: WalId,
    segment_bytes: u64,
    fill: Fill,
    /// The file's name until it is a segment.
    spare: FilePath,
    /// The header of the future segment, or `None` for a reserve file.
    header: Option<SegmentHeader>,
    /// The segment that the marker names until this segment exists.
    marked: SegmentNumber,
    step: PreparationStep,
    /// Whether the current step is suspended because no file descriptor or no space was available.
    waits: bool,
}

/// How a new file gets its blocks.
#[derive(Clone, Copy, Debug)]
enum Fill {
    /// Each operation zero-fills this many bytes.
    Zeroes(u64),
    /// The first operation allocates this many bytes, and each further operation doubles the file's length.
    Allocation(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PreparationStep {
    /// The first of three steps that remove an unused segment, which the marker names.
    RetractMarker {
        unused: SegmentNumber,
    },
    SyncRetraction {
        unused: SegmentNumber,
    },
    RemoveUnused {
        unused: SegmentNumber,
    },
    Create,
    Open,
    Zero {
        file: FileId,
        done: u64,
    },
    Sync {
        file: FileId,
    },
    WriteHeader {
        file: FileId,
    },
    Rename {
        file: FileId,
    },
    SyncDirectory {
        file: FileId,
    },
    AdvanceMarker {
        file: FileId,
    },
    SyncMarker {
        file: FileId,
    },
    Ready {
        file: FileId,
    },
    /// The disk is full, so the file is closed and then removed.
    Close {
        file: FileId,
    },
    Remove,
    NoRoom,
}

impl Preparation {
    /// Prepares a segment in a new file, and zero-fills all of it in chunks of `chunk_bytes` bytes. The marker
    /// currently names the segment `marked`.
    pub(crate) fn fresh(header: SegmentHeader, chunk_bytes: u64, marked: SegmentNumber) -> Preparation {
        Preparation { fill: Fill::Zeroes(chunk_bytes), marked, ..Preparation::allocated(header) }
    }

    /// Prepares a segment in a new file whose blocks are allocated but not written. The marker must name the previous
    /// segment.
    pub(crate) fn allocated(header: SegmentHeader) -> Preparation {
        let SegmentHeader { wal, number, segment_bytes, .. } = header;
        let marked = header.previous.map_or(marker::NO_SEGMENT, |previous| previous.number);
        Preparation { header: Some(header), marked, ..Preparation::reserve(wal, number, segment_bytes, segment_bytes) }
    }

    /// Prepares a segment in a free file that has the right length and whose blocks are all allocated.
    pub(crate) fn recycled(header: SegmentHeader, free: FilePath) -> Preparation {
        Preparation { spare: free, step: PreparationStep::Open, ..Preparation::allocated(header) }
    }

    /// Prepares a file that holds space in reserve for a full disk. Its first step allocates `first_bytes` bytes.
    pub(crate) fn reserve(wal: WalId, number: SegmentNumber, segment_bytes: u64, first_bytes: u64) -> Preparation {
        Preparation {
            wal,
            segment_bytes,
            fill: Fill::Allocation(first_bytes),
            spare: spare(wal, number),
            header: None,
            marked: marker::NO_SEGMENT,
            step: PreparationStep::Create,
            waits: false,
        }
    }

    /// If `chunk_bytes` is set, zero-fills the file in chunks of that size instead of only allocating it.
    pub(crate) fn zero_filled(self, chunk_bytes: Option<u64>) -> Preparation {
        Preparation { fill: chunk_bytes.map_or(self.fill, Fill::Zeroes), ..self }
    }

    /// Makes the preparation start by removing `unused`, a prepared segment that has no batch.
    pub(crate) fn replace_segment(&mut self, unused: SegmentNumber) {
        self.step = PreparationStep::RetractMarker { unused };
    }

    /// Returns the step that creates a new file or opens a recycled file.
    fn opening_step(&self) -> PreparationStep {
        let is_new = self.spare == spare(self.wal, self.number());
        if is_new { PreparationStep::Create } else { PreparationStep::Open }
    }

    /// Returns the number of the future segment, or 0 for a reserve file.
    fn number(&self) -> SegmentNumber {
        self.header.map_or(marker::NO_SEGMENT, |header| header.number)
    }

    /// Like [`Preparation::op`], but returns `None` if the step has to wait. Must not be called while an operation on
    /// this file is in flight.
    pub(crate) fn next_op(&self) -> Option<IoOp> {
        if self.waits { None } else { self.op() }
    }

    /// Returns whether the file's blocks are allocated but have never been written.
    pub(crate) fn is_blank(&self) -> bool {
        matches!(self.fill, Fill::Allocation(_)) && self.spare.name.segment().is_none()
    }

    /// Returns the length that the file will have after the current step, if that step extends it.
    pub(crate) fn next_length(&self) -> Option<u64> {
        match self.step {
            PreparationStep::Zero { done, .. } => Some(self.length_after(done)),
            _ => None,
        }
    }

    fn length_after(&self, done: u64) -> u64 {
        let length = match self.fill {
            Fill::Zeroes(bytes) => done + bytes,
            Fill::Allocation(bytes) => bytes.max(2 * done),
        };
        length.min(self.segment_bytes)
    }

    /// Returns the operation of the current step, or `None` if the preparation has finished.
    pub(crate) fn op(&self) -> Option<IoOp> {
        Some(match self.step {
            PreparationStep::RetractMarker { unused } => marker::rename(self.wal, unused, self.marked),
            PreparationStep::RemoveUnused { unused } => IoOp::Remove(FilePath::segment(self.wal, unused)),
            PreparationStep::Create => IoOp::Create(self.spare),
            PreparationStep::Open => IoOp::Open(self.spare),
            PreparationStep::Zero { file, done } => {
                let end = self.length_after(done);
                // Zero-filling only the last block allocates all blocks before it.
                let offset = if self.is_blank() { end - BLOCK } else { done };
                IoOp::Zero { file, offset, len: end - offset }
            }
            PreparationStep::Sync { file } => IoOp::Sync(file),
            PreparationStep::WriteHeader { file } => {
                let mut buffer = AlignedBuf::zeroed(BATCHES_OFFSET as usize);
                self.header.expect("only a future segment gets a header").encode(&mut buffer);
                IoOp::Write { file, offset: 0, buffer, mode: WriteMode::Dsync }
            }
            PreparationStep::Rename { .. } => IoOp::Rename { from: self.spare, to: self.path() },
            PreparationStep::AdvanceMarker { .. } => marker::rename(self.wal, self.marked, self.number()),
            PreparationStep::SyncRetraction { .. }
            | PreparationStep::SyncDirectory { .. }
            | PreparationStep::SyncMarker { .. } => IoOp::SyncDirectory(Directory::Wal(self.wal)),
            PreparationStep::Close { file } => IoOp::Close(file),
            PreparationStep::Remove => IoOp::Remove(self.spare),
            PreparationStep::Ready { .. } | PreparationStep::NoRoom => return None,
        })
    }

    /// Advances to the next step after the current operation succeeded.
    pub(crate) fn handle(&mut self, output: &IoOutput) {
        self.step = match (self.step, output) {
            (PreparationStep::RetractMarker { unused }, _) => PreparationStep::SyncRetraction { unused },
            (PreparationStep::SyncRetraction { unused }, _) => PreparationStep::RemoveUnused { unused },
            (PreparationStep::RemoveUnused { .. }, _) => self.opening_step(),
            (PreparationStep::Create, IoOutput::File { file, .. }) => PreparationStep::Zero { file: *file, done: 0 },
            (PreparationStep::Open, IoOutput::File { file, .. }) => PreparationStep::Sync { file: *file },
            (PreparationStep::Create | PreparationStep::Open, _) => panic!("a create or open must return a file"),
            (PreparationStep::Zero { file, done }, _) => {
                let done = self.length_after(done);
                if done < self.segment_bytes {
                    PreparationStep::Zero { file, done }
                } else {
                    PreparationStep::Sync { file }
                }
            }
            (PreparationStep::Sync { file }, _) if self.header.is_none() => PreparationStep::Ready { file },
            (PreparationStep::Sync { file }, _) => PreparationStep::WriteHeader { file },
            (PreparationStep::WriteHeader { file }, _) => PreparationStep::Rename { file },
            (PreparationStep::Rename { file }, _) => PreparationStep::SyncDirectory { file },
            (PreparationStep::SyncDirectory { file }, _) => PreparationStep::AdvanceMarker { file },
            (PreparationStep::AdvanceMarker { file }, _) => PreparationStep::SyncMarker { file },
            (PreparationStep::SyncMarker { file }, _) => PreparationStep::Ready { file },
            (PreparationStep::Close { .. }, _) => PreparationStep::Remove,
            (PreparationStep::Remove, _) => PreparationStep::NoRoom,
            (PreparationStep::Ready { .. } | PreparationStep::NoRoom, _) => panic!("nothing is in flight"),
        };
    }

    /// Handles a current operation that ran out of disk space. Returns whether the log can continue.
    ///
    /// Nothing depends on the file before the marker names it, so it does not matter what a failed write or fsync left
    /// in it. A failed fsync of the directory is fatal, because it may have dropped other directory entries too.
    pub(crate) fn handle_out_of_space(&mut self) -> bool {
        self.step = match self.step {
            PreparationStep::RetractMarker { .. } => {
                self.waits = true;
                return true;
            }
            PreparationStep::RemoveUnused { .. } => self.opening_step(),
            PreparationStep::AdvanceMarker { file } => {
                self.spare = self.path();
                PreparationStep::Close { file }
            }
            PreparationStep::Create | PreparationStep::Open => PreparationStep::NoRoom,
            PreparationStep::Zero { file, .. }
            | PreparationStep::Sync { file }
            | PreparationStep::WriteHeader { file }
            | PreparationStep::Rename { file } => PreparationStep::Close { file },
            PreparationStep::Close { .. } | PreparationStep::Remove => PreparationStep::NoRoom,
            PreparationStep::SyncRetraction { .. }
            | PreparationStep::SyncDirectory { .. }
            | PreparationStep::SyncMarker { .. }
            | PreparationStep::Ready { .. }
            | PreparationStep::NoRoom => {
                return false;
            }
        };
        true
    }

    /// Returns whether the current step opens a file.
    pub(crate) fn is_opening(&self) -> bool {
        matches!(self.step, PreparationStep::Create | PreparationStep::Open)
    }

    /// Suspends or resumes the current step.
    pub(crate) fn wait(&mut self, waits: bool) {
        self.waits = waits;
    }

    /// Returns whether the file ran out of disk space or is waiting for a descriptor.
    #[inline]
    pub(crate) fn ran_out_of_space(&self) -> bool {
        self.waits
            || matches!(self.step, PreparationStep::Close { .. } | PreparationStep::Remove | PreparationStep::NoRoom)
    }

    /// Returns whether the file ran out of disk space and has been removed.
    pub(crate) fn is_finished(&self) -> bool {
        self.step == PreparationStep::NoRoom
    }

    /// Returns the number of the future segment and its length in bytes.
    pub(crate) fn segment(&self) -> (u64, u64) {
        (self.number().0, self.segment_bytes)
    }

    /// The segment, once it is ready.
    #[inline]
    pub(crate) fn ready(&self) -> Option<(&SegmentHeader, FileId)> {
        match self.step {
            PreparationStep::Ready { file } => self.header.as_ref().map(|header| (header, file)),
            _ => None,
        }
    }

    /// Returns the reserve file once it is ready.
    pub(crate) fn filled(&self) -> Option<(FilePath, FileId)> {
        match self.step {
            PreparationStep::Ready { file } if self.header.is_none() => Some((self.spare, file)),
            _ => None,
        }
    }

    /// The name that the file will have, for messages.
    pub(crate) fn path(&self) -> FilePath {
        match &self.header {
            Some(header) => FilePath::segment(self.wal, header.number),
            None => self.spare,
        }
    }
}

fn spare(wal: WalId, number: SegmentNumber) -> FilePath {
    FilePath::in_wal(wal, FileName::Spare(number))
}
