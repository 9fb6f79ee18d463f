//! The size of each slot, the limit of each node, and where the replicas are.

use crate::layout::Layout;
use crate::membership::cluster_state::ClusterState;
use crate::membership::topology::{Id, Topology};
use crate::memory::{Sizes, UNLIMITED};
use crate::slots::SLOTS;
use raftyard_node::GroupId;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

#[derive(Debug)]
pub(in crate::membership) struct Census {
    /// Empty slots are omitted.
    pub(super) slot_bytes: BTreeMap<u16, u64>,
    pub(super) topology_bytes: u64,
    /// The number of groups whose size no node has reported.
    pub(super) estimated_groups: usize,
    pub(super) moved_slots: u16,
    /// The members that are down. A group that was assigned to such a node could not finish its move.
    pub(super) down: BTreeSet<Id>,
    holders: BTreeMap<GroupId, Vec<Id>>,
    /// The limit of each member, if it is known.
    limits: BTreeMap<Id, Option<u64>>,
    /// The limit of the node that the change adds.
    pub(in crate::membership) joining_limit: Option<u64>,
}

impl Census {
    pub(in crate::membership) fn new(
        cluster_state: &ClusterState,
        topology: &Topology,
        replies: &BTreeMap<Id, Sizes>,
    ) -> Census {
        let (layout, reported_layout) = (topology.layout(), cluster_state.layout().unwrap_or_default());
        let mut holders = BTreeMap::from_iter((0..).map(|index| layout.group(index)).zip(topology.placement.clone()));
        for (_, lead) in cluster_state.leads().into_iter().flatten() {
            holders.insert(reported_layout.group(lead.group_index), lead.members.iter().map(|(id, ..)| *id).collect());
        }
        let limit = |id: Id| {
            let own = replies.get(&id).and_then(|sizes| sizes.limits.get(&id).copied());
            let remembered = || replies.values().filter_map(|sizes| sizes.limits.get(&id).copied()).min();
            own.or_else(remembered).or_else(|| Some(cluster_state.report(id)?.memory_limit()))
        };
        let mut census = Census {
            slot_bytes: BTreeMap::new(),
            topology_bytes: 0,
            estimated_groups: 0,
            moved_slots: layout.moved_slots(&cluster_state.boundary),
            down: topology
                .nodes
                .keys()
                .copied()
                .filter(|id| !replies.contains_key(id) && !cluster_state.is_up(*id))
                .collect(),
            holders,
            limits: topology.nodes.keys().map(|id| (*id, limit(*id))).collect(),
            joining_limit: None,
        };
        census.add_sizes(layout, replies);
        census
    }

    /// Takes each group's size from its leader, or else from its largest replica, or else from the other groups.
    fn add_sizes(&mut self, layout: Layout, replies: &BTreeMap<Id, Sizes>) {
        let measured = BTreeMap::from_iter(replies.values().flat_map(|sizes| &sizes.slot_bytes));
        for (group, slots) in &measured {
            if layout.index_of(GroupId(**group)) == Some(layout.groups()) {
                self.topology_bytes = slots.iter().map(|(_, bytes)| bytes).sum();
            } else {
                // A slot that is moving can be in two groups.
                slots.iter().for_each(|(slot, bytes)| self.raise(*slot, *bytes));
            }
        }
        let mut unknown = Vec::new();
        for (index, slots) in layout.served(self.moved_slots) {
            let group = layout.group(index).0;
            match replies.values().filter_map(|sizes| sizes.group_bytes.get(&group)).max() {
                _ if measured.contains_key(&group) => {}
                Some(bytes) => self.spread(slots, *bytes),
                None => unknown.push(slots),
            }
        }
        let known_slots = usize::from(SLOTS) - unknown.iter().map(|slots| slots.len()).sum::<usize>();
        let average = self.bytes(0..SLOTS) / known_slots.max(1) as u64;
        self.estimated_groups = unknown.len();
        unknown.into_iter().flatten().for_each(|slot| self.raise(slot, average));
    }

    fn spread(&mut self, slots: Range<u16>, bytes: u64) {
        let count = slots.len() as u64;
        slots.zip(0..).for_each(|(slot, position)| self.raise(slot, (bytes + position) / count));
    }

    fn raise(&mut self, slot: u16, bytes: u64) {
        if slot < SLOTS && bytes > self.slot_bytes.get(&slot).copied().unwrap_or(0) {
            self.slot_bytes.insert(slot, bytes);
        }
    }

    pub(super) fn bytes(&self, slots: Range<u16>) -> u64 {
        self.slot_bytes.range(slots.start.min(slots.end)..slots.end).map(|(_, bytes)| bytes).sum()
    }

    /// The nodes that have a replica of a group, or are receiving one.
    pub(super) fn holders(&self, group: GroupId) -> &[Id] {
        self.holders.get(&group).map_or(&[], Vec::as_slice)
    }

    pub(super) fn known_limit(&self, id: Id) -> Option<u64> {
        self.limits.get(&id).copied().unwrap_or(self.joining_limit)
    }

    /// A node whose limit is unknown is assumed to have the lowest known limit.
    pub(super) fn limit(&self, id: Id) -> u64 {
        self.known_limit(id).or_else(|| self.limits.values().flatten().copied().min()).unwrap_or(UNLIMITED).max(1)
    }
}

#[cfg(test)]
impl Sizes {
    /// The reply of a node that leads all groups.
    pub(in crate::membership) fn of_test(
        layout: Layout,
        slots: impl Iterator<Item = (u16, u64)>,
        limits: BTreeMap<Id, u64>,
    ) -> Sizes {
        let mut slot_bytes = BTreeMap::from_iter((0..layout.groups()).map(|index| (layout.group(index).0, Vec::new())));
        for (slot, bytes) in slots {
            slot_bytes.entry(layout.group(layout.current.index_of_slot(slot)).0).or_default().push((slot, bytes));
        }
        Sizes { slot_bytes, group_bytes: BTreeMap::new(), limits }
    }
}
