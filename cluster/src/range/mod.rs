//! Key ranges, and the descriptors of partitions.

pub(crate) mod map;

use bytes::Bytes;
use raftyard_node::GroupId;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::Bound;

/// The keys from `start` up to, but excluding, `end`. Keys are compared as byte strings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRange {
    /// The first key. The first partition starts with the empty key.
    pub start: Bytes,
    /// The first key after the range, or `None` for the last partition.
    pub end: Option<Bytes>,
}

impl KeyRange {
    /// Returns the range from `start` up to, but excluding, `end`.
    #[must_use]
    pub fn new(start: impl Into<Bytes>, end: impl Into<Bytes>) -> KeyRange {
        KeyRange { start: start.into(), end: Some(end.into()) }
    }

    /// Returns the range of all keys that start with `prefix`.
    #[must_use]
    pub fn with_prefix(prefix: impl Into<Bytes>) -> KeyRange {
        let start: Bytes = prefix.into();
        let last = start.iter().rposition(|byte| *byte != u8::MAX);
        let end = last.map(|last| [&start[..last], &[start[last] + 1]].concat().into());

        KeyRange { start, end }
    }

    /// Returns the keys that are in both ranges, or `None` if there are none.
    #[must_use]
    pub fn intersection(&self, other: &KeyRange) -> Option<KeyRange> {
        let start = (&self.start).max(&other.start).clone();
        let end = self.end.iter().chain(&other.end).min().cloned();

        KeyRange { start, end }.non_empty()
    }

    /// Returns whether the range contains `key`.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && self.end.as_deref().is_none_or(|end| key < end)
    }

    /// Returns whether the two ranges have a key in common.
    #[must_use]
    pub fn overlaps(&self, other: &KeyRange) -> bool {
        self.contains(&other.start) || other.contains(&self.start)
    }

    /// Returns the range in the form that the range scans of most storage engines accept.
    #[must_use]
    pub fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        (Bound::Included(&self.start), self.end.as_deref().map_or(Bound::Unbounded, Bound::Excluded))
    }

    /// Whether the range ends at or before its start.
    pub(crate) fn is_empty(&self) -> bool {
        !self.contains(&self.start)
    }

    pub(crate) fn non_empty(self) -> Option<KeyRange> {
        (!self.is_empty()).then_some(self)
    }

    /// Returns the keys that remain when a scan has passed `key`, if there are any.
    pub(crate) fn after_key(&self, key: &[u8], direction: Direction) -> Option<KeyRange> {
        let boundary = match direction {
            Direction::Forward => [key, &[0]].concat(),
            Direction::Backward => key.to_vec(),
        };

        self.after_boundary(boundary.into(), direction)
    }

    /// Returns the keys that remain when a scan has reached `boundary`, if there are any.
    pub(crate) fn after_boundary(&self, boundary: Bytes, direction: Direction) -> Option<KeyRange> {
        self.intersection(&match direction {
            Direction::Forward => KeyRange { start: boundary, end: None },
            Direction::Backward => KeyRange::new(Bytes::new(), boundary),
        })
    }

    /// Whether splitting at `key` leaves two ranges that are not empty.
    pub(crate) fn can_split_at(&self, key: &[u8]) -> bool {
        self.contains(key) && *key != *self.start
    }
}

impl fmt::Display for KeyRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"..", self.start.escape_ascii())?;
        self.end.iter().try_for_each(|end| write!(f, "\"{}\"", end.escape_ascii()))
    }
}

/// The order in which a scan visits the keys of its range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Direction {
    /// From the lowest key to the highest.
    #[default]
    Forward,
    /// From the highest key to the lowest.
    Backward,
}

/// One version of a partition: its group, its range and its generation. A partition's first key never changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Descriptor {
    pub(crate) group: GroupId,
    pub(crate) range: KeyRange,
    pub(crate) generation: u64,
    /// The partition that starts where this one ends.
    pub(crate) next: Option<GroupId>,
}

impl Descriptor {
    /// Returns the Raft group that replicates the partition.
    #[must_use]
    pub const fn group(&self) -> GroupId {
        self.group
    }

    /// Returns the partition's keys.
    #[must_use]
    pub const fn range(&self) -> &KeyRange {
        &self.range
    }

    /// Returns a number that grows with every split and merge, and in the right partition of an aborted merge. Of two descriptors whose
    /// ranges overlap, the one with the higher generation is newer.
    #[must_use]
    pub const fn generation(&self) -> u64 {
        self.generation
    }

    /// The two partitions that result from a split.
    pub(crate) fn split(&self, key: &Bytes, child: GroupId) -> (Descriptor, Descriptor) {
        let generation = self.generation + 1;
        let left = KeyRange { start: self.range.start.clone(), end: Some(key.clone()) };
        let right = KeyRange { start: key.clone(), end: self.range.end.clone() };
        (
            Descriptor { group: self.group, range: left, generation, next: Some(child) },
            Descriptor { group: child, range: right, generation, next: self.next },
        )
    }

    /// The partition that results from absorbing the right neighbour.
    pub(crate) fn merge(&self, right: &Descriptor) -> Descriptor {
        let range = KeyRange { start: self.range.start.clone(), end: right.range.end.clone() };
        Descriptor { group: self.group, range, generation: self.generation.max(right.generation) + 1, next: right.next }
    }

    /// Whether this descriptor proves that `other` was merged away. A partition owns its first key for as long as it exists.
    pub(crate) fn supersedes(&self, other: &Descriptor) -> bool {
        self.group != other.group && self.generation > other.generation && self.range.contains(&other.range.start)
    }
}
