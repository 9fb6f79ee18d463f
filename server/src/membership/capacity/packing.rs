//! Moves replicas of a placement away from nodes that would be much fuller than the cluster.
//!
//! The input balances the number of groups, and is kept as far as memory allows, because that also balances the requests.
//! No move shares a zone or uses a drained node where the input does not. The search is local and bounded, so it can miss
//! a placement that barely fits.

use super::Census;
use super::forecast::REPLICA_BYTES;
use crate::membership::topology::{Id, NodeRecord, NodeState, Topology};
use crate::memory::UNLIMITED;
use crate::slots::Slots;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

/// The share of its limit by which a node may be fuller than the cluster. It shrinks when the cluster is nearly full.
const TOLERANCE: f64 = 0.1;
/// The share of its limit up to which a node is filled if another node has no limit.
const FILL_BESIDE_UNLIMITED: f64 = 0.5;
const PASSES_MAX: usize = 16;
/// Maximum number of pairs of groups that one pass examines for exchanges.
const PAIRS_MAX: usize = 100_000;

/// The bytes by which nodes grow beyond their limits, and a measure of how far they end above their targets.
type Cost = (i128, i128);

/// The candidates for a change of the nodes, the preferred candidate first.
pub(super) fn for_nodes(before: &Topology, proposed: &Topology, census: &Census) -> Vec<Topology> {
    let mut packed = proposed.clone();
    for (indexes, slots) in proposed.layout().generations() {
        let mut packer = Packer::new(proposed, census, indexes.clone(), slots);
        if packer.score().0 != (0, 0) {
            let unchanged = packer.with_placement(&before.placement[indexes.clone()]);
            packer.improve();
            // Otherwise, each `rebalance` could choose another placement that is no better.
            packer = unchanged.filter(|unchanged| unchanged.score() <= packer.score()).unwrap_or(packer);
            packed.placement[indexes].clone_from_slice(&packer.placement);
        }
    }
    // The generations are packed separately, so only a forecast shows whether the result is better for both together.
    [packed].into_iter().chain(proposed.layout().next.map(|_| proposed.clone())).collect()
}

/// The candidates for the next groups of a new resharding, the preferred candidate first. The first candidate considers
/// only the final state, and can give a node many new slots before its old slots have left.
pub(super) fn for_resharding(proposed: &Topology, census: &Census) -> Vec<Topology> {
    let layout = proposed.layout();
    let (indexes, next) = layout.generations().next_back().expect("a layout has groups");
    let packer = Packer::new(proposed, census, indexes.clone(), next);
    let origins = |group: usize| {
        let slots = census.slot_bytes.range(next.half_open_range(group));
        slots.map(|(slot, bytes)| (&proposed.placement[layout.current.index_of_slot(*slot)][..], *bytes))
    };
    let in_place = (0..indexes.len()).map(|group| {
        origins(group).max_by_key(|(_, bytes)| *bytes).map_or(&packer.placement[group][..], |(nodes, _)| nodes).to_vec()
    });
    let starts = [packer.placement.clone(), packer.in_slot_order(origins), in_place.collect()];
    let mut candidates = Vec::new();
    for start in starts.iter().filter_map(|start| packer.with_placement(start)) {
        let mut improved = start.clone();
        improved.improve();
        candidates.extend([(false, improved.placement), (true, start.placement)]);
    }
    candidates.sort_by_key(|(is_unbalanced, _)| *is_unbalanced);
    let complete = |(_, placement): (bool, Vec<Vec<Id>>)| {
        let mut topology = proposed.clone();
        topology.placement.splice(indexes.clone(), placement);
        topology
    };
    candidates.into_iter().map(complete).collect()
}

/// The placement of one generation of groups.
#[derive(Clone)]
struct Packer<'a> {
    nodes: BTreeMap<Id, Node<'a>>,
    groups: Vec<Group<'a>>,
    placement: Vec<Vec<Id>>,
}

#[derive(Clone, Copy)]
struct Group<'a> {
    bytes: i128,
    holders: &'a [Id],
}

#[derive(Clone, Copy)]
struct Node<'a> {
    id: Id,
    record: &'a NodeRecord,
    is_down: bool,
    limit: i128,
    target: i128,
    /// The free memory before the change, and the size of the replicas that the node receives.
    free: i128,
    received: i128,
    /// The size and the number of the replicas after the change.
    bytes: i128,
    replicas: i128,
}

impl Node<'_> {
    /// Returns the node with one replica more (1) or less (-1).
    fn with(mut self, group: Group<'_>, replicas: i128) -> Self {
        self.replicas += replicas;
        self.bytes += replicas * group.bytes;
        self.received += if group.holders.contains(&self.id) { 0 } else { replicas * group.bytes };
        self
    }

    /// The sum of these squares is lowest when all nodes exceed their targets by the same share of their limits.
    fn cost(&self) -> Cost {
        ((self.received - self.free.max(0)).max(0), (self.bytes - self.target).max(0).pow(2) / self.limit)
    }

    fn cost_of_becoming(&self, next: Node<'_>) -> Cost {
        let (old, new) = (self.cost(), next.cost());
        (new.0 - old.0, new.1 - old.1)
    }
}

fn sum(costs: impl IntoIterator<Item = Cost>) -> Cost {
    costs.into_iter().fold((0, 0), |total, cost| (total.0 + cost.0, total.1 + cost.1))
}

impl<'a> Packer<'a> {
    fn new(topology: &'a Topology, census: &'a Census, indexes: Range<usize>, slots: Slots) -> Packer<'a> {
        let layout = topology.layout();
        let first_slot = if slots == layout.current { census.moved_slots } else { 0 };
        let group = |index| {
            let range = slots.half_open_range(index);
            let bytes = census.bytes(range.start.max(first_slot)..range.end) + REPLICA_BYTES;
            Group { bytes: bytes.into(), holders: census.holders(slots.group(index)) }
        };
        let groups: Vec<Group> = (0..indexes.len()).map(group).collect();
        let node = |(&id, record): (&Id, &'a NodeRecord)| {
            let (limit, is_down) = (i128::from(census.limit(id)), census.down.contains(&id));
            let held: i128 = groups.iter().filter(|group| group.holders.contains(&id)).map(|group| group.bytes).sum();
            let free = limit - held - i128::from(census.topology_bytes + REPLICA_BYTES);
            (id, Node { id, record, is_down, limit, target: 0, free, received: 0, bytes: 0, replicas: 0 })
        };
        let nodes = topology.nodes.iter().filter(|(_, node)| node.state != NodeState::Leaving).map(node).collect();
        let mut packer = Packer { nodes, placement: vec![Vec::new(); groups.len()], groups };
        topology.placement[indexes].iter().enumerate().for_each(|(group, nodes)| packer.assign(group, nodes.clone()));
        packer.set_targets();
        packer
    }

    fn set_targets(&mut self) {
        let active = || self.nodes.values().filter(|node| node.record.state == NodeState::Active);
        let (bytes, limits) = sum(active().map(|node| (node.bytes, node.limit)));
        let average = bytes as f64 / limits.max(1) as f64;
        let fill = match active().any(|node| node.limit == i128::from(UNLIMITED)) {
            true => FILL_BESIDE_UNLIMITED,
            false => average + TOLERANCE.min((1.0 - average) / 4.0),
        };
        self.nodes.values_mut().for_each(|node| node.target = (node.limit as f64 * fill) as i128);
    }

    fn assign(&mut self, group: usize, members: Vec<Id>) {
        let old = std::mem::replace(&mut self.placement[group], members);
        for (id, replicas) in old.iter().map(|id| (id, -1)).chain(self.placement[group].iter().map(|id| (id, 1))) {
            self.nodes.entry(*id).and_modify(|node| *node = node.with(self.groups[group], replicas));
        }
    }

    /// Returns `None` if the placement has other numbers of replicas, or is worse for the zones or the drained nodes.
    fn with_placement(&self, placement: &[Vec<Id>]) -> Option<Packer<'a>> {
        let rank = |members: &[Id]| sum(members.iter().map(|id| self.rank(*id, members, *id)));
        let mut other = self.clone();
        for (group, (own, members)) in self.placement.iter().zip(placement).enumerate() {
            let is_complete = members.len() == own.len() && members.iter().all(|id| self.nodes.contains_key(id));
            (is_complete && rank(members) <= rank(own)).then(|| other.assign(group, members.clone()))?;
        }
        Some(other)
    }

    /// The cost, and a measure of how unequal the numbers of replicas are.
    fn score(&self) -> (Cost, i128) {
        (sum(self.nodes.values().map(Node::cost)), self.nodes.values().map(|node| node.replicas.pow(2)).sum())
    }

    /// Whether a node is drained, and how many members other than `instead` share its zone. Lower is better.
    fn rank(&self, id: Id, members: &[Id], instead: Id) -> (i128, i128) {
        let NodeRecord { state, zone, .. } = self.nodes[&id].record;
        let shares = |other: &&Id| **other != instead && !zone.is_empty() && self.nodes[*other].record.zone == *zone;
        ((*state == NodeState::Drained).into(), members.iter().filter(shares).count() as i128)
    }

    fn may_move(&self, group: usize, from: Id, to: Id) -> bool {
        let (members, holders) = (&self.placement[group], self.groups[group].holders);
        // A group keeps its healthy voters while one of its assigned nodes is down, so a further move would wait.
        let would_wait = || holders.contains(&from) && members.iter().any(|id| self.nodes[id].is_down);
        members.contains(&from)
            && !members.contains(&to)
            && (holders.contains(&to) || !(self.nodes[&to].is_down || would_wait()))
            && self.rank(to, members, from) <= self.rank(from, members, from)
    }

    fn shift(&mut self, group: usize, from: Id, to: Id) {
        self.assign(group, self.placement[group].iter().map(|id| if *id == from { to } else { *id }).collect());
    }

    fn improve(&mut self) {
        let mut order = Vec::from_iter(0..self.groups.len());
        order.sort_by_key(|group| Reverse(self.groups[*group].bytes));
        for _ in 0..PASSES_MAX {
            // Redirecting a replica that has to be copied anyway costs nothing, so it is tried first.
            if !(self.relieve(&order, false) || self.relieve(&order, true) || self.exchange(&order)) {
                break;
            }
        }
    }

    /// Makes the single moves that lower the cost. Returns whether there were any.
    fn relieve(&mut self, order: &[usize], moves_existing: bool) -> bool {
        let mut has_moved = false;
        for &index in order {
            for from in self.placement[index].clone() {
                let (group, source) = (self.groups[index], self.nodes[&from]);
                if source.cost() == (0, 0) || (group.holders.contains(&from) && !moves_existing) {
                    continue;
                }
                let relief = source.cost_of_becoming(source.with(group, -1));
                let options = self.nodes.values().filter(|to| self.may_move(index, from, to.id)).map(|to| {
                    let cost = sum([relief, to.cost_of_becoming(to.with(group, 1))]);
                    (cost, !group.holders.contains(&to.id), to.replicas, to.id)
                });
                if let Some((.., to)) = options.min().filter(|(cost, ..)| *cost < (0, 0)) {
                    self.shift(index, from, to);
                    has_moved = true;
                }
            }
        }
        has_moved
    }

    /// Exchanges replicas of nodes that exceed their limits for smaller replicas. Returns whether that helped.
    fn exchange(&mut self, order: &[usize]) -> bool {
        let is_short = |node: &Node| node.cost().0 > 0 || node.bytes > node.limit;
        let replicas = order.iter().flat_map(|group| self.placement[*group].iter().map(|id| (*group, *id)));
        let excess = Vec::from_iter(replicas.filter(|(_, id)| is_short(&self.nodes[id])));
        let pairs = excess.iter().flat_map(|(large, from)| order.iter().map(|small| (*large, *from, *small)));
        let mut has_moved = false;
        for (large, from, small) in pairs.take(PAIRS_MAX) {
            let trade = |id: Id, given: usize, taken: usize| {
                let node = self.nodes[&id];
                node.cost_of_becoming(node.with(self.groups[given], -1).with(self.groups[taken], 1))
            };
            let helps = |to: &Id| {
                is_short(&self.nodes[&from])
                    && self.may_move(large, from, *to)
                    && self.may_move(small, *to, from)
                    && sum([trade(from, large, small), trade(*to, small, large)]) < (0, 0)
            };
            if let Some(to) = self.placement[small].iter().copied().find(helps) {
                self.shift(large, from, to);
                self.shift(small, to, from);
                has_moved = true;
            }
        }
        has_moved
    }

    /// Places each new group on nodes that have free memory when its slots arrive. `origins` returns the old nodes and
    /// the size of each of a group's slots.
    fn in_slot_order<I: Iterator<Item = (&'a [Id], u64)>>(&self, origins: impl Fn(usize) -> I) -> Vec<Vec<Id>> {
        let mut nodes =
            BTreeMap::from_iter(self.nodes.values().map(|node| (node.id, Node { bytes: 0, replicas: 0, ..*node })));
        let count_old = |nodes: &mut BTreeMap<Id, Node>, group: usize, sign: i128| {
            for (id, bytes) in origins(group).flat_map(|(ids, bytes)| ids.iter().map(move |id| (*id, bytes))) {
                nodes.entry(id).and_modify(|node| node.bytes += sign * i128::from(bytes));
            }
        };
        (0..self.groups.len()).for_each(|group| count_old(&mut nodes, group, 1));
        let place = |(index, group): (usize, &Group)| {
            count_old(&mut nodes, index, -1);
            let mut members = Vec::new();
            for _ in &self.placement[index] {
                let others = nodes.values_mut().filter(|node| !members.contains(&node.id));
                let key = |node: &&mut Node| {
                    let excess_permille = (node.bytes + group.bytes - node.target).max(0) * 1000 / node.limit;
                    (self.rank(node.id, &members, node.id), excess_permille, node.replicas)
                };
                let best = others.min_by_key(key).expect("there are as many nodes as replicas");
                *best = best.with(*group, 1);
                members.push(best.id);
            }
            members
        };
        self.groups.iter().enumerate().map(place).collect()
    }
}
