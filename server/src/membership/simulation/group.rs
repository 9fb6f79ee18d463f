//! A model of one Raft group: elections, replication and commits, under the real rules for configurations.
//!
//! All replicas hold a prefix of a single log, so the model never rolls an entry back.

use crate::membership::topology::Id;
use raftyard_node::entries::{LogIndex, Term};
use raftyard_node::requests::MemberChange;
use raftyard_node::status::{GroupStatus, PeerStatus, RoleName};
use raftyard_node::{Configuration, GroupId, Member, NodeId, ReplicaId};
use raftyard_testkit::Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(super) struct Replica {
    pub(super) id: ReplicaId,
    /// Zero until the replica has received the group's data.
    pub(super) last: u64,
    pub(super) configuration: Arc<Configuration>,
}

pub(super) struct Group {
    pub(super) id: GroupId,
    pub(super) configuration: Arc<Configuration>,
    configuration_index: u64,
    pub(super) leader: Option<Id>,
    term: u64,
    last: u64,
    commit: u64,
    pub(super) replicas: BTreeMap<Id, Replica>,
}

impl Group {
    pub(super) fn new(id: GroupId, voters: Vec<Member>) -> Group {
        let leader = voters[0].node;
        let configuration = Arc::new(Configuration::new(voters).expect("distinct").preferring(leader));
        let replica = |member: &Member| {
            (member.node.0, Replica { id: member.replica, last: 1, configuration: Arc::clone(&configuration) })
        };
        let replicas = configuration.members().iter().map(replica).collect();
        let leader = Some(leader.0);
        Group { id, configuration, configuration_index: 1, leader, term: 1, last: 1, commit: 1, replicas }
    }

    /// Runs the group for one tick on the nodes that are `up`.
    pub(super) fn tick(&mut self, up: &BTreeSet<Id>, rng: &mut Rng) {
        if !self.has_quorum(&self.configuration, up, 0) {
            self.leader = None;
            return;
        }
        if self.leader.is_none_or(|leader| !up.contains(&leader)) {
            let voters =
                self.configuration.members().iter().filter(|member| self.configuration.is_voter(member.replica));
            let candidates: Vec<Id> =
                voters.filter(|voter| self.holds(voter, up, 1)).map(|voter| voter.node.0).collect();
            self.leader = None;
            rng.pick(&candidates).into_iter().for_each(|node| self.elect(node));
            return;
        }
        for member in self.configuration.members() {
            let replica = self.replicas.get_mut(&member.node.0).filter(|replica| replica.id == member.replica);
            let Some(replica) = replica.filter(|_| up.contains(&member.node.0)) else { continue };
            // A first copy takes longer than an append.
            if rng.chance(if replica.last == 0 { 50 } else { 90 }) {
                (replica.last, replica.configuration) = (self.last, Arc::clone(&self.configuration));
            }
        }
        if self.has_quorum(&self.configuration, up, self.last) {
            self.commit = self.last;
            if self.configuration.is_joint() {
                self.append(self.configuration.left());
            } else if self.configuration.voters().all(|voter| Some(voter.node.0) != self.leader) {
                self.leader = None;
            } else if let Some(preferred) = self.configuration.preferred_leader() {
                self.transfer(preferred.0, up);
            }
        }
    }

    pub(super) fn transfer(&mut self, to: Id, up: &BTreeSet<Id>) {
        let voter = self.configuration.voters().find(|voter| voter.node.0 == to);
        if self.leader != Some(to) && voter.is_some_and(|voter| self.holds(&voter, up, self.last)) {
            self.elect(to);
        }
    }

    pub(super) fn change(&mut self, expected: LogIndex, changes: &[MemberChange]) {
        assert!(expected.0 == self.configuration_index && self.commit >= expected.0, "a change is in progress");
        self.append(self.configuration.changed(changes).expect("a valid change"));
        let leader = self.leader.expect("the leader makes the change");
        assert!(self.configuration.voters().any(|voter| voter.node.0 == leader), "the leader removed itself");
    }

    /// Makes a node's replica the only voter, and creates the replica if the node has no data.
    pub(super) fn force(&mut self, node: Id, unused_id: ReplicaId, learners: Vec<Member>) {
        let id = self.replicas.get(&node).filter(|replica| replica.last > 0).map_or(unused_id, |replica| replica.id);
        let configuration = Configuration::with_learners(vec![Member { replica: id, node: NodeId(node) }], learners);
        self.replicas.insert(node, Replica { id, last: 0, configuration: Arc::clone(&self.configuration) });
        self.elect(node);
        self.append(configuration.expect("distinct"));
    }

    /// Returns whether the nodes in `up` whose replicas have reached `index` are a majority of a configuration.
    pub(super) fn has_quorum(&self, configuration: &Configuration, up: &BTreeSet<Id>, index: u64) -> bool {
        configuration.has_quorum(|replica| {
            configuration.node_of(replica).is_some_and(|node| self.holds(&Member { replica, node }, up, index))
        })
    }

    /// Returns whether a node has a replica that holds the data and is a member.
    pub(super) fn is_complete_member(&self, node: Id) -> bool {
        self.configuration.member_on(NodeId(node)).is_some_and(|member| self.holds(&member, &[node].into(), 1))
    }

    /// Returns what the library would report on a node, if the node assumes that the nodes in `reachable` are up.
    pub(super) fn status(&self, node: Id, reachable: &BTreeSet<Id>) -> Option<GroupStatus> {
        let (replica, leads) = (self.replicas.get(&node)?, self.leader == Some(node));
        let peer = |member: &Member| {
            let held = self.replicas.get(&member.node.0).filter(|held| held.id == member.replica);
            PeerStatus {
                replica: member.replica,
                node: member.node,
                match_index: LogIndex(held.map_or(0, |held| held.last)),
                down_for: None,
                reachable: reachable.contains(&member.node.0),
                pending: false,
            }
        };
        let others = self.configuration.members().iter().filter(|member| leads && member.node.0 != node);
        let (last, commit) = (LogIndex(replica.last), LogIndex(self.commit.min(replica.last)));
        Some(GroupStatus {
            group: self.id,
            replica: replica.id,
            role: if leads { RoleName::Leader } else { RoleName::Follower },
            term: Term(self.term),
            leader: self.leader.filter(|_| self.configuration.node_of(replica.id).is_some()).map(NodeId),
            preferred_leader: replica.configuration.preferred_leader(),
            peers: others.map(peer).collect(),
            configuration: Arc::clone(&replica.configuration),
            configuration_index: LogIndex(self.configuration_index),
            last_index: last,
            durable_index: last,
            commit_index: commit,
            applied_index: commit,
            failure: None,
        })
    }

    fn holds(&self, member: &Member, up: &BTreeSet<Id>, index: u64) -> bool {
        let replica = self.replicas.get(&member.node.0).filter(|_| up.contains(&member.node.0));
        replica.is_some_and(|replica| replica.id == member.replica && replica.last >= index)
    }

    fn elect(&mut self, node: Id) {
        (self.leader, self.term) = (Some(node), self.term + 1);
        self.append_entry();
    }

    fn append(&mut self, configuration: Configuration) {
        (self.configuration, self.configuration_index) = (Arc::new(configuration), self.last + 1);
        self.append_entry();
    }

    fn append_entry(&mut self) {
        self.last += 1;
        let leader = self.leader.and_then(|leader| self.replicas.get_mut(&leader)).expect("a leader has a replica");
        (leader.last, leader.configuration) = (self.last, Arc::clone(&self.configuration));
    }
}
