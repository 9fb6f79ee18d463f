//! The state that all of the scheduler's decisions read, and that starting an operation changes.

use super::facts::Facts;
use super::inventory::{Inventory, bytes_of, voters_of};
use super::operations::{Operations, Running};
use super::overview::OperationReason;
use crate::catalog::{Entry, NodeState};
use crate::vitals::Handover;
use raftyard_node::{GroupId, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Debug)]
pub(super) struct Board {
    pub(super) facts: Facts,
    /// This and all other times of the scheduler include [`EPOCH`](crate::vitals::EPOCH).
    pub(super) now: Duration,
    pub(super) inventory: Inventory,
    pub(super) operations: Operations,
    /// The wanted nodes that have changed in this round.
    pub(super) assignments: BTreeMap<GroupId, Vec<NodeId>>,
    /// The times at which backoffs end.
    backoff_ends: BTreeSet<Duration>,
}

/// A read-only view of the board.
#[derive(Clone, Copy)]
pub(super) struct Situation<'a> {
    pub(super) facts: &'a Facts,
    pub(super) inventory: &'a Inventory,
    pub(super) operations: &'a Operations,
    pub(super) now: Duration,
}

impl Board {
    pub(super) fn new(facts: Facts, handover: &Handover, now: Duration) -> Board {
        let ((inventory, assignments, backoff_ends), operations) = (Default::default(), Operations::new(handover, now));
        Board { facts, now, inventory, operations, assignments, backoff_ends }
    }

    pub(super) const fn situation(&self) -> Situation<'_> {
        Situation { facts: &self.facts, inventory: &self.inventory, operations: &self.operations, now: self.now }
    }

    /// Starts to move a group to `wanted`.
    pub(super) fn start(&mut self, group: GroupId, reason: OperationReason, wanted: Vec<NodeId>) {
        let (entry, policy) = (self.inventory.get(group).expect("the caller has read the entry"), &self.facts.policy);
        let (voters, bytes) = (voters_of(entry), bytes_of(entry));
        let operation = Running {
            reason,
            sender: *wanted
                .iter()
                .filter(|node| voters.contains(node))
                .chain(&voters)
                .find(|node| self.facts.is_working(**node, group))
                .unwrap_or(&voters[0]),
            added: wanted.iter().copied().filter(|node| !voters.contains(node)).collect(),
            removed: voters.iter().copied().filter(|node| !wanted.contains(node)).collect(),
            wanted: wanted.clone(),
            bytes,
            weight: bytes + policy.base_weight(),
            deadline: self.now + self.operations.time_limit(group, reason, bytes, policy),
        };
        self.operations.start(group, operation, self.now);
        self.assign(group, wanted);
    }

    pub(super) fn assign(&mut self, group: GroupId, wanted: Vec<NodeId>) {
        if self.inventory.get(group).is_some_and(|entry| entry.wanted != wanted) {
            self.inventory.assign(group, wanted.clone());
            self.assignments.insert(group, wanted);
        }
    }

    /// Ends an operation that cannot complete, and avoids these targets for a while.
    pub(super) fn fail(&mut self, group: GroupId, targets: &[NodeId]) {
        self.back_off(group, self.operations.running[&group].reason);
        self.operations.cancel(group);
        for target in targets {
            self.backoff_ends.insert(self.operations.blame(*target, &self.facts.policy, self.now));
        }
    }

    pub(super) fn back_off(&mut self, group: GroupId, reason: OperationReason) {
        self.backoff_ends.insert(self.operations.note_failure(group, reason, &self.facts.policy, self.now));
    }

    pub(super) fn has_backoffs(&self) -> bool {
        !self.backoff_ends.is_empty()
    }

    /// Returns whether a backoff has ended since the last call.
    pub(super) fn end_backoffs(&mut self) -> bool {
        self.backoff_ends.extract_if(..=self.now, |_| true).count() > 0
    }
}

impl Situation<'_> {
    /// Whether a voluntary operation may start on a group.
    pub(super) fn is_free(&self, entry: &Entry) -> bool {
        let group = entry.descriptor.group;
        !self.operations.running.contains_key(&group)
            && !self.operations.is_backing_off(group, OperationReason::Merge, self.now)
            && entry.absorbs.is_none()
            && !self.inventory.is_source(entry)
    }

    /// Whether all wanted nodes of a group work and stay.
    pub(super) fn all_work(&self, entry: &Entry) -> bool {
        entry.wanted.iter().all(|node| {
            self.facts.is_working(*node, entry.descriptor.group) && self.facts.state_of(*node) != NodeState::Leaving
        })
    }
}
