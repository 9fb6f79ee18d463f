//! Estimates the memory that keys use.
//!
//! The estimates depend only on the data, so all replicas of a release agree on them. No command's result depends on
//! them, and they may change between releases.

use super::background;
use super::keys::{Field, NEVER, Stored, Value};
use super::map::{ALL_TAGS, Map};
use std::ops::{Deref, Range};

/// The overhead of a key or a field: its share of a B-tree node, and the rounding of its allocations.
pub(super) const ENTRY_BYTES: usize = 128;
/// The overhead of a hash, which is mostly the first node of its B-tree.
pub(super) const HASH_BYTES: usize = 768;
/// The overhead of an entry in the index of expiry times, which also holds a copy of the key.
pub(super) const EXPIRY_BYTES: usize = 64;

/// The fields of a hash, with their total length.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Fields {
    map: Map<Field>,
    bytes: usize,
}

impl Fields {
    /// Inserts or removes a field, and returns the old one.
    pub(super) fn replace(&mut self, name: &[u8], new: Option<Field>) -> Option<Field> {
        let bytes = |field: &Option<Field>| field.as_ref().map_or(0, |field| name.len() + field.value.len());
        self.bytes += bytes(&new);
        let old = self.map.replace(name, new);
        self.bytes -= bytes(&old);
        old
    }

    /// Adds the fields that another hash has at some positions.
    pub(super) fn copy_from(&mut self, other: &Fields, positions: Range<u32>) {
        let fields = other.iter_from(positions.start, ALL_TAGS).take_while(|(position, ..)| *position < positions.end);
        fields.for_each(|(_, name, field)| drop(self.replace(name, Some(field.clone()))));
    }

    /// The total length of all names and values.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn size(&self) -> usize {
        HASH_BYTES + self.bytes + ENTRY_BYTES * self.map.len()
    }
}

impl Drop for Fields {
    fn drop(&mut self) {
        let bytes = self.size();
        background::free(std::mem::take(&mut self.map), bytes);
    }
}

impl Deref for Fields {
    type Target = Map<Field>;

    fn deref(&self) -> &Map<Field> {
        &self.map
    }
}

impl Value {
    /// A copy counts in full, although it shares memory with its source until one of them changes.
    pub(super) fn size(&self) -> usize {
        match self {
            Value::String(string) => string.len(),
            Value::Hash(fields) => fields.size(),
        }
    }
}

impl Stored {
    /// The size of the key and its value, without its entry in the index of expiry times.
    pub(super) fn size(&self, key: &[u8]) -> usize {
        ENTRY_BYTES + key.len() + self.value.size()
    }
}

/// The size of a key's entry in the index of expiry times.
pub(super) fn of_expiry(key: &[u8], expires: u64) -> usize {
    if expires == NEVER { 0 } else { EXPIRY_BYTES + key.len() }
}
