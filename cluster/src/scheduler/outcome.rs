//! Decides whether a move continues. A copy that has started is given up only if it cannot complete or would do harm.

use super::Situation;
use super::facts::Host;
use super::inventory::is_placed;
use super::needs::{has_majority, need_of};
use super::operations::Running;
use super::overview::OperationReason;
use super::rule::keeps_spread;
use super::traffic::Pace;
use crate::catalog::{Entry, NodeState};
use raftyard_node::NodeId;

pub(super) enum Outcome {
    Finished,
    Outdated,
    /// The operation has failed because of these targets.
    Failed(Vec<NodeId>),
}

/// Returns `None` if the operation continues.
pub(super) fn outcome_of(operation: &Running, entry: &Entry, situation: Situation<'_>) -> Option<Outcome> {
    let configuration = &entry.members.configuration;
    let has_leader =
        operation.reason != OperationReason::Leader || configuration.preferred_leader() == Some(entry.wanted[0]);

    if is_placed(entry) && has_leader && entry.wanted == operation.wanted {
        return Some(Outcome::Finished);
    } else if is_outdated(operation, entry, situation) {
        return Some(Outcome::Outdated);
    }

    // Only a repair is too urgent to wait for a target that restarts.
    let facts = situation.facts;
    let may_wait = Pace::of(entry, operation.reason, facts) != Pace::Repair;
    let can_complete = |host: &Host| match configuration.member_on(host.id) {
        Some(_) => !host.is_down && !host.is_full && (host.is_working || may_wait),
        None => host.can_receive(),
    };

    let pending = operation.added.iter().copied().filter(|node| configuration.voters().all(|own| own.node != *node));
    let failed: Vec<NodeId> = pending.clone().filter(|node| !facts.host(*node).is_some_and(can_complete)).collect();
    if !failed.is_empty() {
        return Some(Outcome::Failed(failed));
    }

    let deadline = situation.operations.deadline(entry.descriptor.group, operation, &facts.policy);
    (situation.now >= deadline).then(|| Outcome::Failed(pending.collect()))
}

fn is_outdated(operation: &Running, entry: &Entry, situation: Situation<'_>) -> bool {
    let Running { reason, wanted, added, removed, .. } = operation;
    let facts = situation.facts;
    let group = entry.descriptor.group;

    // A copy finishes before another voter is drained, but not before a repair.
    let yields_to = if added.is_empty() { OperationReason::Surplus } else { OperationReason::Repair };
    let is_overtaken =
        need_of(group, wanted, facts).is_some_and(|need| need.reason <= yields_to && need.reason < *reason);

    let is_unwanted = |node: &NodeId| match facts.state_of(*node) {
        NodeState::Active => false,
        NodeState::Drained => *reason > OperationReason::Drain,
        NodeState::Leaving => true,
    };

    // A repair becomes voluntary when the node that it replaces has recovered.
    let is_sound =
        |node: &NodeId| facts.is_working(*node, group) && facts.host(*node).is_some_and(Host::accepts_leaders);
    let is_voluntary = !added.is_empty() && removed.len() == added.len() && removed.iter().all(is_sound);

    // An outdated replica that has resumed keeps its vote.
    let is_discarding = *reason == OperationReason::Repair && added.is_empty() && wanted.len() < facts.copies(group);
    let has_resumed = is_discarding && removed.iter().any(|node| facts.is_working(*node, group));

    entry.wanted != *wanted
        || wanted.len() > facts.copies(group)
        || !has_majority(entry, facts)
        || is_overtaken
        || has_resumed
        || added.iter().any(is_unwanted)
        || operation.blockers(group, facts).any(|node| facts.is_gone(node, group))
        || is_voluntary && !keeps_spread(entry, wanted, situation)
}

/// Whether a move that this scheduler does not know should continue, because it has started and can complete.
pub(super) fn can_resume(entry: &Entry, reason: OperationReason, situation: Situation<'_>) -> bool {
    let Situation { facts, operations, now, .. } = situation;
    let group = entry.descriptor.group;
    let operation = Running::new(entry, reason, entry.wanted.clone(), facts, now);
    let has_learner = |node: &NodeId| entry.members.configuration.member_on(*node).is_some();

    entry.wanted.len() == facts.copies(group)
        && (operation.added.is_empty() || operation.added.iter().any(has_learner))
        && !entry.wanted.iter().any(|node| facts.is_lost(*node, group))
        && !operation.added.iter().any(|node| operations.avoids(*node, now))
        && !operations.is_backing_off(group, OperationReason::Merge, now)
        && (reason == OperationReason::Repair || keeps_spread(entry, &entry.wanted, situation))
        && outcome_of(&operation, entry, situation).is_none()
}
