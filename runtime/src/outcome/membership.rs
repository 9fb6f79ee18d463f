//! The results of requests that change a group's members.

use super::{ControlError, NotProposed, Unavailable, Unknown};
use raftyard_raft::{ConfigurationError, ForceError, LogIndex, NodeId};

/// A completed membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Changed {
    /// Index of the entry that contains the new configuration.
    pub index: LogIndex,
}

/// The reason why a membership change failed or has an unknown outcome.
///
/// After any variant except [`Unknown`](ChangeError::Unknown), the membership is unchanged, and the request will never take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeError {
    /// The change may have completed, may complete later, or may never take effect. The group's status shows the
    /// current members.
    #[error("outcome unknown: {0}")]
    Unknown(Unknown),
    /// The change was not proposed, or another leader's entry replaced it.
    #[error("not changed: {0}")]
    NotProposed(NotProposed),
    /// The previous membership change has not completed yet.
    #[error("not changed: a membership change is in progress at index {index}; wait until it completes")]
    Pending {
        /// Index of the previous change's entry.
        index: LogIndex,
    },
    /// The leader is not ready for this change yet. It must first commit an entry in its term. It also needs a response
    /// from at least one non-witness voter of the new configuration.
    #[error(
        "not changed: the leader has not committed an entry in its term yet, or is still waiting for a response from a \
         non-witness voter of the new configuration; try again soon"
    )]
    NoCommitYet,
    /// The change would result in an invalid configuration.
    #[error("not changed: {0}")]
    Configuration(ConfigurationError),
    /// A new member is on a node whose address this node does not know. Add that node to `NodeConfig::peers` and
    /// restart this node. To add nodes without a restart, open the node with a resolver (`NodeBuilder::resolver`).
    #[error(
        "not changed: node {0} is not among this node's peers; add the missing node to the setting `peers` and restart \
         this node, or make the resolver return the missing node's address"
    )]
    UnknownNode(NodeId),

    /// The leader's configuration index differs from the index that a conditional change expects.
    #[error("not changed: the group's configuration index is {index}, not {expected}")]
    Outdated {
        /// The index that the caller expected.
        expected: LogIndex,
        /// The index of the leader's configuration, or zero for the initial configuration.
        ///
        /// This index can be lower than `expected` for two reasons. Either the expected configuration was never
        /// committed, or this replica is a former leader that has not heard of its successor yet.
        index: LogIndex,
    },

    /// A forced change was requested on the leader, so a majority is still available.
    #[error("this replica is the leader, so a majority is available; use an ordinary membership change")]
    MajorityAvailable,
    /// A forced change starts with an election, and the replica cannot campaign. For example, it is in contact with a leader, or it
    /// has lost part of its log.
    #[error(transparent)]
    Campaign(ControlError),
    /// A forced change was requested on a replica that does not know any members of its group.
    #[error("this replica does not know any members of its group")]
    NoMembers,
}

impl ChangeError {
    pub(crate) fn of_force(reason: ForceError) -> ChangeError {
        match reason {
            ForceError::Leads => ChangeError::MajorityAvailable,
            ForceError::Campaign(reason) => ChangeError::Campaign(ControlError::of_campaign(reason)),
            ForceError::NotMember => ChangeError::NoMembers,
            ForceError::Configuration(error) => ChangeError::Configuration(error),
        }
    }
}

impl From<NotProposed> for ChangeError {
    fn from(reason: NotProposed) -> ChangeError {
        ChangeError::NotProposed(reason)
    }
}

impl From<Unavailable> for ChangeError {
    fn from(reason: Unavailable) -> ChangeError {
        ChangeError::NotProposed(reason.into())
    }
}
