//! Resolves the cases in which a node and a group disagree about the node's replica, and neither would act alone.
//!
//! The node only reports what its own log shows. The group's leader compares that with its configuration and changes the members,
//! and the usual rules for creating and removing replicas then apply. This module never deletes anything.

use super::Controller;
use super::calls::Message;
use crate::codec::encode;
use crate::partition::Members;
use futures_util::future::join_all;
use raftyard_node::requests::MemberChange;
use raftyard_node::status::RoleName;
use raftyard_node::{Configuration, GroupId, Member, NodeId, ReplicaId};
use serde::{Deserialize, Serialize};

/// A difference between a node's log and the members that the node's copy of the catalog lists. That copy may be outdated.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Mismatch {
    /// The node has this replica, but the group has not used its id. No configuration can prove its removal before the group has.
    NotAdded(ReplicaId),
    /// The group has this member, but the node has removed that replica or a later replica, and can never create it.
    Removed(ReplicaId),
}

impl Controller {
    /// Sends a mismatch to all voters, because a node that is not a member does not know the leader. The caller repeats this until
    /// the catalog shows the result.
    pub(super) async fn report_mismatch(&self, group: GroupId, members: &Members, mismatch: Mismatch) {
        let (router, message) = (&self.router, encode(&Message::Mismatch(group, mismatch)));
        let send = |voter: Member| router.node.call_within(router.config.poll_interval, voter.node, message.clone());
        join_all(members.configuration.voters().map(send)).await;
    }

    pub(super) async fn handle_mismatch(&self, group: GroupId, sender: NodeId, mismatch: Mismatch) {
        let handle = self.router.node.group(group);
        let Ok(status) = handle.status().await else { return };
        let (configuration, index) = (&status.configuration, status.configuration_index);
        if status.role == RoleName::Leader
            && !configuration.is_joint()
            && index <= status.commit_index
            && let Some(change) = mismatch.resolution(sender, configuration)
        {
            let result = handle.change_membership_if(index, vec![change], "").await;
            tracing::info!(%group, node = %sender, ?mismatch, ?result, "changing the members to match a node's replica");
        }
    }
}

impl Mismatch {
    /// Returns the membership change that resolves the mismatch, or `None` if `configuration` does not have the mismatch.
    fn resolution(self, node: NodeId, configuration: &Configuration) -> Option<MemberChange> {
        let member = configuration.member_on(node).map(|member| member.replica);
        match self {
            // The leader removes the learner again, unless its node is wanted by then.
            Mismatch::NotAdded(replica) => (member.is_none() && replica > configuration.highest_replica())
                .then_some(MemberChange::AddLearner(Member { replica, node })),
            // The leader then adds a learner with a higher id, if the node is wanted.
            Mismatch::Removed(replica) => (member == Some(replica)).then_some(MemberChange::Remove(replica)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_that_comes_from_an_outdated_catalog_changes_nothing() {
        let member = |replica, node| Member { replica: ReplicaId(replica), node: NodeId(node) };
        let configuration = Configuration::new(vec![member(1, 1), member(5, 2)]).unwrap();
        let resolve = |mismatch: Mismatch, node| mismatch.resolution(NodeId(node), &configuration);
        assert_eq!(resolve(Mismatch::NotAdded(ReplicaId(5)), 2), None, "the replica is a voter");
        assert_eq!(resolve(Mismatch::NotAdded(ReplicaId(6)), 2), None, "the replica is about to replace a voter");
        assert_eq!(resolve(Mismatch::NotAdded(ReplicaId(4)), 3), None, "the id has been used");
        assert_eq!(resolve(Mismatch::Removed(ReplicaId(4)), 2), None, "the node has a newer member");
        assert_eq!(resolve(Mismatch::Removed(ReplicaId(5)), 3), None, "the member is on another node");
    }
}
