//! Chooses the preferred leader of each partition among its voters.
//!
//! A voluntary move lowers a cost: the sum of the squares of the nodes' leader weights, plus a penalty for each pair of neighbours that
//! have the same leader. The moves therefore end. A slow node and a node in maintenance hand over their leaders themselves, so their
//! partitions need no change here.

use super::facts::Host;
use super::inventory::is_placed;
use super::overview::OperationReason;
use super::{Board, Situation};
use crate::catalog::{CATALOG, Entry, NodeState};
use raftyard_node::{GroupId, NodeId};
use std::collections::BTreeSet;

/// Nodes may differ by the mean leader weight divided by this number.
const TOLERANCE_DIVISOR: u64 = 50;
/// Maximum numbers of partitions that one round looks at, and of moves that run.
const CHECKED_MAX: usize = 16 << 10;
const RUNNING_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Leaders {
    /// The groups that have changed. They wait for the next review, so that the child of a split keeps its first leader for a moment.
    changed: BTreeSet<GroupId>,
    unchecked: BTreeSet<GroupId>,
}

impl Leaders {
    pub(super) fn note_change(&mut self, group: GroupId) {
        self.changed.insert(group);
    }

    pub(super) fn is_reviewing(&self) -> bool {
        !self.unchecked.is_empty()
    }

    /// Starts a review of the groups that have changed, and of those that could give a leader to a node that has too few.
    pub(super) fn start_review(&mut self, situation: Situation<'_>) {
        let Situation { facts, inventory, .. } = situation;
        self.unchecked.append(&mut self.changed);
        let weights =
            || facts.hosts.iter().filter(|host| host.accepts_leaders()).map(|host| inventory.leader_weight_on(host.id));
        let (highest, tolerance) = (weights().max().unwrap_or(0), tolerance(situation));
        for host in facts.hosts.iter().filter(|host| may_take_over(host, situation) && may_balance(situation)) {
            if inventory.leader_weight_on(host.id) + 1 + tolerance < highest {
                self.unchecked.extend(inventory.groups_on(host.id));
            }
        }
    }

    /// Continues the review. Returns whether it has moved a leader.
    pub(super) fn review(&mut self, board: &mut Board) -> bool {
        let (tolerance, running) = (tolerance(board.situation()), board.operations.running.len());
        let may_balance = may_balance(board.situation());
        for _ in 0..CHECKED_MAX {
            let has_capacity = board.operations.running.len() < RUNNING_MAX;
            let Some(group) = has_capacity.then(|| self.unchecked.pop_last()).flatten() else { break };
            let Some(entry) = board.inventory.get(group) else { continue };
            if let Some(index) = better_leader(entry, may_balance.then_some(tolerance), board.situation()) {
                let mut nodes = entry.wanted.clone();
                nodes.swap(0, index);
                board.start(group, OperationReason::Leader, nodes);
            }
        }
        board.operations.running.len() > running
    }
}

fn may_balance(situation: Situation<'_>) -> bool {
    !situation.facts.policy.is_paused && !situation.facts.is_unsettled()
}

/// A node writes one snapshot or one batch at a time, so the clients of its partitions would wait for the copies that it receives.
fn may_take_over(host: &Host, situation: Situation<'_>) -> bool {
    host.accepts_leaders() && !situation.operations.is_receiving(host.id)
}

fn tolerance(Situation { facts, inventory, .. }: Situation<'_>) -> u64 {
    (inventory.entries.len() as u64 / facts.hosts.len().max(1) as u64 / TOLERANCE_DIVISOR).max(1)
}

/// Returns the position of a wanted node that should lead instead of the first one. Without a `tolerance`, the leader moves only if
/// it must.
fn better_leader(entry: &Entry, tolerance: Option<u64>, situation: Situation<'_>) -> Option<usize> {
    let (Situation { facts, inventory, .. }, group) = (situation, entry.descriptor.group);
    let hosts: Vec<&Host> = entry.wanted.iter().map(|node| facts.host(*node)).collect::<Option<_>>()?;
    if !is_placed(entry) || !situation.is_free(entry) || hosts.iter().any(|host| host.state == NodeState::Leaving) {
        return None;
    }
    let reaches_all = |host: &Host| hosts.iter().all(|other| host.is_linked_to(other));
    let neighbours = [inventory.left_of(entry), inventory.right_of(entry)];
    let conflicts = |node: NodeId| neighbours.iter().flatten().filter(|other| other.wanted[0] == node).count() as i64;
    let (leader, weight) = (hosts[0], inventory.leader_weight_of(group) as i64);
    let slack = tolerance.unwrap_or(0) as i64;
    let gain = |host: &Host| {
        let gap = inventory.leader_weight_on(leader.id) as i64 - inventory.leader_weight_on(host.id) as i64;
        (gap - weight - slack) * weight + (conflicts(leader.id) - conflicts(host.id)) * (2 * slack + 2)
    };
    let must_move = leader.state == NodeState::Drained || !reaches_all(leader);
    let is_suitable = |(_, host): &(usize, &&Host)| {
        let may_lead = if must_move { host.accepts_leaders() } else { may_take_over(host, situation) };
        may_lead && reaches_all(host) && facts.is_working(host.id, group)
    };
    let (index, best) = hosts.iter().enumerate().skip(1).filter(is_suitable).max_by_key(|(_, host)| gain(host))?;
    let is_worthwhile = tolerance.is_some() && group != CATALOG && leader.accepts_leaders() && gain(best) > 0;
    (must_move || is_worthwhile).then_some(index)
}
