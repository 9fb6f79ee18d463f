//! Compares a node's replica with the members of its group. This module performs no I/O. A [`Cluster`](crate::Cluster) and
//! Raftyard's server both use it, and your own placement service can use it too.
//!
//! A node that is not a member gets no messages from the group, so it depends on a [`Listing`] from the placement service. That listing
//! may be outdated. An outdated listing can delay a deletion, but it never causes a wrong deletion.

use raftyard_node::requests::MemberChange;
use raftyard_node::{Configuration, Member, NodeId, ReplicaId};
use serde::{Deserialize, Serialize};

/// One node's part in a committed configuration and in the placement.
#[derive(Clone, Copy, Debug)]
pub struct Listing {
    /// The configuration's replica on the node.
    pub member: Option<ReplicaId>,
    /// The configuration's [highest replica id](Configuration::highest_replica).
    pub highest: ReplicaId,
    /// Whether the node should host the group.
    pub is_wanted: bool,
}

/// What a node must do with its replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// Keep the replica. The node is a member or is about to become a member.
    Expected,
    /// Delete the replica. It is not a member, and never will be.
    Obsolete,
    /// Keep the replica, and report [`Mismatch::NotAdded`]. Either the group has never added the replica, or the listing is outdated
    /// and the replica may be a voter.
    NotAdded,
}

/// A disagreement between a node and a group that neither can resolve alone. The node reports it to the group's leader until the
/// listing shows the result. A late or repeated report is harmless.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mismatch {
    /// The node has this replica, but the group has not used its id. No configuration can prove its removal before the group has.
    NotAdded(ReplicaId),
    /// The group has this member, but `join_group` fails because the node has removed that replica or a later replica.
    Removed(ReplicaId),
}

impl Listing {
    /// Returns the listing of `node`. The configuration must have been committed.
    #[must_use]
    pub fn new(node: NodeId, configuration: &Configuration, wanted: &[NodeId]) -> Listing {
        let member = configuration.member_on(node).map(|member| member.replica);
        Listing { member, highest: configuration.highest_replica(), is_wanted: wanted.contains(&node) }
    }

    /// Returns the standing of the replica that the node has.
    #[must_use]
    pub fn standing(self, replica: ReplicaId) -> Standing {
        match self.member {
            Some(member) if member > replica => Standing::Obsolete,
            Some(_) => Standing::Expected,
            None if self.is_wanted => Standing::Expected,
            // A group adds only ids above its highest id.
            None if self.highest >= replica => Standing::Obsolete,
            None => Standing::NotAdded,
        }
    }
}

impl Mismatch {
    /// Returns the change that resolves a mismatch on `node`, or `None` if the leader's `configuration` does not have the mismatch.
    /// The configuration must be committed and not joint. Make the change with `change_membership_if`.
    ///
    /// If the group's membership may ever have been forced, give a new learner a higher id than this change does. The node's replica
    /// may have been a member in the history that was discarded, and the higher id makes the node delete it.
    #[must_use]
    pub fn resolution(self, node: NodeId, configuration: &Configuration) -> Option<MemberChange> {
        let member = configuration.member_on(node).map(|member| member.replica);
        let has_room = configuration.members().len() < Configuration::MEMBERS_MAX;
        match self {
            // The leader removes the learner again, unless its node is wanted by then.
            Mismatch::NotAdded(replica) => (member.is_none() && has_room && replica > configuration.highest_replica())
                .then_some(MemberChange::AddLearner(Member { replica, node })),
            // The leader then adds a learner with a higher id, if the node is wanted.
            Mismatch::Removed(replica) => (member == Some(replica)).then_some(MemberChange::Remove(replica)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replica 1 is on node 1, and replica 5 is on node 2.
    fn configuration() -> Configuration {
        let member = |replica, node| Member { replica: ReplicaId(replica), node: NodeId(node) };
        Configuration::new(vec![member(1, 1), member(5, 2)]).unwrap()
    }

    #[test]
    fn an_outdated_listing_does_not_delete_a_new_replica() {
        let wanted = [NodeId(1), NodeId(4)];
        let standings = |node| {
            [4, 5, 6].map(|replica| Listing::new(NodeId(node), &configuration(), &wanted).standing(ReplicaId(replica)))
        };
        assert_eq!(standings(2), [Standing::Obsolete, Standing::Expected, Standing::Expected]);
        assert_eq!(standings(3), [Standing::Obsolete, Standing::Obsolete, Standing::NotAdded]);
        assert_eq!(standings(4), [Standing::Expected; 3]);
    }

    #[test]
    fn a_report_that_comes_from_an_outdated_listing_changes_nothing() {
        let resolve = |mismatch: Mismatch, node| mismatch.resolution(NodeId(node), &configuration());
        assert_eq!(resolve(Mismatch::NotAdded(ReplicaId(5)), 2), None, "the replica is a voter");
        assert_eq!(resolve(Mismatch::NotAdded(ReplicaId(6)), 2), None, "the replica is about to replace a voter");
        assert_eq!(resolve(Mismatch::NotAdded(ReplicaId(4)), 3), None, "the id has been used");
        assert_eq!(resolve(Mismatch::Removed(ReplicaId(4)), 2), None, "the node has a newer member");
        assert_eq!(resolve(Mismatch::Removed(ReplicaId(5)), 3), None, "the member is on another node");
    }

    #[test]
    fn a_full_group_adds_no_learner() {
        let member = |id| Member { replica: ReplicaId(id), node: NodeId(id) };
        let full = Configuration::new((1..=Configuration::MEMBERS_MAX as u64).map(member).collect()).unwrap();
        assert_eq!(Mismatch::NotAdded(ReplicaId(99)).resolution(NodeId(99), &full), None);
    }
}
