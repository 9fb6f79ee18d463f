//! A map from groups to values whose copies share most of their memory.

use raftyard_raft::GroupId;
use rustc_hash::FxHashMap;
use std::sync::Arc;

/// The number of consecutive group ids in a block.
const BLOCK_GROUPS: usize = 32;
/// This number is prime, so that ids with a regular stride still use all buckets.
const BUCKETS: usize = 61;

type Block<V> = [Option<V>; BLOCK_GROUPS];
/// No block is empty.
type Bucket<V> = FxHashMap<u64, Arc<Block<V>>>;

/// A copy-on-write map for [`Published`](super::Published) tables. With 100,000 consecutive groups, cloning the map
/// and changing one group copies 32 values and about 110 pointers.
#[derive(Clone, Debug)]
pub struct GroupMap<V>([Option<Arc<Bucket<V>>>; BUCKETS]);

impl<V> Default for GroupMap<V> {
    fn default() -> GroupMap<V> {
        GroupMap([const { None }; BUCKETS])
    }
}

impl<V: Clone> GroupMap<V> {
    /// Returns the value of a group.
    #[inline]
    #[must_use]
    pub fn get(&self, group: GroupId) -> Option<&V> {
        self.block(block_of(group))?[offset_of(group)].as_ref()
    }

    /// Returns the values of the 32 groups from `32 * number`, if any of them has a value.
    #[inline]
    #[must_use]
    pub fn block(&self, number: u64) -> Option<&Block<V>> {
        self.0[bucket_of(number)].as_ref()?.get(&number).map(|block| &**block)
    }

    /// Whether no group has a value.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.iter().flatten().all(|bucket| bucket.is_empty())
    }

    /// All groups and their values, in an arbitrary but deterministic order.
    pub fn iter(&self) -> impl Iterator<Item = (GroupId, &V)> {
        let blocks = self.0.iter().flatten().flat_map(|bucket| bucket.iter());

        blocks.flat_map(|(number, block)| {
            let first = number * BLOCK_GROUPS as u64;
            block.iter().zip(0..).filter_map(move |(value, offset)| Some((GroupId(first + offset), value.as_ref()?)))
        })
    }

    /// Sets the value of a group, and returns its previous value.
    pub fn insert(&mut self, group: GroupId, value: V) -> Option<V> {
        self.set(group, Some(value))
    }

    /// Removes a group, and returns its value.
    pub fn remove(&mut self, group: GroupId) -> Option<V> {
        self.get(group)?;
        self.set(group, None)
    }

    fn set(&mut self, group: GroupId, value: Option<V>) -> Option<V> {
        let number = block_of(group);
        let bucket = Arc::make_mut(self.0[bucket_of(number)].get_or_insert_default());
        let block = Arc::make_mut(bucket.entry(number).or_default());

        let old = std::mem::replace(&mut block[offset_of(group)], value);
        if block.iter().all(Option::is_none) {
            bucket.remove(&number);
        }
        old
    }
}

impl<V: Clone> FromIterator<(GroupId, V)> for GroupMap<V> {
    fn from_iter<I: IntoIterator<Item = (GroupId, V)>>(values: I) -> GroupMap<V> {
        let mut map = GroupMap::default();
        for (group, value) in values {
            map.insert(group, value);
        }
        map
    }
}

#[inline]
const fn block_of(group: GroupId) -> u64 {
    group.0 / BLOCK_GROUPS as u64
}

#[inline]
const fn offset_of(group: GroupId) -> usize {
    group.0 as usize % BLOCK_GROUPS
}

#[inline]
const fn bucket_of(block: u64) -> usize {
    (block % BUCKETS as u64) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_copies_one_block_and_leaves_earlier_copies_intact() {
        let value = Arc::new(());
        let old: GroupMap<_> = (0..10_000).chain([u64::MAX]).map(|id| (GroupId(id), Arc::clone(&value))).collect();
        let references = Arc::strong_count(&value);

        let mut new = old.clone();
        new.remove(GroupId(77));
        assert_eq!(Arc::strong_count(&value), references + BLOCK_GROUPS - 1);

        for (group, _) in old.iter() {
            assert_eq!(new.remove(group).is_none(), group == GroupId(77));
        }
        assert!(new.is_empty());
        assert_eq!(old.iter().count(), 10_001);
    }
}
