//! The records of the local partitions, as they were last committed to the store.

use super::positions::{BLOCK_GROUPS, block_of, offset_of};
use crate::partition::{Phase, Record};
use crate::range::{Descriptor, KeyRange};
use bytes::Bytes;
use raftyard_node::GroupId;
use raftyard_node::entries::LogPosition;
use rustc_hash::FxHashMap;
use std::collections::BTreeMap;
use std::hint::black_box;
use std::ops::Bound;
use std::sync::Arc;

/// A partition whose data is on this node.
#[derive(Clone, Debug)]
pub(crate) struct Hosted {
    pub(crate) record: Arc<Record>,
    pub(crate) position: LogPosition,
    /// Whether the replica was destroyed while its record had to stay.
    pub(crate) is_detached: bool,
}

impl Hosted {
    fn serves(&self, partition: &Descriptor) -> bool {
        self.record.is_serving() && self.record.descriptor.generation == partition.generation
    }
}

/// The partitions with the group ids of one [block](super::positions).
pub(super) type Block = [Option<Hosted>; BLOCK_GROUPS as usize];

#[derive(Debug, Default)]
pub(crate) struct Table {
    /// No block is empty.
    blocks: FxHashMap<u64, Box<Block>>,
    /// The partitions that a write is taking out of service or is giving another generation. They stay here if the write fails.
    changing: Vec<GroupId>,
    /// The partitions that own keys, by their first key.
    owners: BTreeMap<Bytes, GroupId>,
}

impl Table {
    pub(crate) fn get(&self, group: GroupId) -> Option<&Hosted> {
        self.block(block_of(group))?[offset_of(group)].as_ref()
    }

    /// Returns copies of several partitions, and loads the fields that a command needs into the cache.
    pub(super) fn get_many(&self, groups: impl Iterator<Item = GroupId>) -> Vec<Option<Hosted>> {
        let found: Vec<Option<&Hosted>> = groups.map(|group| self.get(group)).collect();
        // The cache misses overlap in this loop. The atomic increments of the clones would make each wait for the previous one.
        for Hosted { record, .. } in found.iter().flatten() {
            let KeyRange { start, end } = &record.descriptor.range;
            let bounds = [Some(start), end.as_ref()].map(|bound| bound?.first().copied());
            black_box((Arc::strong_count(record), record.is_serving(), record.descriptor.generation, bounds));
        }
        found.into_iter().map(Option::<&Hosted>::cloned).collect()
    }

    pub(super) fn block(&self, number: u64) -> Option<&Block> {
        self.blocks.get(&number).map(|block| &**block)
    }

    fn get_mut(&mut self, group: GroupId) -> Option<&mut Hosted> {
        self.blocks.get_mut(&block_of(group))?[offset_of(group)].as_mut()
    }

    /// All partitions, in no particular order.
    pub(crate) fn values(&self) -> impl Iterator<Item = &Hosted> {
        self.blocks.values().flat_map(|block| block.iter().flatten())
    }

    /// The partitions that own keys, in the order of their keys.
    pub(crate) fn owners(&self) -> impl Iterator<Item = &Hosted> {
        self.owners.values().filter_map(|group| self.get(*group))
    }

    /// The partitions that own a key in `range`.
    pub(crate) fn overlapping<'a>(&'a self, range: &'a KeyRange) -> impl Iterator<Item = GroupId> + 'a {
        let before = self.owners.range::<[u8], _>((Bound::Unbounded, Bound::Excluded(&range.start[..]))).next_back();
        let candidates =
            before.into_iter().chain(self.owners.range::<[u8], _>(range.bounds())).map(|(_, group)| *group);
        candidates.filter(|group| self.get(*group).is_some_and(|hosted| hosted.record.descriptor.range.overlaps(range)))
    }

    /// Whether a partition is a frozen source that the local replica of its target may still absorb.
    pub(crate) fn is_pinned(&self, group: GroupId) -> bool {
        let Some(Phase::Frozen(attempt)) = self.get(group).map(|source| source.record.phase) else { return false };
        self.get(attempt.target).is_some_and(|target| target.record.phase == Phase::Merging(attempt))
    }

    /// The local partition that a target is about to absorb.
    pub(super) fn source_of(&self, target: GroupId) -> Option<&Descriptor> {
        let Phase::Merging(attempt) = self.get(target)?.record.phase else { return None };
        self.get(attempt.source).map(|source| &source.record.descriptor)
    }

    /// Whether this version of a partition serves, and no write can have changed that yet.
    pub(super) fn still_serves(&self, partition: &Descriptor) -> bool {
        !self.changing.contains(&partition.group) && self.get(partition.group).is_some_and(|now| now.serves(partition))
    }

    /// Announces a call of [`set`](Table::set), before the change is written to the store.
    pub(super) fn prepare(&mut self, group: GroupId, new: Option<&Hosted>) {
        if self.get(group).is_some_and(|old| !new.is_some_and(|new| new.serves(&old.record.descriptor))) {
            self.changing.push(group);
        }
    }

    pub(super) fn set_position(&mut self, group: GroupId, position: LogPosition) {
        self.get_mut(group).into_iter().for_each(|hosted| hosted.position = position);
    }

    /// Replaces or removes a partition. Returns whether anything but its position and its horizon has changed.
    pub(super) fn set(&mut self, group: GroupId, hosted: Option<Hosted>) -> bool {
        self.changing.retain(|other| *other != group);
        if let (Some(old), Some(new)) = (self.get_mut(group), &hosted)
            && old.is_detached == new.is_detached
            && (Arc::ptr_eq(&old.record, &new.record)
                || (&old.record.descriptor, &old.record.members, old.record.phase)
                    == (&new.record.descriptor, &new.record.members, new.record.phase))
        {
            old.clone_from(new);
            return false;
        }
        let block = self.blocks.entry(block_of(group)).or_default();
        if let Some(old) = block[offset_of(group)].take()
            && self.owners.get(&old.record.descriptor.range.start) == Some(&group)
        {
            self.owners.remove(&old.record.descriptor.range.start);
        }
        if let Some(hosted) = hosted {
            if hosted.record.phase != Phase::Merged {
                self.owners.insert(hosted.record.descriptor.range.start.clone(), group);
            }
            block[offset_of(group)] = Some(hosted);
        } else if block.iter().all(Option::is_none) {
            self.blocks.remove(&block_of(group));
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::Members;
    use raftyard_node::testing::TestCluster;

    #[test]
    fn a_read_is_invalid_as_soon_as_a_write_may_have_changed_the_range() {
        let (mut table, group) = (Table::default(), GroupId(2));
        let [old, new] = [1, 2].map(|generation| {
            let members = Members::initial(TestCluster::new(1).group_of_all(group).configuration);
            let record =
                Record::new(Descriptor { group, range: KeyRange::default(), generation, next: None }, members, 1);
            Hosted { record: Arc::new(record), position: LogPosition::default(), is_detached: false }
        });
        let serving = |table: &Table| [&old, &new].map(|hosted| table.still_serves(&hosted.record.descriptor));
        table.set(group, Some(old.clone()));
        table.prepare(group, Some(&old));
        assert_eq!(serving(&table), [true, false]);
        table.prepare(group, Some(&new));
        assert_eq!(serving(&table), [false, false]);
        table.set(group, Some(new.clone()));
        assert_eq!(serving(&table), [false, true]);
        table.prepare(group, None);
        assert_eq!(serving(&table), [false, false]);
    }
}
