//! The scheduler's copy of the catalog's entries, and the totals of each node.
//!
//! A replica counts for the nodes that its group is *wanted* on. Those differ from the members only while an operation runs, so the
//! totals are where the data is, plus the copies in flight.

use super::facts::Policy;
use crate::catalog::{CATALOG, Entry, Head, Usage};
use crate::erased::{OrderBy, OrderedMap};
use crate::range::map::RangeMap;
use crate::range::{Descriptor, KeyRange};
use raftyard_node::cores::default_core_of;
use raftyard_node::{GroupId, NodeId};
use rustc_hash::{FxHashMap, FxHashSet};
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

/// A partition that is about to be split for its load weighs this much more than an idle one, which weighs 1.
const HEAT_STEPS: u64 = 8;
/// The number of policy intervals for which a higher load must last before it counts.
const HEAT_AFTER: u32 = 6;
/// A larger size is a wrong estimate. The limit keeps the totals from overflowing.
const BYTES_MAX: u64 = 1 << 42;

#[derive(Debug, Default)]
pub(super) struct Inventory {
    pub(super) entries: RangeMap<Entry>,
    /// The catalog's own group, in the form of an entry. It has no weight.
    catalog: Option<Entry>,
    totals: FxHashMap<NodeId, Totals>,
    /// For each source of a requested merge, the number of entries that name it.
    sources: FxHashMap<GroupId, u64>,
    /// The partitions that have not been measured since a split or a merge. Their entries have an estimated size.
    unmeasured: FxHashSet<GroupId>,
    /// The lasting load of the partitions that have one.
    heat: FxHashMap<GroupId, u64>,
    /// The loads that have risen, each with the time at which it counts.
    rising: VecDeque<(Duration, GroupId, u64)>,
}

#[derive(Debug, Default)]
struct Totals {
    /// The partitions that have a member on the node, or that are wanted there.
    groups: BTreeSet<GroupId>,
    /// The partitions that are wanted on the node, for each other node that should lead some of them.
    followed: OrderedMap<NodeId, BTreeSet<GroupId>>,
    replicas: u64,
    bytes: u64,
    leader_weight: u64,
    /// The number of replicas on each core. It is empty until the number of cores is known.
    per_core: Vec<u64>,
}

impl Inventory {
    pub(super) fn get(&self, group: GroupId) -> Option<&Entry> {
        if group == CATALOG { self.catalog.as_ref() } else { self.entries.get(group) }
    }

    pub(super) fn left_of(&self, entry: &Entry) -> Option<&Entry> {
        let left = self.entries.before(&entry.descriptor.range.start);
        left.filter(|left| left.descriptor.next == Some(entry.descriptor.group))
    }

    pub(super) fn right_of(&self, entry: &Entry) -> Option<&Entry> {
        self.entries.get(entry.descriptor.next?)
    }

    /// Whether another partition is about to absorb this one. The catalog then moves both together.
    pub(super) fn is_source(&self, entry: &Entry) -> bool {
        let group = entry.descriptor.group;
        self.sources.contains_key(&group) && self.left_of(entry).is_some_and(|left| left.absorbs == Some(group))
    }

    pub(super) fn groups_on(&self, node: NodeId) -> impl Iterator<Item = GroupId> + '_ {
        self.groups_after(node, GroupId(0))
    }

    /// All partitions of a node, starting with the first one after `cursor`.
    pub(super) fn groups_after(&self, node: NodeId, cursor: GroupId) -> impl Iterator<Item = GroupId> + '_ {
        cycle_after(self.totals.get(&node).map(|totals| &totals.groups), cursor)
    }

    /// The nodes that should lead a partition that is also wanted on `follower`.
    pub(super) fn leaders_of(&self, follower: NodeId) -> impl Iterator<Item = NodeId> + '_ {
        self.totals.get(&follower).into_iter().flat_map(|totals| totals.followed.keys().copied())
    }

    /// The partitions that `leader` could hand over to `follower`, starting with the first one after `cursor`.
    pub(super) fn shared_after(
        &self,
        (leader, follower): (NodeId, NodeId),
        cursor: GroupId,
    ) -> impl Iterator<Item = GroupId> + '_ {
        cycle_after(self.totals.get(&follower).and_then(|totals| totals.followed.get(&leader)), cursor)
    }

    pub(super) fn weight(&self, node: NodeId, policy: &Policy) -> u64 {
        self.totals.get(&node).map_or(0, |totals| totals.bytes + totals.replicas * policy.base_weight())
    }

    /// How far a node's weight may be off. The sizes are rough, but the errors of many partitions mostly cancel out.
    pub(super) fn uncertainty(&self, node: NodeId) -> u64 {
        self.totals.get(&node).map_or(0, |totals| totals.bytes / totals.replicas.isqrt().max(1))
    }

    pub(super) fn is_measured(&self, group: GroupId) -> bool {
        !self.unmeasured.contains(&group)
    }

    pub(super) fn leader_weight_on(&self, node: NodeId) -> u64 {
        self.totals.get(&node).map_or(0, |totals| totals.leader_weight)
    }

    pub(super) fn leader_weight_of(&self, group: GroupId) -> u64 {
        1 + self.heat.get(&group).unwrap_or(&0)
    }

    /// The number of replicas on the core that hosts the group, or would host it.
    pub(super) fn core_load(&self, node: NodeId, group: GroupId) -> u64 {
        let per_core = self.totals.get(&node).map(|totals| &totals.per_core).filter(|cores| !cores.is_empty());
        per_core.map_or(0, |per_core| per_core[core_of(group, per_core)])
    }

    pub(super) fn set_cores(&mut self, node: NodeId, cores: u16) {
        let totals = self.totals.entry(node).or_default();
        if totals.per_core.len() != usize::from(cores.max(1)) {
            totals.per_core = vec![0; cores.max(1).into()];
            let is_wanted = |group: &&GroupId| self.entries.get(**group).is_some_and(|own| own.wanted.contains(&node));
            for group in totals.groups.iter().filter(is_wanted) {
                let core = core_of(*group, &totals.per_core);
                totals.per_core[core] += 1;
            }
        }
    }

    /// Returns whether the catalog's own group has changed.
    pub(super) fn learn_head(&mut self, head: &Head) -> bool {
        let descriptor = Descriptor { group: CATALOG, range: KeyRange::default(), generation: 0, next: None };
        let (members, wanted) = (head.members.clone(), head.wanted.clone());
        let entry = Some(Entry { descriptor, members, wanted, usage: None, absorbs: None, version: 0 });
        std::mem::replace(&mut self.catalog, entry) != self.catalog
    }

    /// Stores an entry. Returns its previous version, and the partitions that it has absorbed.
    pub(super) fn learn(&mut self, mut entry: Entry, policy: &Policy, now: Duration) -> Vec<Entry> {
        let (group, heat) = (entry.descriptor.group, heat_of(&entry, policy));
        let is_measured = entry.usage.is_some();
        entry.usage = entry.usage.or_else(|| Some(Usage { bytes: self.estimate_bytes(&entry.descriptor)?, load: 0 }));

        let Some(replaced) = self.entries.insert(entry.clone()) else { return Vec::new() };
        replaced.iter().for_each(|old| _ = self.unmeasured.remove(&old.descriptor.group));
        self.unmeasured.extend((!is_measured).then_some(group));

        replaced.iter().for_each(|old| self.count(old, false));
        let lasting = heat.min(self.heat.get(&group).copied().unwrap_or(0));
        replaced.iter().for_each(|old| _ = self.heat.remove(&old.descriptor.group));
        self.heat.extend((lasting > 0).then_some((group, lasting)));
        if heat > lasting {
            self.rising.push_back((now + policy.policy_interval * HEAT_AFTER, group, heat));
        }
        self.count(&entry, true);
        replaced
    }

    /// Derives a size from the partition that has had the first key, or from the other half of a split. The partition
    /// would otherwise seem to be empty, and its nodes would seem to need more data.
    fn estimate_bytes(&self, new: &Descriptor) -> Option<u64> {
        let old = self.entries.floor(&new.range.start)?;
        let mut bounds = new.range.end.iter().chain([&new.range.start]);
        if bounds.any(|key| old.descriptor.range.can_split_at(key)) {
            return Some(bytes_of(old) / 2);
        }

        let absorbed = self.right_of(old).filter(|right| new.range.can_split_at(&right.descriptor.range.start));
        Some(bytes_of(old) + absorbed.map_or(0, bytes_of))
    }

    /// Changes the wanted nodes before the catalog does, so that the next decision sees this one.
    pub(super) fn assign(&mut self, group: GroupId, wanted: Vec<NodeId>) {
        let Some(old) = self.get(group).cloned() else { return };
        let new = Entry { wanted, ..old.clone() };
        if group == CATALOG {
            self.catalog = Some(new);
        } else {
            self.count(&old, false);
            self.count(&new, true);
            self.entries.insert(new);
        }
    }

    /// Counts the higher loads that have lasted. Returns whether a weight has changed.
    pub(super) fn warm_up(&mut self, policy: &Policy, now: Duration) -> bool {
        let mut has_changed = false;
        while let Some((_, group, heat)) = self.rising.pop_front_if(|(due, ..)| *due <= now) {
            let Some(entry) = self.entries.get(group).cloned() else { continue };
            let lasting = heat.min(heat_of(&entry, policy));
            if 1 + lasting > self.leader_weight_of(group) {
                self.count(&entry, false);
                self.heat.insert(group, lasting);
                self.count(&entry, true);
                has_changed = true;
            }
        }
        has_changed
    }

    fn count(&mut self, entry: &Entry, adds: bool) {
        let (group, leader_weight) = (entry.descriptor.group, self.leader_weight_of(entry.descriptor.group));
        let change = |total: &mut u64, amount: u64| *total = if adds { *total + amount } else { *total - amount };
        for (index, node) in entry.wanted.iter().enumerate() {
            let totals = self.totals.entry(*node).or_default();
            change(&mut totals.replicas, 1);
            change(&mut totals.bytes, bytes_of(entry));
            change(&mut totals.leader_weight, if index == 0 { leader_weight } else { 0 });
            if index > 0 {
                let groups = totals.followed.entry(entry.wanted[0]).or_default();
                _ = if adds { groups.insert(group) } else { groups.remove(&group) };
                if groups.is_empty() {
                    totals.followed.remove(&entry.wanted[0]);
                }
            }
            if !totals.per_core.is_empty() {
                let core = core_of(group, &totals.per_core);
                change(&mut totals.per_core[core], 1);
            }
        }
        if let Some(source) = entry.absorbs {
            let mut count = self.sources.remove(&source).unwrap_or(0);
            change(&mut count, 1);
            self.sources.extend((count > 0).then_some((source, count)));
        }
        let members = entry.members.configuration.members().iter().map(|member| member.node);
        for node in members.filter(|node| !entry.wanted.contains(node)).chain(entry.wanted.iter().copied()) {
            let groups = &mut self.totals.entry(node).or_default().groups;
            _ = if adds { groups.insert(group) } else { groups.remove(&group) };
        }
    }
}

pub(super) fn bytes_of(entry: &Entry) -> u64 {
    entry.usage.map_or(0, |usage| usage.bytes.min(BYTES_MAX))
}

/// The nodes of a group's voters, the wanted leader first.
pub(super) fn voters_of(entry: &Entry) -> Vec<NodeId> {
    let mut voters: Vec<NodeId> = entry.members.configuration.voters().map(|voter| voter.node).collect();
    voters.order_by_key(|node| entry.wanted.iter().position(|wanted| wanted == node).unwrap_or(usize::MAX));
    voters
}

/// Whether a group's voters are exactly its wanted nodes.
pub(super) fn is_placed(entry: &Entry) -> bool {
    let configuration = &entry.members.configuration;
    configuration.voters().count() == entry.wanted.len()
        && configuration.voters().all(|voter| entry.wanted.contains(&voter.node))
}

/// All groups of a set, starting with the first one after `cursor`.
pub(super) fn cycle_after(groups: Option<&BTreeSet<GroupId>>, cursor: GroupId) -> impl Iterator<Item = GroupId> + '_ {
    let cycles = groups.map(|groups| groups.range(GroupId(cursor.0 + 1)..).chain(groups.range(..=cursor)));
    cycles.into_iter().flatten().copied()
}

fn heat_of(entry: &Entry, policy: &Policy) -> u64 {
    let load = entry.usage.map_or(0, |usage| usage.load);
    (load.saturating_mul(HEAT_STEPS) / policy.settings.split_load).min(2 * HEAT_STEPS)
}

fn core_of(group: GroupId, per_core: &[u64]) -> usize {
    default_core_of(group, per_core.len() as u16).0.into()
}
