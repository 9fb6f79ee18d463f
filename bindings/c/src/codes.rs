//! The codes that functions and callbacks return.

use raftyard_node::errors::Cause;

/// `RAFTYARD_OK`, or the cause of an error. Later versions may add codes.
pub type Code = i32;

/// The call has succeeded.
pub const RAFTYARD_OK: Code = 0;
/// An optional callback returns this code to get the behaviour of a null callback. No function returns it.
/// The value is neither -1 nor a negated errno, so that those fail the callback.
pub const RAFTYARD_DECLINED: Code = -10000;
/// The group or the cluster has already been created.
pub const RAFTYARD_EXISTS: Code = 1;
/// The request needs the leader, and this replica is not the leader.
pub const RAFTYARD_NOT_LEADER: Code = 2;
/// No leader of the group is known or reachable.
pub const RAFTYARD_NO_LEADER: Code = 3;
/// The leader changed or lost contact with its majority. A follower also reports this cause for reads while it waits
/// for a snapshot.
pub const RAFTYARD_LEADER_CHANGED: Code = 4;
/// The replica is not ready for the request yet. For example, a new leader has not committed an entry, or an index is
/// not applied or durable yet.
pub const RAFTYARD_NOT_READY: Code = 5;
/// Another operation on the group is in progress, such as a membership change, a leadership transfer or a move.
pub const RAFTYARD_IN_PROGRESS: Code = 6;
/// A queue or a memory limit is full. A creation also reports this cause if the apply threads did not open the group's
/// engine in time.
pub const RAFTYARD_OVERLOADED: Code = 7;
/// The request did not complete in time.
pub const RAFTYARD_TIMED_OUT: Code = 8;
/// The request was cancelled, or the operation was abandoned because it made no progress or something else replaced it.
pub const RAFTYARD_INTERRUPTED: Code = 9;
/// The other node cannot be reached, or the connection to it was lost.
pub const RAFTYARD_UNREACHABLE: Code = 10;
/// This node has no address for another node.
pub const RAFTYARD_UNKNOWN_NODE: Code = 11;
/// The request or its response exceeds a size limit.
pub const RAFTYARD_TOO_LARGE: Code = 12;
/// An argument is invalid, such as a null pointer, an impossible length or an id of zero.
pub const RAFTYARD_INVALID_ARGUMENT: Code = 13;
/// An option is unknown or invalid, or does not allow the request.
pub const RAFTYARD_INVALID_OPTION: Code = 14;
/// The state of the group or the cluster does not allow the request. For example, the replica is still a member.
pub const RAFTYARD_CONFLICT: Code = 15;
/// The state machine, the application or the other node's version does not support the request.
pub const RAFTYARD_UNSUPPORTED: Code = 16;
/// The requested entries have been compacted.
pub const RAFTYARD_COMPACTED: Code = 17;
/// The group is not on this node, or this node's replica was removed.
pub const RAFTYARD_NO_SUCH_GROUP: Code = 18;
/// This node's replica is not running. It has failed, was closed, or is being restarted or repaired.
pub const RAFTYARD_REPLICA_STOPPED: Code = 19;
/// A restart cannot open the replica. The group's status has the reason.
pub const RAFTYARD_NOT_REOPENED: Code = 20;
/// A removal waits for the engine to delete its data, or for the replacement of a lost replica.
pub const RAFTYARD_REMOVAL_DELAYED: Code = 21;
/// A callback has failed, or has rejected a snapshot.
pub const RAFTYARD_MACHINE_FAILED: Code = 22;
/// The stored state of a state machine does not match the group's log or members.
pub const RAFTYARD_MACHINE_MISMATCH: Code = 23;
/// An engine did not open in time, or did not close within `engine_close_timeout`.
pub const RAFTYARD_ENGINE_TIMED_OUT: Code = 24;
/// The disk is full.
pub const RAFTYARD_DISK_FULL: Code = 25;
/// A core's write-ahead log has failed.
pub const RAFTYARD_WAL_FAILED: Code = 26;
/// A file or directory cannot be read or written, is missing, or is corrupt.
pub const RAFTYARD_STORAGE: Code = 27;
/// This node has lost data, or its data is an older copy.
pub const RAFTYARD_DATA_LOST: Code = 28;
/// A directory or file belongs to another node, cluster or export.
pub const RAFTYARD_WRONG_DATA: Code = 29;
/// A port or directory is in use by another node or process.
pub const RAFTYARD_IN_USE: Code = 30;
/// The TLS certificate belongs to another node.
pub const RAFTYARD_CERTIFICATE: Code = 31;
/// The host lacks a feature or resource, such as io_uring, direct I/O, a CPU, a network address or locked memory.
pub const RAFTYARD_HOST: Code = 32;
/// The node is shutting down, or has stopped.
pub const RAFTYARD_STOPPED: Code = 33;
/// The library has a bug, and has caught a Rust panic.
pub const RAFTYARD_PANICKED: Code = 34;
/// The partition is being split or merged, or this node has not learned where it is.
pub const RAFTYARD_PARTITION_CHANGING: Code = 35;
/// The partition has reached `sessions_max` or `session_bytes_max`.
pub const RAFTYARD_SESSION_LIMIT: Code = 36;
/// The cluster is restoring a backup.
pub const RAFTYARD_RESTORING: Code = 37;
/// This node has not entered its cluster yet, or cannot reach the catalog's leader.
pub const RAFTYARD_CATALOG_UNAVAILABLE: Code = 38;
/// This node was removed from its cluster.
pub const RAFTYARD_NODE_REMOVED: Code = 39;
/// The error has none of the other causes.
pub const RAFTYARD_OTHER: Code = 40;
/// A store has reported corrupt data, or the replicas that could serve the request are quarantined.
pub const RAFTYARD_CORRUPT: Code = 41;
/// The request is older than the ids that its partition has stored. It was not applied again, and its outcome is unknown.
pub const RAFTYARD_SESSION_EXPIRED: Code = 42;
/// The store has rejected the command. Unless the outcome is unknown, the command has had no effect.
pub const RAFTYARD_COMMAND_FAILED: Code = 43;
/// Another command with this request id was applied. This command was not applied.
pub const RAFTYARD_REQUEST_ID_REUSED: Code = 44;

pub(crate) const fn code_of(cause: Cause) -> Code {
    match cause {
        Cause::NotLeader => RAFTYARD_NOT_LEADER,
        Cause::NoLeader => RAFTYARD_NO_LEADER,
        Cause::LeaderChanged => RAFTYARD_LEADER_CHANGED,
        Cause::NotReady => RAFTYARD_NOT_READY,
        Cause::InProgress => RAFTYARD_IN_PROGRESS,
        Cause::Overloaded => RAFTYARD_OVERLOADED,
        Cause::TimedOut => RAFTYARD_TIMED_OUT,
        Cause::Interrupted => RAFTYARD_INTERRUPTED,
        Cause::Unreachable => RAFTYARD_UNREACHABLE,
        Cause::UnknownNode => RAFTYARD_UNKNOWN_NODE,
        Cause::TooLarge => RAFTYARD_TOO_LARGE,
        Cause::InvalidRequest => RAFTYARD_INVALID_ARGUMENT,
        Cause::InvalidSettings => RAFTYARD_INVALID_OPTION,
        Cause::Conflict => RAFTYARD_CONFLICT,
        Cause::Unsupported => RAFTYARD_UNSUPPORTED,
        Cause::Compacted => RAFTYARD_COMPACTED,
        Cause::NoSuchGroup => RAFTYARD_NO_SUCH_GROUP,
        Cause::ReplicaStopped => RAFTYARD_REPLICA_STOPPED,
        Cause::NotReopened => RAFTYARD_NOT_REOPENED,
        Cause::RemovalDelayed => RAFTYARD_REMOVAL_DELAYED,
        Cause::MachineFailed => RAFTYARD_MACHINE_FAILED,
        Cause::MachineMismatch => RAFTYARD_MACHINE_MISMATCH,
        Cause::EngineTimedOut => RAFTYARD_ENGINE_TIMED_OUT,
        Cause::DiskFull => RAFTYARD_DISK_FULL,
        Cause::WalFailed => RAFTYARD_WAL_FAILED,
        Cause::Storage => RAFTYARD_STORAGE,
        Cause::DataLost => RAFTYARD_DATA_LOST,
        Cause::WrongData => RAFTYARD_WRONG_DATA,
        Cause::InUse => RAFTYARD_IN_USE,
        Cause::Certificate => RAFTYARD_CERTIFICATE,
        Cause::Host => RAFTYARD_HOST,
        Cause::Stopped => RAFTYARD_STOPPED,
        Cause::Panicked => RAFTYARD_PANICKED,
        Cause::PartitionChanging => RAFTYARD_PARTITION_CHANGING,
        Cause::SessionLimit => RAFTYARD_SESSION_LIMIT,
        Cause::Restoring => RAFTYARD_RESTORING,
        Cause::CatalogUnavailable => RAFTYARD_CATALOG_UNAVAILABLE,
        Cause::NodeRemoved => RAFTYARD_NODE_REMOVED,
        Cause::Corrupt => RAFTYARD_CORRUPT,
        Cause::SessionExpired => RAFTYARD_SESSION_EXPIRED,
        Cause::CommandFailed => RAFTYARD_COMMAND_FAILED,
        Cause::RequestIdReused => RAFTYARD_REQUEST_ID_REUSED,
        _ => RAFTYARD_OTHER,
    }
}
