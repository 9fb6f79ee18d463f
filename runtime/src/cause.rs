//! The causes that all errors share, and a way to carry a cause in an [`io::Error`].
//!
//! Each variant of an error has one meaning, and the error enums are `#[non_exhaustive]`, so a new cause gets a new variant.
//! Give that variant its [`Cause`] in `diagnosis.rs`. ARCHITECTURE.md lists the steps for a new [`Cause`].
//!
//! The errors of proposals, reads and calls are the exception. They are exhaustive, so that a caller can
//! classify each outcome. Their variants also have codes on the wire, which a node of the previous release must understand.

use std::io;

/// The cause of an error, which the method `root_cause` of each operation's error type returns.
///
/// Match on the cause to decide what to do, or to count errors. The cause is the same for all operations, however deeply it is
/// nested in the error.
///
/// The cause does not state whether a request took effect. The error's variant does, and it also has the values that belong to
/// the cause. Use the error's method `is_retryable` to decide whether to repeat a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Cause {
    /// The request needs the leader, and this replica is not the leader.
    NotLeader,
    /// No leader of the group is known or reachable.
    NoLeader,
    /// The leader changed or lost contact with its majority. A follower also reports this cause for reads while it waits for a
    /// snapshot.
    LeaderChanged,
    /// The replica is not ready for the request yet. For example, a new leader has not committed an entry, or an index is not
    /// applied or durable yet.
    NotReady,
    /// Another operation on the group is in progress, such as a membership change, a leadership transfer or a move.
    InProgress,
    /// A queue or a memory limit is full.
    Overloaded,
    /// The request did not complete in time.
    TimedOut,
    /// The operation was abandoned before it completed, because it made no progress or something else replaced it.
    Interrupted,
    /// The other node cannot be reached, or the connection to it was lost.
    Unreachable,
    /// This node has no address for another node.
    UnknownNode,

    /// The request or its response exceeds a size limit.
    TooLarge,
    /// An argument is invalid, such as an id of zero or a configuration without voters.
    InvalidRequest,
    /// A setting is invalid, or does not allow the request.
    InvalidSettings,
    /// The state of the group does not allow the request. For example, the group already exists, or the replica is still a member.
    Conflict,
    /// The state machine, the application or the other node's version does not support the request.
    Unsupported,
    /// The requested entries have been compacted.
    Compacted,
    /// The state machine no longer has the client session.
    SessionExpired,

    /// The group is not on this node, or this node's replica was removed.
    NoSuchGroup,
    /// This node's replica is not running. It has failed, was closed, or is being restarted or repaired.
    ReplicaStopped,
    /// A restart cannot open the replica. The group's status has the reason.
    NotReopened,
    /// A removal waits for the engine to delete its data, or for the replacement of a lost replica.
    RemovalDelayed,
    /// A state machine or its factory returned an error, panicked, or rejected a snapshot.
    MachineFailed,
    /// The stored state of a state machine does not match the group's log or members.
    MachineMismatch,
    /// An engine did not open in time, or did not close within `engine_close_timeout`.
    EngineTimedOut,

    /// The disk is full.
    DiskFull,
    /// A core's write-ahead log has failed.
    WalFailed,
    /// A file or directory cannot be read or written, is missing, or is corrupt.
    Storage,
    /// This node has lost data, or its data is an older copy.
    DataLost,
    /// A directory or file belongs to another node, cluster or export.
    WrongData,
    /// A port or directory is in use by another node or process.
    InUse,
    /// The TLS certificate belongs to another node.
    Certificate,
    /// The host lacks a feature or resource, such as io_uring, direct I/O, a CPU, a network address or locked memory.
    Host,
    /// The node is shutting down, or has stopped.
    Stopped,
    /// A core panicked.
    Panicked,

    /// The partition is being split or merged, or this node has not learned where it is.
    PartitionChanging,
    /// The partition has reached `sessions_max` or `session_bytes_max`.
    SessionLimit,
    /// The cluster is restoring a backup.
    Restoring,
    /// This node has not entered its cluster yet, or cannot reach the catalog's leader.
    CatalogUnavailable,
    /// This node was removed from its cluster.
    NodeRemoved,
    /// The error was not created by Raftyard, or has none of the other causes.
    Other,
    /// A store has reported corrupt data, or the replicas that could serve the request are quarantined.
    Corrupt,
    /// The application's function has failed on the command, and the store has undone that command.
    CommandFailed,
    /// A different command with the same request id has been applied.
    RequestIdReused,
}

/// The payload of an [`io::Error`] whose cause is known.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
struct WithCause {
    cause: Cause,
    text: String,
}

/// Creates an error that shows `text`, and from which [`io_cause`] recovers `cause`.
#[must_use]
pub fn io_error(kind: io::ErrorKind, cause: Cause, text: String) -> io::Error {
    io::Error::new(kind, WithCause { cause, text })
}

/// Returns the cause that was passed to [`io_error`], [`Cause::DiskFull`] for a full disk, or else `otherwise`.
#[must_use]
pub fn io_cause(error: &io::Error, otherwise: Cause) -> Cause {
    match error.get_ref().and_then(|payload| payload.downcast_ref::<WithCause>()) {
        Some(payload) => payload.cause,
        None if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => Cause::DiskFull,
        None => otherwise,
    }
}
