//! Decides whether a node's reply allows the creation of a cluster. This module performs no I/O.
//!
//! Every listed node must agree. A majority is not enough, because the silent node may be the only one that still has
//! its directory.

use crate::catalog::{BootstrapPlan, DirectoryId, Versions};
use crate::controller::messages::{Intent, Introduction};
use crate::error::Rejection;
use crate::identity::ClusterId;
use raftyard_node::NodeId;

/// A node's agreement to create a cluster.
pub(super) struct Vote {
    pub(super) node: NodeId,
    pub(super) directory: DirectoryId,
    pub(super) supported: Versions,
}

impl Vote {
    fn of(node: NodeId, reply: &Introduction) -> Result<Vote, String> {
        match reply.fields.directory {
            Some(directory) => Ok(Vote { node, directory, supported: reply.fields.supported }),
            None => Err(format!("node {node} runs an earlier release of Raftyard; upgrade it to create the cluster")),
        }
    }
}

/// Checks an initial node's reply to the greeting of the node `own`, which has this plan and identity. Returns why the
/// cluster must not be created.
pub(super) fn check_vote(
    own: NodeId,
    plan: &BootstrapPlan,
    identity: Option<ClusterId>,
    node: NodeId,
    reply: &Introduction,
) -> Result<Vote, String> {
    match &reply.plan {
        _ if reply.head.is_some() => Err(format!("node {node} already belongs to a cluster")),
        _ if reply.identity != identity => {
            Err(format!("the log directories of nodes {own} and {node} do not come from the same cluster"))
        }
        Some(theirs) if reply.intent == Intent::Bootstrap => {
            plan.difference(own, theirs, node).map_or_else(|| Vote::of(node, reply), Err)
        }
        _ => Err(format!("node {node} is not configured to create a cluster")),
    }
}

/// Checks a node's reply to a call of `create`.
pub(super) fn check_agreement(
    own: NodeId,
    plan: &BootstrapPlan,
    node: NodeId,
    reply: Introduction,
) -> Result<Vote, Rejection> {
    if reply.head.is_some() {
        return Err(Rejection::ClusterExists(node));
    }
    if let Some(objection) = reply.objection.clone() {
        return Err(Rejection::Invalid(objection));
    }

    if reply.intent == Intent::Bootstrap {
        // The node has decided, and is writing its first catalog.
        return Err(Rejection::ClusterExists(node));
    }

    match reply.plan.as_ref().and_then(|theirs| plan.difference(own, theirs, node)) {
        Some(difference) => Err(Rejection::Invalid(format!("{difference}; use the same settings"))),
        None => Vote::of(node, &reply).map_err(Rejection::Invalid),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::fixtures::{config, head, specs};

    #[test]
    fn only_an_empty_node_with_the_same_plan_agrees() {
        let plan = |nodes: &[u16]| BootstrapPlan::new(&config(nodes), &specs(nodes));
        let old = Introduction { plan: Some(plan(&[1, 2])), intent: Intent::Bootstrap, ..Introduction::default() };
        let mut empty = old.clone();
        empty.fields.directory = Some([2; 16]);

        let cases = [
            ("empty", empty.clone(), true),
            ("previous release", old, false),
            ("member", Introduction { head: Some(head(&[1, 2])), ..empty.clone() }, false),
            ("used log", Introduction { identity: ClusterId::new(7), ..empty.clone() }, false),
            ("other plan", Introduction { plan: Some(plan(&[1, 2, 3])), ..empty }, false),
            ("only joins", Introduction::default(), false),
        ];

        for (name, reply, agrees) in cases {
            assert_eq!(check_vote(NodeId(1), &plan(&[1, 2]), None, NodeId(2), &reply).is_ok(), agrees, "{name}");
        }
    }
}
