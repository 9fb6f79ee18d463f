package raftyard

// #include "bridge.h"
import "C"

// A Code is the cause of an [Error], and a target for errors.Is. Later releases may add codes.
type Code int32

// The causes of errors.
const (
	// The group or the cluster has already been created.
	ErrExists Code = C.RAFTYARD_EXISTS
	// The request needs the leader, and this replica is not the leader.
	ErrNotLeader Code = C.RAFTYARD_NOT_LEADER
	// No leader of the group is known or reachable.
	ErrNoLeader Code = C.RAFTYARD_NO_LEADER
	// The leader changed or lost contact with its majority. A follower also reports this cause for reads while it waits
	// for a snapshot.
	ErrLeaderChanged Code = C.RAFTYARD_LEADER_CHANGED
	// The replica is not ready for the request yet. For example, a new leader has not committed an entry, or an index
	// is not applied or durable yet.
	ErrNotReady Code = C.RAFTYARD_NOT_READY
	// Another operation on the group is in progress, such as a membership change, a leadership transfer or a move.
	ErrInProgress Code = C.RAFTYARD_IN_PROGRESS
	// A queue or a memory limit is full. A creation also reports this cause if the apply threads did not open the
	// group's engine in time.
	ErrOverloaded Code = C.RAFTYARD_OVERLOADED
	// The request did not complete in time.
	ErrTimedOut Code = C.RAFTYARD_TIMED_OUT
	// The operation was abandoned before it completed, because it made no progress or something else replaced it.
	ErrInterrupted Code = C.RAFTYARD_INTERRUPTED
	// The other node cannot be reached, or the connection to it was lost.
	ErrUnreachable Code = C.RAFTYARD_UNREACHABLE
	// This node has no address for another node.
	ErrUnknownNode Code = C.RAFTYARD_UNKNOWN_NODE
	// The request or its response exceeds a size limit.
	ErrTooLarge Code = C.RAFTYARD_TOO_LARGE
	// An argument is invalid, such as a nil store or an id of zero.
	ErrInvalidArgument Code = C.RAFTYARD_INVALID_ARGUMENT
	// An option is unknown or invalid, or does not allow the request.
	ErrInvalidOption Code = C.RAFTYARD_INVALID_OPTION
	// The state of the group or the cluster does not allow the request. For example, the replica is still a member.
	ErrConflict Code = C.RAFTYARD_CONFLICT
	// The state machine, the application or the other node's version does not support the request.
	ErrUnsupported Code = C.RAFTYARD_UNSUPPORTED
	// The requested entries have been compacted.
	ErrCompacted Code = C.RAFTYARD_COMPACTED
	// The group is not on this node, or this node's replica was removed.
	ErrNoSuchGroup Code = C.RAFTYARD_NO_SUCH_GROUP
	// This node's replica is not running. It has failed, was closed, or is being restarted or repaired.
	ErrReplicaStopped Code = C.RAFTYARD_REPLICA_STOPPED
	// A restart cannot open the replica. The group's status has the reason.
	ErrNotReopened Code = C.RAFTYARD_NOT_REOPENED
	// A removal waits for the engine to delete its data, or for the replacement of a lost replica.
	ErrRemovalDelayed Code = C.RAFTYARD_REMOVAL_DELAYED
	// A callback has failed, or has rejected a snapshot.
	ErrMachineFailed Code = C.RAFTYARD_MACHINE_FAILED
	// The stored state of a state machine does not match the group's log or members.
	ErrMachineMismatch Code = C.RAFTYARD_MACHINE_MISMATCH
	// An engine did not open in time, or did not close within "engine_close_timeout".
	ErrEngineTimedOut Code = C.RAFTYARD_ENGINE_TIMED_OUT
	// The disk is full.
	ErrDiskFull Code = C.RAFTYARD_DISK_FULL
	// A core's write-ahead log has failed.
	ErrWALFailed Code = C.RAFTYARD_WAL_FAILED
	// A file or directory cannot be read or written, is missing, or is corrupt.
	ErrStorage Code = C.RAFTYARD_STORAGE
	// This node has lost data, or its data is an older copy.
	ErrDataLost Code = C.RAFTYARD_DATA_LOST
	// A directory or file belongs to another node, cluster or export.
	ErrWrongData Code = C.RAFTYARD_WRONG_DATA
	// A port or directory is in use by another node or process.
	ErrInUse Code = C.RAFTYARD_IN_USE
	// The TLS certificate belongs to another node.
	ErrCertificate Code = C.RAFTYARD_CERTIFICATE
	// The host lacks a feature or resource, such as io_uring, direct I/O, a CPU, a network address or locked memory.
	ErrHost Code = C.RAFTYARD_HOST
	// The node is shutting down, or has stopped.
	ErrStopped Code = C.RAFTYARD_STOPPED
	// The library has a bug, and has caught a Rust panic.
	ErrPanicked Code = C.RAFTYARD_PANICKED
	// The partition is being split or merged, or this node has not learned where it is.
	ErrPartitionChanging Code = C.RAFTYARD_PARTITION_CHANGING
	// The partition has reached "sessions_max" or "session_bytes_max".
	ErrSessionLimit Code = C.RAFTYARD_SESSION_LIMIT
	// The cluster is restoring a backup.
	ErrRestoring Code = C.RAFTYARD_RESTORING
	// This node has not entered its cluster yet, or cannot reach the catalog's leader.
	ErrCatalogUnavailable Code = C.RAFTYARD_CATALOG_UNAVAILABLE
	// This node was removed from its cluster.
	ErrNodeRemoved Code = C.RAFTYARD_NODE_REMOVED
	// The error has none of the other causes.
	ErrOther Code = C.RAFTYARD_OTHER
	// A store has reported [ErrStoreCorrupt], or the replicas that could serve the request are quarantined.
	ErrCorrupt Code = C.RAFTYARD_CORRUPT
	// The request is older than the ids that its partition has stored. It was not applied again, and its outcome is unknown.
	ErrSessionExpired Code = C.RAFTYARD_SESSION_EXPIRED
	// The store has rejected the command. Unless the outcome is unknown, the command has had no effect.
	ErrCommandFailed Code = C.RAFTYARD_COMMAND_FAILED
	// Another command with this request id was applied. This command was not applied.
	ErrRequestIDReused Code = C.RAFTYARD_REQUEST_ID_REUSED
)

var codeNames = map[Code]string{
	ErrExists:             "exists",
	ErrNotLeader:          "not leader",
	ErrNoLeader:           "no leader",
	ErrLeaderChanged:      "leader changed",
	ErrNotReady:           "not ready",
	ErrInProgress:         "in progress",
	ErrOverloaded:         "overloaded",
	ErrTimedOut:           "timed out",
	ErrInterrupted:        "interrupted",
	ErrUnreachable:        "unreachable",
	ErrUnknownNode:        "unknown node",
	ErrTooLarge:           "too large",
	ErrInvalidArgument:    "invalid argument",
	ErrInvalidOption:      "invalid option",
	ErrConflict:           "conflict",
	ErrUnsupported:        "unsupported",
	ErrCompacted:          "compacted",
	ErrNoSuchGroup:        "no such group",
	ErrReplicaStopped:     "replica stopped",
	ErrNotReopened:        "not reopened",
	ErrRemovalDelayed:     "removal delayed",
	ErrMachineFailed:      "machine failed",
	ErrMachineMismatch:    "machine mismatch",
	ErrEngineTimedOut:     "engine timed out",
	ErrDiskFull:           "disk full",
	ErrWALFailed:          "WAL failed",
	ErrStorage:            "storage",
	ErrDataLost:           "data lost",
	ErrWrongData:          "wrong data",
	ErrInUse:              "in use",
	ErrCertificate:        "certificate",
	ErrHost:               "host",
	ErrStopped:            "stopped",
	ErrPanicked:           "panicked",
	ErrPartitionChanging:  "partition changing",
	ErrSessionLimit:       "session limit",
	ErrRestoring:          "restoring",
	ErrCatalogUnavailable: "catalog unavailable",
	ErrNodeRemoved:        "node removed",
	ErrOther:              "other",
	ErrCorrupt:            "corrupt",
	ErrSessionExpired:     "session expired",
	ErrCommandFailed:      "command failed",
	ErrRequestIDReused:    "request id reused",
}

// String returns a name such as "not leader".
func (c Code) String() string { return nameOf(c, codeNames) }

// Error returns the code's name. The [Error] that carries a code has the description.
func (c Code) Error() string { return "raftyard: " + c.String() }
