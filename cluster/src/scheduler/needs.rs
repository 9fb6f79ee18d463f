//! Decides whether a group's replicas must change, and chooses its new nodes. Both decisions start from the group's voters.

use super::Situation;
use super::facts::{Facts, Host};
use super::inventory::{bytes_of, voters_of};
use super::overview::{OperationReason, OperationState};
use super::rule::{check_move, check_target, has_started, without_surplus, worst_first};
use super::traffic::{Pace, is_growth};
use crate::catalog::{CATALOG, Entry, NodeState};
use raftyard_node::{GroupId, NodeId};

/// A change that a group needs. A lower value is more urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Need {
    pub(super) reason: OperationReason,
    /// For a repair, the number of working voters. The catalog counts as having none, because all repairs depend on it.
    working: usize,
}

/// Returns the most urgent need of a group on these nodes.
pub(super) fn need_of(group: GroupId, nodes: &[NodeId], facts: &Facts) -> Option<Need> {
    let copies = facts.copies(group);
    let reason = if nodes.iter().filter(|node| !facts.is_lost(**node, group)).count() < copies {
        OperationReason::Repair
    } else if nodes.iter().any(|node| facts.state_of(*node) != NodeState::Active) {
        OperationReason::Drain
    } else if nodes.len() > copies {
        OperationReason::Surplus
    } else {
        crowded_node(nodes, facts).map(|_| OperationReason::Zones)?
    };
    let is_ranked = reason == OperationReason::Repair && group != CATALOG;
    Some(Need { reason, working: nodes.iter().filter(|node| is_ranked && facts.is_working(**node, group)).count() })
}

pub(super) fn has_majority(entry: &Entry, facts: &Facts) -> bool {
    let voters = || entry.members.configuration.voters();
    voters().filter(|voter| facts.is_working(voter.node, entry.descriptor.group)).count() * 2 > voters().count()
}

pub(super) fn has_leaving_voter(entry: &Entry, facts: &Facts) -> bool {
    entry.members.configuration.voters().any(|voter| facts.state_of(voter.node) == NodeState::Leaving)
}

/// Returns a node whose replica could move to a zone that has fewer of the group's replicas.
fn crowded_node(nodes: &[NodeId], facts: &Facts) -> Option<NodeId> {
    let (mates, node) = nodes.iter().map(|node| (facts.zone_mates(*node, nodes), *node)).max()?;
    let has_space = |(zone, open): (&Option<usize>, &usize)| {
        let members = nodes.iter().filter_map(|node| facts.host(*node)).filter(|host| host.zone == *zone);
        let sharing = if zone.is_some() { members.clone().count() } else { 0 };
        sharing < mates && *open > members.filter(|host| host.accepts_replicas()).count()
    };
    (mates > 0 && facts.open_zones.iter().any(has_space)).then_some(node)
}

/// Returns the nodes that a group should move to, or the reason why it cannot move now.
pub(super) fn choose_nodes(entry: &Entry, need: Need, situation: Situation<'_>) -> Result<Vec<NodeId>, OperationState> {
    let (group, facts, voters) = (entry.descriptor.group, situation.facts, voters_of(entry));
    if !has_majority(entry, facts) {
        return Err(OperationState::NoMajority);
    } else if facts.policy.is_outage && !has_leaving_voter(entry, facts) {
        return Err(OperationState::Outage);
    } else if situation.operations.is_backing_off(group, need.reason, situation.now) {
        return Err(OperationState::BackingOff);
    } else if need.reason == OperationReason::Zones && entry.absorbs.is_some() {
        // The source would follow the move, and its new copy would be discarded if the merge completed first.
        return Err(OperationState::Queued);
    }
    // Another voter may have a link to a node that the leader cannot reach.
    let senders = voters.iter().copied().filter(|node| facts.is_working(*node, group));
    let mut results = senders.map(|sender| choose_with_sender(entry, need, sender, situation));
    let result = results.find(|result| *result != Err(OperationState::NoTarget));
    result.unwrap_or_else(|| without_outdated_replica(entry, situation).ok_or(OperationState::NoTarget))
}

/// Returns the voters that remain if a partition gives up a lost replica whose outdated data fills its node.
///
/// The node deletes that data, and an ordinary repair copies the partition to it once it works and has space. Until
/// the current data fits, the replica keeps its vote, because its node may also get space in another way.
fn without_outdated_replica(entry: &Entry, situation: Situation<'_>) -> Option<Vec<NodeId>> {
    let group = entry.descriptor.group;
    let facts = situation.facts;
    let mut nodes = voters_of(entry);

    let lacks_replica = nodes.len() < facts.copies(group);
    if group == CATALOG || lacks_replica || entry.absorbs.is_some() || has_leaving_voter(entry, facts) {
        return None;
    }

    let must_discard = |host: &Host| !host.is_in_maintenance && host.must_discard_for(bytes_of(entry));
    let is_outdated = |node: &NodeId| facts.is_lost(*node, group) && facts.host(*node).is_some_and(must_discard);
    let outdated = nodes.iter().position(is_outdated)?;

    // The working voters are a majority, and they all stay.
    nodes.remove(outdated);
    choose_leader(&mut nodes, entry, situation);
    Some(nodes)
}

fn choose_with_sender(
    entry: &Entry,
    need: Need,
    sender: NodeId,
    situation: Situation<'_>,
) -> Result<Vec<NodeId>, OperationState> {
    let voters = voters_of(entry);

    // The catalog rejects an assignment that has a leaving node.
    let mut nodes = without_surplus(entry, situation);
    nodes.retain(|node| situation.facts.state_of(*node) != NodeState::Leaving);

    let mut choice =
        Choice { situation, entry, reason: need.reason, sender, nodes, obstacle: OperationState::NoTarget };
    choice.grow(voters.len())?;
    choice.replace_unwanted()?;
    if need.reason == OperationReason::Zones {
        choice.spread_over_zones()?;
    }
    let Choice { mut nodes, obstacle, .. } = choice;
    let is_unchanged = nodes.len() == voters.len() && nodes.iter().all(|node| voters.contains(node));
    if is_unchanged {
        return Err(obstacle);
    }

    choose_leader(&mut nodes, entry, situation);
    match check_move(entry, need.reason, &nodes, situation) {
        Err(OperationState::NoTarget) => Err(obstacle),
        result => result.map(|()| nodes),
    }
}

/// Moves the leader to the front. It must have a link to the other nodes, and should not be receiving copies.
pub(super) fn choose_leader(nodes: &mut [NodeId], entry: &Entry, situation: Situation<'_>) {
    let Situation { facts, inventory, operations, .. } = situation;
    let hosts = || nodes.iter().filter_map(|node| facts.host(*node));
    let rank = |index: &usize| {
        let node = nodes[*index];
        (
            !entry.members.configuration.voters().any(|voter| voter.node == node),
            facts.is_lost(node, entry.descriptor.group),
            facts.host(node).is_some_and(|host| !hosts().all(|other| host.is_linked_to(other))),
            facts.state_of(node) != NodeState::Active,
            entry.wanted.first() != Some(&node),
            // During a repair, all nodes may be receiving. A new node has no leaders yet.
            (operations.is_receiving(node), operations.is_receiving(node) && inventory.leader_weight_on(node) == 0),
            inventory.leader_weight_on(node),
        )
    };
    let best = (0..nodes.len()).min_by_key(rank).unwrap_or(0);
    nodes.swap(0, best);
}

/// The nodes of a group, while they are being chosen. Each step fails if it has to wait for a busy node.
struct Choice<'a> {
    situation: Situation<'a>,
    entry: &'a Entry,
    reason: OperationReason,
    sender: NodeId,
    nodes: Vec<NodeId>,
    /// Why the last search has found no node.
    obstacle: OperationState,
}

impl Choice<'_> {
    fn grow(&mut self, voters: usize) -> Result<(), OperationState> {
        let copies = self.situation.facts.copies(self.entry.descriptor.group);
        while self.nodes.len() < copies
            && let Some(target) = self.best_target(None, Host::can_receive)?
        {
            self.nodes.push(target);
        }
        // An even number of voters needs a larger majority than one voter fewer, and tolerates no more failures.
        if (voters + 1..copies).contains(&self.nodes.len()) && self.nodes.len().is_multiple_of(2) {
            self.nodes.pop();
        }
        if self.nodes.len() < voters.min(copies).max(1) { Err(self.obstacle) } else { Ok(()) }
    }

    /// Replaces lost replicas, and then those on drained nodes.
    fn replace_unwanted(&mut self) -> Result<(), OperationState> {
        let (facts, group) = (self.situation.facts, self.entry.descriptor.group);
        let has_lost = self.nodes.iter().any(|node| facts.is_lost(*node, group));
        for node in worst_first(group, &self.nodes, self.situation) {
            let target = if facts.is_lost(node, group) {
                self.best_target(Some(node), Host::can_receive)?
            } else if facts.state_of(node) == NodeState::Drained && !has_lost {
                self.target_with_mates_below(node, facts.zone_mates(node, &self.nodes) + 1)?
            } else {
                None
            };
            target.into_iter().for_each(|target| self.replace(node, target));
        }
        Ok(())
    }

    fn spread_over_zones(&mut self) -> Result<(), OperationState> {
        let node = worst_first(self.entry.descriptor.group, &self.nodes, self.situation)[0];
        let mates = self.situation.facts.zone_mates(node, &self.nodes);

        self.target_with_mates_below(node, mates)?.into_iter().for_each(|target| self.replace(node, target));
        Ok(())
    }

    /// Returns a node that can replace `node`, and that shares its zone with fewer than `mates` of the other nodes.
    fn target_with_mates_below(&mut self, node: NodeId, mates: usize) -> Result<Option<NodeId>, OperationState> {
        let facts = self.situation.facts;
        let others: Vec<NodeId> = self.nodes.iter().copied().filter(|other| *other != node).collect();
        self.best_target(Some(node), |host| host.accepts_replicas() && facts.zone_mates(host.id, &others) < mates)
    }

    fn replace(&mut self, old: NodeId, new: NodeId) {
        self.nodes.iter_mut().filter(|node| **node == old).for_each(|node| *node = new);
    }

    /// Returns the best node for a new replica that replaces `instead`. Waits for a busy node if only worse zones are free.
    ///
    /// A repair after a failure uses all free nodes. Any other move waits for the emptiest node, to which the balancer
    /// would otherwise copy the data a second time. A repair keeps a learner in any zone, because its copy ends first.
    fn best_target(
        &mut self,
        instead: Option<NodeId>,
        is_suitable: impl Fn(&Host) -> bool,
    ) -> Result<Option<NodeId>, OperationState> {
        let Choice { situation, entry, reason, .. } = *self;
        let Situation { facts, inventory, operations, now } = situation;
        let policy = &facts.policy;

        let others = self.nodes.iter().filter(|node| Some(**node) != instead);
        let zones: Vec<usize> = others.filter_map(|node| facts.zone_of(*node)).collect();
        let sender = facts.host(self.sender).expect("the sender works");
        let pace = Pace::of(entry, reason, facts);

        // A growing partition that leaves a node must keep that node's zone, as in any other removal.
        let is_leaving = has_leaving_voter(entry, facts);
        let is_repair = reason == OperationReason::Repair && !(is_leaving && is_growth(entry, facts));
        let may_wait = !is_repair || pace != Pace::Repair || is_leaving;

        let mut excluded = voters_of(entry);
        excluded.retain(|node| facts.is_lost(*node, entry.descriptor.group));
        excluded.extend(&self.nodes);
        let is_candidate =
            |host: &&Host| is_suitable(host) && host.is_linked_to(sender) && !excluded.contains(&host.id);

        let mut best = None;
        for host in facts.hosts.iter().filter(is_candidate) {
            if let Err(obstacle) = check_target(entry, reason, host, situation) {
                self.obstacle = self.obstacle.min(obstacle);
                continue;
            }

            let has_started = has_started(entry, host, situation);
            let is_filling = has_started && entry.members.configuration.learners().any(|own| own.node == host.id);
            let is_last_resort = !has_started && !host.accepts_replicas();
            let is_free = has_started || operations.may_receive(host, pace, policy);
            let is_free_soon = is_free || may_wait && operations.is_worth_awaiting(host.id, policy, now);
            let rank = (
                is_repair.then_some((is_last_resort, !is_filling)),
                zones.iter().filter(|zone| Some(**zone) == host.zone).count(),
                (is_last_resort, !has_started, !is_free_soon),
                inventory.weight(host.id, policy),
                !is_free,
                host.id,
            );
            best = Some(best.map_or(rank, |best| rank.min(best)));
        }

        match best {
            Some((.., true, _)) => Err(OperationState::Queued),
            best => Ok(best.map(|(.., node)| node)),
        }
    }
}
