//! The operator: creates groups, changes their members, moves their leaders, and replaces nodes whose disk is lost.
//!
//! Unlike a real operator, it can see the global state. It uses that to avoid changes that no system could survive, namely a
//! majority that depends on a lost disk.

mod membership;
mod replicas;
mod requests;

use crate::workload::operator::requests::{Expected, PendingRequest};
use crate::world::{Event, World};
use asyncband::oneshot;
use raftyard_raft::{GroupId, LogIndex, ReplicaId};
use raftyard_runtime::group::GroupConfig;
use raftyard_runtime::request::Request;
use raftyard_testkit::Rng;
use std::collections::BTreeMap;

/// Maximum number of groups in a world, including the initial groups.
const GROUPS_MAX: usize = 6;

/// The operator's record of a group.
#[derive(Debug)]
struct GroupRecord {
    first: GroupConfig,
    next_replica: u64,
    /// The replica that each node was assigned, by node index.
    hosts: BTreeMap<usize, ReplicaId>,
    /// Replicas that were removed from their nodes.
    removed_replicas: Vec<(usize, ReplicaId)>,
    /// Whether the group starts from a state that is imported on all its nodes.
    imported: bool,
}

/// The operator's state.
#[derive(Debug, Default)]
pub(crate) struct Operator {
    groups: BTreeMap<GroupId, GroupRecord>,
    pending: Vec<PendingRequest>,
    /// A violation that the operator has observed.
    violation: Option<String>,
}

impl Operator {
    pub(crate) fn groups(&self) -> Vec<GroupId> {
        self.groups.keys().copied().collect()
    }

    pub(crate) fn any_group(&self, rng: &mut Rng) -> Option<GroupId> {
        rng.pick(&self.groups())
    }

    pub(crate) fn has_pending_request(&self) -> bool {
        self.pending.iter().any(|pending| !pending.may_wait_forever())
    }

    pub(crate) fn has_group(&self, node: usize, group: GroupId) -> bool {
        self.groups.get(&group).is_some_and(|record| record.hosts.contains_key(&node))
    }
}

impl World {
    /// Reads a group's log on a random node.
    fn read_log(&mut self, group: GroupId) {
        let node = self.rng.index(self.nodes.len());
        let raft = self.nodes[node].core.as_ref().and_then(|cores| cores.replica(group));
        let Some(last) = raft.map(|raft| raft.last().index.0) else { return };
        let first = LogIndex(last.saturating_sub(self.rng.below(60)) + self.rng.below(3));
        let (bytes_max, wait) = (self.rng.below(5_000) as usize, self.rng.chance(50));
        let (reply, receiver) = oneshot::channel();
        let request = Request::Entries { group, first, last: LogIndex(u64::MAX), bytes_max, wait, reply };
        self.send_operator_request(node, request, Expected::Entries { group, first, wait, receiver });
    }

    /// Performs a random operator action and schedules the next one.
    pub(crate) fn operate(&mut self) {
        if let Some(group) = self.operator.any_group(&mut self.rng) {
            self.read_log(group);
            if !self.in_storm || self.rng.chance(20) {
                // Retry the creation of replicas that was rejected or lost.
                (0..self.nodes.len()).for_each(|node| self.ensure_replica(node, group));
            }
            let repairs = self.repair(group);
            if self.in_storm && !repairs {
                match self.rng.below(100) {
                    0..20 => self.transfer(group),
                    20..30 => {
                        let node = self.rng.index(self.nodes.len());
                        self.campaign(node, group);
                    }
                    30..36
                        if self.operator.groups.len() < GROUPS_MAX
                            && self.nodes.iter().all(|node| !node.lost && !node.corrupted) =>
                    {
                        self.define_group();
                        (0..self.nodes.len()).for_each(|node| self.ensure_replicas(node));
                    }
                    36..52 => self.remove_leftover(group),
                    52..62 => self.recreate_removed(group),
                    _ => self.change(group),
                }
            }
        }
        let pause = self.rng.micros(20_000, 250_000);
        self.after(pause, Event::Operator);
    }

    fn transfer(&mut self, group: GroupId) {
        let Some((node, _)) = self.leader(group) else { return };
        let to = self.rng.index(self.nodes.len());
        self.transfer_to(group, node, to);
    }

    pub(crate) fn transfer_to(&mut self, group: GroupId, node: usize, to: usize) {
        let to = self.nodes[to].id;
        let (reply, receiver) = oneshot::channel();
        self.log(|_| format!("group {group}: the leader at node {} is asked to hand over to node {to}", node + 1));
        self.send_operator_request(
            node,
            Request::TransferLeadership { group, to, reply },
            Expected::Transfer(receiver),
        );
    }

    pub(crate) fn campaign(&mut self, node: usize, group: GroupId) {
        let (reply, receiver) = oneshot::channel();
        self.send_operator_request(node, Request::Campaign { group, reply }, Expected::Campaign(receiver));
    }
}
