//! The kinds of failure that a store can report.

use raftyard_node::errors::Cause;
use raftyard_node::service::{io_cause, io_error};
use std::{fmt, io};

/// What went wrong in a [`PartitionStore`](crate::PartitionStore).
///
/// A store may also return any other [`io::Error`]. The cluster must then find the kind from evidence, which takes
/// longer. For example, it repeats a failed query on another replica.
///
/// # Examples
///
/// ```
/// use raftyard_cluster::StoreErrorKind;
///
/// let error = StoreErrorKind::Corrupt.error("block 7 has a wrong checksum");
/// assert_eq!(StoreErrorKind::of(&error), Some(StoreErrorKind::Corrupt));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum StoreErrorKind {
    /// Stored data is corrupt or missing. The cluster quarantines the replica whose data the call has read.
    Corrupt,
    /// The disk is full, and the stored data is intact.
    NoSpace,
    /// The query is invalid, and would fail on every replica. Only that request fails.
    BadQuery,
    /// The command is invalid, and the store has undone its writes. Only that request fails, and the batch continues.
    ///
    /// A command that is not [checked](crate::Request::is_checked) stops the replica instead.
    BadCommand,
    /// The command would add data although its partition [is full](crate::Request::is_full), and the store has undone
    /// its writes. Like `BadCommand`, but the request fails with [`Cause::DiskFull`].
    PartitionFull,
}

/// Distinguishes a full partition, which all replicas report alike, from the full disk of one node.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct FullPartition(String);

impl StoreErrorKind {
    /// Creates an error of this kind, which a method of the store can return.
    #[must_use]
    pub fn error(self, message: impl fmt::Display) -> io::Error {
        let (kind, cause) = match self {
            StoreErrorKind::Corrupt => (io::ErrorKind::InvalidData, Cause::Corrupt),
            StoreErrorKind::NoSpace => (io::ErrorKind::StorageFull, Cause::DiskFull),
            StoreErrorKind::BadQuery => (io::ErrorKind::InvalidInput, Cause::InvalidRequest),
            StoreErrorKind::BadCommand => (io::ErrorKind::InvalidInput, Cause::CommandFailed),
            StoreErrorKind::PartitionFull => return io::Error::other(FullPartition(message.to_string())),
        };

        io_error(kind, cause, message.to_string())
    }

    /// Returns the kind of an error that [`error`](StoreErrorKind::error) has created. The operating system's errors
    /// for a full disk or an exceeded quota count as [`NoSpace`](StoreErrorKind::NoSpace).
    #[must_use]
    pub fn of(error: &io::Error) -> Option<StoreErrorKind> {
        if error.get_ref().is_some_and(|inner| inner.is::<FullPartition>()) {
            return Some(StoreErrorKind::PartitionFull);
        }

        match io_cause(error, Cause::Other) {
            Cause::Corrupt => Some(StoreErrorKind::Corrupt),
            Cause::DiskFull => Some(StoreErrorKind::NoSpace),
            Cause::InvalidRequest => Some(StoreErrorKind::BadQuery),
            Cause::CommandFailed => Some(StoreErrorKind::BadCommand),
            _ => None,
        }
    }
}
