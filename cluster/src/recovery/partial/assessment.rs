//! Finds the *orphaned* keys, whose partitions will never serve them again, and chooses their new partitions.

use super::groups::{Census, Group, StoredCopy};
use super::ownership::Ownership;
use crate::erased::{OrderBy, OrderedMap};
use crate::partition::{Attempt, Phase, Record};
use crate::range::map::Versioned;
use crate::range::{Descriptor, KeyRange};
use crate::recovery::choice::{Choice, Condition};
use crate::recovery::generations::generation_after;
use bytes::Bytes;
use raftyard_node::entries::LogIndex;
use raftyard_node::{GroupId, NodeId};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;

/// What two censuses show. It may be acted on only after the `changing` keys have served a read.
#[derive(Debug, Default)]
pub(crate) struct Assessment {
    /// The live sources of merges whose targets are lost.
    pub(crate) thaws: Vec<(Attempt, Choice)>,
    /// No replacement makes the source of a later replacement obsolete.
    pub(crate) replacements: Vec<Replacement>,
    /// The keys that seem orphaned, but not alike in both censuses. A census has probably caught their partition in a
    /// split, a merge or a move.
    pub(crate) changing: Vec<KeyRange>,
    /// The partitions that can still elect a leader, by their first keys.
    pub(crate) live: OrderedMap<Bytes, GroupId>,
    /// The live partitions that have no sound copy, by their first keys.
    pub(crate) unsound: OrderedMap<Bytes, Descriptor>,
    /// The generation of the new partitions.
    pub(crate) generation: u64,
    /// Why it is not safe to act yet.
    pub(crate) obstacle: Option<String>,
    /// Why waiting may save more writes.
    pub(crate) reason_to_wait: Option<String>,
    /// The catalog's entries for the orphaned keys. A group that has moved during a census changes them.
    listed: Vec<(GroupId, (u64, LogIndex))>,
}

/// One atomic write, which turns a node's copy into new partitions.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Replacement {
    pub(crate) node: NodeId,
    /// `None` if the partition starts empty.
    pub(crate) source: Option<Source>,
    /// In the order of their keys.
    pub(super) parts: Vec<Choice>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Source {
    pub(crate) descriptor: Descriptor,
    /// Whether the copy's group will never apply another entry. Its log is then replayed and removed.
    pub(crate) has_ended: bool,
    /// Whether the copy is quarantined, possibly by a ruling that only its log has.
    pub(crate) is_quarantined: bool,
}

impl Assessment {
    /// A census is not from one moment, so it can miss a partition that is created, merged or moved meanwhile. The keys
    /// of a lost partition look the same in every census, and only such keys can cause work or an obstacle.
    pub(crate) fn new(first: &Census, second: &Census) -> Assessment {
        let mut earlier = Ownership::new(first);
        let mut later = Ownership::new(second);
        let changing = earlier.exclude_differences(&mut later);

        let confirmed = Assessment::of_census(first, &earlier, &later);
        let mut assessment = Assessment { changing, ..Assessment::of_census(second, &later, &earlier) };

        if !assessment.agrees_with(&confirmed) {
            assessment.obstacle = Some("the copies of the lost partitions are still changing".to_owned());
        }
        assessment.obstacle = assessment.obstacle.or(confirmed.obstacle);
        assessment.reason_to_wait = assessment.reason_to_wait.or(confirmed.reason_to_wait);
        assessment
    }

    pub(crate) fn has_work(&self) -> bool {
        !self.thaws.is_empty() || !self.replacements.is_empty()
    }

    /// Whether a partition that serves has keys that a replacement would take, or may get such keys from its merge.
    pub(crate) fn conflicts_with(&self, serving: &Record) -> bool {
        let own = &serving.descriptor.range;
        let source_start = own.end.as_ref().filter(|_| matches!(serving.phase, Phase::Merging(_)));

        let mut replaced = self.replacements.iter().flat_map(Replacement::ranges);
        replaced.any(|range| range.overlaps(own) || source_start.is_some_and(|key| range.contains(key)))
    }

    /// The ranges that may lose writes.
    pub(super) fn choices(&self) -> impl Iterator<Item = &Choice> {
        let replaced = self.replacements.iter().flat_map(|replacement| &replacement.parts);
        replaced.chain(self.thaws.iter().map(|(_, choice)| choice))
    }

    fn of_census(census: &Census, ownership: &Ownership<'_>, other: &Ownership<'_>) -> Assessment {
        let generations = ownership.groups.values().flat_map(Group::descriptors).map(Descriptor::generation);
        let listed = census.entries.iter().filter(|entry| ownership.orphaned.overlaps(&entry.descriptor.range));

        let mut assessment = Assessment {
            live: ownership.live.values().map(|own| (own.range.start.clone(), own.group)).collect(),
            generation: generation_after(generations.max().unwrap_or(0), census.micros),
            listed: listed.map(|entry| (entry.descriptor.group, entry.version())).collect(),
            ..Assessment::default()
        };

        for (id, group) in ownership.groups.iter().filter(|(id, _)| !ownership.superseded.contains(id)) {
            // A snapshot that is being installed may have any keys.
            let is_arriving = group.is_arriving() && other.groups.get(id).is_some_and(Group::is_arriving);
            let may_have_orphaned_keys =
                || ownership.has_orphaned_keys(*id) || is_arriving && !ownership.orphaned.is_empty();

            match ownership.live.get(id) {
                Some(newest) => assessment.examine_live(ownership, group, newest),
                None if may_have_orphaned_keys() => assessment.examine_lost(*id, group),
                None => {}
            }
        }
        assessment.choose_copies(ownership, &census.hosts);
        assessment
    }

    fn agrees_with(&self, other: &Assessment) -> bool {
        self.thaws == other.thaws && self.replacements == other.replacements && self.listed == other.listed
    }

    fn examine_lost(&mut self, id: GroupId, group: &Group<'_>) {
        if let Some(node) = group.active_node() {
            self.obstacle = Some(format!("node {node} still leads, applies or receives partition {id}"));
        }
        if let Some(node) = group.failed_node() {
            self.reason_to_wait = Some(format!("the replica of partition {id} on node {node} has failed"));
        }
    }

    fn examine_live(&mut self, ownership: &Ownership<'_>, group: &Group<'_>, newest: &Descriptor) {
        let id = newest.group;
        let record = group.newest_record().expect("only a replica with data can be elected");
        let range = &record.descriptor.range;
        let is_lost = |other: GroupId| !ownership.live.contains_key(&other);
        let has_orphaned_neighbour = range.end.as_ref().is_some_and(|end| ownership.orphaned.contains(end));

        if group.copies().all(|(_, copy)| copy.is_quarantined) {
            self.unsound.insert(newest.range.start.clone(), newest.clone());
        }
        if ownership.orphaned.overlaps(range) {
            self.obstacle = Some(format!("no survivor has applied the last split of partition {id} yet"));
        }

        match record.phase {
            // The log may already have the commit of the merge.
            Phase::Merging(Attempt { source, .. })
                if is_lost(source) && (has_orphaned_neighbour || ownership.has_orphaned_keys(source)) =>
            {
                self.obstacle = Some(format!("partition {id} has not ended its merge yet"));
            }
            Phase::Frozen(attempt) if is_lost(attempt.target) => {
                let nodes = group.copies().map(|(node, _)| node).collect();
                self.thaws.push((attempt, Choice::new(range.clone(), nodes, Condition::Minority)));

                if ownership.is_changing(attempt.target) {
                    self.obstacle = Some(format!("partition {} is still changing", attempt.target));
                }
            }
            _ => {}
        }
    }

    /// Each copy contributes the orphaned keys that no better copy has.
    fn choose_copies(&mut self, ownership: &Ownership<'_>, hosts: &[NodeId]) {
        let mut copies: Vec<_> = ownership.groups.values().flat_map(Group::copies).collect();
        copies.retain(|(_, copy)| ownership.orphaned.overlaps(copy.range()));
        copies.order_by_key(|(_, copy)| (copy.is_quarantined, Reverse(copy.version())));

        let quarantined = &copies[copies.partition_point(|(_, copy)| !copy.is_quarantined)..];
        let mut unclaimed = ownership.orphaned.clone();

        for &(node, copy) in &copies {
            let ranges = unclaimed.claim(copy.range());
            if ranges.is_empty() {
                continue;
            }

            let group = &ownership.groups[&copy.record.group()];
            if ownership.live.contains_key(&copy.record.group()) {
                self.note_lagging_source(copy.record.group(), group, &ranges);
            }

            let descriptor = copy.record.descriptor.clone();
            let has_ended = !group.is_electable && group.active_node().is_none();
            let source = Source { descriptor, has_ended, is_quarantined: copy.is_quarantined };
            let parts = ranges.into_iter().map(|range| copy.choose(node, range, group, quarantined)).collect();
            self.replacements.push(Replacement { node, source: Some(source), parts });
        }

        for (range, &node) in unclaimed.into_ranges().zip(hosts.iter().cycle()) {
            let parts = vec![Choice::new(range, vec![node], Condition::Lost)];
            self.replacements.push(Replacement { node, source: None, parts });
        }
        self.replacements.order_by_key(Replacement::order);
    }

    /// A replica that lags behind a split may still create the child. The replacement prevents that on only one node.
    /// It also deletes that node's copy of the parent, so the parent must have a sound copy elsewhere.
    fn note_lagging_source(&mut self, id: GroupId, group: &Group<'_>, ranges: &[KeyRange]) {
        let lags = |copy: &&StoredCopy| ranges.iter().any(|range| range.overlaps(copy.range()));
        let (lagging, current): (Vec<_>, Vec<_>) = group.copies().map(|(_, copy)| copy).partition(lags);

        let is_dispensable = lagging.len() == 1 && current.iter().any(|copy| !copy.is_quarantined);
        let reason = if is_dispensable { &mut self.reason_to_wait } else { &mut self.obstacle };

        *reason = Some(format!("a replica of partition {id} has not applied a split yet"));
    }
}

impl Replacement {
    pub(crate) fn ranges(&self) -> impl Iterator<Item = &KeyRange> {
        self.parts.iter().map(|part| &part.range)
    }

    /// Whether another partition gets the source's first key, and thereby makes the source obsolete.
    pub(crate) fn is_urgent(&self) -> bool {
        self.source.as_ref().is_some_and(|source| source.descriptor.range.start != self.parts[0].range.start)
    }

    fn order(&self) -> impl Ord + use<> {
        let first_key = self.source.as_ref().map(|source| source.descriptor.range.start.clone());
        Reverse((self.is_urgent(), first_key))
    }
}

impl StoredCopy {
    fn range(&self) -> &KeyRange {
        &self.record.descriptor.range
    }

    fn version(&self) -> impl Ord + use<> {
        (self.record.descriptor.generation, self.replayed)
    }

    fn choose(
        &self,
        node: NodeId,
        range: KeyRange,
        group: &Group<'_>,
        quarantined: &[(NodeId, &StoredCopy)],
    ) -> Choice {
        let is_newer = |other: &StoredCopy| other.range().overlaps(&range) && other.version() > self.version();
        let equals = group.copies().filter(|(_, other)| other.version() == self.version());

        Choice {
            commands_skipped: equals.map(|(_, other)| other.commands_skipped).max().unwrap_or(0),
            differs: self.is_quarantined,
            has_newer_quarantined_copy: quarantined.iter().any(|(_, other)| is_newer(other)),
            ..Choice::new(range, vec![node], Condition::Minority)
        }
    }
}
