//! Spreads groups over zones first, then evenly over nodes and their cores, while moving few replicas. Pure.

use super::topology::{Id, NodeRecord, NodeState};
use crate::slots::Slots;
use raftyard_node::cores::default_core_of;
use std::collections::BTreeMap;

/// The minimum number of replicas of the topology group, if the cluster has that many nodes.
const TOPOLOGY_REPLICAS: usize = 5;
/// A prime above the maximum number of groups, so that stepping by it visits every group.
const STRIDE: usize = 26_513;

/// The placement of a new cluster. Neighbouring groups have the same leader, so that clients get few ranges of slots.
pub(super) fn initial(nodes: &BTreeMap<Id, NodeRecord>, slots: Slots, replicas: usize) -> Vec<Vec<Id>> {
    let (groups, copies) = (usize::from(slots.groups()), replicas.min(nodes.len()));
    let ring =
        |group_index| nodes.keys().copied().cycle().skip(group_index * nodes.len() / groups).take(copies).collect();
    let mut placement: Vec<_> = (0..=groups).map(ring).collect();
    rebalance(&mut placement, nodes, replicas);
    placement
}

/// Adapts a placement to the nodes. At least one node must be active.
pub(super) fn rebalance(placement: &mut [Vec<Id>], nodes: &BTreeMap<Id, NodeRecord>, replicas: usize) {
    let (data, topology) = placement.split_at_mut(placement.len() - 1);
    spread(data, nodes, replicas);
    spread(topology, nodes, replicas.max(TOPOLOGY_REPLICAS));
}

fn spread(groups: &mut [Vec<Id>], nodes: &BTreeMap<Id, NodeRecord>, replicas: usize) {
    let staying = nodes.iter().filter(|(_, node)| node.state != NodeState::Leaving);
    let held = staying.map(|(id, node)| (*id, vec![0; usize::from(node.cores.max(1))])).collect();
    let mut load = Load { nodes, slots: Slots::new(groups.len() as u16), held };
    let copies = replicas.min(load.held.len());
    for (group_index, members) in groups.iter_mut().enumerate() {
        members.retain(|id| load.held.contains_key(id));
        members.iter().for_each(|id| load.count(*id, group_index, 1));
    }
    for (group_index, members) in groups.iter_mut().enumerate() {
        load.resize(group_index, members, copies);
    }
    // Each move lowers the sum of the ranks, so this loop terminates.
    let filters = || [0, 1, 2, 4, 8].map(MoveFilter::Cores).into_iter().chain([MoveFilter::Nodes, MoveFilter::None]);
    while filters().any(|filter| load.improve(groups, filter)) {}
    spread_leaders(groups, nodes);
}

/// Selects which of the beneficial moves are made. The most restrictive variants are tried first.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MoveFilter {
    /// Like `Nodes`, but only from the source's fullest core to the destination's emptiest core, with a tolerance of
    /// this many groups.
    Cores(isize),
    /// Only moves from one of the fullest nodes.
    Nodes,
    None,
}

struct Load<'a> {
    nodes: &'a BTreeMap<Id, NodeRecord>,
    slots: Slots,
    /// The number of groups on each core of each node that stays.
    held: BTreeMap<Id, Vec<isize>>,
}

impl Load<'_> {
    fn core(&self, id: Id, group_index: usize) -> usize {
        usize::from(default_core_of(self.slots.group(group_index), self.held[&id].len() as u16).0)
    }

    fn count(&mut self, id: Id, group_index: usize, more: isize) {
        let core = self.core(id, group_index);
        self.held.get_mut(&id).expect("it stays")[core] += more;
    }

    fn total(&self, id: Id) -> isize {
        self.held[&id].iter().sum()
    }

    /// For the core that would host the group, returns how many more groups it has than the node's emptiest core, and how
    /// many fewer than the fullest core.
    fn core_gaps(&self, id: Id, group_index: usize) -> (isize, isize) {
        let own = self.held[&id][self.core(id, group_index)];
        self.held[&id].iter().fold((0, 0), |(more, fewer), other| (more.max(own - other), fewer.max(other - own)))
    }

    /// Ranks a node as a host for a group with `members`, ignoring `instead`. Lower is better. The criteria are, in
    /// order: whether the node is drained, how many members share its zone, and how many other groups it hosts.
    fn rank(&self, id: Id, members: &[Id], instead: Id) -> (bool, usize, isize) {
        let node = &self.nodes[&id];
        let shares = |other: &&Id| **other != instead && !node.zone.is_empty() && self.nodes[*other].zone == node.zone;
        let others = self.total(id) - isize::from(id == instead);
        (node.state == NodeState::Drained, members.iter().filter(shares).count(), others)
    }

    fn best(&self, group_index: usize, members: &[Id], instead: Id) -> Option<Id> {
        let others = self.held.keys().copied().filter(|id| !members.contains(id));
        others.min_by_key(|id| (self.rank(*id, members, instead), self.core_gaps(*id, group_index).0))
    }

    fn resize(&mut self, group_index: usize, members: &mut Vec<Id>, copies: usize) {
        while members.len() > copies {
            let worst = *members.iter().max_by_key(|id| self.rank(**id, members, **id)).expect("there are too many");
            members.retain(|id| *id != worst);
            self.count(worst, group_index, -1);
        }
        while members.len() < copies {
            let best = self.best(group_index, members, 0).expect("there are as many nodes as copies");
            members.push(best);
            self.count(best, group_index, 1);
        }
    }

    /// Makes one pass over the groups. Returns whether it moved a replica.
    fn improve(&mut self, groups: &mut [Vec<Id>], filter: MoveFilter) -> bool {
        let mut moved = false;
        // Adjacent groups are on the same nodes. A sequential pass would find only one move in each run of such groups.
        let count = groups.len();
        for group_index in (0..count).map(|step| step * STRIDE % count) {
            let members = &mut groups[group_index];
            for index in (0..members.len()).rev() {
                let from = members[index];
                let Some(to) = self.best(group_index, members, from) else { break };
                if self.rank(to, members, from) < self.rank(from, members, from)
                    && self.allows(filter, group_index, from, to)
                {
                    members[index] = to;
                    self.count(from, group_index, -1);
                    self.count(to, group_index, 1);
                    moved = true;
                }
            }
        }
        moved
    }

    fn allows(&self, filter: MoveFilter, group_index: usize, from: Id, to: Id) -> bool {
        let is_fullest = || self.held.keys().all(|id| self.total(*id) <= self.total(from));
        let gives = || self.nodes[&from].state == NodeState::Drained || is_fullest();
        match filter {
            MoveFilter::Cores(slack) => {
                self.core_gaps(from, group_index).1 + self.core_gaps(to, group_index).0 <= slack && gives()
            }
            MoveFilter::Nodes => gives(),
            MoveFilter::None => true,
        }
    }
}

fn spread_leaders(groups: &mut [Vec<Id>], nodes: &BTreeMap<Id, NodeRecord>) {
    let mut led: BTreeMap<Id, usize> = nodes.keys().map(|id| (*id, 0)).collect();
    groups.iter().for_each(|members| *led.entry(members[0]).or_default() += 1);
    let mut moved = true;
    while std::mem::take(&mut moved) {
        for members in groups.iter_mut() {
            *led.entry(members[0]).or_default() -= 1;
            let rank = |index: &usize| (nodes[&members[*index]].state == NodeState::Drained, led[&members[*index]]);
            let best = (0..members.len()).min_by_key(rank).unwrap_or(0);
            members.swap(0, best);
            *led.entry(members[0]).or_default() += 1;
            moved |= best != 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn nodes(zones: &[&str]) -> BTreeMap<Id, NodeRecord> {
        let node = |zone: &&str| NodeRecord { zone: (*zone).to_owned(), cores: 4, ..NodeRecord::default() };
        (1..).zip(zones.iter().map(node)).collect()
    }

    /// The difference between the counts of the most and the least frequent value, out of `kinds` possible values.
    fn gap<T: Ord>(things: impl Iterator<Item = T>, kinds: usize) -> usize {
        let mut counts = BTreeMap::<T, usize>::new();
        things.for_each(|thing| *counts.entry(thing).or_default() += 1);
        assert_eq!(counts.len(), kinds);
        counts.values().max().expect("some") - counts.values().min().expect("some")
    }

    #[test]
    fn each_new_node_gets_its_share_and_nothing_else_moves() {
        let slots = Slots::new(256);
        let mut placement = initial(&nodes(&[""; 3]), slots, 3);
        for count in 4..=12 {
            let before = placement.clone();
            rebalance(&mut placement, &nodes(&vec![""; count]), 3);
            let copies =
                || (0..256).flat_map(|group_index| placement[group_index].iter().map(move |id| (group_index, *id)));
            assert!(
                copies().all(|(group_index, id)| id == count as Id || before[group_index].contains(&id)),
                "{count} nodes"
            );
            assert!(gap(copies().map(|(_, id)| id), count) <= 1);
            assert!(
                gap(copies().map(|(group_index, id)| (id, default_core_of(slots.group(group_index), 4).0)), count * 4)
                    <= 4
            );
            assert!(gap(placement[..256].iter().map(|members| members[0]), count) <= 2);
            let settled = placement.clone();
            rebalance(&mut placement, &nodes(&vec![""; count]), 3);
            assert_eq!(placement, settled);
        }
    }

    #[test]
    fn spreading_over_zones_takes_priority_over_even_load() {
        let nodes = nodes(&["a", "a", "a", "b", "b", "c"]);
        let placement = initial(&nodes, Slots::new(60), 3);
        let zones = |members: &Vec<Id>| members.iter().map(|id| &nodes[id].zone).collect::<BTreeSet<_>>().len();
        assert!(placement.iter().all(|members| zones(members) == 3));
        let held = |id| placement[..60].iter().filter(|members| members.contains(id)).count();
        assert_eq!(nodes.keys().map(held).collect::<Vec<_>>(), [20, 20, 20, 30, 30, 60]);
    }

    /// Nodes at feature level 1 create their groups by this rule, and all members must create a group identically.
    #[test]
    fn where_all_nodes_hold_all_groups_each_leads_one_range() {
        for (count, groups) in (1..=7).flat_map(|count| [1, 2, 5, 16, 64].map(|groups| (count, groups))) {
            let placement = initial(&nodes(&vec![""; count]), Slots::new(groups as u16), count);
            assert!(
                (0..groups).all(|group_index| placement[group_index][0] == (group_index * count / groups + 1) as Id)
            );
        }
    }
}
