//! The operator creates groups, and creates, imports, restarts and removes their replicas.

use crate::node::SimNode;
use crate::workload::operator::GroupRecord;
use crate::workload::operator::requests::Expected;
use crate::world::World;
use asyncband::oneshot;
use raftyard_raft::{Base, Configuration, GroupId, LogIndex, LogPosition, Member, NodeId, ReplicaId, Term};
use raftyard_runtime::group::{GroupConfig, Joining};
use raftyard_runtime::identity::GroupIdentity;
use raftyard_runtime::request::{ImportStep, Request};
use std::sync::Arc;
use std::time::Duration;

/// The position at which imported groups start.
const IMPORTED_AT: LogPosition = LogPosition { index: LogIndex(5), term: Term(2) };

impl World {
    /// Defines the initial groups.
    pub(crate) fn define_groups(&mut self) {
        for _ in 0..self.shape.groups {
            self.define_group();
        }
    }

    pub(super) fn define_group(&mut self) {
        let group = GroupId(self.operator.groups.len() as u64 + 1);
        let nodes = self.shape.nodes;
        let members: Vec<Member> =
            (1..=nodes as u64).map(|n| Member { replica: ReplicaId(n), node: NodeId(n) }).collect();
        let hosts = members.iter().map(|member| (member.node.0 as usize - 1, member.replica)).collect();
        let preferred_leader = Some(NodeId(group.0 % nodes as u64 + 1));
        let configuration = Configuration::new(members).expect("one replica per node");
        let first = GroupConfig { group, configuration, preferred_leader };
        // The operator's import has no data, but a store needs at least the header of a snapshot.
        let imported = self.rng.chance(20) && !self.shape.machines.share_store;
        let (next_replica, removed_replicas) = (nodes as u64 + 1, Vec::new());
        self.operator.groups.insert(group, GroupRecord { first, next_replica, hosts, removed_replicas, imported });
        self.log(|_| format!("group {group} is bootstrapped"));
        // No replica has made a promise to a leader yet, so nothing prevents concurrent elections.
        if self.rng.chance(25) {
            self.race(group, Duration::from_millis(5));
        }
    }

    /// Restarts a failed group on a node.
    pub(crate) fn restart_failed_group(&mut self, node: usize, group: GroupId) {
        let (reply, receiver) = oneshot::channel();
        self.send_operator_request(node, Request::Restart { group, reply }, Expected::Restart { group, receiver });
    }

    /// Creates every replica that a node should have and lacks.
    pub(crate) fn ensure_replicas(&mut self, node: usize) {
        for group in self.operator.groups() {
            self.ensure_replica(node, group);
        }
    }

    pub(super) fn ensure_replica(&mut self, node: usize, group: GroupId) {
        let record = &self.operator.groups[&group];
        let Some(&replica) = record.hosts.get(&node) else { return };
        let first = record.first.configuration.member_index(replica).is_some();
        if record.imported && first && self.nodes[node].lost {
            // The state must not be imported twice. After a disk loss, the other members repair the replica.
            return;
        }
        let Some(core) = &self.nodes[node].core else { return };
        if let Some(raft) = core.replica(group) {
            if record.imported && first && raft.replica() == replica && raft.configuration().is_empty() {
                self.import(node, group);
            }
            return;
        }
        let (reply, receiver) = oneshot::channel();
        let request = if first && !record.imported {
            Request::CreateGroup { config: record.first.clone(), reply }
        } else if first && !self.nodes[node].corrupted {
            let identity = GroupIdentity::imported(&record.first.configuration, IMPORTED_AT, 0);
            Request::JoinToImport { joining: Joining { group, replica }, identity, reply }
        } else {
            Request::JoinGroup { joining: Joining { group, replica }, reply }
        };
        self.send_operator_request(node, request, Expected::Create(receiver));
    }

    /// Sends an import step to a replica that has no members yet. The imported state is empty but has a nonzero log position.
    fn import(&mut self, node: usize, group: GroupId) {
        let configuration = Arc::new(self.operator.groups[&group].first.configuration.clone());
        let base = Base { position: IMPORTED_AT, configuration, configuration_index: IMPORTED_AT.index };
        // Pick the step at random, so that a started import is usually completed by the next call.
        let step = if self.rng.chance(40) { ImportStep::Begin(base) } else { ImportStep::End };
        self.import_on(node, group, step);
    }

    pub(super) fn import_on(&mut self, node: usize, group: GroupId, step: ImportStep) {
        let (reply, receiver) = oneshot::channel();
        self.send_operator_request(
            node,
            Request::Import { group, number: group.0, step, reply },
            Expected::Import { group, receiver },
        );
    }

    /// Removes a replica that is no longer a member from its node, which can then host a new replica.
    pub(super) fn remove_leftover(&mut self, group: GroupId) {
        let Some((_, leader)) = self.leader(group) else { return };
        let members = leader.configuration().clone();
        let settled = leader.configuration_index() <= leader.commit();
        let left: Vec<usize> = self
            .replicas(group)
            .filter(|(_, raft)| {
                settled && members.member_index(raft.replica()).is_none() && !raft.configuration().is_empty()
            })
            .map(|(node, _)| node)
            .collect();
        if let Some(node) = self.rng.pick(&left) {
            let (reply, receiver) = oneshot::channel();
            self.log(|_| format!("node {} is asked to remove its replica of group {group}", node + 1));
            self.expect_removal(node, group);
            self.send_operator_request(
                node,
                Request::RemoveGroup { group, anyway: false, reply },
                Expected::Remove { group, receiver },
            );
        }
    }

    /// Notes that a node is about to be asked to remove its replica of a group.
    pub(crate) fn expect_removal(&mut self, node: usize, group: GroupId) {
        self.checks.removal_requested(node, group);
        self.nodes[node].machines.lock().removing.insert(group);
    }

    /// Checks that a node that has just confirmed the removal of a replica has destroyed its state machine.
    pub(crate) fn check_destroyed(&mut self, node: usize, group: GroupId) -> Result<(), String> {
        let SimNode { id, machines, corrupted, lost, .. } = &self.nodes[node];
        // A witness has no state machine, and a replica that its disk lost may have none.
        if machines.lock().destroyed.remove(&group) || self.shape.is_witness(*id, group) || *corrupted || *lost {
            return Ok(());
        }
        Err(format!("node {id} group {group}: the replica was removed, but its state machine was not destroyed"))
    }

    pub(super) fn handle_removal(&mut self, node: usize, group: GroupId) {
        self.operator.violation = self.check_destroyed(node, group).err().or(self.operator.violation.take());
        self.coverage.record("group removed");
        if let Some(record) = self.operator.groups.get_mut(&group)
            && let Some(replica) = record.hosts.remove(&node)
        {
            record.removed_replicas.push((node, replica));
            self.checks.removed(node, group, replica);
            self.nodes[node].machines.delete(group);
            self.nodes[node].deleted = true;
        }
    }

    /// Tries to create a removed replica again.
    pub(super) fn recreate_removed(&mut self, group: GroupId) {
        let removed_replicas =
            self.operator.groups.get(&group).map(|record| record.removed_replicas.clone()).unwrap_or_default();
        let Some((node, replica)) = self.rng.pick(&removed_replicas) else { return };
        if self.nodes[node].lost || self.operator.has_group(node, group) {
            return;
        }
        let (reply, receiver) = oneshot::channel();
        let request = Request::JoinGroup { joining: Joining { group, replica }, reply };
        self.send_operator_request(node, request, Expected::Recreate { group, replica, receiver });
    }
}
