//! Places the server's groups with the library's algorithm. All groups have the same weight here, and
//! [`capacity`](super::capacity) then adapts the result to their sizes.

use super::topology::{Id, NodeRecord, NodeState, Topology};
use crate::layout::Layout;
use crate::slots::Slots;
use raftyard_cluster::placement::{self, Assignment, Host};
use raftyard_node::{GroupId, NodeId};
use std::collections::BTreeMap;

/// The minimum number of replicas of the topology group, if the cluster has that many nodes.
const TOPOLOGY_REPLICAS: usize = 5;

/// The placement of new groups, followed by that of a topology group. Neighbouring groups have the same leader, so that
/// clients get few ranges of slots.
pub(super) fn initial(nodes: &BTreeMap<Id, NodeRecord>, slots: Slots, replicas: usize) -> Vec<Vec<Id>> {
    let (groups, copies) = (usize::from(slots.groups()), replicas.min(nodes.len()));
    let ring =
        |group_index| nodes.keys().copied().cycle().skip(group_index * nodes.len() / groups).take(copies).collect();
    let mut placement: Vec<_> = (0..=groups).map(ring).collect();
    rebalance(&mut placement, Layout::new(slots), nodes, replicas);
    placement
}

/// Adapts a placement to the nodes. At least one node must be active.
pub(super) fn rebalance(placement: &mut [Vec<Id>], layout: Layout, nodes: &BTreeMap<Id, NodeRecord>, replicas: usize) {
    for (indexes, slots) in layout.generations() {
        spread(&mut placement[indexes], |index| slots.group(index), nodes, replicas);
    }
    spread(
        &mut placement[layout.groups()..],
        |_| layout.group(layout.groups()),
        nodes,
        replicas.max(TOPOLOGY_REPLICAS),
    );
}

pub(super) fn balance_leaders(topology: &mut Topology) {
    for (indexes, slots) in topology.layout().generations() {
        let algorithm = |groups: &mut [Assignment], hosts: &_| placement::spread_leaders(groups, hosts, 0);
        place(&mut topology.placement[indexes], |index| slots.group(index), &topology.nodes, algorithm);
    }
}

fn spread(groups: &mut [Vec<Id>], id_of: impl Fn(usize) -> GroupId, nodes: &BTreeMap<Id, NodeRecord>, replicas: usize) {
    place(groups, id_of, nodes, |groups, hosts| placement::spread(groups, hosts, replicas, 0));
}

fn place(
    groups: &mut [Vec<Id>],
    id_of: impl Fn(usize) -> GroupId,
    nodes: &BTreeMap<Id, NodeRecord>,
    algorithm: impl Fn(&mut [Assignment], &BTreeMap<NodeId, Host>),
) {
    let host = |node: &NodeRecord| Host {
        zone: node.zone.clone(),
        cores: node.cores,
        is_drained: node.state == NodeState::Drained,
    };
    let staying = nodes.iter().filter(|(_, node)| node.state != NodeState::Leaving);
    let hosts = staying.map(|(id, node)| (NodeId(*id), host(node))).collect();
    let assignment = |(index, members): (usize, &Vec<Id>)| {
        Assignment::new(id_of(index), members.iter().copied().map(NodeId).collect())
    };
    let mut assignments: Vec<Assignment> = groups.iter().enumerate().map(assignment).collect();
    algorithm(&mut assignments, &hosts);
    for (members, assignment) in groups.iter_mut().zip(assignments) {
        *members = assignment.nodes.into_iter().map(|node| node.0).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftyard_node::cores::default_core_of;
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
            rebalance(&mut placement, Layout::new(slots), &nodes(&vec![""; count]), 3);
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
            rebalance(&mut placement, Layout::new(slots), &nodes(&vec![""; count]), 3);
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
