//! The state that all of the scheduler's decisions read, and that starting an operation changes.

use super::facts::Facts;
use super::inventory::Inventory;
use super::operations::{Operations, Running};
use super::overview::OperationReason;
use crate::catalog::{Entry, NodeState};
use crate::erased::OrderedMap;
use crate::vitals::Handover;
use raftyard_node::{GroupId, NodeId};
use std::collections::BTreeSet;
use std::time::Duration;

/// The number of poll intervals for which moves wait after a node was added or removed. An operator who replaces a node
/// does both, and moves in between would copy data twice.
const REPLACEMENT_GRACE: u32 = 16;
/// The same while an active node does not work. It may be the new node that is starting, or the old node.
const REPLACEMENT_GRACE_UNSETTLED: u32 = 64;

#[derive(Debug)]
pub(super) struct Board {
    pub(super) facts: Facts,
    /// This and all other times of the scheduler include [`EPOCH`](crate::vitals::EPOCH).
    pub(super) now: Duration,
    pub(super) inventory: Inventory,
    pub(super) operations: Operations,
    /// The wanted nodes that have changed in this round.
    pub(super) assignments: OrderedMap<GroupId, Vec<NodeId>>,
    /// The times at which backoffs end.
    backoff_ends: BTreeSet<Duration>,
    /// When a node was last added or removed, or may have been.
    nodes_changed_at: Duration,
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
        Board { facts, now, inventory, operations, assignments, backoff_ends, nodes_changed_at: now }
    }

    /// Returns the previous facts.
    pub(super) fn set_facts(&mut self, facts: Facts, now: Duration) -> Facts {
        let old = std::mem::replace(&mut self.facts, facts);
        self.now = now;

        let stays = |state| state != NodeState::Leaving;
        if self.facts.hosts.iter().any(|host| stays(host.state) != stays(old.state_of(host.id))) {
            self.nodes_changed_at = now;
        }
        old
    }

    /// Whether the operator may be in the middle of replacing a node.
    pub(super) fn awaits_replacement(&self) -> bool {
        let grace = if self.facts.is_unsettled() { REPLACEMENT_GRACE_UNSETTLED } else { REPLACEMENT_GRACE };
        self.now < self.nodes_changed_at + self.facts.policy.poll_interval * grace
    }

    pub(super) const fn situation(&self) -> Situation<'_> {
        Situation { facts: &self.facts, inventory: &self.inventory, operations: &self.operations, now: self.now }
    }

    /// Starts to move a group to `wanted`.
    pub(super) fn start(&mut self, group: GroupId, reason: OperationReason, wanted: Vec<NodeId>) {
        let operation = self.reserve(group, reason, wanted.clone());
        self.operations.insert(group, operation);
        self.assign(group, wanted);
    }

    /// Occupies the nodes of a move for the rest of this round.
    pub(super) fn reserve(&mut self, group: GroupId, reason: OperationReason, wanted: Vec<NodeId>) -> Running {
        let entry = self.inventory.get(group).expect("the caller has read the entry");
        let operation = Running::new(entry, reason, wanted, &self.facts, self.now);

        self.operations.reserve(entry, &operation, &self.facts, self.now);
        operation
    }

    /// Follows a move that the catalog already lists.
    pub(super) fn resume(&mut self, group: GroupId, reason: OperationReason) {
        let entry = self.inventory.get(group).expect("the caller has read the entry");
        self.operations.insert(group, Running::new(entry, reason, entry.wanted.clone(), &self.facts, self.now));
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
