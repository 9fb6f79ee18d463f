//! The forms of a key.
//!
//! A *logical* key is a tag, followed by the key of a record or by a key of the application. A *stored* key is the
//! prefix of an [`Area`], followed by a logical key. The tree contains only stored keys.

use lsm_tree::Slice;
use raftyard_cluster::KeyRange;
use std::ops::Range;

/// Maximum length of a key.
pub const KEY_BYTES_MAX: usize = 65_000;

const RECORD: u8 = 0;
const DATA: u8 = 1;
const END: u8 = 2;

/// A range of logical keys, or of stored keys.
pub(crate) type Span = Range<Slice>;

/// A separate copy of the logical key space. Its number is a sequence number of the tree, so it is always unused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Area(pub(crate) u64);

impl Area {
    /// Contains the saved layouts instead of logical keys.
    pub(crate) const LAYOUTS: Area = Area(0);
    /// Contains all keys of a new store.
    pub(crate) const FIRST: Area = Area(1);

    pub(crate) fn key(self, logical: &[u8]) -> Slice {
        join(&self.0.to_be_bytes(), logical)
    }

    pub(crate) fn span(self, logical: &Span) -> Span {
        self.key(&logical.start)..self.key(&logical.end)
    }

    pub(crate) fn all_keys(self) -> Span {
        self.key(&[])..Area(self.0 + 1).key(&[])
    }
}

pub(crate) fn without_area(stored: &[u8]) -> &[u8] {
    &stored[size_of::<Area>()..]
}

pub(crate) fn without_tag(logical: &[u8]) -> &[u8] {
    &logical[1..]
}

pub(crate) fn record_key(key: &[u8]) -> Slice {
    join(&[RECORD], key)
}

/// The engine panics on a very long key. A key that is cut to just above the limit keeps its order among valid keys.
pub(crate) fn data_key(key: &[u8]) -> Slice {
    join(&[DATA], &key[..key.len().min(KEY_BYTES_MAX + 1)])
}

pub(crate) fn is_data(logical: &[u8]) -> bool {
    logical.first() == Some(&DATA)
}

pub(crate) fn data_span(range: &KeyRange) -> Span {
    data_key(&range.start)..range.end.as_deref().map_or([END].into(), data_key)
}

pub(crate) fn record_span() -> Span {
    [RECORD].into()..[DATA].into()
}

pub(crate) fn logical_span() -> Span {
    [RECORD].into()..[END].into()
}

/// Returns the lowest key that is above `key`.
pub(crate) fn successor(key: &[u8]) -> Slice {
    join(key, &[0])
}

pub(crate) fn only(key: &Slice) -> Span {
    key.clone()..successor(key)
}

pub(crate) fn overlap(left: &Span, right: &Span) -> bool {
    left.start < right.end && right.start < left.end
}

pub(crate) fn covers(outer: &Span, inner: &Span) -> bool {
    outer.start <= inner.start && inner.end <= outer.end
}

pub(crate) fn intersection(left: &Span, right: &Span) -> Option<Span> {
    let start = Ord::max(&left.start, &right.start);
    let end = Ord::min(&left.end, &right.end);

    (start < end).then(|| start.clone()..end.clone())
}

/// Returns the smallest span that covers both spans.
pub(crate) fn hull(left: Span, right: Span) -> Span {
    left.start.min(right.start)..left.end.max(right.end)
}

/// Concatenates two parts, and avoids a temporary allocation for the usual short keys.
fn join(head: &[u8], tail: &[u8]) -> Slice {
    let mut buffer = [0; 64];
    let Some(joined) = buffer.get_mut(..head.len() + tail.len()) else {
        return [head, tail].concat().into();
    };

    joined[..head.len()].copy_from_slice(head);
    joined[head.len()..].copy_from_slice(tail);
    Slice::new(joined)
}
