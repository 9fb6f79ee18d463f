//! Divides the keys between the live partitions and the orphaned ranges, according to one census.

use super::groups::{Census, Group};
use crate::erased::{OrderBy, OrderedMap};
use crate::range::map::Versioned;
use crate::range::{Descriptor, KeyRange};
use crate::recovery::coverage::Unclaimed;
use bytes::Bytes;
use raftyard_node::GroupId;
use raftyard_node::entries::LogIndex;
use std::cmp::Reverse;
use std::collections::BTreeSet;

pub(super) struct Ownership<'a> {
    pub(super) groups: OrderedMap<GroupId, Group<'a>>,
    /// The newest descriptor of each live partition.
    pub(super) live: OrderedMap<GroupId, &'a Descriptor>,
    /// The groups that were merged away or replaced, although their replicas may still run.
    pub(super) superseded: BTreeSet<GroupId>,
    pub(super) orphaned: Unclaimed,
    /// The keys that no live partition owns, by their first keys.
    orphans: OrderedMap<Bytes, Orphan<'a>>,
}

/// Orphaned keys that have the same last owner.
#[derive(PartialEq, Eq)]
struct Orphan<'a> {
    range: KeyRange,
    /// The newest descriptor that contains the keys.
    owner: Option<&'a Descriptor>,
    /// The version of the owner's entry in the catalog.
    listed: Option<(u64, LogIndex)>,
    /// The group that the left neighbour names, unless that group is the owner. It distinguishes two splits at one key.
    expected: Option<GroupId>,
}

impl<'a> Ownership<'a> {
    /// Each key belongs to the newest descriptor that contains it.
    pub(super) fn new(census: &'a Census) -> Ownership<'a> {
        let groups = census.groups();
        let mut descriptors: Vec<&Descriptor> = groups.values().flat_map(Group::descriptors).collect();
        descriptors.order_by_key(|descriptor| Reverse(descriptor.generation));

        let mut next_at = OrderedMap::<Bytes, GroupId>::new();
        for &left in descriptors.iter().rev() {
            if let Some((end, next)) = left.range.end.clone().zip(left.next) {
                next_at.insert(end, next);
            }
        }

        let mut ownership = Ownership {
            groups,
            live: OrderedMap::new(),
            superseded: BTreeSet::new(),
            orphaned: Unclaimed::all(),
            orphans: OrderedMap::new(),
        };
        let mut unclaimed = Unclaimed::all();
        let mut visited = BTreeSet::new();

        for &descriptor in &descriptors {
            let owned = unclaimed.claim(&descriptor.range);
            let is_newest = visited.insert(descriptor.group);

            if is_newest && ownership.is_superseded(descriptor, &owned) {
                ownership.superseded.insert(descriptor.group);
            } else if is_newest && ownership.groups[&descriptor.group].is_electable {
                ownership.live.insert(descriptor.group, descriptor);
                for range in &owned {
                    ownership.orphaned.claim(range);
                }
                continue;
            }

            let listed = ownership.groups[&descriptor.group].entry.map(Versioned::version);
            for range in owned {
                let expected = next_at.get(&range.start).copied().filter(|next| *next != descriptor.group);
                ownership.add_orphan(Orphan { range, owner: Some(descriptor), listed, expected });
            }
        }

        for range in unclaimed.into_ranges() {
            let expected = next_at.get(&range.start).copied();
            ownership.add_orphan(Orphan { range, owner: None, listed: None, expected });
        }
        ownership
    }

    /// Leaves only those keys orphaned that both censuses show alike, and returns the other keys.
    pub(super) fn exclude_differences(&mut self, other: &mut Ownership<'a>) -> Vec<KeyRange> {
        let mut differences = self.orphans_missing_in(other);
        differences.extend(other.orphans_missing_in(self));

        for range in &differences {
            self.orphaned.claim(range);
            other.orphaned.claim(range);
        }
        differences
    }

    pub(super) fn has_orphaned_keys(&self, id: GroupId) -> bool {
        self.descriptors(id).any(|descriptor| self.orphaned.overlaps(&descriptor.range))
    }

    /// Whether a group that is not live still owns its first key, which is not confirmed as orphaned. Its other keys
    /// prove nothing, because an outdated descriptor may include the keys of a lost child.
    pub(super) fn is_changing(&self, id: GroupId) -> bool {
        let Some(descriptor) = self.descriptors(id).next() else { return false };
        !self.superseded.contains(&id) && !self.orphaned.contains(&descriptor.range.start)
    }

    fn descriptors(&self, id: GroupId) -> impl Iterator<Item = &'a Descriptor> {
        self.groups.get(&id).into_iter().flat_map(Group::descriptors)
    }

    fn add_orphan(&mut self, orphan: Orphan<'a>) {
        self.orphans.insert(orphan.range.start.clone(), orphan);
    }

    fn orphans_missing_in(&self, other: &Ownership<'a>) -> Vec<KeyRange> {
        let missing = self.orphans.values().filter(|orphan| other.orphans.get(&orphan.range.start) != Some(orphan));
        missing.map(|orphan| orphan.range.clone()).collect()
    }

    /// `owned` has the partition's keys that no newer descriptor contains. All newer descriptors have been visited.
    fn is_superseded(&self, newest: &Descriptor, owned: &[KeyRange]) -> bool {
        let Some(first) = owned.first().filter(|first| first.start == newest.range.start) else { return true };
        let Some(attempt) = self.groups[&newest.group].lasting_freeze() else { return false };

        // While a source is frozen, only the commit of its merge can move its keys or change its target's neighbour.
        *first != newest.range || self.live.get(&attempt.target).is_some_and(|target| target.next != Some(newest.group))
    }
}
