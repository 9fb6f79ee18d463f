//! The rule that every move must pass before it starts: it makes nothing worse, and its nodes have capacity for it.
//!
//! The other modules only choose among the moves that this rule allows. A repair alone may reduce the spread over
//! zones, because a copy in a crowded zone is better than no copy.

use super::Situation;
use super::facts::{Host, Policy};
use super::inventory::{bytes_of, voters_of};
use super::operations::Running;
use super::overview::{OperationReason, OperationState};
use super::traffic::{Pace, is_growth};
use crate::catalog::{Entry, NodeState};
use crate::erased::OrderBy;
use raftyard_node::{GroupId, NodeId};
use std::cmp::Reverse;

/// A node gives up replicas this many percentage points above `fill_percent_max`. Optional moves fill it to as many
/// points below, which leaves space for repairs.
pub(super) const FILL_MARGIN: u64 = 5;

/// Returns why a group must not start to move to `wanted` now.
pub(super) fn check_move(
    entry: &Entry,
    reason: OperationReason,
    wanted: &[NodeId],
    situation: Situation<'_>,
) -> Result<(), OperationState> {
    let Situation { facts, operations, now, .. } = situation;
    let operation = Running::new(entry, reason, wanted.to_vec(), facts, now);

    if operation.blockers(entry.descriptor.group, facts).next().is_some() {
        return Err(OperationState::MemberFailed);
    }

    let suits_zones = match reason {
        OperationReason::Repair => !is_growth(entry, facts) || growth_keeps_spread(entry, wanted, situation),
        _ => keeps_spread(entry, wanted, situation),
    };
    if !suits_zones {
        return Err(OperationState::NoTarget);
    }

    let pace = Pace::of(entry, reason, facts);
    let sender = facts.host(operation.sender).ok_or(OperationState::NoMajority)?;
    for node in &operation.added {
        let target = facts.host(*node).ok_or(OperationState::NoTarget)?;
        check_target(entry, reason, target, situation)?;

        let has_capacity =
            operations.may_receive(target, pace, &facts.policy) && operations.may_send(sender, pace, &facts.policy);
        if !has_capacity && !has_started(entry, target, situation) {
            return Err(OperationState::Queued);
        }
    }
    Ok(())
}

/// Returns why a node must not get a replica of a group, even if it has no other copies to receive.
pub(super) fn check_target(
    entry: &Entry,
    reason: OperationReason,
    target: &Host,
    situation: Situation<'_>,
) -> Result<(), OperationState> {
    let Situation { facts, operations, now, .. } = situation;
    let is_suitable = if reason <= OperationReason::Drain { target.can_receive() } else { target.accepts_replicas() };
    let has_space = operations.ledger.fits(target, bytes_of(entry), fill_percent(reason, &facts.policy))
        || has_started(entry, target, situation);

    if !is_suitable || !has_space {
        Err(OperationState::NoTarget)
    } else if operations.avoids(target.id, now) {
        Err(OperationState::BackingOff)
    } else {
        Ok(())
    }
}

/// Whether a node is already getting a group's data, or has it. Waiting for capacity would discard that copy.
pub(super) fn has_started(entry: &Entry, target: &Host, situation: Situation<'_>) -> bool {
    (entry.wanted.contains(&target.id) || entry.members.configuration.member_on(target.id).is_some())
        && target.state == NodeState::Active
        && !situation.operations.has_failed(target.id)
}

/// The share of a node's capacity up to which a move may fill it.
pub(super) fn fill_percent(reason: OperationReason, policy: &Policy) -> u64 {
    let margin = if reason <= OperationReason::Zones { 0 } else { FILL_MARGIN };
    policy.settings.fill_percent_max.saturating_sub(margin)
}

/// Whether `wanted` is spread over the zones at least as well as the group's voters.
///
/// If the operator removes the last node of a zone, no placement is. The best spread over the remaining nodes is then
/// enough. Those nodes count even if they cannot take a replica now, so a removal waits for them.
pub(super) fn keeps_spread(entry: &Entry, wanted: &[NodeId], situation: Situation<'_>) -> bool {
    let facts = situation.facts;
    let crowding = facts.crowding(wanted);
    if crowding == 0 {
        return true;
    }

    let mut nodes = without_surplus(entry, situation);
    if crowding <= facts.crowding(&nodes) {
        return true;
    }

    // A group that already lacks a working replica does not wait for a node that has been given up.
    let is_urgent = Pace::of(entry, OperationReason::Drain, facts) == Pace::Repair;
    let remains = |host: &&Host| host.state != NodeState::Leaving && !(is_urgent && host.is_down);

    nodes.retain(|node| facts.state_of(*node) != NodeState::Leaving);
    for _ in nodes.len()..wanted.len() {
        let others = facts.hosts.iter().filter(remains).map(|host| host.id).filter(|node| !nodes.contains(node));
        nodes.extend(others.min_by_key(|node| facts.zone_mates(*node, &nodes)));
    }
    crowding <= facts.crowding(&nodes)
}

/// Like [`keeps_spread`], but the additional replicas may be in any zone.
fn growth_keeps_spread(entry: &Entry, wanted: &[NodeId], situation: Situation<'_>) -> bool {
    let mut nodes = wanted.to_vec();

    for _ in entry.members.configuration.voters().count()..wanted.len() {
        let crowded = nodes.iter().copied().max_by_key(|node| situation.facts.zone_mates(*node, &nodes));
        nodes.retain(|node| Some(*node) != crowded);
    }
    keeps_spread(entry, &nodes, situation)
}

/// The voters that a group keeps if it has too many.
pub(super) fn without_surplus(entry: &Entry, situation: Situation<'_>) -> Vec<NodeId> {
    let group = entry.descriptor.group;
    let mut nodes = voters_of(entry);

    while nodes.len() > situation.facts.copies(group) {
        let worst = worst_first(group, &nodes, situation)[0];
        nodes.retain(|node| *node != worst);
    }
    nodes
}

/// The nodes in the order in which a group would give them up.
pub(super) fn worst_first(group: GroupId, nodes: &[NodeId], situation: Situation<'_>) -> Vec<NodeId> {
    let facts = situation.facts;
    let mut sorted = nodes.to_vec();

    sorted.order_by_key(|&node| {
        // A drained node that has stopped may return, so it still represents its zone.
        let is_leaving = facts.state_of(node) == NodeState::Leaving;
        let is_gone = facts.is_gone(node, group);

        Reverse((
            facts.is_lost(node, group) || is_gone && is_leaving,
            facts.zone_mates(node, nodes),
            is_gone,
            is_leaving,
            facts.state_of(node) == NodeState::Drained,
            !facts.is_working(node, group),
            situation.inventory.weight(node, &facts.policy),
        ))
    });
    sorted
}
