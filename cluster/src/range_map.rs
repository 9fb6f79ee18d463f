//! A map of partitions that converges to the newest descriptors, in whichever order they are inserted.

use crate::range::Descriptor;
use bytes::Bytes;
use raftyard_node::GroupId;
use raftyard_node::entries::LogIndex;
use rustc_hash::FxHashMap;
use std::collections::BTreeMap;
use std::ops::Bound;

/// A value that belongs to one version of a partition.
pub(crate) trait Versioned {
    fn descriptor(&self) -> &Descriptor;

    /// Grows along the partition's log. It consists of the generation and the index of the membership.
    fn version(&self) -> (u64, LogIndex);
}

/// The newest known version of each partition. Ranges may overlap or leave gaps while some descriptors are outdated.
#[derive(Clone, Debug)]
pub(crate) struct RangeMap<V> {
    by_start: BTreeMap<Bytes, V>,
    starts: FxHashMap<GroupId, Bytes>,
}

impl<V> Default for RangeMap<V> {
    fn default() -> RangeMap<V> {
        RangeMap { by_start: BTreeMap::new(), starts: FxHashMap::default() }
    }
}

impl<V: Versioned> RangeMap<V> {
    /// Restores a map from its values. Inserting them instead could drop an outdated value, depending on the order.
    pub(crate) fn restore(values: Vec<V>) -> RangeMap<V> {
        let starts = values
            .iter()
            .map(V::descriptor)
            .map(|descriptor| (descriptor.group, descriptor.range.start.clone()))
            .collect();
        RangeMap {
            starts,
            by_start: values.into_iter().map(|value| (value.descriptor().range.start.clone(), value)).collect(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.by_start.len()
    }

    /// All values, in the order of their keys.
    pub(crate) fn values(&self) -> impl Iterator<Item = &V> + Clone {
        self.by_start.values()
    }

    pub(crate) fn into_values(self) -> impl Iterator<Item = V> {
        self.by_start.into_values()
    }

    pub(crate) fn get(&self, group: GroupId) -> Option<&V> {
        self.by_start.get(self.starts.get(&group)?)
    }

    /// The last partition that starts at or before `key`. It may end before `key`.
    pub(crate) fn floor(&self, key: &[u8]) -> Option<&V> {
        self.by_start.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back().map(|(_, value)| value)
    }

    /// The last partition that starts before `key`.
    pub(crate) fn before(&self, key: &[u8]) -> Option<&V> {
        self.by_start.range::<[u8], _>((Bound::Unbounded, Bound::Excluded(key))).next_back().map(|(_, value)| value)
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
        let inside = self.by_start.range::<[u8], _>(new.range.bounds());
        let replaced = inside.filter(|(start, old)| **start == new.range.start || new.supersedes(old.descriptor()));
        let starts: Vec<Bytes> = replaced.map(|(start, _)| start.clone()).collect();
        let replaced: Vec<V> = starts.iter().filter_map(|start| self.by_start.remove(start)).collect();
        for old in &replaced {
            self.starts.remove(&old.descriptor().group);
        }
        self.starts.insert(new.group, new.range.start.clone());
        self.by_start.insert(new.range.start.clone(), value);
        Some(replaced)
    }

    /// Whether the ranges cover every key exactly once.
    pub(crate) fn is_complete(&self) -> bool {
        let (all, first) = (self.values().map(V::descriptor), self.by_start.first_key_value());
        let is_followed = |(left, right): (&Descriptor, Option<&Descriptor>)| {
            left.range.end.as_ref().zip(left.next) == right.map(|right| (&right.range.start, right.group))
        };
        first.is_some_and(|(start, _)| start.is_empty())
            && all.clone().zip(all.skip(1).map(Some).chain([None])).all(is_followed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::range::KeyRange;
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
            assert!(map.is_complete() && map.starts.len() == current.len());
        }
    }
}
