//! Group configurations in which each replica has the same id as its node.

use raftyard_node::{Configuration, GroupConfig, GroupId, Member, NodeId, ReplicaId};

/// Returns replica `id` on node `id`.
#[must_use]
pub fn member(id: u64) -> Member {
    Member { replica: ReplicaId(id), node: NodeId(id) }
}

/// Returns the configuration of a group with members on the given nodes, and without a preferred leader.
///
/// # Panics
///
/// Panics if there is no voter, or if a node is listed twice.
#[must_use]
#[track_caller]
pub fn group_config(group: GroupId, voters: &[u64], learners: &[u64]) -> GroupConfig {
    let [voters, learners] = [voters, learners].map(|ids| ids.iter().copied().map(member).collect());
    let configuration = Configuration::with_learners(voters, learners).expect("the members are valid");
    GroupConfig { group, configuration, preferred_leader: None }
}
