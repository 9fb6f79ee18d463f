//! The operator changes the members of groups, but only if they survive the known disk losses.

use crate::callers::conditional_changes::ChangeReceiver;
use crate::workload::operator::requests::Expected;
use crate::world::World;
use raftyard_raft::{Configuration, GroupId, Member, MemberChange, NodeId, Raft, ReplicaId};

impl World {
    /// Repairs a group: removes the members on lost disks, and creates the replicas of members that have none. Returns whether it
    /// attempted a membership change.
    pub(super) fn repair(&mut self, group: GroupId) -> bool {
        let Some((_, raft)) = self.leader(group) else { return false };
        let configuration = raft.configuration().clone();
        let mut lost = Vec::new();
        for member in configuration.members() {
            let node = member.node.0 as usize - 1;
            if self.nodes[node].lost {
                lost.push(MemberChange::Remove(member.replica));
            } else {
                self.ensure_replica(node, group);
            }
        }
        if lost.is_empty() || configuration.is_joint() {
            return false;
        }
        if self.rng.chance(50)
            && let Some(member) = self.assign_new_replica(group)
        {
            lost.push(MemberChange::AddVoter(member));
        }
        self.propose_change(group, lost);
        true
    }

    /// Proposes one or more random membership changes in one step.
    pub(super) fn change(&mut self, group: GroupId) {
        let Some((_, raft)) = self.leader(group) else { return };
        let configuration = raft.configuration().clone();
        let mut changes = Vec::new();
        for _ in 0..if self.rng.chance(60) { 1 } else { 1 + self.rng.below(3) } {
            let members: Vec<ReplicaId> = configuration.members().iter().map(|member| member.replica).collect();
            let Some(replica) = self.rng.pick(&members) else { return };
            let new = self.rng.chance(40);
            let change = match (new, configuration.is_learner(replica)) {
                (true, _) => match self.assign_new_replica(group) {
                    Some(member) => match self.rng.below(4) {
                        0 => MemberChange::AddLearner(member),
                        1 => MemberChange::AddVoterWhenCaughtUp(member),
                        _ => MemberChange::AddVoter(member),
                    },
                    None => continue,
                },
                (false, true) if self.rng.chance(70) => MemberChange::Promote(replica),
                (false, false) => match self.rng.below(10) {
                    0..4 => MemberChange::Demote(replica),
                    4..6 => MemberChange::PreferLeader(replica),
                    _ => MemberChange::Remove(replica),
                },
                _ => MemberChange::Remove(replica),
            };
            changes.push(change);
        }
        self.propose_change(group, changes);
    }

    /// Assigns a new replica to a node that has no replica of this group. The replica is created either now or after it has
    /// become a member.
    fn assign_new_replica(&mut self, group: GroupId) -> Option<Member> {
        let free: Vec<usize> = (0..self.nodes.len())
            .filter(|&node| !self.nodes[node].lost && !self.operator.has_group(node, group))
            .collect();
        let node = self.rng.pick(&free)?;
        // The group may have replaced replicas automatically, which uses up ids.
        let highest = self.leader(group).map_or(0, |(_, raft)| raft.configuration().highest_replica().0);
        let record = self.operator.groups.get_mut(&group)?;
        record.next_replica = record.next_replica.max(highest + 1);
        let replica = ReplicaId(record.next_replica);
        record.next_replica += 1;
        record.hosts.insert(node, replica);
        self.coverage.record("replica joined");
        if self.rng.chance(60) {
            self.ensure_replica(node, group);
        }
        Some(Member { replica, node: NodeId(node as u64 + 1) })
    }

    fn propose_change(&mut self, group: GroupId, changes: Vec<MemberChange>) {
        let Some((node, raft)) = self.leader(group) else { return };
        let (leader, before) = (raft.replica(), raft.configuration().clone());
        let expected = Some(raft.configuration_index()).filter(|index| *index <= raft.commit());
        if before.is_joint() && self.rng.chance(90) {
            return;
        }
        let after = if before.is_joint() { None } else { before.changed(&changes).ok() };
        if after.as_ref().is_some_and(|after| !self.survives(group, after, None)) {
            return;
        }
        let joint = after.as_ref().is_some_and(Configuration::is_joint);
        let removes_leader = after.as_ref().is_some_and(|after| !after.keeps_vote(leader));
        let expected = expected.filter(|_| self.callers.conditional_changes && self.callers.rng.chance(50));
        self.log(|_| format!("group {group}: node {} is asked for {changes:?}", node + 1));
        let (request, receiver) = ChangeReceiver::request(group, changes, expected);
        self.send_operator_request(node, request, Expected::Change { joint, removes_leader, receiver });
    }

    /// Whether the nodes with intact disks, excluding `lost`, are a majority now and after each pending promotion. A witness
    /// counts as lost, because it cannot supply the entries that it has compacted.
    fn survives(&self, group: GroupId, configuration: &Configuration, lost: Option<usize>) -> bool {
        let is_intact = |replica| {
            let node = configuration.node_of(replica).filter(|node| !self.shape.is_witness(*node, group));
            let node = node.map(|node| node.0 as usize - 1);
            node.is_some_and(|node| Some(node) != lost && !self.nodes[node].lost && !self.nodes[node].corrupted)
        };
        let mut next = configuration.clone();
        loop {
            let promoted = next.promoting().next();
            next = match promoted {
                _ if !next.has_quorum(is_intact) => return false,
                _ if next.is_joint() => next.left(),
                Some(promoted) => next.changed(&[MemberChange::Promote(promoted.replica)]).expect("a learner"),
                None => return true,
            };
        }
    }

    /// Whether every group would survive the loss of a node's disk, in the configuration of each of its replicas.
    pub(crate) fn can_lose(&self, lost: usize) -> bool {
        let survives = |raft: &Raft| {
            let configuration = raft.configuration();
            configuration.is_empty() || self.survives(raft.group(), configuration, Some(lost))
        };
        // The configurations on a node that is down are unknown.
        let all_up = self.nodes.iter().all(|node| node.core.is_some() && node.failed_groups.is_empty());
        // A pending change could take effect after the loss.
        let settled = !self.operator.pending.iter().any(|pending| matches!(pending.expected, Expected::Change { .. }));
        // A node whose log has failed also reports no replicas, so require at least one replica that knows the members.
        let record =
            |group| self.replicas(group).next().is_some() && self.replicas(group).all(|(_, raft)| survives(raft));
        // An imported group must have its initial state on all its nodes first.
        let is_imported = |group: &GroupId| {
            !self.operator.groups[group].imported
                || self.replicas(*group).all(|(_, raft)| !raft.configuration().is_empty())
        };
        let groups = self.operator.groups();
        // The operator does not know the groups of a `Cluster`. The replicas on a node with a new disk are ignored by their peers.
        let nodes = self.nodes.iter().filter(|node| !node.lost);
        let mut replicas = nodes.flat_map(|node| &node.core).flat_map(|cores| cores.replicas());
        let is_redundant = self.shape.cluster.is_none()
            || self.may_lose_beside_victim(lost) && self.are_partitions_redundant() && replicas.all(survives);
        all_up && is_redundant && settled && groups.iter().all(is_imported) && groups.into_iter().all(record)
    }
}
