//! The latest writes of a tree, in memory. A buffer has one entry per key.

use crate::keys::{self, Entry, Span};
use crate::map::{Cursor, INLINE_BYTES_MAX, SharedMap, Value};
use lsm_tree::Slice;
use raftyard_cluster::Direction;

/// The memory of an entry apart from its bytes: its share of a node that is partly empty.
const ENTRY_OVERHEAD_BYTES: u64 = 72;

/// A tagged key and its new value, which is inline if it is short enough.
pub(crate) type Write<'a> = (&'a [u8], Value<'a, &'a Slice>);

pub(crate) fn as_write((key, value): &Entry) -> Write<'_> {
    let value = match value {
        None => Value::Nothing,
        Some(value) if value.len() <= INLINE_BYTES_MAX => Value::Inline(value),
        Some(value) => Value::Object(value),
    };
    (key, value)
}

#[inline]
pub(crate) fn to_entry((key, value): Write<'_>) -> Entry {
    (Slice::new(key), to_slice(value))
}

/// Returns the memory that an entry needs in a buffer.
#[inline]
pub(crate) fn entry_bytes(key: &[u8], value: Option<&[u8]>) -> u64 {
    ENTRY_OVERHEAD_BYTES + (key.len() + value.map_or(0, <[u8]>::len)) as u64
}

/// A clone is a consistent view, and is cheap.
#[derive(Clone, Default)]
pub(crate) struct Buffer {
    entries: SharedMap<Slice>,
    bytes: u64,
}

impl Buffer {
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Returns the entry of a key, if the buffer has one.
    #[inline]
    pub(crate) fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        self.entries.get(key).map(as_bytes)
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.entries.get(key).is_some()
    }

    pub(crate) fn scan(&self, span: Span, direction: Direction) -> impl Iterator<Item = Entry> + use<> {
        let mut cursor = self.cursor(span, direction);
        std::iter::from_fn(move || cursor.advance().then(|| to_entry(cursor.entry())))
    }

    pub(crate) fn cursor(&self, span: Span, direction: Direction) -> Cursor<Slice> {
        self.entries.scan(span, direction)
    }

    pub(crate) fn for_each(&self, span: &Span, mut visit: impl FnMut(&[u8], Option<&[u8]>)) {
        self.entries.for_each(span, &mut |key, value| visit(key, as_bytes(value)));
    }

    /// Prepares the CPU's cache for these writes.
    pub(crate) fn prefetch(&self, writes: &[Write<'_>]) {
        self.entries.prefetch(writes.iter().map(|(key, _)| *key));
    }

    #[inline]
    pub(crate) fn insert(&mut self, (key, value): Write<'_>) {
        self.bytes += entry_bytes(key, as_bytes(value));
        self.entries.insert(key, value.cloned(), |old| self.bytes -= entry_bytes(key, as_bytes(old)));
    }

    pub(crate) fn remove(&mut self, span: &Span) {
        self.entries.remove(span, &mut |key, value| self.bytes -= entry_bytes(key, as_bytes(value)));
    }

    /// Adds the entries that a newer buffer has in `span`.
    pub(crate) fn extend(&mut self, newer: &Buffer, span: &Span) {
        if self.is_empty() {
            // Sharing the nodes is much faster than inserting each entry.
            *self = newer.clone();
            keys::around(span).iter().for_each(|side| self.remove(side));
        } else {
            newer.entries.for_each(span, &mut |key, value| self.insert((key, value)));
        }
    }
}

#[inline]
pub(crate) fn as_bytes<'a>(value: Value<'a, &'a Slice>) -> Option<&'a [u8]> {
    match value {
        Value::Nothing => None,
        Value::Inline(bytes) => Some(bytes),
        Value::Object(slice) => Some(slice),
    }
}

#[inline]
fn to_slice(value: Value<'_, &Slice>) -> Option<Slice> {
    match value {
        Value::Nothing => None,
        Value::Inline(bytes) => Some(Slice::new(bytes)),
        Value::Object(slice) => Some(slice.clone()),
    }
}
