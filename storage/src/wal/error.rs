//! Errors from opening a log, and failures of a running log.

use crate::format::record::RecordFault;
use crate::format::{BatchSeq, FORMAT_VERSION, FORMAT_VERSION_OLDEST, Writer};
use crate::io::{Directory, FilePath, IoError, WalId};
use crate::wal::config::WalConfigError;
use std::fmt;

/// The reason why a log could not be opened. A failed attempt to open a log never causes data loss.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WalError {
    /// A setting is out of range.
    #[error(transparent)]
    Config(#[from] WalConfigError),
    /// An I/O operation failed.
    #[error("{place}: {error}")]
    Io {
        /// The file or directory.
        place: Place,
        /// The error from the operating system.
        error: IoError,
    },
    /// A write failed while the log was being opened.
    #[error("the log failed while it was being opened: {0}")]
    Failed(WalFailure),
    /// The manifest lists this log, but the log is missing.
    #[error(
        "{}: the manifest lists this log, but it has no segment files; restore the log's directory, or start this node \
         with an empty data directory and a new node id", Directory::Wal(*.wal)
    )]
    Missing {
        /// The log.
        wal: WalId,
    },
    /// The log contains groups, but the manifest is missing.
    #[error(
        "{}: the log contains groups, but the data directory has no manifest; restore the manifest",
        Directory::Wal(*.wal)
    )]
    ManifestLost {
        /// The log.
        wal: WalId,
    },
    /// Batches that had been fsynced are corrupt, and the log cannot determine which groups they contained.
    #[error("{file} at byte {offset}: batch {sequence} was durable but is now corrupt")]
    Damaged {
        /// The segment.
        file: FilePath,
        /// The byte offset at which the batch should start.
        offset: u64,
        /// The batch's sequence number.
        sequence: BatchSeq,
    },
    /// A record that was intact during recovery can no longer be read.
    #[error("{file} at byte {offset}: the record with entry {index} is corrupt")]
    Unreadable {
        /// The segment.
        file: FilePath,
        /// The byte offset at which the record should start.
        offset: u64,
        /// The index of the record's first entry.
        index: raftyard_raft::LogIndex,
    },
    /// Both copies of a segment's header are corrupt.
    #[error("{file}: both copies of the segment header (bytes 0 and 4096) are corrupt")]
    HeaderDamaged {
        /// The segment.
        file: FilePath,
    },
    /// A segment's length differs from the length in its header. A crash cannot cause this.
    #[error("{file} has {bytes} bytes, but its header specifies {expected}: the file was truncated or replaced")]
    Length {
        /// The segment.
        file: FilePath,
        /// The actual length, in bytes.
        bytes: u64,
        /// The length in the header.
        expected: u64,
    },
    /// A segment is missing, although a later segment refers to it.
    #[error("{file} is missing, but {named_by} refers to it as the previous segment")]
    SegmentMissing {
        /// The missing segment.
        file: FilePath,
        /// The segment that refers to the missing segment.
        named_by: FilePath,
    },
    /// The log's marker names a segment that is newer than all existing segments.
    #[error(
        "{file} is missing, so the log may lack acknowledged writes; restore all files of the log's directory, or \
         start this node with an empty data directory and a new node id"
    )]
    NewestSegmentMissing {
        /// The missing segment.
        file: FilePath,
    },
    /// The log's marker is missing, so it is unknown whether segments are missing too.
    #[error(
        "{}: the file newest-<number> is missing, so the log may be incomplete; restore all files of the log's \
         directory, or start this node with an empty data directory and a new node id", Directory::Wal(*.wal)
    )]
    MarkerMissing {
        /// The log.
        wal: WalId,
    },
    /// A file's header does not match its name.
    #[error("{file} contains the header of another segment or log: files were moved or renamed")]
    Misplaced {
        /// The file.
        file: FilePath,
    },
    /// The file has an unsupported format version.
    #[error(
        "{file}: format version {version} was written by {writer}, but {this} reads only versions {oldest} to \
         {newest}; run {writer} or later", this = Writer::this(), oldest = FORMAT_VERSION_OLDEST,
        newest = FORMAT_VERSION
    )]
    UnknownVersion {
        /// The file.
        file: FilePath,
        /// The version found.
        version: u16,
        /// The version of the program that wrote the file.
        writer: Writer,
    },
    /// A batch has a valid checksum but invalid contents.
    #[error("{file} at byte {offset}: batch {sequence} has a valid checksum but invalid contents: {fault}")]
    Malformed {
        /// The file.
        file: FilePath,
        /// The batch's byte offset.
        offset: u64,
        /// The batch's sequence number.
        sequence: BatchSeq,
        /// The reason why the contents are invalid.
        fault: RecordFault,
    },
    /// The segment or batch numbers have reached their maximum, which does not happen in normal use.
    #[error("{}: the segment or batch numbers are exhausted", Directory::Wal(*.wal))]
    Exhausted {
        /// The log.
        wal: WalId,
    },
}

/// The file or directory of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// A directory.
    Directory(Directory),
    /// A file.
    File(FilePath),
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Place::Directory(directory) => directory.fmt(f),
            Place::File(file) => file.fmt(f),
        }
    }
}

/// The error that made a running log stop accepting records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file}: {error}")]
pub struct WalFailure {
    /// The file on which the first I/O operation failed.
    pub file: FilePath,
    /// The error from the operating system.
    pub error: IoError,
}

const ENOSPC: i32 = 28;
const EDQUOT: i32 = 122;

/// Returns whether an operation failed because the disk is full or the user's quota is exhausted.
pub(crate) fn is_out_of_space(error: IoError) -> bool {
    matches!(error.errno, ENOSPC | EDQUOT)
}

impl WalFailure {
    /// Returns the ENOSPC failure of a blocking call whose batch needs `file`.
    pub(crate) fn no_space(file: FilePath) -> WalFailure {
        WalFailure { file, error: IoError { operation: "write", errno: ENOSPC } }
    }
}
