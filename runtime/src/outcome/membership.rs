//! The results of requests that change a group's members or its leader.

use super::{NotProposed, Unavailable, Unknown, leader_hint};
use raftyard_raft::{ConfigurationError, LogIndex, NodeId, ReplicaId};

/// A completed membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Changed {
    /// Index of the entry that contains the new configuration.
    pub index: LogIndex,
}

/// The reason why a membership change failed or has an unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The membership is unchanged, and this request will never take effect.
    #[error("not changed: {0}")]
    NotChanged(NotChanged),
    /// The change may have completed, may complete later, or may never take effect. The group's status shows the
    /// current members.
    #[error("outcome unknown: {0}")]
    Unknown(Unknown),
}

/// The reason why a membership change will never take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotChanged {
    /// The change was not proposed, or another leader's entry replaced it.
    #[error(transparent)]
    NotProposed(#[from] NotProposed),
    /// The previous membership change has not completed yet.
    #[error("a membership change is in progress at index {index}; wait until it completes")]
    Pending {
        /// Index of the previous change's entry.
        index: LogIndex,
    },
    /// The leader is not ready for this change yet. It must first commit an entry in its term. It also needs a response
    /// from at least one non-witness voter of the new configuration.
    #[error(
        "the leader has not committed an entry in its term yet, or is still waiting for a response from a \
         non-witness voter of the new configuration; try again soon"
    )]
    NoCommitYet,
    /// The change would result in an invalid configuration.
    #[error(transparent)]
    Configuration(#[from] ConfigurationError),
    /// A new member is on a node whose address this node does not know. Add that node to `NodeConfig::peers` and
    /// restart this node. To add nodes without a restart, open the node with a resolver (`NodeBuilder::resolver`).
    #[error(
        "node {0} is not among this node's peers; add the missing node to the setting `peers` and restart this node, \
         or make the resolver return the missing node's address"
    )]
    UnknownNode(NodeId),
}

/// The reason why a conditional membership change failed or has an unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeIfError {
    /// The leader's configuration index differs from the expected index. The membership is unchanged.
    #[error("not changed: the group's configuration index is {index}, not {expected}")]
    Changed {
        /// The index that the caller expected.
        expected: LogIndex,
        /// The index of the leader's configuration, or zero for the initial configuration.
        ///
        /// This index can be lower than `expected` for two reasons. Either the expected configuration was never
        /// committed, or this replica is a former leader that has not heard of its successor yet.
        index: LogIndex,
    },
    /// The change failed for a reason that is unrelated to the expected configuration index.
    #[error(transparent)]
    Change(#[from] ChangeError),
}

/// The reason why a forced membership change failed or has an unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ForceError {
    /// The replica's current state does not allow a forced change.
    #[error(transparent)]
    Refused(#[from] raftyard_raft::ForceError),
    /// The change may have completed, may complete later, or may never take effect. The group's status shows the
    /// current members.
    #[error("outcome unknown: {0}")]
    Unknown(Unknown),
    /// The group cannot process requests on this node.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// The reason why a leadership transfer failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError {
    /// This replica is not the leader.
    #[error("not the leader{}", leader_hint(.leader))]
    NotLeader {
        /// The leader's node, if known.
        leader: Option<NodeId>,
    },
    /// The target is already the leader.
    #[error("this node is already the leader")]
    AlreadyLeads,
    /// The group has no voter on that node, or that voter is about to be demoted or removed.
    #[error("node {0} is not a voter in this group")]
    NotVoter(NodeId),
    /// A transfer to another target is in progress. This error also occurs if about a thousand callers already wait for
    /// a transfer to the same target.
    #[error("a leadership transfer to replica {to} is already in progress")]
    InProgress {
        /// The target of that transfer.
        to: ReplicaId,
    },
    /// The target did not take over in time, or is not ready to lead. A target is not ready while it waits for a
    /// snapshot or while its state machine lags. This node is still the leader.
    #[error(
        "the target of the leadership transfer has not caught up or did not take over in time; this node is still the \
         leader"
    )]
    TimedOut,
    /// A node other than the target became the leader, or this node stepped down and no leader was elected in time.
    #[error("{}", match leader {
        Some(node) => format!("node {node} became the leader instead of the target"),
        None => "this node lost its leadership, and no new leader is known yet".to_owned(),
    })]
    LeaderChanged {
        /// The leader's node, if known.
        leader: Option<NodeId>,
    },
    /// The group cannot process requests on this node.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// The reason why a replica did not start an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CampaignError {
    /// The replica's current state does not allow an election.
    #[error(transparent)]
    Refused(#[from] raftyard_raft::CampaignError),
    /// The group cannot process requests on this node.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}
