//! Decides where a boundary may be, given the units of a store's keys.
//!
//! Only the node that proposes a boundary asks its store. The replicas must not do so when they apply the split,
//! because they may run other versions of the application.

use crate::range::{Direction, KeyRange};
use crate::store::{PartitionStore, Size};
use bytes::Bytes;
use std::{io, iter};

/// Returns the unit that a boundary at `key` would divide.
pub(crate) fn divided_unit(store: &dyn PartitionStore, key: &[u8]) -> Option<KeyRange> {
    let length = unit_length(store, key).filter(|length| *length < key.len())?;
    Some(KeyRange::with_prefix(key[..length].to_vec()))
}

/// Checks a boundary that the application has chosen.
pub(crate) fn check_boundary(store: &dyn PartitionStore, key: &[u8]) -> Result<(), String> {
    let Some(unit) = divided_unit(store, key) else { return Ok(()) };

    let key = key.escape_ascii();
    let start = unit.start.escape_ascii();
    Err(format!(
        "the split key \"{key}\" is inside a unit, whose keys must stay together; split at \"{start}\" instead"
    ))
}

/// Ignores the lengths that mean that the key has no unit.
pub(crate) fn unit_length(store: &dyn PartitionStore, key: &[u8]) -> Option<usize> {
    store.unit_length(key).filter(|length| (1..=key.len()).contains(length))
}

/// Finds the keys at which a cluster splits automatically.
#[derive(Clone, Copy)]
pub(crate) struct SplitKeys<'a> {
    pub(crate) store: &'a dyn PartitionStore,
    /// Maximum length of a boundary. Keys that share a prefix of this length stay together like a unit.
    pub(crate) key_bytes_max: usize,
}

impl SplitKeys<'_> {
    /// Returns a valid boundary near the middle of `range`, which the store has measured as `size`.
    pub(crate) fn near_middle(self, range: &KeyRange, size: Size) -> io::Result<Option<Bytes>> {
        let Some(middle) = size.middle else { return Ok(None) };
        if !range.start.starts_with(&middle) || self.unit_of(&middle).is_some() {
            return self.near(range, middle);
        }

        // The first key or prefix has most of the data. A store that names no units may keep keys together by its
        // choice of the middle, so only another such choice is safe.
        let prefix_end = KeyRange::with_prefix(middle).end;
        for skipped in iter::once(&range.start).chain(&prefix_end) {
            if let Some(middle) = self.middle_after(range, skipped)? {
                return self.near(range, middle);
            }
        }
        Ok(None)
    }

    /// Returns the middle of the data after `key`, if that middle divides `range`.
    fn middle_after(self, range: &KeyRange, key: &[u8]) -> io::Result<Option<Bytes>> {
        let Some(rest) = range.after_key(key, Direction::Forward) else { return Ok(None) };
        if !self.store.has_data(&rest)? {
            return Ok(None);
        }

        // A store that returns the start of `rest` may only have clamped its choice to that range.
        let middle = self.store.measure(&rest)?.middle;
        Ok(middle.filter(|middle| *middle != rest.start && range.can_split_at(middle)))
    }

    /// Moves a key to the start or the end of its unit, but never splits off a part without data.
    fn near(self, range: &KeyRange, key: Bytes) -> io::Result<Option<Bytes>> {
        let Some(unit) = self.unit_of(&key) else { return Ok(range.can_split_at(&key).then_some(key)) };

        let before = KeyRange::new(range.start.clone(), unit.start.clone());
        if range.can_split_at(&unit.start) && self.store.has_data(&before)? {
            return Ok(Some(unit.start));
        }

        let Some(start) = unit.end.filter(|key| range.can_split_at(key)) else { return Ok(None) };
        let after = KeyRange { start, end: range.end.clone() };

        let is_valid = divided_unit(self.store, &after.start).is_none() && self.store.has_data(&after)?;
        Ok(is_valid.then_some(after.start))
    }

    fn unit_of(self, key: &Bytes) -> Option<KeyRange> {
        let is_too_long = key.len() > self.key_bytes_max;
        let length = unit_length(self.store, key).or(is_too_long.then_some(key.len()))?;

        Some(KeyRange::with_prefix(key.slice(..length.min(self.key_bytes_max))))
    }
}
