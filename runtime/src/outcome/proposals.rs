//! The results of proposals.

use super::{Overload, Unavailable, leader_hint};
use bytes::Bytes;
use raftyard_raft::{LogIndex, NodeId, Term};

/// A command that was applied to the state machine on the node that accepted the proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The command's index in the group's log.
    pub index: LogIndex,
    /// The term in which the command was proposed.
    pub term: Term,
    /// The state machine's response.
    pub response: Bytes,
}

/// The reason why a proposal did not return [`Applied`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The command was rejected, or another leader's entry replaced it. This proposal will never be applied.
    #[error("not proposed: {0}")]
    NotProposed(NotProposed),
    /// The command may have been applied, may be applied later, or may never be applied. Proposing it again can apply
    /// it twice, unless it belongs to a [`Session`](crate::session::Session).
    #[error("outcome unknown: {0}")]
    Unknown(Unknown),
}

/// The reason why a proposal will never be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotProposed {
    /// This replica is not the leader.
    #[error("not the leader{}", leader_hint(.leader))]
    NotLeader {
        /// The leader's node, if known.
        leader: Option<NodeId>,
    },
    /// A queue or the memory for log entries is full. Try again after the suggested delay.
    #[error("{0}")]
    Overloaded(Overload),
    /// The group is not on this node.
    #[error("no such group on this node")]
    NoSuchGroup,
    /// The command is larger than `entry_bytes_max`.
    #[error("the command has {bytes} bytes, but at most {bytes_max} are allowed (entry_bytes_max)")]
    TooLarge {
        /// The size of the command in bytes.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// The leadership is being transferred to another node. Try again soon.
    #[error("the leadership is being transferred; try again soon")]
    Transferring,
    /// Another leader's entry replaced the command in the log.
    #[error("a new leader overwrote the entry before it was committed")]
    Superseded,
    /// The disk that holds the core's write-ahead log is full. Reads still work, and writes resume when space is
    /// available.
    #[error("the disk of this core's write-ahead log is full; free some space, and writes resume automatically")]
    DiskFull,
    /// The core's write-ahead log has failed, so the core no longer accepts commands.
    #[error("this core's write-ahead log failed; see the node's log messages")]
    WalFailed,
    /// This node's replica has failed, was closed, or is being restarted or repaired. The group's status contains the
    /// reason.
    #[error("the group's replica on this node has failed, was closed, or is being repaired; see the group's status")]
    GroupFailed,
    /// The node is shutting down, or the group's core has stopped.
    #[error("the node is shutting down, or the group's core has stopped")]
    ShuttingDown,
}

impl From<Unavailable> for NotProposed {
    fn from(unavailable: Unavailable) -> NotProposed {
        match unavailable {
            Unavailable::Overloaded(overload) => NotProposed::Overloaded(overload),
            Unavailable::NoSuchGroup => NotProposed::NoSuchGroup,
            Unavailable::GroupFailed => NotProposed::GroupFailed,
            Unavailable::WalFailed => NotProposed::WalFailed,
            Unavailable::Stopped => NotProposed::ShuttingDown,
        }
    }
}

/// The reason why the outcome of a proposal is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unknown {
    /// The command was not applied within `proposal_timeout`, or within the caller's own timeout. The command may be
    /// uncommitted, or it may be committed and waiting for a busy state machine. The group's status shows the commit
    /// index and the applied index.
    #[error(
        "not applied in time (proposal_timeout, or the caller's own timeout); the entry may be committed and waiting \
         for the state machine"
    )]
    TimedOut,
    /// The node shut down, or the group's core stopped, before the proposal completed.
    #[error("the node stopped before the outcome was known")]
    Stopped,
    /// The core's write-ahead log failed before the proposal completed.
    #[error("this core's write-ahead log failed; see the node's log messages")]
    WalFailed,
    /// The leader that accepted the command lost its leadership. The former leader does not know whether the new leader
    /// will commit the command.
    #[error("the leader lost its leadership before it knew whether the command was committed")]
    LeaderChanged,
    /// This node's replica failed, was closed, or was stopped for a repair before the proposal was complete.
    #[error("the group's replica on this node has failed, was closed, or is being repaired; see the group's status")]
    GroupFailed,
    /// The group was removed from this node before the proposal was complete.
    #[error("the group was removed from this node")]
    GroupRemoved,
}

/// The error for reads and other requests that change nothing, when a core cannot complete a group's in-flight
/// requests.
impl From<Unknown> for Unavailable {
    fn from(why: Unknown) -> Unavailable {
        match why {
            Unknown::WalFailed => Unavailable::WalFailed,
            Unknown::GroupFailed => Unavailable::GroupFailed,
            Unknown::GroupRemoved => Unavailable::NoSuchGroup,
            Unknown::Stopped | Unknown::TimedOut | Unknown::LeaderChanged => Unavailable::Stopped,
        }
    }
}
