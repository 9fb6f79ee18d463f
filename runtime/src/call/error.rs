//! The errors of requests to other nodes.

use crate::request::Unavailable;
use raftyard_raft::NodeId;
use std::time::Duration;

/// The reason why a forwarded proposal or read failed. `E` is the error type of the same request on the local node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForwardError<E> {
    /// No node handled the request, and none ever will.
    #[error("not handled: {0}")]
    NotHandled(NotHandled),
    /// The request was sent, but its result did not arrive. A command may have been applied, or may be applied later.
    #[error("outcome unknown: {0}")]
    NoReply(NoReply),
    /// The target handled the request and returned an error.
    #[error("node {node} replied: {error}")]
    Failed {
        /// The node that handled the request.
        node: NodeId,
        /// The error that a caller on that node would have received.
        error: E,
    },
}

/// The reason why a call to the application on another node failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The application did not receive the call, and never will.
    #[error("not handled: {0}")]
    NotHandled(NotHandled),
    /// The call was sent, but its reply did not arrive. The application may have received it, or may receive it later.
    #[error("outcome unknown: {0}")]
    NoReply(NoReply),
}

/// The reason why a request to another node had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NotHandled {
    /// This node's replica knows no leader, usually because an election is in progress.
    #[error("the group has no known leader; try again soon")]
    NoLeader,
    /// This node's replica is no longer a member of the group, so it will not learn who leads.
    #[error("this node's replica was removed from the group; use propose_on or read_on with a member's node")]
    Removed,
    /// The last known leader can no longer serve the group, so the group will elect another leader.
    #[error("node {node} can no longer lead the group (it replied: {reason}); try again soon")]
    LeaderUnavailable {
        /// The last known leader.
        node: NodeId,
        /// The state of the group on that node.
        reason: Unavailable,
    },
    /// This node has no address for the target, or has retired it.
    #[error(
        "node {0} is not among this node's peers, or was retired; add it to the setting `peers`, or make the resolver \
         return its address"
    )]
    UnknownNode(NodeId),
    /// No connection to the target was established in time.
    #[error("there is no connection to node {0}; check that it is running, and try again")]
    Unreachable(NodeId),
    /// The target runs a release that lacks this kind of request. This does not happen with the previous release, and
    /// a node does not connect to older releases, so such a target is [`Unreachable`](NotHandled::Unreachable).
    #[error("node {0} runs a release that does not accept requests from other nodes; upgrade it")]
    OlderRelease(NodeId),
    /// Too many requests from this node to the target are in flight.
    #[error(
        "overloaded: too many requests to node {node} are in flight (proposals_max, send_buffer_bytes_max); try again in \
         {retry_after:?}"
    )]
    QueueFull {
        /// The target.
        node: NodeId,
        /// The suggested delay before a retry.
        retry_after: Duration,
    },
    /// The request is larger than this node's `entry_bytes_max`.
    #[error("the request has {bytes} bytes, but at most {bytes_max} are allowed (entry_bytes_max)")]
    TooLarge {
        /// The size of the request in bytes.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// The application on the target has not called `Node::calls`, or has dropped the receiver.
    #[error("the application on node {0} does not receive calls; it must subscribe to them (Node::calls in Rust)")]
    NoReceiver(NodeId),
    /// The target is shutting down.
    #[error("node {0} is shutting down")]
    ShuttingDown(NodeId),
    /// This node cannot send the request. To find a group's leader, it needs a running replica of the group.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// The reason why the result of a request to another node is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NoReply {
    /// The reply did not arrive within the timeout. The node id is zero if the caller's own deadline has ended a request
    /// for the leader.
    #[error("{} did not reply in time", if _0.0 == 0 { "the leader".to_owned() } else { format!("node {_0}") })]
    TimedOut(NodeId),
    /// A connection to the target closed after the request was sent.
    #[error("the connection to node {0} was lost before its reply arrived")]
    ConnectionLost(NodeId),
    /// The application on the target dropped the call without replying.
    #[error("the application on node {0} dropped the call without replying")]
    Dropped(NodeId),
    /// The target **handled the request**, but its response is larger than the target's `entry_bytes_max`. Nodes with
    /// partitions allow 512 MiB instead, unless one of them runs version 0.1.5.
    #[error(
        "node {node} handled the request, but its response has {bytes} bytes, and at most {bytes_max} can be sent \
         (entry_bytes_max, or 512 MiB between nodes with partitions once they all run version 0.2.0)"
    )]
    TooLarge {
        /// The target.
        node: NodeId,
        /// The size of the response in bytes.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// The target **handled the request**, but discarded its response because too many responses were waiting to be sent,
    /// or because the response had waited too long.
    #[error(
        "node {0} handled the request, but discarded its response because too many responses were waiting to be sent \
         (send_buffer_bytes_max) or the link was too slow; keep fewer requests with large responses in flight"
    )]
    Discarded(NodeId),
    /// The target sent a reply that this release does not understand.
    #[error("node {0} sent a reply that this release does not understand")]
    Invalid(NodeId),
    /// This node shut down, or its write-ahead log failed, before the reply arrived.
    #[error("this node stopped, or its write-ahead log failed, before the reply arrived")]
    Stopped,
}

impl From<NotHandled> for CallError {
    fn from(reason: NotHandled) -> CallError {
        CallError::NotHandled(reason)
    }
}

impl From<NoReply> for CallError {
    fn from(reason: NoReply) -> CallError {
        CallError::NoReply(reason)
    }
}

impl<E> From<CallError> for ForwardError<E> {
    fn from(error: CallError) -> ForwardError<E> {
        match error {
            CallError::NotHandled(reason) => ForwardError::NotHandled(reason),
            CallError::NoReply(reason) => ForwardError::NoReply(reason),
        }
    }
}
