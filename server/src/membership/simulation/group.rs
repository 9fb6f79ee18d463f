//! A model of one Raft group: elections, replication and commits, under the real rules for configurations.
//!
//! All replicas hold a prefix of a single log, so the model never rolls an entry back.

use crate::membership::topology::Id;
use raftyard_node::entries::{LogIndex, Term};
use raftyard_node::requests::MemberChange;
use raftyard_node::status::{GroupStatus, PeerStatus, RoleName};
use raftyard_node::{Configuration, GroupConfig, GroupId, Member, NodeId, ReplicaId};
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
    /// The leader of each term that has had a leader.
    pub(super) leaders: BTreeMap<u64, Id>,
    last: u64,
    commit: u64,
    pub(super) replicas: BTreeMap<Id, Replica>,
    /// A replica that may hold entries that a recovery has discarded, and so must never become a member.
    pub(super) orphan: Option<ReplicaId>,
    /// The last replica that each node has deleted.
    deleted: BTreeMap<Id, ReplicaId>,
}

impl Group {
    /// A group that no node has created yet.
    pub(super) fn new(config: &GroupConfig) -> Group {
        let (id, configuration) = (config.group, initial_configuration(config));
        let (leaders, replicas, deleted) = Default::default();
        Group {
            id,
            configuration,
            configuration_index: 1,
            leader: None,
            term: 1,
            leaders,
            last: 1,
            commit: 0,
            replicas,
            orphan: None,
            deleted,
        }
    }

    /// A group that all of its members have created, and that its preferred leader leads.
    pub(super) fn running(config: &GroupConfig) -> Group {
        let mut group =
            Group { commit: 1, leader: config.preferred_leader.map(|leader| leader.0), ..Group::new(config) };
        group.leaders.extend(group.leader.map(|leader| (group.term, leader)));
        config.configuration.members().iter().for_each(|member| group.create(member.node.0, config));
        group
    }

    pub(super) fn create(&mut self, node: Id, config: &GroupConfig) {
        let id = config.configuration.member_on(NodeId(node)).expect("an initial member").replica;
        self.add_replica(node, Replica { id, last: 1, configuration: initial_configuration(config) });
    }

    pub(super) fn join(&mut self, node: Id, id: ReplicaId) {
        self.add_replica(node, Replica { id, last: 0, configuration: Configuration::joining().into() });
    }

    pub(super) fn delete(&mut self, node: Id) -> ReplicaId {
        let id = self.replicas.remove(&node).expect("a replica").id;
        self.deleted.insert(node, id);
        self.leader = self.leader.filter(|leader| *leader != node);
        id
    }

    pub(super) fn has_tombstone(&self, node: Id, id: ReplicaId) -> bool {
        self.deleted.get(&node) >= Some(&id)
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
        assert_eq!(self.orphan.and_then(|orphan| self.configuration.node_of(orphan)), None, "an orphan was added");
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

    /// The library rejects a second replica on a node, and the id of a replica that the node has deleted.
    fn add_replica(&mut self, node: Id, replica: Replica) {
        if !self.has_tombstone(node, replica.id) {
            self.replicas.entry(node).or_insert(replica);
        }
    }

    fn holds(&self, member: &Member, up: &BTreeSet<Id>, index: u64) -> bool {
        let replica = self.replicas.get(&member.node.0).filter(|_| up.contains(&member.node.0));
        replica.is_some_and(|replica| replica.id == member.replica && replica.last >= index)
    }

    fn elect(&mut self, node: Id) {
        (self.leader, self.term) = (Some(node), self.term + 1);
        self.leaders.insert(self.term, node);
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

fn initial_configuration(config: &GroupConfig) -> Arc<Configuration> {
    Arc::new(config.configuration.clone().preferring(config.preferred_leader.expect("the topology names a leader")))
}
