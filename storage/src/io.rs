//! Every disk operation that Raftyard uses, represented as a value. The real and the simulated device execute the same
//! values, so a missing fsync in the log also loses data in simulation.

use crate::aligned::AlignedBuf;
use std::fmt;
use std::time::Duration;

/// The size and alignment of all writes, in bytes, regardless of the block size that the filesystem reports.
pub const BLOCK_BYTES: usize = 4096;

/// Identifies one write-ahead log of a node. It is a separate type from the core number, so that a log need not stay
/// with one core.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WalId(pub u16);

/// Identifies one segment of a log. Later segments have higher numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SegmentNumber(pub u64);

/// A directory that Raftyard writes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Directory {
    /// The node's data directory.
    Root,
    /// The directory of one log.
    Wal(WalId),
}

/// A file that Raftyard writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FileName {
    /// The node's manifest.
    Manifest,
    /// A new manifest, before it is renamed into place.
    ManifestNew,
    /// The record of the node's startups.
    Starts,
    /// A new record of startups, before it is renamed into place.
    StartsNew,
    /// An empty file whose name gives the number of the log's newest segment.
    Marker(SegmentNumber),
    /// A segment of the log.
    Segment(SegmentNumber),
    /// A file that will become the segment with this number.
    Spare(SegmentNumber),
}

/// A file and the directory it is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FilePath {
    /// The directory.
    pub directory: Directory,
    /// The file's name within the directory.
    pub name: FileName,
}

impl FileName {
    /// Returns the segment number, if this is the name of a segment.
    pub(crate) const fn segment(self) -> Option<SegmentNumber> {
        match self {
            FileName::Segment(number) => Some(number),
            _ => None,
        }
    }
}

impl FilePath {
    /// A file of a log.
    pub(crate) const fn in_wal(wal: WalId, name: FileName) -> FilePath {
        FilePath { directory: Directory::Wal(wal), name }
    }

    /// A log's segment.
    pub(crate) const fn segment(wal: WalId, number: SegmentNumber) -> FilePath {
        FilePath::in_wal(wal, FileName::Segment(number))
    }
}

impl fmt::Display for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Directory::Root => f.write_str("."),
            Directory::Wal(id) => write!(f, "wal-{}", id.0),
        }
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FileName::Manifest => f.write_str("manifest"),
            FileName::ManifestNew => f.write_str("manifest.new"),
            FileName::Starts => f.write_str("starts"),
            FileName::StartsNew => f.write_str("starts.new"),
            FileName::Marker(n) => write!(f, "newest-{:016}", n.0),
            FileName::Segment(n) => write!(f, "segment-{:016}.wal", n.0),
            FileName::Spare(n) => write!(f, "spare-{:016}.wal", n.0),
        }
    }
}

impl fmt::Display for FilePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.directory {
            Directory::Root => self.name.fmt(f),
            directory => write!(f, "{directory}/{}", self.name),
        }
    }
}

/// An open file of a device. The device assigns the ids and never reuses one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FileId(pub u32);

/// Identifies an operation in flight, so that its completion can be matched to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IoId(pub u64);

/// How a write is made durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteMode {
    /// The write is not fsynced, so it may be lost after it completes.
    Volatile,
    /// A single write with `RWF_DSYNC`, which is durable when it completes.
    Dsync,
    /// A write followed by a linked `fdatasync`. A single completion is reported after the write and the `fdatasync`
    /// have both finished.
    LinkedSync,
    /// Chooses `Dsync` or `LinkedSync` automatically, whichever has recently been faster on this device.
    Adaptive,
}

/// One I/O operation. For reads, writes and zeroing, offsets and lengths are multiples of [`BLOCK_BYTES`].
#[derive(Debug)]
pub enum IoOp {
    /// Creates a directory unless it exists. The directory entry is durable after a `SyncDirectory` of the root.
    MakeDirectory(Directory),
    /// Lists the files in a directory that have Raftyard's file names.
    List(Directory),
    /// Creates a file for direct I/O. The file must not exist. Its directory entry is durable after a `SyncDirectory`.
    Create(FilePath),
    /// Opens an existing file for direct I/O.
    Open(FilePath),
    /// Closes a file.
    Close(FileId),
    /// Writes the whole buffer at `offset`. The completion returns the buffer.
    Write {
        /// The file.
        file: FileId,
        /// The byte offset in the file.
        offset: u64,
        /// The data. Its length is a multiple of the block size.
        buffer: AlignedBuf,
        /// How the write is made durable.
        mode: WriteMode,
    },
    /// Reads `buffer.len()` bytes at `offset`, or fewer at the end of the file.
    Read {
        /// The file.
        file: FileId,
        /// The byte offset in the file.
        offset: u64,
        /// The destination. The completion returns it, truncated to the number of bytes read.
        buffer: AlignedBuf,
    },
    /// Writes zeroes. The blocks are really written, not left as a hole. `offset` is beyond the end of the file
    /// only if the device [allocates gaps](Disk::allocates_gaps).
    Zero {
        /// The file.
        file: FileId,
        /// The byte offset in the file.
        offset: u64,
        /// The number of bytes.
        len: u64,
    },
    /// Makes a file's data and length durable (fdatasync).
    Sync(FileId),
    /// Renames a file within one directory, replacing the target. The rename is durable after a `SyncDirectory`.
    Rename {
        /// The current path.
        from: FilePath,
        /// The new path.
        to: FilePath,
    },
    /// Removes a file. The removal is durable after a `SyncDirectory`.
    Remove(FilePath),
    /// Makes the names in a directory durable (fsync of the directory).
    SyncDirectory(Directory),
}

impl IoOp {
    /// Returns the name of this operation as it appears in an [`IoError`].
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            IoOp::MakeDirectory(_) => "make directory",
            IoOp::List(_) => "list",
            IoOp::Create(_) => "create",
            IoOp::Open(_) => "open",
            IoOp::Close(_) => "close",
            IoOp::Write { .. } => "write",
            IoOp::Read { .. } => "read",
            IoOp::Zero { .. } => "zero",
            IoOp::Sync(_) => "sync",
            IoOp::Rename { .. } => "rename",
            IoOp::Remove(_) => "remove",
            IoOp::SyncDirectory(_) => "sync directory",
        }
    }
}

/// The result of a successful operation.
#[derive(Debug)]
pub enum IoOutput {
    /// No value.
    Done,
    /// The result of `Create` and `Open`.
    File {
        /// The open file.
        file: FileId,
        /// The file's length in bytes.
        len: u64,
    },
    /// The result of `Write` and `Read`: the operation's buffer.
    Buffer(AlignedBuf),
    /// An asynchronous `Write` failed because the disk is full or the quota is exhausted. The error came from the write
    /// itself and not from an fsync, so it is safe to write the returned buffer again. Part of it may already have been
    /// written. [`Disk::execute`] reports this case as an error instead.
    NoRoom(AlignedBuf),
    /// The result of `List`: each file's name and length in bytes, sorted by name.
    Names(Vec<(FileName, u64)>),
}

/// A failed operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{operation} failed: {}", std::io::Error::from_raw_os_error(*errno))]
pub struct IoError {
    /// The name of the operation.
    pub operation: &'static str,
    /// The system's error number.
    pub errno: i32,
}

impl From<IoError> for std::io::Error {
    fn from(error: IoError) -> std::io::Error {
        std::io::Error::new(std::io::Error::from_raw_os_error(error.errno).kind(), error)
    }
}

/// The outcome of an operation.
pub type IoResult = Result<IoOutput, IoError>;

/// A measurement of the volume that holds a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Volume {
    /// The size of the volume in bytes.
    pub bytes: u64,
    /// The free space in bytes.
    pub free_bytes: u64,
    /// The number of the node's logs that are on this volume.
    pub logs: u16,
}

/// A device that executes one operation at a time and blocks until it completes. Startup, tools and tests use it. A
/// running core never blocks, and passes its operations to a driver instead.
pub trait Disk {
    /// Executes `op`.
    ///
    /// # Errors
    /// Returns the error from the operating system. The operation may have been partly executed.
    fn execute(&mut self, op: IoOp) -> IoResult;

    /// Returns the free space on the disk in bytes, or `None` if it is unknown.
    fn free_bytes(&mut self) -> Option<u64> {
        None
    }

    /// Returns whether an [`IoOp::Zero`] beyond the end of a file also allocates the blocks before it, which need not be
    /// written. This must hold for the driver that executes the running log's operations too. If it is false, the log
    /// zero-fills each new file completely, which writes more. Default: false.
    fn allocates_gaps(&self) -> bool {
        false
    }

    /// Waits before a failed operation is retried. A simulated disk returns immediately.
    fn pause(&mut self, _time: Duration) {}
}
