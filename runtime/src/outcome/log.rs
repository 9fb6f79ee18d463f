//! The errors of requests that read or compact a group's log.

use super::Unavailable;
use raftyard_raft::LogIndex;

/// The reason why entries could not be read from a group's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EntriesError {
    /// The first requested entry has been compacted from this node's log.
    ///
    /// `GroupHandle::follow` also returns this error if the group was restored from a backup after the reader obtained
    /// its position.
    #[error("the log was compacted; it now starts at entry {first}")]
    Compacted {
        /// The index at which the log now starts.
        first: LogIndex,
    },
    /// The entries are temporarily unreadable on this node's disk, or the disk has lost them. Read them from another
    /// member.
    #[error("these entries cannot be read from disk; try again soon, or on another node")]
    Unreadable,
    /// The group cannot process requests on this node.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// The reason why a log was not compacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CompactError {
    /// The index is above the applied index. Only applied entries can be discarded.
    #[error("index {index} is above the applied index {applied}")]
    NotApplied {
        /// The requested index.
        index: LogIndex,
        /// The applied index.
        applied: LogIndex,
    },
    /// The state machine has its own storage, and has not reported the requested index as durable yet.
    #[error("index {index} is above the state machine's durable index {durable}")]
    NotDurable {
        /// The requested index.
        index: LogIndex,
        /// The index up to which the state machine is durable.
        durable: LogIndex,
    },
    /// The log has already been compacted beyond this index.
    #[error("index {index} is already compacted: the log starts after {base}")]
    Compacted {
        /// The requested index.
        index: LogIndex,
        /// The last index that has been compacted.
        base: LogIndex,
    },
    /// This replica does not know the membership at the requested index. The group's initial membership is not stored
    /// in a log entry. This replica joined the group later and has received only log entries. It therefore knows the
    /// membership only for indexes at or above the index of the first configuration entry.
    #[error(
        "the membership at index {index} is not known on this node; pass an index that is at least the index of the \
         first membership change"
    )]
    MembersUnknown {
        /// The requested index.
        index: LogIndex,
    },
    /// An in-memory state machine returned no snapshot, or made no progress on its snapshot for `snapshot_timeout`. The
    /// log of an in-memory state machine cannot be compacted without a snapshot.
    #[error("the state machine returned no snapshot, and the log can't be compacted without one")]
    NoSnapshot,
    /// This replica is receiving a snapshot from the leader, and the snapshot will replace the whole log.
    #[error("this replica is receiving a snapshot from the leader, and the snapshot will replace the whole log")]
    Overtaken,
    /// The group cannot process requests on this node.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}
