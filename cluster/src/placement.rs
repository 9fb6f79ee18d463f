//! Spreads groups over zones first, and then evenly over nodes and their cores, while moving few replicas. This module performs no
//! I/O. A [`Cluster`](crate::Cluster) uses it automatically, and your own placement service can use it too.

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
    let held = hosts.iter().map(|(id, host)| (*id, vec![0; usize::from(host.cores.max(1))])).collect();
    let mut load = Load { hosts, held, tolerance: i64::from(tolerance) };
    for group in groups.iter_mut() {
        group.nodes.retain(|id| hosts.contains_key(id));
        group.nodes.iter().for_each(|id| load.count(*id, group, 1));
    }
    groups.iter_mut().for_each(|group| load.resize(group, copies));
    // Each move lowers the sum of the ranks, so this loop terminates.
    let filters = || [0, 1, 2, 4, 8].map(MoveFilter::Cores).into_iter().chain([MoveFilter::Nodes, MoveFilter::None]);
    while filters().any(|filter| load.improve(groups, filter)) {}
    spread_leaders(groups, hosts, load.tolerance);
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

struct Load<'a> {
    hosts: &'a BTreeMap<NodeId, Host>,
    /// The weight on each core of each node.
    held: BTreeMap<NodeId, Vec<i64>>,
    tolerance: i64,
}

impl Load<'_> {
    fn core(&self, id: NodeId, group: &Assignment) -> usize {
        usize::from(default_core_of(group.group, self.held[&id].len() as u16).0)
    }

    fn count(&mut self, id: NodeId, group: &Assignment, replicas: i64) {
        let core = self.core(id, group);
        self.held.get_mut(&id).expect("it is a host")[core] += replicas * i64::from(group.weight);
    }

    fn total(&self, id: NodeId) -> i64 {
        self.held[&id].iter().sum()
    }

    /// For the core that would host the group, returns how much more weight it has than the node's emptiest core, and how much
    /// less than the fullest core.
    fn core_gaps(&self, id: NodeId, group: &Assignment) -> (i64, i64) {
        let own = self.held[&id][self.core(id, group)];
        self.held[&id].iter().fold((0, 0), |(more, less), other| (more.max(own - other), less.max(other - own)))
    }

    /// Ranks a node as a host for a group, ignoring the group's replica on `instead`. Lower is better. The criteria are, in order:
    /// whether the node is drained, how many members share its zone, and the weight of the other groups that it hosts.
    fn rank(&self, id: NodeId, group: &Assignment, instead: Option<NodeId>) -> (bool, usize, i64) {
        let host = &self.hosts[&id];
        let shares =
            |other: &&NodeId| Some(**other) != instead && !host.zone.is_empty() && self.hosts[*other].zone == host.zone;
        let own = if Some(id) == instead { i64::from(group.weight) + self.tolerance } else { 0 };
        (host.is_drained, group.nodes.iter().filter(shares).count(), self.total(id) - own)
    }

    fn best(&self, group: &Assignment, instead: Option<NodeId>) -> Option<NodeId> {
        let others = self.held.keys().copied().filter(|id| !group.nodes.contains(id));
        others.min_by_key(|id| (self.rank(*id, group, instead), self.core_gaps(*id, group).0))
    }

    fn resize(&mut self, group: &mut Assignment, copies: usize) {
        while group.nodes.len() > copies {
            let worst =
                *group.nodes.iter().max_by_key(|id| self.rank(**id, group, Some(**id))).expect("there are too many");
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
                let Some(to) = self.best(group, Some(from)) else { break };
                if self.rank(to, group, Some(from)) < self.rank(from, group, Some(from))
                    && self.allows(filter, group, from, to)
                {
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
        let is_fullest = || self.held.keys().all(|id| self.total(*id) <= self.total(from));
        let gives = || self.hosts[&from].is_drained || is_fullest();
        match filter {
            MoveFilter::Cores(slack) => self.core_gaps(from, group).1 + self.core_gaps(to, group).0 <= slack && gives(),
            MoveFilter::Nodes => gives(),
            MoveFilter::None => true,
        }
    }
}

fn spread_leaders(groups: &mut [Assignment], hosts: &BTreeMap<NodeId, Host>, tolerance: i64) {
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
