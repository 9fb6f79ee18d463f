//! The modes and results of reads.

use super::{Unavailable, leader_hint};
use bytes::Bytes;
use raftyard_raft::{LogIndex, NodeId, Term};
use std::time::Duration;

/// How a read confirms that the replica is up to date.
///
/// Every mode is linearizable: a read observes every write that was acknowledged before the read was requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ReadMode {
    /// The leader serves the read after a majority has confirmed that it is still the leader. This is the
    /// ReadIndex protocol (Raft thesis, section 6.4).
    Index,
    /// The leader serves the read immediately, because a majority has promised not to elect another leader yet (Raft
    /// thesis, section 6.4.1). This requires `NodeConfig::leases`, and is safe only while clock drift stays within the
    /// configured bound.
    Lease,
    /// This node's replica asks the leader for the read index, and serves the read once it has applied that index. The
    /// replica may have any role.
    Follower,
}

/// The result of a successful read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadAnswer {
    /// The applied index at which the state machine served the read.
    pub index: LogIndex,
    /// The state machine's response.
    pub response: Bytes,
}

/// The time for which no other replica can become the leader, unless the leader transfers its leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The leader's term.
    pub term: Term,
    /// The rest of the lease. Add it to a time that you have read **before** the request.
    pub remaining: Duration,
}

/// The reason why a read failed. It is always safe to retry a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// This replica is not the leader. For [`ReadMode::Follower`], this error means that the replica has no known
    /// leader.
    #[error("not the leader{}", leader_hint(.leader))]
    NotLeader {
        /// The leader's node, if known.
        leader: Option<NodeId>,
    },
    /// The leader has not committed an entry in its term yet, so it does not know the commit index.
    #[error("the leader has not committed an entry in its term yet; try again soon")]
    NoCommitYet,
    /// [`ReadMode::Lease`] was requested, but `NodeConfig::leases` is false.
    #[error("leases are disabled (leases = false); use another read mode")]
    LeasesOff,
    /// [`ReadMode::Lease`] was requested, but the leader currently holds no lease. A lease requires a recent, durable
    /// promise from a majority not to elect another leader.
    #[error("the leader currently holds no lease; use another read mode, or try again soon")]
    NoLease,
    /// The leader changed or could not confirm its leadership. A read on a follower also fails with this error while the
    /// follower waits for a snapshot.
    #[error("the leader changed, or this replica is waiting for a snapshot; try again, or read on the leader")]
    LeaderChanged,
    /// The read did not complete within `proposal_timeout`. Either the leader did not confirm the read in time, or the
    /// state machine did not answer it in time.
    #[error("the read was not confirmed or served within proposal_timeout")]
    TimedOut,
    /// The group cannot process requests on this node.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}
