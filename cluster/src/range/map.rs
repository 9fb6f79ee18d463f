//! A map of partitions that converges to the newest descriptors, in whichever order they are inserted.

use crate::range::Descriptor;
use raftyard_node::GroupId;
use raftyard_node::entries::LogIndex;
use rustc_hash::FxHashMap;
use slab::Slab;
use std::borrow::Cow;
use std::collections::BTreeMap;

pub(crate) const HEAD_BYTES: usize = 15;

/// A value that belongs to one version of a partition.
pub(crate) trait Versioned {
    fn descriptor(&self) -> &Descriptor;

    /// Grows along the partition's log. It consists of the generation and the index of the membership.
    fn version(&self) -> (u64, LogIndex);
}

/// The newest known version of each partition. Ranges may overlap or leave gaps while some descriptors are outdated.
#[derive(Clone, Debug)]
pub(crate) struct RangeMap<V> {
    rows: Slab<V>,
    by_start: BTreeMap<SortKey<'static>, usize>,
    by_group: FxHashMap<GroupId, usize>,
}

/// A key whose first bytes are stored inline, so that most comparisons follow no pointer. It has the same order as the key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SortKey<'a> {
    head: u128,
    tail: Cow<'a, [u8]>,
}

impl<V> Default for RangeMap<V> {
    fn default() -> RangeMap<V> {
        RangeMap { rows: Slab::new(), by_start: BTreeMap::new(), by_group: FxHashMap::default() }
    }
}

impl<V: Versioned> RangeMap<V> {
    /// Restores a map from its values. Inserting them instead could drop an outdated value, depending on the order.
    pub(crate) fn restore(values: Vec<V>) -> RangeMap<V> {
        let descriptors = || values.iter().map(V::descriptor);
        RangeMap {
            by_start: descriptors().map(|own| SortKey::new(&own.range.start).into_owned()).zip(0..).collect(),
            by_group: descriptors().map(Descriptor::group).zip(0..).collect(),
            rows: values.into_iter().enumerate().collect(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.by_start.len()
    }

    /// All values, in the order of their keys.
    pub(crate) fn values(&self) -> impl Iterator<Item = &V> + Clone {
        self.by_start.values().map(|row| &self.rows[*row])
    }

    pub(crate) fn into_values(mut self) -> impl Iterator<Item = V> {
        self.by_start.into_values().map(move |row| self.rows.remove(row))
    }

    pub(crate) fn get(&self, group: GroupId) -> Option<&V> {
        self.by_group.get(&group).map(|row| &self.rows[*row])
    }

    /// The last partition that starts at or before `key`. It may end before `key`.
    pub(crate) fn floor(&self, key: &[u8]) -> Option<&V> {
        self.by_start.range(..=SortKey::new(key)).next_back().map(|(_, row)| &self.rows[*row])
    }

    /// The last partition that starts before `key`.
    pub(crate) fn before(&self, key: &[u8]) -> Option<&V> {
        self.by_start.range(..SortKey::new(key)).next_back().map(|(_, row)| &self.rows[*row])
    }

    /// Whether the map proves that a partition was merged away.
    pub(crate) fn supersedes(&self, descriptor: &Descriptor) -> bool {
        self.floor(&descriptor.range.start).is_some_and(|value| value.descriptor().supersedes(descriptor))
    }

    /// Inserts a value, and returns the values that it replaces or proves to be merged away. Returns `None` and changes nothing if
    /// the value is outdated.
    pub(crate) fn insert(&mut self, value: V) -> Option<Vec<V>> {
        let new = value.descriptor();
        if self.supersedes(new) || self.get(new.group).is_some_and(|known| known.version() > value.version()) {
            return None;
        }
        let (group, start) = (new.group, SortKey::new(&new.range.start).into_owned());
        let end = new.range.end.as_deref().map(SortKey::new);
        let inside = self.by_start.range(&start..).take_while(|(key, _)| end.as_ref().is_none_or(|end| *key < end));
        let replaced = inside.filter(|(key, row)| **key == start || new.supersedes(self.rows[**row].descriptor()));
        let replaced: Vec<usize> = replaced.map(|(_, row)| *row).collect();
        let replaced: Vec<V> = replaced.into_iter().map(|row| self.rows.remove(row)).collect();
        for old in replaced.iter().map(V::descriptor).filter(|old| old.group != group) {
            self.by_start.remove(&SortKey::new(&old.range.start).into_owned());
            self.by_group.remove(&old.group);
        }
        let row = self.rows.insert(value);
        self.by_group.insert(group, row);
        self.by_start.insert(start, row);
        Some(replaced)
    }

    /// Whether the ranges cover every key exactly once.
    pub(crate) fn is_complete(&self) -> bool {
        let all = self.values().map(V::descriptor);
        let is_followed = |(left, right): (&Descriptor, Option<&Descriptor>)| {
            left.range.end.as_ref().zip(left.next) == right.map(|right| (&right.range.start, right.group))
        };
        all.clone().next().is_some_and(|first| first.range.start.is_empty())
            && all.clone().zip(all.skip(1).map(Some).chain([None])).all(is_followed)
    }
}

/// Returns the first [`HEAD_BYTES`] bytes of a key, padded with zeroes, and then their number. Different heads have the order of
/// their keys.
pub(crate) fn head_of(key: &[u8]) -> u128 {
    let (mut head, first) = ([0; 16], &key[..key.len().min(HEAD_BYTES)]);
    head[..first.len()].copy_from_slice(first);
    head[HEAD_BYTES] = first.len() as u8;
    u128::from_be_bytes(head)
}

impl SortKey<'_> {
    fn new(key: &[u8]) -> SortKey<'_> {
        SortKey { head: head_of(key), tail: key.get(HEAD_BYTES..).unwrap_or_default().into() }
    }

    fn into_owned(self) -> SortKey<'static> {
        SortKey { head: self.head, tail: self.tail.into_owned().into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::range::KeyRange;
    use bytes::Bytes;
    use raftyard_testkit::Rng;

    impl Versioned for Descriptor {
        fn descriptor(&self) -> &Descriptor {
            self
        }

        fn version(&self) -> (u64, LogIndex) {
            (self.generation, LogIndex(0))
        }
    }

    #[test]
    fn sort_keys_have_the_order_of_their_keys() {
        let key = |(zeroes, last): (usize, &[u8])| [&vec![0; zeroes], last].concat();
        let keys: Vec<Vec<u8>> =
            (0..18).flat_map(|zeroes| [&[][..], &[1], &[1, 0], &[255]].map(|last| (zeroes, last))).map(key).collect();
        for (left, right) in keys.iter().flat_map(|left| keys.iter().map(move |right| (left, right))) {
            assert_eq!(SortKey::new(left).cmp(&SortKey::new(right)), left.cmp(right), "{left:?} and {right:?}");
        }
    }

    #[test]
    fn the_map_converges_to_the_newest_descriptors_in_any_order() {
        for seed in 0..500 {
            let mut rng = Rng::new(seed);
            let mut current =
                vec![Descriptor { group: GroupId(1), range: KeyRange::default(), generation: 1, next: None }];
            let mut history = current.clone();
            for child in 2..30 {
                let (index, key) = (rng.index(current.len()), Bytes::from(vec![rng.below(6) as u8]));
                if current[index].range.can_split_at(&key) {
                    let (left, right) = current[index].split(&key, GroupId(child));
                    current.splice(index..=index, [left, right]);
                } else if index + 1 < current.len() {
                    let right = current.remove(index + 1);
                    current[index] = current[index].merge(&right);
                }
                history.extend(current.clone());
            }
            let mut map = RangeMap::default();
            while !history.is_empty() {
                map.insert(history.swap_remove(rng.index(history.len())));
            }
            assert_eq!(map.values().cloned().collect::<Vec<_>>(), current, "seed {seed}");
            assert!(map.is_complete() && [map.by_group.len(), map.rows.len()] == [current.len(); 2]);
        }
    }
}
