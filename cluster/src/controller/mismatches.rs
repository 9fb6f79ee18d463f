//! Resolves the cases in which a node and a group disagree about the node's replica, and neither would act alone.
//!
//! The node only reports what its own log shows. The group's leader compares that with its configuration and changes
//! the members, and the usual rules for creating and removing replicas then apply. This module never deletes anything.

use super::client::CatalogClient;
use super::messages::Message;
use crate::codec::encode;
use crate::erased::concurrent::join_all;
use crate::partition::Members;
use crate::reconcile::Mismatch;
use crate::router::Network;
use raftyard_node::status::RoleName;
use raftyard_node::{GroupId, Member, Node, NodeId};

/// Sends a mismatch to all confirmed voters, because a node that is not a member does not know the leader. The caller
/// repeats this until the catalog shows the result.
pub(super) async fn report(network: &Network, group: GroupId, members: &Members, mismatch: Mismatch) {
    let message = encode(&Message::Mismatch(group, mismatch));
    let send = |voter: Member| network.call(network.context().poll_interval(), voter.node, message.clone());

    join_all(members.configuration.voters().filter(|voter| network.is_confirmed(voter.node)).map(send)).await;
}

pub(super) async fn resolve(catalog: &CatalogClient, node: &Node, group: GroupId, sender: NodeId, mismatch: Mismatch) {
    // A node of another cluster would become a learner, and would receive this cluster's data.
    if !catalog.view().knows(sender) {
        return;
    }

    let handle = node.group(group);
    let Ok(status) = handle.status().await else { return };
    let configuration = &status.configuration;
    let index = status.configuration_index;

    if status.role == RoleName::Leader
        && !configuration.is_joint()
        && index <= status.commit_index
        && let Some(change) = mismatch.resolution(sender, configuration)
    {
        let result = handle.change_membership_if(index, vec![change], "").await;
        tracing::info!(%group, node = %sender, ?mismatch, ?result, "changing the members to match a node's replica");
    }
}
