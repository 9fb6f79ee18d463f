//! Decides where the partitions should be, and which of them should be merged. This module performs no I/O.

use crate::catalog::{CATALOG, Catalog, Charter, Command, Entry, Head, NodeChange, NodeState};
use crate::placement::{Assignment, Host, spread};
use crate::settings::SharedSettings;
use raftyard_node::{GroupId, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;

/// A partition that is about to be split has this much weight for its size or its load, in addition to the weight of 1 that an
/// empty partition has.
const WEIGHT_STEPS: u64 = 8;
/// Nodes may differ by this much weight beyond the weight of a partition, so that a small change in size causes no move.
const TOLERANCE: u32 = 1;
/// Maximum number of automatic merges in progress.
const MERGES_MAX: usize = 16;

/// The generation of each partition, and when it was first seen.
pub(super) type Ages = BTreeMap<GroupId, (u64, Duration)>;

pub(super) struct Plan {
    pub(super) assignments: Vec<(GroupId, Vec<NodeId>)>,
    pub(super) commands: Vec<Command>,
    /// Whether some partitions only wait for `merge_after`.
    pub(super) has_waiting_merges: bool,
}

pub(super) fn plan(
    catalog: &Catalog,
    settings: &SharedSettings,
    cores: &BTreeMap<NodeId, u16>,
    now: Duration,
    ages: &mut Ages,
) -> Plan {
    let head = &catalog.head;
    let unused = head.nodes.keys().filter(|node| !head.is_staying(**node) && head.is_unused(**node, &catalog.entries));
    let commands = unused.map(|node| Command::Node(NodeChange::Retire(*node))).collect();
    let mut plan = Plan { assignments: place(catalog, settings, cores), commands, has_waiting_merges: false };
    if settings.merge_bytes > 0 && !catalog.charter.as_ref().is_some_and(Charter::is_restoring) {
        choose_merges(catalog, settings, now, ages, &mut plan);
    }
    plan
}

fn place(catalog: &Catalog, settings: &SharedSettings, cores: &BTreeMap<NodeId, u16>) -> Vec<(GroupId, Vec<NodeId>)> {
    let head = &catalog.head;
    let staying = head.nodes.iter().filter(|(node, _)| head.is_staying(**node));
    let hosts = staying.map(|(id, node)| {
        let is_drained = node.state == NodeState::Drained || node.is_down;
        (*id, Host { zone: node.spec.zone.clone(), cores: cores.get(id).copied().unwrap_or(1), is_drained })
    });
    let hosts: BTreeMap<NodeId, Host> = hosts.collect();
    let steps = |value: u64, limit: u64| (value.saturating_mul(WEIGHT_STEPS) / limit).min(2 * WEIGHT_STEPS) as u32;
    let assignment = |unit: &[&Entry]| {
        let usages = unit.iter().map(|entry| entry.usage.unwrap_or_default());
        let leader_weight: u32 = usages.clone().map(|usage| 1 + steps(usage.load, settings.split_load)).sum();
        let weight = leader_weight + usages.map(|usage| steps(usage.bytes, settings.split_bytes)).sum::<u32>();
        Assignment { group: unit[0].descriptor.group, nodes: unit[0].wanted.clone(), weight, leader_weight }
    };
    // The catalog moves the source of a requested merge together with its target, so they are placed as one unit. A move that
    // counted only the target's weight could overload the destination, and the next review would reverse it.
    let entries: Vec<&Entry> = catalog.entries.values().collect();
    let units = || entries.chunk_by(|left, right| left.absorbs == Some(right.descriptor.group));
    let mut partitions: Vec<Assignment> = units().map(assignment).collect();
    spread(&mut partitions, &hosts, head.replicas, TOLERANCE);
    let mut own = [Assignment::new(CATALOG, head.wanted.clone())];
    spread(&mut own, &hosts, Head::catalog_replicas(head.replicas), TOLERANCE);
    let before = std::iter::once(&head.wanted).chain(units().map(|unit| &unit[0].wanted));
    let changed = own.into_iter().chain(partitions).zip(before).filter(|(after, before)| after.nodes != **before);
    changed.map(|(after, _)| (after.group, after.nodes)).collect()
}

fn choose_merges(catalog: &Catalog, settings: &SharedSettings, now: Duration, ages: &mut Ages, plan: &mut Plan) {
    let entries = &catalog.entries;
    let age = |entry: &Entry| {
        let (group, generation) = (entry.descriptor.group, entry.descriptor.generation);
        (group, ages.get(&group).copied().filter(|(known, _)| *known == generation).unwrap_or((generation, now)))
    };
    *ages = entries.values().map(age).collect();
    let mut capacity = MERGES_MAX.saturating_sub(entries.values().filter(|entry| entry.absorbs.is_some()).count());
    let mut pairs = entries.values().zip(entries.values().skip(1));
    while capacity > 0
        && let Some((left, right)) = pairs.next()
    {
        let is_small = left.usage.zip(right.usage).is_some_and(|(left, right)| {
            left.bytes.saturating_add(right.bytes) < settings.merge_bytes
                && left.load.saturating_add(right.load) <= settings.split_load / 4
        });
        let is_down = |node: &NodeId| catalog.head.nodes.get(node).is_none_or(|node| node.is_down);
        if !is_small
            || left.wanted.iter().any(is_down)
            || [left, right].iter().any(|entry| Catalog::is_merging(entries, entry))
        {
            continue;
        }
        if [left, right].iter().any(|entry| now.saturating_sub(ages[&entry.descriptor.group].1) < settings.merge_after)
        {
            plan.has_waiting_merges = true;
        } else if left.descriptor.next == Some(right.descriptor.group) {
            plan.commands.push(Command::Merge(left.descriptor.clone(), right.descriptor.clone()));
            capacity -= 1;
            // The right partition cannot also be the left one of the next pair.
            pairs.next();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{Report, Usage, bootstrap};
    use crate::config::{ClusterConfig, NodeSpec};
    use std::collections::BTreeSet;

    fn apply(catalog: &mut Catalog, command: Command) {
        catalog.apply(command, &mut BTreeSet::new()).unwrap();
    }

    /// Requests the merge of an empty partition with a source that has `usage`, and checks that one review settles the placement.
    fn assert_stable_during_merge(nodes: u16, usage: impl Fn(&ClusterConfig) -> Usage) {
        let node = |id: u16| NodeSpec::new(NodeId(id.into()), ([127, 0, 0, 1], id).into());
        let mut config = ClusterConfig::new((1..=nodes).map(node));
        (config.initial_splits, config.split_load) = (vec!["m".into()], 1000);
        let mut catalog = bootstrap(&config);
        let [target, source] = [2, 3].map(|group| catalog.entries.get(GroupId(group)).unwrap().clone());
        apply(&mut catalog, Command::Merge(target.descriptor, source.descriptor.clone()));
        let report = Report { descriptor: source.descriptor, members: source.members, usage: Some(usage(&config)) };
        apply(&mut catalog, Command::Report(vec![report]));

        let assignments = place(&catalog, &config.shared(), &BTreeMap::new());
        apply(&mut catalog, Command::Assign(assignments));
        assert_eq!(place(&catalog, &config.shared(), &BTreeMap::new()), []);
    }

    #[test]
    fn replicas_do_not_oscillate_while_a_merge_is_requested() {
        assert_stable_during_merge(4, |config| Usage { bytes: config.split_bytes / 2, load: 0 });
    }

    #[test]
    fn leaders_do_not_oscillate_while_a_merge_is_requested() {
        assert_stable_during_merge(3, |config| Usage { bytes: 0, load: config.split_load / 2 });
    }
}
