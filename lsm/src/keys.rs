//! The keys inside the store. Each is a tag, followed by the key of a record or by a key of the application.

use lsm_tree::Slice;
use raftyard_cluster::{Direction, KeyRange};
use std::cmp::Ordering;
use std::ops::Range;

/// Maximum length of a key.
pub const KEY_BYTES_MAX: usize = 65_000;

const RECORD: u8 = 0;
const DATA: u8 = 1;
const END: u8 = 2;

/// A range of tagged keys.
pub(crate) type Span = Range<Slice>;
/// A key with its value, or with `None` if the key was deleted.
pub(crate) type Entry = (Slice, Option<Slice>);

pub(crate) fn without_tag(key: &[u8]) -> &[u8] {
    &key[1..]
}

pub(crate) fn record_key(key: &[u8]) -> Slice {
    join(&[RECORD], key)
}

pub(crate) fn data_key(key: &[u8]) -> Slice {
    join(&[DATA], shortened(key))
}

#[inline]
pub(crate) fn put_data_key(output: &mut Vec<u8>, key: &[u8]) {
    output.push(DATA);
    output.extend_from_slice(shortened(key));
}

/// The engine panics on a very long key. A key that is cut to just above the limit keeps its order among valid keys.
#[inline]
fn shortened(key: &[u8]) -> &[u8] {
    &key[..key.len().min(KEY_BYTES_MAX + 1)]
}

pub(crate) fn is_data(key: &[u8]) -> bool {
    key.first() == Some(&DATA)
}

pub(crate) fn data_span(range: &KeyRange) -> Span {
    data_key(&range.start)..range.end.as_deref().map_or([END].into(), data_key)
}

/// Whether `span` is the [`data_span`] of `range`. The result is false if a bound is too long for a key.
#[inline]
pub(crate) fn is_data_span(span: &Span, range: &KeyRange) -> bool {
    let is_key = |own: &[u8], key: &[u8]| is_data(own) && without_tag(own) == key;
    is_key(&span.start, &range.start)
        && range.end.as_ref().map_or_else(|| *span.end == [END], |end| is_key(&span.end, end))
}

pub(crate) fn record_span() -> Span {
    [RECORD].into()..[DATA].into()
}

pub(crate) fn full_span() -> Span {
    [RECORD].into()..[END].into()
}

/// Returns the lowest key that is above `key`.
pub(crate) fn successor(key: &[u8]) -> Slice {
    join(key, &[0])
}

pub(crate) fn only(key: &[u8]) -> Span {
    Slice::new(key)..successor(key)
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

/// Returns the keys before `span`, and the keys after it.
pub(crate) fn around(span: &Span) -> [Span; 2] {
    let all = full_span();
    [all.start..span.start.clone(), span.end.clone()..all.end]
}

/// Returns the parts of ascending spans that are outside of `hole`.
pub(crate) fn without(spans: &[Span], hole: &Span) -> Vec<Span> {
    let sides = around(hole);
    spans.iter().flat_map(|span| sides.iter().filter_map(|side| intersection(span, side))).collect()
}

/// Compares like slices do, but without a call if the first eight bytes differ.
#[inline]
pub(crate) fn compare(left: &[u8], right: &[u8]) -> Ordering {
    match (left.first_chunk(), right.first_chunk()) {
        (Some(left), Some(right)) if left != right => u64::from_be_bytes(*left).cmp(&u64::from_be_bytes(*right)),
        _ => left.cmp(right),
    }
}

/// Returns the next item in the order of `direction`.
#[inline]
pub(crate) fn advance<I: DoubleEndedIterator>(items: &mut I, direction: Direction) -> Option<I::Item> {
    match direction {
        Direction::Forward => items.next(),
        Direction::Backward => items.next_back(),
    }
}

pub(crate) fn directed<I: DoubleEndedIterator>(mut items: I, direction: Direction) -> impl Iterator<Item = I::Item> {
    std::iter::from_fn(move || advance(&mut items, direction))
}

/// Concatenates two parts, and avoids a temporary allocation for the usual short keys.
pub(crate) fn join(head: &[u8], tail: &[u8]) -> Slice {
    let mut buffer = [0; 64];
    let Some(joined) = buffer.get_mut(..head.len() + tail.len()) else {
        return [head, tail].concat().into();
    };

    joined[..head.len()].copy_from_slice(head);
    joined[head.len()..].copy_from_slice(tail);
    Slice::new(joined)
}
