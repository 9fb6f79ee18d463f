//! Adds learners in the middle of splits and merges.
//!
//! The controller rarely does that, and its nodes create a replica only when the catalog lists it. A program with its own placement
//! service may change the members at any time, and may create the replica first.

use crate::world::World;
use raftyard_raft::{GroupId, Member, MemberChange, ReplicaId};

impl World {
    /// Creates an empty replica on a node that is not a member, and asks the leader to add it. The controller removes it again.
    pub(super) fn add_unwanted_learner(&mut self, group: GroupId) {
        let Some((leader, raft)) = self.leader(group) else { return };
        let (configuration, processes) = (raft.configuration(), &self.partitions.processes);
        // A node with a foreign store has groups with the same ids, which belong to another cluster.
        let running = |node: usize| {
            let process = processes.get(node)?.as_ref()?;
            (!self.nodes[node].is_foreign()).then(|| process.cluster.node())
        };
        let is_outside = |node: &usize| configuration.member_on(self.nodes[*node].id).is_none();
        let outsider = (0..self.nodes.len()).filter(is_outside).find_map(|node| Some((node, running(node)?)));
        let (Some(leading), Some((outsider, joining))) = (running(leader), outsider) else { return };
        let member = Member { replica: ReplicaId(configuration.highest_replica().0 + 1), node: joining.id() };
        drop(joining.join_group(group, member.replica));
        drop(leading.group(group).change_membership(vec![MemberChange::AddLearner(member)], ""));
        self.partitions.learner_hosts.insert(outsider);
        self.coverage.record("learner added during a split or a merge");
        self.log(|_| format!("the operator adds the learner {member:?} to group {group}"));
        self.turn_soon(leader);
        self.turn_soon(outsider);
    }
}
