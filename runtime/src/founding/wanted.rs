//! The arguments of a call of [`create_or_join`](super::create_or_join).

use super::decision::founders;
use crate::identity::GroupIdentity;
use raftyard_raft::{Configuration, LogPosition, Member, NodeId, ReplicaId};

/// The group that a caller would create if it did not exist.
#[derive(Clone, Debug)]
pub struct WantedGroup {
    /// In ascending order.
    pub(super) nodes: Vec<NodeId>,
    pub(super) preferred_leader: Option<NodeId>,
    /// Whether the call has found that this node had removed the group.
    pub(crate) follows_removal: bool,
    /// Whether the call is about to join the group again. The node reports a changing replica until the call ends.
    pub(crate) is_rejoining: bool,
}

impl WantedGroup {
    /// Returns the initial members of the group with `identity`, if another node has created that group from the same
    /// list of nodes, and with `own` as a member.
    pub(crate) fn initial_members(&self, own: Member, identity: GroupIdentity) -> Option<Configuration> {
        let rank = self.nodes.iter().position(|node| *node == own.node)?;
        let highest_before = own.replica.0.checked_sub(rank as u64 + 1)?;
        let members = founders(self.nodes.iter(), ReplicaId(highest_before)).ok()?;

        if GroupIdentity::imported(&members, LogPosition::default(), 0) != identity {
            return None;
        }

        Some(match self.preferred_leader {
            Some(node) => members.preferring(node),
            None => members,
        })
    }
}
