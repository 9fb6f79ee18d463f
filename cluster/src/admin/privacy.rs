//! Removes stored data from the status of a caller without the token.
//!
//! A partition's boundary is usually a stored key, and the error of a store or of a command may quote keys and values.
//! Every response is rendered from the cleaned status, so no presentation can reveal what was removed here.

use crate::cluster::Cluster;
use crate::environment::Operation;
use crate::range::KeyRange;
use crate::status::{ClusterProblem, ClusterStatus, NodeStatus, PartitionStatus, ProblemKind};
use crate::vitals::NodeCondition;
use bytes::Bytes;
use std::collections::BTreeMap;

/// Stands in for a key or an error.
pub(super) const HIDDEN: &str = "(needs the token)";

/// Whether a caller may see stored data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Granted,
    /// The caller has not sent the handler's token.
    NeedsToken,
    /// The handler has no token, so it shows stored data to no caller.
    Unavailable,
}

impl Access {
    /// Returns the part of the cluster's last known status that the caller may see.
    pub(super) fn status(self, cluster: &Cluster) -> Operation<ClusterStatus> {
        let status = cluster.last_known_status();

        Operation::new(async move {
            let mut status = status.await;
            if self != Access::Granted {
                hide_stored_data(&mut status);
            }
            status
        })
    }
}

/// Returns `None` if the key is hidden.
pub(super) fn first_key(partition: &PartitionStatus) -> Option<&[u8]> {
    let range = &partition.descriptor.range;
    (!range.is_empty()).then_some(&range.start)
}

pub(super) fn hide_stored_data(status: &mut ClusterStatus) {
    for partition in &mut status.partitions {
        // No real partition has an empty range.
        partition.descriptor.range = KeyRange::new(Bytes::new(), Bytes::new());

        for replica in partition.quarantined.iter_mut().filter(|replica| !replica.error.is_empty()) {
            HIDDEN.clone_into(&mut replica.error);
        }
    }

    let mut causes = BTreeMap::new();
    for node in status.nodes.iter_mut().filter(|node| quotes_store(node)) {
        let cause = format!("its storage is {} with the error {HIDDEN}", node.condition);
        causes.insert(node.spec.id, cause.clone());
        node.problem = Some(cause);
    }

    for problem in &mut status.problems {
        let cause = problem.node.and_then(|node| Some((node, causes.get(&node)?)));

        match (problem.kind, cause) {
            (ProblemKind::NodeUnhealthy, Some((node, cause))) => problem.text = format!("Node {node}: {cause}."),
            (ProblemKind::Stopped | ProblemKind::ReplicaStopped, _) => problem.replace_quote(HIDDEN),
            (kind, _) if has_public_text(kind) => {}
            (kind, _) => problem.text = format!("There is a problem of the kind {} {HIDDEN}.", kind.name()),
        }
    }
}

/// Whether the problem's text may include the error of a store or of a command.
pub(super) fn may_quote_error(status: &ClusterStatus, problem: &ClusterProblem) -> bool {
    match problem.kind {
        ProblemKind::NodeUnhealthy => {
            status.nodes.iter().any(|node| Some(node.spec.id) == problem.node && quotes_store(node))
        }
        kind => !has_public_text(kind),
    }
}

fn quotes_store(node: &NodeStatus) -> bool {
    node.problem.is_some() && matches!(node.condition, NodeCondition::Failing | NodeCondition::Full)
}

/// Lists the kinds whose texts quote no stored data, so that the text of a new kind is hidden by default.
const fn has_public_text(kind: ProblemKind) -> bool {
    matches!(
        kind,
        ProblemKind::NotMember
            | ProblemKind::NoCatalog
            | ProblemKind::Restoring
            | ProblemKind::NoMajority
            | ProblemKind::NoSoundCopy
            | ProblemKind::NoLeader
            | ProblemKind::Full
            | ProblemKind::LowSpace
            | ProblemKind::RequestsFail
            | ProblemKind::Outage
            | ProblemKind::NodeUnhealthy
            | ProblemKind::CatalogLacksCopy
            | ProblemKind::Differs
            | ProblemKind::LacksCopy
            | ProblemKind::Unchecked
            | ProblemKind::OperationStuck
            | ProblemKind::TooLarge
            | ProblemKind::DividesUnit
    )
}
