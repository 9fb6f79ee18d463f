//! The errors of requests and operations.

use crate::problem::Problem;
use raftyard_node::errors::Cause;
use raftyard_node::{GroupId, NodeId};
use serde::{Deserialize, Serialize};
use std::io;
use std::time::Duration;

/// Why a node could not be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// A setting is invalid.
    #[error("{0}")]
    Config(String),
    /// The store returned an error, or contains invalid records.
    #[error("cannot open the partitions: {0}")]
    Store(#[from] io::Error),
    /// The node did not start.
    #[error(transparent)]
    Node(#[from] raftyard_node::errors::OpenError),
    /// The store, the log directory, the settings and the other nodes do not all belong to one cluster, or this node is too old for it.
    /// Nothing was changed.
    #[error("{0}")]
    Mismatch(String),
    /// The store has data, but no node has ever used it.
    #[error(
        "the store has data but none of Raftyard's records, so this replica would differ from the others; use an empty store, or set \
         adopt_data to create a cluster from this data"
    )]
    UnexpectedData,
}

/// Why a command or a query has no response. The variant shows whether the request may have had an effect, and
/// [`root_cause`](RequestError::root_cause) shows what went wrong.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// No leader accepted the request in time. It has had no effect, so you can repeat it. The problem is that of the last attempt.
    #[error("the request was not handled within request_timeout; the last attempt failed: {0}")]
    Unavailable(Problem),
    /// The command may have been applied, or may be applied later.
    #[error("the outcome of the command is unknown: {0}")]
    Unknown(Problem),
    /// The request cannot succeed, for example because it is too large or this node has stopped or was removed. It has had no effect.
    #[error("the request was rejected: {0}")]
    Failed(Problem),
}

/// Why a split, a merge or a change to the cluster has not completed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OperationError {
    /// The operation was not performed, and no range or node has changed.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The operation could not be submitted, or its outcome is unknown.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The operation has started, and continues without its caller.
    #[error("the operation has started but not completed, and continues in the background")]
    InProgress,
}

/// Why an operation was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Rejection {
    /// The split key is not in the partition, or is its first key.
    #[error("the split key must be in the partition's range, and after its first key")]
    KeyOutsideRange,
    /// The split key is too long.
    #[error("a split key can have at most {0} bytes; use a prefix of the key")]
    KeyTooLong(usize),
    /// The second partition does not start where the first one ends.
    #[error("only a partition and its right neighbour can be merged")]
    NotAdjacent,
    /// The descriptor of this partition is outdated.
    #[error("partition {0} has changed since its descriptor was read; get the current descriptor and try again")]
    Stale(GroupId),
    /// This partition takes part in a merge or a membership change.
    #[error("partition {0} is being merged or is changing its members; try again when that has finished")]
    Conflict(GroupId),
    /// The two partitions are not on the same nodes.
    #[error("both partitions must have their replicas on the same nodes; move the replicas first")]
    NotColocated,
    /// The id for a new partition is invalid or in use.
    #[error("group id {0} is reserved or in use; choose an id above 1 that the cluster has never used")]
    GroupExists(GroupId),
    /// The merge was aborted. Both partitions serve, and the right one has a new generation.
    #[error("the merge was aborted because a replica did not respond or the members changed; try again")]
    Aborted,
    /// The node is not part of the cluster.
    #[error("node {0} is not part of the cluster")]
    UnknownNode(NodeId),
    /// The node id is zero, is in use, or was used before.
    #[error("node id {0} is invalid or has been used; choose an id above 0 that the cluster has never used")]
    NodeExists(NodeId),
    /// Another node has this address.
    #[error("node {0} has the same address; use another address, or stop that node and replace it")]
    AddressInUse(NodeId),
    /// Too few nodes would remain.
    #[error(
        "each partition needs {replicas} nodes, but only {nodes} would remain; add a node first, replace \
         the node, or lower the number of replicas"
    )]
    TooFewNodes {
        /// The number of nodes that would remain.
        nodes: usize,
        /// The number of replicas of each partition.
        replicas: usize,
    },
    /// No node would be left to lead.
    #[error("no active node would be left to lead the partitions; add a node first")]
    NoActiveNode,
    /// A value is beyond its limit.
    #[error("{0}")]
    Invalid(String),
    /// The command did not carry the identity of the catalog that has received it.
    #[error("the catalog belongs to another cluster than this node; check the addresses of the nodes")]
    OtherCluster,
    /// The cluster has no identity yet, or still has the format of a release before 0.1.5.
    #[error(
        "the cluster has no identity yet, or has the format of a release before 0.1.5; start a majority of the nodes, \
         and upgrade all running nodes to this release"
    )]
    UpgradeIncomplete,
    /// A node that should create a cluster already belongs to one.
    #[error("node {0} already belongs to a cluster; add the other nodes to that cluster with add or add_node")]
    ClusterExists(NodeId),
    /// A backup can be restored only into an empty cluster.
    #[error("the cluster has data, or is restoring another backup; restore into a new cluster")]
    NotEmpty,
    /// An earlier call has restored this backup, although that call may have returned an error. Nothing was changed.
    #[error(
        "the backup has already been restored into this cluster, and clients may have changed the data since; to return to the backup, \
         restore it into a new cluster"
    )]
    AlreadyRestored,
    /// Stopping this node now would leave groups without a majority.
    #[error(
        "group {group} might have no majority without node {node} (groups in all: {count}); wait until the other nodes work, \
         have caught up and are not in maintenance. With fewer than three replicas, drain the node instead"
    )]
    NodeNeeded {
        /// The node.
        node: NodeId,
        /// One of the groups.
        group: GroupId,
        /// The number of groups.
        count: usize,
    },
}

impl RequestError {
    /// Returns whether it is both safe and useful to repeat the request: it has had no effect, and the cause is temporary.
    #[must_use]
    pub const fn is_retryable(&self) -> bool {
        matches!(self, RequestError::Unavailable(_))
    }

    /// Returns what went wrong. The error's text has the details.
    #[must_use]
    pub const fn root_cause(&self) -> Cause {
        self.problem().cause
    }

    /// Returns how long to wait before you repeat the request, if it is [retryable](RequestError::is_retryable) and the cluster has
    /// suggested a delay, as an overloaded node does.
    #[must_use]
    pub fn retry_after(&self) -> Option<Duration> {
        self.problem().retry_after.filter(|delay| self.is_retryable() && !delay.is_zero())
    }

    pub(crate) const fn problem(&self) -> &Problem {
        let (RequestError::Unavailable(problem) | RequestError::Unknown(problem) | RequestError::Failed(problem)) =
            self;
        problem
    }

    /// Whether a store that works on a large partition can cause this error.
    pub(crate) fn may_be_slowness(&self) -> bool {
        !matches!(self, RequestError::Failed(_)) && matches!(self.root_cause(), Cause::TimedOut | Cause::Overloaded)
    }
}

impl Problem {
    pub(crate) const fn into_unavailable(self) -> RequestError {
        RequestError::Unavailable(self)
    }

    pub(crate) fn into_unknown(self) -> RequestError {
        RequestError::Unknown(self.with_retry_after(None))
    }

    pub(crate) fn into_failed(self) -> RequestError {
        RequestError::Failed(self.with_retry_after(None))
    }
}

impl OperationError {
    /// Returns whether the operation has not been performed, and may succeed later. Get the current descriptors before you repeat a
    /// split or a merge.
    #[must_use]
    pub const fn is_retryable(&self) -> bool {
        match self {
            OperationError::Rejected(rejection) => rejection.is_retryable(),
            OperationError::Request(error) => error.is_retryable(),
            OperationError::InProgress => false,
        }
    }
}

impl Rejection {
    /// Returns whether the operation may succeed later, with the descriptors that are current then.
    #[must_use]
    pub const fn is_retryable(&self) -> bool {
        matches!(self, Rejection::Stale(_) | Rejection::Conflict(_) | Rejection::Aborted | Rejection::UpgradeIncomplete)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_temporary_errors_without_an_effect_are_retryable() {
        let problem = || Problem::new(Cause::Other, "");

        for (error, is_retryable) in [
            (OperationError::InProgress, false),
            (RequestError::Unknown(problem()).into(), false),
            (RequestError::Failed(problem()).into(), false),
            (RequestError::Unavailable(problem()).into(), true),
            (Rejection::NotAdjacent.into(), false),
            (Rejection::Stale(GroupId(2)).into(), true),
            (Rejection::Conflict(GroupId(2)).into(), true),
            (Rejection::Aborted.into(), true),
        ] {
            assert_eq!(error.is_retryable(), is_retryable, "{error:?}");
        }
    }
}
