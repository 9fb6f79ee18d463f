//! Moves replicas from nodes that have too much data. Load never moves data, because moving a leader is cheaper.

use super::facts::Host;
use super::inventory::{bytes_of, is_placed, voters_of};
use super::needs::{choose_leader, need_of};
use super::overview::OperationReason;
use super::rule::{FILL_MARGIN, check_move, fill_percent};
use super::traffic::Pace;
use super::{Board, Situation};
use crate::catalog::{Entry, NodeState};
use crate::erased::OrderBy;
use crate::vitals::Handover;
use raftyard_node::{GroupId, NodeId};
use rustc_hash::FxHashMap;
use std::collections::BTreeSet;

/// Nodes may differ by the mean weight divided by this number, so that uneven growth causes few moves.
const TOLERANCE_DIVISOR: u64 = 50;
/// A target may end up above the mean weight by the mean divided by this number.
const OVERSHOOT_DIVISOR: u64 = 8;
/// The number of a node's partitions that one search looks at, and the number of suitable ones after which it stops.
pub(super) const SEARCHED_MAX: usize = 32;
const CANDIDATES_MAX: usize = 8;

#[derive(Debug)]
pub(super) struct Balancer {
    /// The partition at which the last search on each node has stopped.
    cursors: FxHashMap<NodeId, GroupId>,
    /// The nodes that are being filled. Any other node gets a replica only if the errors of the sizes cannot explain
    /// its deficit.
    pub(super) filling: BTreeSet<NodeId>,
}

/// When the balancer should run again if nothing changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Again {
    Never,
    /// A search has found nothing, and the next search looks at other partitions.
    Later,
    NextRound,
}

/// The mean weights of the nodes that have a share. A node that is only away counts, so its restart moves nothing.
struct Means {
    overall: u64,
    by_zone: FxHashMap<usize, u64>,
}

impl Balancer {
    pub(super) fn new(handover: &Handover) -> Balancer {
        Balancer { cursors: FxHashMap::default(), filling: handover.filling.clone() }
    }

    /// Starts moves until all suitable targets are busy. `queued` has the first groups that wait for a target.
    pub(super) fn balance(&mut self, board: &mut Board, queued: &[GroupId]) -> Again {
        let running = board.operations.running.values().filter(|own| own.reason == OperationReason::Balance);
        self.filling.extend(running.flat_map(|own| &own.added));

        let means = Means::new(board.situation());
        let mut again = Again::Never;
        for reason in [OperationReason::Space, OperationReason::Balance] {
            for target in self.targets(reason, &means, queued, board.situation()) {
                again = again.max(self.fill(&target, reason, &means, board));
            }
        }

        if again != Again::NextRound && !board.operations.moves_data() {
            self.filling.retain(|node| is_interrupted(*node, board.situation()));
        }
        again
    }

    /// The nodes that may get a replica for this reason, the emptiest first.
    fn targets(
        &self,
        reason: OperationReason,
        means: &Means,
        queued: &[GroupId],
        situation: Situation<'_>,
    ) -> Vec<Host> {
        let Situation { facts, inventory, operations, now } = situation;
        let weight = |host: &Host| inventory.weight(host.id, &facts.policy);
        let sources = facts.hosts.iter().filter(|host| may_give(host, reason, situation));
        let Some(highest) = sources.map(weight).max() else { return Vec::new() };

        let lacks_data = |host: &Host| {
            weight(host) + self.gap_min(host, means, situation) < highest
                && !queued.iter().filter_map(|group| inventory.get(*group)).any(|own| is_awaited(host, own, situation))
        };
        let open = facts.hosts.iter().filter(|host| host.accepts_replicas() && !operations.avoids(host.id, now));

        let mut targets: Vec<Host> =
            open.filter(|host| reason == OperationReason::Space || lacks_data(host)).cloned().collect();
        targets.order_by_key(weight);
        targets
    }

    fn fill(&mut self, target: &Host, reason: OperationReason, means: &Means, board: &mut Board) -> Again {
        let pace = if reason == OperationReason::Space { Pace::Relief } else { Pace::Voluntary };
        let mut exhausted = BTreeSet::from([target.id]);
        let mut again = Again::Never;

        while board.operations.may_receive(target, pace, &board.facts.policy) {
            let situation = board.situation();
            let Situation { facts, inventory, .. } = situation;

            let gap_min = self.gap_min(target, means, situation);
            let helps = |source: &Host, bytes| match reason {
                OperationReason::Space => bytes > 0,
                _ => means.is_improved_by(source, target, bytes, gap_min, situation),
            };
            let is_source = |host: &&Host| {
                may_give(host, reason, situation)
                    && !exhausted.contains(&host.id)
                    && (reason == OperationReason::Space || helps(host, 0))
            };
            let sources = facts.hosts.iter().filter(is_source);
            let Some(source) = sources.max_by_key(|host| inventory.weight(host.id, &facts.policy)) else { break };

            let found = self.search(source.id, target, reason, |bytes| helps(source, bytes), situation);
            let Some((group, nodes)) = found else {
                exhausted.insert(source.id);
                again = again.max(Again::Later);
                continue;
            };

            again = Again::NextRound;
            if reason == OperationReason::Balance {
                if board.awaits_replacement() {
                    break;
                }
                self.filling.insert(target.id);
            }
            board.start(group, reason, nodes);
        }
        again
    }

    /// An empty replica moves to `target` only from a node whose weight is higher by more than this.
    fn gap_min(&self, target: &Host, means: &Means, situation: Situation<'_>) -> u64 {
        let base = situation.facts.policy.base_weight();
        let uncertainty =
            if self.filling.contains(&target.id) { 0 } else { situation.inventory.uncertainty(target.id) };
        base + base.max(means.overall / TOLERANCE_DIVISOR) + uncertainty
    }

    /// Returns a partition whose size `helps` and that can move from `source` to `target`, and its new nodes.
    fn search(
        &mut self,
        source: NodeId,
        target: &Host,
        reason: OperationReason,
        helps: impl Fn(u64) -> bool,
        situation: Situation<'_>,
    ) -> Option<(GroupId, Vec<NodeId>)> {
        let inventory = situation.inventory;
        let cursor = self.cursors.entry(source).or_default();
        let searched = inventory.groups_after(source, *cursor).take(SEARCHED_MAX).inspect(|group| *cursor = *group);
        let candidates =
            searched.filter_map(|group| inventory.get(group)).filter(|entry| helps(expected_bytes(entry, situation)));

        let rank = |entry: &Entry| {
            let group = entry.descriptor.group;
            let cores = inventory.core_load(target.id, group) as i64 - inventory.core_load(source, group) as i64;
            (may_keep_splitting(entry, situation), cores, entry.wanted[0] == source)
        };
        let moves = candidates.filter_map(|entry| Some((entry, plan_move(entry, source, target, reason, situation)?)));
        let (entry, nodes) = moves.take(CANDIDATES_MAX).min_by_key(|(entry, _)| rank(entry))?;
        Some((entry.descriptor.group, nodes))
    }
}

/// Whether a temporary obstacle may be the reason why a node gets no further replicas.
fn is_interrupted(node: NodeId, Situation { facts, operations, now, .. }: Situation<'_>) -> bool {
    let Some(host) = facts.host(node).filter(|host| host.has_share()) else { return false };
    !host.accepts_replicas() || operations.avoids(node, now) || facts.is_unsettled() || facts.policy.is_paused
}

fn may_give(host: &Host, reason: OperationReason, Situation { facts, operations, .. }: Situation<'_>) -> bool {
    let policy = &facts.policy;
    let has_reason = match reason {
        OperationReason::Space => operations.ledger.stays_above(host, policy.settings.fill_percent_max + FILL_MARGIN),
        _ => !policy.is_paused,
    };
    has_reason && host.is_working && host.state == NodeState::Active && !policy.is_outage
}

/// Whether ascending keys would arrive in this partition: it has been split more often than its right neighbour. If it
/// splits faster than it is copied, all of its descendants inherit its move, and most of those copies are useless.
fn may_keep_splitting(entry: &Entry, Situation { inventory, .. }: Situation<'_>) -> bool {
    let neighbours_generation = inventory.right_of(entry).map_or(1, |right| right.descriptor.generation);
    entry.descriptor.generation > neighbours_generation
}

/// Allows for growth, so that a partition is not chosen only because it has just been halved.
fn expected_bytes(entry: &Entry, situation: Situation<'_>) -> u64 {
    let bytes = bytes_of(entry);
    let grown = (2 * bytes).min(situation.facts.policy.settings.split_bytes);

    if may_keep_splitting(entry, situation) { grown.max(bytes) } else { bytes }
}

/// Whether a queued group may move to a node, which would then get its share without the balancer.
fn is_awaited(host: &Host, entry: &Entry, Situation { facts, .. }: Situation<'_>) -> bool {
    let mut kept = voters_of(entry);
    kept.retain(|node| facts.state_of(*node) == NodeState::Active && !facts.is_lost(*node, entry.descriptor.group));

    let mates_in =
        |zone: &Option<usize>| kept.iter().filter(|node| zone.is_some() && facts.zone_of(**node) == *zone).count();
    !kept.contains(&host.id) && facts.open_zones.keys().all(|zone| mates_in(&host.zone) <= mates_in(zone))
}

/// Returns a partition's nodes after a move from `source` to `target`, if that move may start.
fn plan_move(
    entry: &Entry,
    source: NodeId,
    target: &Host,
    reason: OperationReason,
    situation: Situation<'_>,
) -> Option<Vec<NodeId>> {
    let facts = situation.facts;
    let old = &entry.wanted;
    let can_wait = |reason| matches!(reason, OperationReason::Drain | OperationReason::Zones);

    let is_movable = old.contains(&source)
        && !old.contains(&target.id)
        && is_placed(entry)
        && situation.is_free(entry)
        && situation.all_work(entry)
        && need_of(entry.descriptor.group, old, facts).is_none_or(|need| can_wait(need.reason))
        && old.iter().filter_map(|node| facts.host(*node)).all(|host| host.is_linked_to(target));
    if !is_movable {
        return None;
    }

    let mut nodes: Vec<NodeId> = old.iter().copied().filter(|node| *node != source).chain([target.id]).collect();
    choose_leader(&mut nodes, entry, situation);
    check_move(entry, reason, &nodes, situation).is_ok().then_some(nodes)
}

impl Means {
    fn new(Situation { facts, inventory, operations, .. }: Situation<'_>) -> Means {
        let fill_percent = fill_percent(OperationReason::Balance, &facts.policy);
        let (mut overall, mut by_zone) = ((0, 0), FxHashMap::<usize, (u64, u64)>::default());
        let has_space = |host: &&Host| operations.ledger.fits(host, facts.policy.base_weight(), fill_percent);
        for host in facts.hosts.iter().filter(|host| host.has_share()).filter(has_space) {
            for (weight, nodes) in
                [&mut overall].into_iter().chain(host.zone.map(|zone| by_zone.entry(zone).or_default()))
            {
                (*weight, *nodes) = (*weight + inventory.weight(host.id, &facts.policy), *nodes + 1);
            }
        }
        let mean = |(weight, nodes): (u64, u64)| weight / nodes.max(1);
        Means { overall: mean(overall), by_zone: by_zone.into_iter().map(|(zone, sum)| (zone, mean(sum))).collect() }
    }

    /// Whether moving a replica of this size is worth its copy.
    fn is_improved_by(&self, source: &Host, target: &Host, bytes: u64, gap_min: u64, situation: Situation<'_>) -> bool {
        let policy = &situation.facts.policy;
        let high = situation.inventory.weight(source.id, policy);
        let low = situation.inventory.weight(target.id, policy);
        let zone = source.zone.filter(|_| source.zone == target.zone);
        let mean = *zone.and_then(|zone| self.by_zone.get(&zone)).unwrap_or(&self.overall);

        // With few partitions, a target exceeds its share only if it would stay empty, or the source remains larger.
        let weight = bytes + policy.base_weight();
        let is_within_share = low + weight <= mean + mean / OVERSHOOT_DIVISOR || low == 0 || high >= low + 2 * weight;

        // A move that does not cross the mean would be followed by a second one.
        high > low + bytes + gap_min && (low..=high).contains(&mean) && is_within_share
    }
}
