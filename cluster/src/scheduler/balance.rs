//! Moves replicas from nodes that have too much data. Load never moves data, because moving a leader is cheaper.

use super::facts::Host;
use super::inventory::{bytes_of, is_placed};
use super::needs::{choose_leader, need_of};
use super::overview::OperationReason;
use super::{Board, Situation};
use crate::catalog::{Entry, NodeState};
use raftyard_node::{GroupId, NodeId};
use rustc_hash::FxHashMap;
use std::collections::BTreeSet;

/// Nodes may differ by the mean weight divided by this number, so that uneven growth causes few moves.
const TOLERANCE_DIVISOR: u64 = 50;
/// A node gives up replicas this many percentage points above `fill_percent_max`, and balancing fills it to as many points below.
const FILL_MARGIN: u64 = 5;
/// The number of a node's partitions that one search looks at, and the number of suitable ones after which it stops.
const SEARCHED_MAX: usize = 32;
const CANDIDATES_MAX: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Balancer {
    /// The partition at which the last search on each node has stopped.
    cursors: FxHashMap<NodeId, GroupId>,
}

/// The mean weights of the nodes that accept replicas.
struct Means {
    overall: u64,
    by_zone: FxHashMap<usize, u64>,
}

impl Balancer {
    /// Starts moves until all suitable targets are busy. Returns whether it has started any.
    pub(super) fn balance(&mut self, board: &mut Board) -> bool {
        let (means, mut has_moved) = (Means::new(board.situation()), false);
        let Situation { facts, inventory, operations, now } = board.situation();
        let is_open = |host: &&Host| host.accepts_replicas() && !operations.avoids(host.id, now);
        let mut targets: Vec<Host> = facts.hosts.iter().filter(is_open).cloned().collect();
        targets.sort_by_key(|host| inventory.weight(host.id, &facts.policy));
        let sources = || facts.hosts.iter().filter(|host| may_give(host));
        if !sources().any(|host| is_overfull(host, board.situation())) {
            let highest = sources().map(|host| inventory.weight(host.id, &facts.policy)).max().unwrap_or(0);
            let gap_min = means.gap_min(board.situation());
            targets.retain(|host| inventory.weight(host.id, &facts.policy) + gap_min < highest);
        }
        for target in &targets {
            let mut exhausted = BTreeSet::new();
            while board.operations.may_receive(target.id, &board.facts.policy)
                && let Some((source, reason)) = next_source(target, &means, &exhausted, board.situation())
            {
                let Some((group, nodes)) = self.search(source, target, reason, &means, board.situation()) else {
                    exhausted.insert(source);
                    continue;
                };
                board.start(group, reason, nodes);
                has_moved = true;
            }
        }
        has_moved
    }

    /// Returns a partition that can move from `source` to `target`, and its new nodes.
    fn search(
        &mut self,
        source: NodeId,
        target: &Host,
        reason: OperationReason,
        means: &Means,
        situation: Situation<'_>,
    ) -> Option<(GroupId, Vec<NodeId>)> {
        let Situation { facts, inventory, .. } = situation;
        let gap = inventory.weight(source, &facts.policy).saturating_sub(inventory.weight(target.id, &facts.policy));
        let helps = |entry: &&Entry| match reason {
            OperationReason::Space => bytes_of(entry) > 0,
            _ => gap > bytes_of(entry) + means.gap_min(situation),
        };
        let cursor = self.cursors.entry(source).or_default();
        let searched = inventory.groups_after(source, *cursor).take(SEARCHED_MAX).inspect(|group| *cursor = *group);
        let candidates = searched.filter_map(|group| inventory.get(group)).filter(helps);
        let rank = |entry: &&Entry| {
            let group = entry.descriptor.group;
            let cores = inventory.core_load(target.id, group) as i64 - inventory.core_load(source, group) as i64;
            (cores, entry.wanted[0] == source)
        };
        let entry = candidates
            .filter(|entry| can_move(entry, source, target, situation))
            .take(CANDIDATES_MAX)
            .min_by_key(rank)?;
        let mut nodes: Vec<NodeId> = entry.wanted.iter().copied().filter(|node| *node != source).collect();
        nodes.push(target.id);
        choose_leader(&mut nodes, entry, situation);
        Some((entry.descriptor.group, nodes))
    }
}

/// Returns the node that should give a replica to `target` most urgently.
fn next_source(
    target: &Host,
    means: &Means,
    exhausted: &BTreeSet<NodeId>,
    situation: Situation<'_>,
) -> Option<(NodeId, OperationReason)> {
    let Situation { facts, inventory, .. } = situation;
    let (policy, target_weight) = (&facts.policy, inventory.weight(target.id, &facts.policy));
    let urgency = |host: &Host| {
        let (weight, zone) = (inventory.weight(host.id, policy), host.zone.filter(|_| host.zone == target.zone));
        // A move that does not cross the mean would be followed by a second one.
        let mean = zone.and_then(|zone| means.by_zone.get(&zone)).unwrap_or(&means.overall);
        let is_uneven = weight > target_weight + means.gap_min(situation) && (target_weight..=weight).contains(mean);
        let is_overfull = is_overfull(host, situation);
        (is_overfull || is_uneven && !policy.is_paused).then_some((is_overfull, weight, host.id))
    };
    let is_source = |host: &&Host| may_give(host) && host.id != target.id && !exhausted.contains(&host.id);
    let (is_overfull, _, source) = facts.hosts.iter().filter(is_source).filter_map(urgency).max()?;
    Some((source, if is_overfull { OperationReason::Space } else { OperationReason::Balance }))
}

fn may_give(host: &Host) -> bool {
    host.is_working && host.state == NodeState::Active
}

fn is_overfull(host: &Host, Situation { facts, operations, .. }: Situation<'_>) -> bool {
    !operations.fits(host, 0, facts.policy.settings.fill_percent_max + FILL_MARGIN)
}

fn can_move(entry: &Entry, source: NodeId, target: &Host, situation: Situation<'_>) -> bool {
    let (Situation { facts, operations, .. }, nodes) = (situation, &entry.wanted);
    let shares_zone =
        |node: &&NodeId| **node != source && target.zone.is_some() && facts.zone_of(**node) == target.zone;
    let fill_percent = facts.policy.settings.fill_percent_max.saturating_sub(FILL_MARGIN);
    nodes.contains(&source)
        && !nodes.contains(&target.id)
        && nodes.iter().filter(shares_zone).count() <= facts.zone_mates(source, nodes)
        && is_placed(entry)
        && situation.is_free(entry)
        && situation.all_work(entry)
        && need_of(entry.descriptor.group, nodes, facts).is_none_or(|need| need.reason == OperationReason::Zones)
        && nodes.iter().filter_map(|node| facts.host(*node)).all(|host| host.is_linked_to(target))
        && operations.may_send(nodes[0], &facts.policy)
        && operations.fits(target, bytes_of(entry), fill_percent)
}

impl Means {
    fn new(Situation { facts, inventory, operations, .. }: Situation<'_>) -> Means {
        let fill_percent = facts.policy.settings.fill_percent_max.saturating_sub(FILL_MARGIN);
        let (mut overall, mut by_zone) = ((0, 0), FxHashMap::<usize, (u64, u64)>::default());
        let has_space = |host: &&Host| operations.fits(host, facts.policy.base_weight(), fill_percent);
        for host in facts.hosts.iter().filter(|host| host.accepts_replicas()).filter(has_space) {
            for (weight, nodes) in
                [&mut overall].into_iter().chain(host.zone.map(|zone| by_zone.entry(zone).or_default()))
            {
                (*weight, *nodes) = (*weight + inventory.weight(host.id, &facts.policy), *nodes + 1);
            }
        }
        let mean = |(weight, nodes): (u64, u64)| weight / nodes.max(1);
        Means { overall: mean(overall), by_zone: by_zone.into_iter().map(|(zone, sum)| (zone, mean(sum))).collect() }
    }

    /// An empty replica moves only between nodes whose weights differ by more than this.
    fn gap_min(&self, situation: Situation<'_>) -> u64 {
        let base = situation.facts.policy.base_weight();
        base + base.max(self.overall / TOLERANCE_DIVISOR)
    }
}
