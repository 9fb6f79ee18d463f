//! Spreads groups over zones first, and then evenly over nodes and their cores, while moving few replicas. This module
//! performs no I/O. It plans a whole placement at once, for the key-value server or your own placement service. A
//! [`Cluster`](crate::Cluster) has a scheduler instead, which plans one operation at a time.

use raftyard_node::cores::default_core_of;
use raftyard_node::{GroupId, NodeId};
use std::collections::BTreeMap;

/// A prime. Stepping by it visits every group, unless it divides their number.
const STRIDE: usize = 26_513;

/// A node that may host replicas.
#[derive(Clone, Debug, Default)]
pub struct Host {
    /// The node's failure domain. An empty zone is shared with no other node.
    pub zone: String,
    /// The node's number of cores.
    pub cores: u16,
    /// Whether the node should lead nothing, and host only the replicas that no other node can take.
    pub is_drained: bool,
}

/// A group and its nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// The group.
    pub group: GroupId,
    /// The nodes that should host the group, its preferred leader first.
    pub nodes: Vec<NodeId>,
    /// The cost of one replica.
    pub weight: u32,
    /// The cost of leading the group.
    pub leader_weight: u32,
}

impl Assignment {
    /// Describes a group whose weights are 1.
    #[must_use]
    pub const fn new(group: GroupId, nodes: Vec<NodeId>) -> Assignment {
        Assignment { group, nodes, weight: 1, leader_weight: 1 }
    }
}

/// Gives each group `replicas` of the `hosts`, or all of them if there are fewer. Nothing changes if there is no host.
///
/// A replica or a leader moves for the sake of balance only if the destination has more than `tolerance` less weight than the source
/// has without it. Calling this again with the result changes nothing, so a placement does not oscillate.
pub fn spread(groups: &mut [Assignment], hosts: &BTreeMap<NodeId, Host>, replicas: usize, tolerance: u32) {
    let copies = replicas.min(hosts.len());
    if copies == 0 {
        return;
    }
    let mut load = Load::new(hosts, tolerance);
    for group in groups.iter_mut() {
        group.nodes.retain(|id| hosts.contains_key(id));
        group.nodes.iter().for_each(|id| load.count(*id, group, 1));
    }
    groups.iter_mut().for_each(|group| load.resize(group, copies));
    // Each move lowers the sum of the ranks, so this loop terminates.
    let filters = || [0, 1, 2, 4, 8].map(MoveFilter::Cores).into_iter().chain([MoveFilter::Nodes, MoveFilter::None]);
    while filters().any(|filter| load.improve(groups, filter)) {}
    spread_leaders(groups, hosts, tolerance);
}

/// Selects which of the beneficial moves are made. The most restrictive variants are tried first.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MoveFilter {
    /// Like `Nodes`, but only from the source's fullest core to the destination's emptiest core, with a tolerance of
    /// this much weight.
    Cores(i64),
    /// Only moves from one of the fullest nodes.
    Nodes,
    None,
}

struct Load {
    /// The hosts, in the order of their ids.
    nodes: Vec<Node>,
    tolerance: i64,
}

struct Node {
    id: NodeId,
    /// The position of the first node in the same zone.
    zone: Option<usize>,
    is_drained: bool,
    /// The weight on each core, and its sum.
    held: Vec<i64>,
    total: i64,
}

/// Whether a node is drained, how many members share its zone, and the weight of the other groups that it hosts. Lower is better.
type Rank = (bool, usize, i64);

impl Node {
    fn core(&self, group: &Assignment) -> usize {
        usize::from(default_core_of(group.group, self.held.len() as u16).0)
    }

    /// For the core that would host the group, returns how much more weight it has than the node's emptiest core, and how much
    /// less than the fullest core.
    fn core_gaps(&self, group: &Assignment) -> (i64, i64) {
        let own = self.held[self.core(group)];
        self.held.iter().fold((0, 0), |(more, less), other| (more.max(own - other), less.max(other - own)))
    }

    /// Ranks the node as a host for a group whose other members are in `zones`.
    fn rank(&self, zones: &[usize]) -> Rank {
        (self.is_drained, zones.iter().filter(|zone| Some(**zone) == self.zone).count(), self.total)
    }
}

impl Load {
    fn new(hosts: &BTreeMap<NodeId, Host>, tolerance: u32) -> Load {
        let node = |(id, host): (&NodeId, &Host)| Node {
            id: *id,
            zone: hosts.values().position(|other| other.zone == host.zone && !host.zone.is_empty()),
            is_drained: host.is_drained,
            held: vec![0; usize::from(host.cores.max(1))],
            total: 0,
        };
        Load { nodes: hosts.iter().map(node).collect(), tolerance: i64::from(tolerance) }
    }

    fn position(&self, id: NodeId) -> usize {
        self.nodes.binary_search_by_key(&id, |node| node.id).expect("it is a host")
    }

    fn node(&self, id: NodeId) -> &Node {
        &self.nodes[self.position(id)]
    }

    fn count(&mut self, id: NodeId, group: &Assignment, replicas: i64) {
        let (position, weight) = (self.position(id), replicas * i64::from(group.weight));
        let (core, node) = (self.nodes[position].core(group), &mut self.nodes[position]);
        node.held[core] += weight;
        node.total += weight;
    }

    /// The zones of a group's members, except that of its replica on `instead`.
    fn zones(&self, group: &Assignment, instead: Option<NodeId>) -> Vec<usize> {
        group.nodes.iter().filter(|id| Some(**id) != instead).filter_map(|id| self.node(*id).zone).collect()
    }

    /// Ranks a member's node as if the replica were not there yet. The tolerance is in its favour.
    fn rank_of_member(&self, id: NodeId, group: &Assignment) -> Rank {
        let (is_drained, shared, total) = self.node(id).rank(&self.zones(group, Some(id)));
        (is_drained, shared, total - i64::from(group.weight) - self.tolerance)
    }

    /// Returns the best node for a new replica, unless it is no better than the member on `instead`.
    fn best(&self, group: &Assignment, instead: Option<NodeId>) -> Option<NodeId> {
        let (zones, bar) = (self.zones(group, instead), instead.map(|id| self.rank_of_member(id, group)));
        let better = self.nodes.iter().filter(|node| bar.is_none_or(|bar| node.rank(&zones) < bar));
        let others = better.filter(|node| !group.nodes.contains(&node.id));
        others.min_by_key(|node| (node.rank(&zones), node.core_gaps(group).0)).map(|node| node.id)
    }

    fn resize(&mut self, group: &mut Assignment, copies: usize) {
        while group.nodes.len() > copies {
            let worst =
                *group.nodes.iter().max_by_key(|id| self.rank_of_member(**id, group)).expect("there are too many");
            group.nodes.retain(|id| *id != worst);
            self.count(worst, group, -1);
        }
        while group.nodes.len() < copies {
            let best = self.best(group, None).expect("there are as many nodes as copies");
            group.nodes.push(best);
            self.count(best, group, 1);
        }
    }

    /// Makes one pass over the groups. Returns whether it moved a replica.
    fn improve(&mut self, groups: &mut [Assignment], filter: MoveFilter) -> bool {
        let (mut moved, count) = (false, groups.len());
        // Adjacent groups are on the same nodes. A sequential pass would find only one move in each run of such groups.
        let stride = if count.is_multiple_of(STRIDE) { 1 } else { STRIDE };
        for step in 0..count {
            let group = &mut groups[step * stride % count];
            for index in (0..group.nodes.len()).rev() {
                let from = group.nodes[index];
                if let Some(to) = self.best(group, Some(from)).filter(|to| self.allows(filter, group, from, *to)) {
                    group.nodes[index] = to;
                    self.count(from, group, -1);
                    self.count(to, group, 1);
                    moved = true;
                }
            }
        }
        moved
    }

    fn allows(&self, filter: MoveFilter, group: &Assignment, from: NodeId, to: NodeId) -> bool {
        let (from, to) = (self.node(from), self.node(to));
        let gives = || from.is_drained || self.nodes.iter().all(|node| node.total <= from.total);
        match filter {
            MoveFilter::Cores(slack) => from.core_gaps(group).1 + to.core_gaps(group).0 <= slack && gives(),
            MoveFilter::Nodes => gives(),
            MoveFilter::None => true,
        }
    }
}

/// Chooses the preferred leaders as [`spread`] does, but moves no replica.
///
/// # Panics
/// Panics if a group has no node, or a node that is not among the `hosts`.
pub fn spread_leaders(groups: &mut [Assignment], hosts: &BTreeMap<NodeId, Host>, tolerance: u32) {
    let tolerance = i64::from(tolerance);
    let mut led: BTreeMap<NodeId, i64> = hosts.keys().map(|id| (*id, 0)).collect();
    groups.iter().for_each(|group| *led.entry(group.nodes[0]).or_default() += i64::from(group.leader_weight));
    let mut moved = true;
    while std::mem::take(&mut moved) {
        for Assignment { nodes, leader_weight, .. } in groups.iter_mut() {
            *led.entry(nodes[0]).or_default() -= i64::from(*leader_weight);
            let rank = |index: &usize| {
                (hosts[&nodes[*index]].is_drained, led[&nodes[*index]] - if *index == 0 { tolerance } else { 0 })
            };
            let best = (0..nodes.len()).min_by_key(rank).unwrap_or(0);
            nodes.swap(0, best);
            *led.entry(nodes[0]).or_default() += i64::from(*leader_weight);
            moved |= best != 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftyard_testkit::Rng;

    #[test]
    fn weights_are_balanced_and_a_small_change_moves_nothing() {
        for seed in 0..50 {
            let mut rng = Rng::new(seed);
            let hosts: BTreeMap<_, _> = (1..=5).map(|id| (NodeId(id), Host::default())).collect();
            let weighted = |group| Assignment {
                weight: 1 + rng.below(8) as u32,
                leader_weight: 1 + rng.below(4) as u32,
                ..Assignment::new(GroupId(group), [1, 2, 3].map(NodeId).into())
            };
            let mut groups: Vec<Assignment> = (1..=100).map(weighted).collect();
            spread(&mut groups, &hosts, 3, 0);
            let gap = |weight: fn(&Assignment, &NodeId) -> u32| {
                let totals = || hosts.keys().map(|node| groups.iter().map(|group| weight(group, node)).sum::<u32>());
                totals().max().unwrap() - totals().min().unwrap()
            };
            assert!(gap(|group, node| group.weight * u32::from(group.nodes.contains(node))) <= 8, "seed {seed}");
            assert!(gap(|group, node| group.leader_weight * u32::from(group.nodes[0] == *node)) <= 4, "seed {seed}");
            groups[rng.index(100)].weight += 1;
            let before = groups.clone();
            spread(&mut groups, &hosts, 3, 1);
            assert_eq!(groups, before, "seed {seed}");
        }
    }
}
