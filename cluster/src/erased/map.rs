//! An ordered map that shares its B-tree with all maps that have the same type of key.

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use slab::Slab;
use std::borrow::Borrow;
use std::collections::{BTreeMap, btree_map};
use std::fmt;
use std::marker::PhantomData;
use std::ops::{Index, RangeBounds};

/// Has the behaviour and the encoding of a [`BTreeMap`].
#[derive(Clone)]
pub(crate) struct OrderedMap<K, V> {
    slots: BTreeMap<K, usize>,
    values: Slab<V>,
}

impl<K, V> OrderedMap<K, V> {
    pub(crate) const fn new() -> OrderedMap<K, V> {
        OrderedMap { slots: BTreeMap::new(), values: Slab::new() }
    }

    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(crate) fn clear(&mut self) {
        *self = OrderedMap::new();
    }

    pub(crate) fn iter(&self) -> Iter<'_, K, V> {
        Iter { slots: self.slots.iter(), values: &self.values }
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        let mut by_slot: Vec<Option<&mut V>> = Vec::new();
        for (slot, value) in &mut self.values {
            by_slot.resize_with(slot, || None);
            by_slot.push(Some(value));
        }

        self.slots.iter().map(move |(key, slot)| (key, by_slot[*slot].take().expect("each key has its own slot")))
    }

    pub(crate) fn keys(&self) -> btree_map::Keys<'_, K, usize> {
        self.slots.keys()
    }

    pub(crate) fn values(&self) -> impl DoubleEndedIterator<Item = &V> + Clone {
        self.slots.values().map(|slot| &self.values[*slot])
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.iter_mut().map(|(_, value)| value)
    }

    pub(crate) fn into_keys(self) -> btree_map::IntoKeys<K, usize> {
        self.slots.into_keys()
    }

    pub(crate) fn into_values(self) -> impl Iterator<Item = V> {
        self.into_iter().map(|(_, value)| value)
    }
}

impl<K: Ord, V> OrderedMap<K, V> {
    pub(crate) fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.slots.contains_key(key)
    }

    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        Some(&self.values[*self.slots.get(key)?])
    }

    pub(crate) fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        Some(&mut self.values[*self.slots.get(key)?])
    }

    pub(crate) fn range<Q: Ord + ?Sized>(&self, range: impl RangeBounds<Q>) -> impl DoubleEndedIterator<Item = (&K, &V)>
    where
        K: Borrow<Q>,
    {
        self.slots.range(range).map(|(key, slot)| (key, &self.values[*slot]))
    }

    pub(crate) fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        Entry { map: self, key }
    }

    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let slot = slot_of(&mut self.slots, key, self.values.vacant_key());
        if let Some(old) = self.values.get_mut(slot) {
            return Some(std::mem::replace(old, value));
        }

        self.values.insert(value);
        None
    }

    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let slot = self.slots.remove(key)?;
        Some(self.take(slot))
    }

    pub(crate) fn pop_first(&mut self) -> Option<(K, V)> {
        let (key, slot) = self.slots.pop_first()?;
        Some((key, self.take(slot)))
    }

    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        let keep_slot: &mut dyn FnMut(&K, &mut usize) -> bool = &mut |key, slot| {
            let is_kept = keep(key, &mut self.values[*slot]);
            if !is_kept {
                self.values.remove(*slot);
            }
            is_kept
        };

        self.slots.retain(keep_slot);
        self.free_if_empty();
    }

    fn take(&mut self, slot: usize) -> V {
        let value = self.values.remove(slot);
        self.free_if_empty();
        value
    }

    /// A slab never shrinks, so a queue would otherwise keep the memory of its longest backlog.
    fn free_if_empty(&mut self) {
        if self.values.is_empty() {
            self.values = Slab::new();
        }
    }
}

/// Returns the slot of `key`. A new key gets `vacant`.
fn slot_of<K: Ord>(slots: &mut BTreeMap<K, usize>, key: K, vacant: usize) -> usize {
    *slots.entry(key).or_insert(vacant)
}

/// A key that the map may not have yet.
pub(crate) struct Entry<'a, K, V> {
    map: &'a mut OrderedMap<K, V>,
    key: K,
}

impl<'a, K: Ord, V> Entry<'a, K, V> {
    pub(crate) fn and_modify(self, modify: impl FnOnce(&mut V)) -> Entry<'a, K, V> {
        if let Some(value) = self.map.get_mut(&self.key) {
            modify(value);
        }
        self
    }

    pub(crate) fn or_insert_with(self, make: impl FnOnce() -> V) -> &'a mut V {
        let OrderedMap { slots, values } = self.map;
        let slot = match slots.get(&self.key) {
            Some(slot) => *slot,
            None => slot_of(slots, self.key, values.insert(make())),
        };
        &mut values[slot]
    }

    pub(crate) fn or_insert(self, value: V) -> &'a mut V {
        self.or_insert_with(|| value)
    }

    pub(crate) fn or_default(self) -> &'a mut V
    where
        V: Default,
    {
        self.or_insert_with(V::default)
    }
}

pub(crate) struct Iter<'a, K, V> {
    slots: btree_map::Iter<'a, K, usize>,
    values: &'a Slab<V>,
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<(&'a K, &'a V)> {
        let (key, slot) = self.slots.next()?;
        Some((key, &self.values[*slot]))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.slots.size_hint()
    }
}

impl<K, V> Clone for Iter<'_, K, V> {
    fn clone(&self) -> Self {
        Iter { slots: self.slots.clone(), values: self.values }
    }
}

impl<'a, K, V> IntoIterator for &'a OrderedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Iter<'a, K, V> {
        self.iter()
    }
}

pub(crate) struct IntoIter<K, V> {
    slots: btree_map::IntoIter<K, usize>,
    values: Slab<V>,
}

impl<K, V> Iterator for IntoIter<K, V> {
    type Item = (K, V);

    fn next(&mut self) -> Option<(K, V)> {
        let (key, slot) = self.slots.next()?;
        Some((key, self.values.remove(slot)))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.slots.size_hint()
    }
}

impl<K, V> IntoIterator for OrderedMap<K, V> {
    type Item = (K, V);
    type IntoIter = IntoIter<K, V>;

    fn into_iter(self) -> IntoIter<K, V> {
        IntoIter { slots: self.slots.into_iter(), values: self.values }
    }
}

impl<K: Ord, V> Extend<(K, V)> for OrderedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, pairs: I) {
        for (key, value) in pairs {
            self.insert(key, value);
        }
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for OrderedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(pairs: I) -> OrderedMap<K, V> {
        let mut map = OrderedMap::new();
        map.extend(pairs);
        map
    }
}

impl<K: Ord, V, const N: usize> From<[(K, V); N]> for OrderedMap<K, V> {
    fn from(pairs: [(K, V); N]) -> OrderedMap<K, V> {
        pairs.into_iter().collect()
    }
}

impl<K: Ord + Borrow<Q>, Q: Ord + ?Sized, V> Index<&Q> for OrderedMap<K, V> {
    type Output = V;

    fn index(&self, key: &Q) -> &V {
        &self.values[self.slots[key]]
    }
}

impl<K, V> Default for OrderedMap<K, V> {
    fn default() -> OrderedMap<K, V> {
        OrderedMap::new()
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for OrderedMap<K, V> {
    fn eq(&self, other: &OrderedMap<K, V>) -> bool {
        self.len() == other.len() && self.iter().eq(other)
    }
}

impl<K: Eq, V: Eq> Eq for OrderedMap<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for OrderedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<K: Serialize, V: Serialize> Serialize for OrderedMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self)
    }
}

impl<'de, K: Deserialize<'de> + Ord, V: Deserialize<'de>> Deserialize<'de> for OrderedMap<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<OrderedMap<K, V>, D::Error> {
        deserializer.deserialize_map(MapVisitor(PhantomData))
    }
}

struct MapVisitor<K, V>(PhantomData<(K, V)>);

impl<'de, K: Deserialize<'de> + Ord, V: Deserialize<'de>> Visitor<'de> for MapVisitor<K, V> {
    type Value = OrderedMap<K, V>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut pairs: A) -> Result<OrderedMap<K, V>, A::Error> {
        let mut map = OrderedMap::new();
        while let Some((key, value)) = pairs.next_entry()? {
            map.insert(key, value);
        }
        Ok(map)
    }
}
