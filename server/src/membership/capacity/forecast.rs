//! Predicts each node's memory during and after a change, if clients add no data meanwhile.

use super::Census;
use crate::membership::previous_release::FORCE_HINT;
use crate::membership::topology::{Id, NodeState, Topology};
use crate::memory::UNLIMITED;
use crate::slots::{SLOTS, Slots};
use raftyard_terminal::value::size;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The size of a replica without keys, which holds only the mark of its clock.
pub(super) const REPLICA_BYTES: u64 = 175;
/// Maximum number of consecutive slots that are in both their old and their new group.
const DUPLICATED_SLOTS_MAX: u16 = 256;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Forecast {
    pub(crate) nodes: BTreeMap<Id, NodeMemory>,
    /// The figures that had to be guessed.
    pub(crate) assumptions: Vec<String>,
    /// Whether a shortage prevents the change, unless it is forced.
    pub(crate) is_binding: bool,
}

/// A node's usage, in bytes.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct NodeMemory {
    pub(crate) before: u64,
    /// An upper bound. Groups move in any order, so a node may receive all new replicas before it deletes any.
    pub(crate) peak: u64,
    pub(crate) after: u64,
    pub(crate) limit: Option<u64>,
}

impl NodeMemory {
    /// The growth beyond a percentage of the limit. A node that is already too full must not prevent a change that adds
    /// nothing to it.
    fn excess(&self, percent: u64) -> u64 {
        let allowed = |limit: u64| self.before.max(limit - limit / 100 * (100 - percent));
        self.limit.map_or(0, |limit| self.peak.saturating_sub(allowed(limit)))
    }

    pub(crate) fn peak_percent(&self) -> Option<u64> {
        Some(self.peak.saturating_mul(100).div_ceil(self.limit?.max(1)))
    }
}

impl Forecast {
    pub(super) fn new(topology: &Topology, census: &Census) -> Forecast {
        let empty = |id| NodeMemory {
            limit: Some(census.limit(id)).filter(|limit| *limit != UNLIMITED),
            ..NodeMemory::default()
        };
        let nodes = topology.nodes.keys().map(|id| (*id, empty(*id))).collect();
        let mut forecast = Forecast { nodes, assumptions: assumptions(topology, census), is_binding: false };
        let layout = topology.layout();
        let sizes = |moved_slots| {
            let served = layout.served(moved_slots).map(|(index, slots)| (index, census.bytes(slots)));
            BTreeMap::from_iter(served.chain([(layout.groups(), census.topology_bytes)]))
        };
        let (before, after) = (sizes(census.moved_slots), sizes(if layout.next.is_some() { SLOTS } else { 0 }));
        let mut hosts = topology.placement.clone();
        for (index, wanted) in topology.placement.iter().enumerate() {
            let (holders, bytes) =
                (census.holders(layout.group(index)), before.get(&index).unwrap_or(&0) + REPLICA_BYTES);
            hosts[index].extend(holders.iter().filter(|id| !wanted.contains(id)));
            forecast.update(holders, |node| node.before += bytes);
            forecast.update(&hosts[index], |node| node.peak += bytes);
            forecast.update(wanted, |node| node.after += after.get(&index).map_or(0, |bytes| bytes + REPLICA_BYTES));
        }
        if let Some(next) = layout.next {
            forecast.move_slots(layout.current, next, &hosts, census);
        }
        forecast
    }

    fn update(&mut self, ids: &[Id], change: impl Fn(&mut NodeMemory)) {
        ids.iter().for_each(|id| self.nodes.get_mut(id).into_iter().for_each(&change));
    }

    /// Raises the peaks by following the remaining slots of a resharding in the order in which they move.
    fn move_slots(&mut self, current: Slots, next: Slots, hosts: &[Vec<Id>], census: &Census) {
        let (old_hosts, new_hosts) = hosts.split_at(current.groups().into());
        let mut usage = BTreeMap::from_iter(self.nodes.iter().map(|(id, node)| (*id, node.peak)));
        let mut undeleted = census.slot_bytes.range(census.moved_slots..).peekable();
        for (slot, bytes) in census.slot_bytes.range(census.moved_slots..) {
            while let Some((old, bytes)) = undeleted.next_if(|(old, _)| **old + DUPLICATED_SLOTS_MAX <= *slot) {
                for id in &old_hosts[current.index_of_slot(*old)] {
                    usage.entry(*id).and_modify(|used| *used -= bytes);
                }
            }
            for id in &new_hosts[next.index_of_slot(*slot)] {
                if let Some((used, node)) = usage.get_mut(id).zip(self.nodes.get_mut(id)) {
                    *used += bytes;
                    node.peak = node.peak.max(*used);
                }
            }
        }
    }

    /// Ranks placements, the best first. A placement should also leave some memory for the writes during the change.
    pub(super) fn pressure(&self) -> [u64; 2] {
        [100, 90].map(|percent| self.nodes.values().map(|node| node.excess(percent)).sum())
    }

    /// Describes the node that the change would take furthest beyond its limit.
    pub(crate) fn shortage(&self) -> Option<String> {
        let exceeding = self.nodes.iter().filter(|(_, node)| node.excess(100) > 0);
        let (id, node) = exceeding.clone().max_by_key(|(_, node)| node.peak_percent())?;
        let when = if node.after > node.limit? { "" } else { " while the data moves" };
        let all = match exceeding.count() {
            1 => String::new(),
            count => format!(" ({count} nodes would exceed their limits)"),
        };
        Some(format!(
            "not enough memory: node {id} would need {}{when}, which is {}% of its maxmemory of {}{all}; raise \
             maxmemory, delete keys, or use more nodes or groups",
            size(node.peak),
            node.peak_percent()?,
            size(node.limit?)
        ))
    }

    /// The reason to reject the change, if there is one.
    pub(crate) fn rejection(&self) -> Option<String> {
        self.shortage().filter(|_| self.is_binding).map(|shortage| shortage + FORCE_HINT)
    }
}

fn assumptions(topology: &Topology, census: &Census) -> Vec<String> {
    let unknown = topology
        .nodes
        .iter()
        .filter(|(id, node)| node.state != NodeState::Leaving && census.known_limit(**id).is_none());
    let limits =
        unknown.map(|(id, _)| format!("the maxmemory of node {id} is unknown, so the lowest known limit is assumed"));
    let groups = census.estimated_groups;
    let sizes = (groups > 0)
        .then(|| format!("no node has reported the size of {groups} groups, so the average size is assumed"));
    limits.chain(sizes).collect()
}
