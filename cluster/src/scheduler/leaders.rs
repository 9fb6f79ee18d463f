//! Chooses the preferred leader of each partition among its voters.
//!
//! A voluntary move lowers a cost: the sum of the squares of the nodes' leader weights, plus a penalty for each pair of neighbours that
//! have the same leader. The moves therefore end. A slow node and a node in maintenance hand over their leaders themselves, so their
//! partitions need no change here.

use super::facts::Host;
use super::inventory::{cycle_after, is_placed};
use super::overview::OperationReason;
use super::{Board, Situation};
use crate::catalog::{CATALOG, Entry, NodeState};
use crate::erased::OrderBy;
use raftyard_node::{GroupId, NodeId};
use rustc_hash::FxHashMap;
use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};

/// Nodes may differ by the mean leader weight divided by this number.
const TOLERANCE_DIVISOR: u64 = 50;
/// Maximum numbers of partitions that one round looks at, and of moves that run.
const CHECKED_MAX: usize = 16 << 10;
const RUNNING_MAX: usize = 1024;
/// While data moves, a review runs in almost every round. It then looks at only this many partitions per search.
const SAMPLED_MAX: usize = 64;
/// Above this number of partitions, every review takes samples, because each of the last few moves would need a complete pass.
const EXHAUSTIVE_MAX: usize = 100_000;

/// A node that leads some partitions, and a node that follows in them.
type Pair = (NodeId, NodeId);

#[derive(Debug, Default)]
pub(super) struct Leaders {
    /// The groups that have changed. They wait for the next review, so that the child of a split keeps its first leader for a moment.
    changed: BTreeSet<GroupId>,
    unchecked: BTreeSet<GroupId>,
    /// The groups that have kept the same leader as a neighbour. Each review checks them again, starting at the cursor.
    conflicting: BTreeSet<GroupId>,
    conflicting_cursor: GroupId,
    /// The pairs whose leader has too much weight. They take turns, until a search finds nothing to move.
    uneven: VecDeque<Pair>,
    /// The partition at which the last search of each pair has stopped.
    cursors: FxHashMap<Pair, GroupId>,
    /// The number of partitions that a search of the current review looks at.
    searched_max: usize,
}

impl Leaders {
    pub(super) fn note_change(&mut self, group: GroupId) {
        self.changed.insert(group);
    }

    pub(super) fn is_reviewing(&self) -> bool {
        !self.unchecked.is_empty() || !self.uneven.is_empty()
    }

    /// Starts a review of the groups that have changed, and of the pairs of nodes whose weights differ too much. The end of the last
    /// copy causes a review that looks at all candidates, up to `EXHAUSTIVE_MAX` partitions.
    /// A larger cluster may keep a small imbalance.
    pub(super) fn start_review(&mut self, situation: Situation<'_>) {
        let takes_samples = situation.operations.moves_data() || situation.inventory.entries.len() > EXHAUSTIVE_MAX;
        self.searched_max = if takes_samples { SAMPLED_MAX } else { usize::MAX };
        let (Situation { facts, inventory, .. }, tolerance) = (situation, tolerance(situation));
        self.unchecked.append(&mut self.changed);
        let rechecked: Vec<GroupId> =
            cycle_after(Some(&self.conflicting), self.conflicting_cursor).take(self.searched_max).collect();
        for group in rechecked {
            self.conflicting.remove(&group);
            self.unchecked.insert(group);
            self.conflicting_cursor = group;
        }
        let leading = facts.hosts.iter().filter(|host| host.accepts_leaders());
        let highest = leading.map(|host| inventory.leader_weight_on(host.id)).max().filter(|_| may_balance(situation));
        let is_light = |host: &&Host| Some(inventory.leader_weight_on(host.id) + 1 + tolerance) < highest;
        for host in facts.hosts.iter().filter(|host| may_take_over(host, situation)).filter(is_light) {
            let pairs = inventory.leaders_of(host.id).map(|leader| (leader, host.id));
            self.uneven.extend(pairs.filter(|pair| gap(*pair, situation) > 1 + tolerance));
        }
        self.uneven.make_contiguous().order_by_key(|pair| Reverse(gap(*pair, situation)));
    }

    /// Continues the review. Returns whether it has moved a leader.
    pub(super) fn review(&mut self, board: &mut Board) -> bool {
        let tolerance = may_balance(board.situation()).then(|| tolerance(board.situation()));
        let (running, mut checked) = (board.operations.running.len(), 0);
        while checked < CHECKED_MAX && board.operations.running.len() < RUNNING_MAX {
            let situation = board.situation();
            let mut check = |group| {
                checked += 1;
                let entry = situation.inventory.get(group)?;
                let neighbours = [situation.inventory.left_of(entry), situation.inventory.right_of(entry)]
                    .map(|own| own?.wanted.first());
                self.conflicting.extend(neighbours.contains(&entry.wanted.first()).then_some(group));
                let (index, mut nodes) =
                    (better_leader(entry, neighbours, tolerance, situation)?, entry.wanted.clone());
                nodes.swap(0, index);
                Some((group, nodes))
            };
            let found = if let Some(group) = self.unchecked.pop_last() {
                check(group)
            } else if let Some(pair) = self.uneven.pop_front() {
                if tolerance.is_none_or(|tolerance| gap(pair, situation) <= 1 + tolerance) {
                    continue;
                }
                let cursor = self.cursors.entry(pair).or_default();
                let searched = situation.inventory.shared_after(pair, *cursor).take(self.searched_max);
                searched.inspect(|group| *cursor = *group).find_map(check).inspect(|_| self.uneven.push_back(pair))
            } else {
                break;
            };
            found.into_iter().for_each(|(group, nodes)| board.start(group, OperationReason::Leader, nodes));
        }
        board.operations.running.len() > running
    }
}

fn gap((leader, follower): Pair, Situation { inventory, .. }: Situation<'_>) -> u64 {
    inventory.leader_weight_on(leader).saturating_sub(inventory.leader_weight_on(follower))
}

fn may_balance(situation: Situation<'_>) -> bool {
    !situation.facts.policy.is_paused && !situation.facts.policy.is_outage
}

/// The clients of a node would compete with the copies that it receives.
fn may_take_over(host: &Host, situation: Situation<'_>) -> bool {
    host.accepts_leaders() && !situation.operations.is_receiving(host.id)
}

fn tolerance(Situation { facts, inventory, .. }: Situation<'_>) -> u64 {
    (inventory.entries.len() as u64 / facts.hosts.len().max(1) as u64 / TOLERANCE_DIVISOR).max(1)
}

/// Returns the position of a wanted node that should lead instead of the first one. Without a `tolerance`, the leader moves only if
/// it must. `neighbours` has the leaders of the adjacent partitions.
fn better_leader(
    entry: &Entry,
    neighbours: [Option<&NodeId>; 2],
    tolerance: Option<u64>,
    situation: Situation<'_>,
) -> Option<usize> {
    let (Situation { facts, inventory, .. }, group) = (situation, entry.descriptor.group);
    let hosts: Vec<&Host> = entry.wanted.iter().map(|node| facts.host(*node)).collect::<Option<_>>()?;
    if !is_placed(entry) || !situation.is_free(entry) || hosts.iter().any(|host| host.state == NodeState::Leaving) {
        return None;
    }
    let reaches_all = |host: &Host| hosts.iter().all(|other| host.is_linked_to(other));
    let conflicts = |node: NodeId| neighbours.iter().filter(|other| **other == Some(&node)).count() as i64;
    let (leader, weight) = (hosts[0], inventory.leader_weight_of(group) as i64);
    let slack = tolerance.unwrap_or(0) as i64;
    let gain = |host: &Host| {
        let gap = inventory.leader_weight_on(leader.id) as i64 - inventory.leader_weight_on(host.id) as i64;
        (gap - weight - slack) * weight + (conflicts(leader.id) - conflicts(host.id)) * (2 * slack + 2)
    };
    let must_move = leader.state == NodeState::Drained || !reaches_all(leader);
    let is_suitable =
        |(_, host): &(usize, &&Host)| host.accepts_leaders() && reaches_all(host) && facts.is_working(host.id, group);
    let (index, best) = hosts.iter().enumerate().skip(1).filter(is_suitable).max_by_key(|(_, host)| gain(host))?;

    // If the best node still receives copies, a move to the second best node would be followed by another move.
    let is_worthwhile = tolerance.is_some()
        && group != CATALOG
        && leader.accepts_leaders()
        && gain(best) > 0
        && may_take_over(best, situation)
        && situation.all_work(entry);
    (must_move || is_worthwhile).then_some(index)
}
