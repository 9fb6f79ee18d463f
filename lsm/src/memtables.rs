//! Iterates over a span of a memtable.

use crate::keys::{self, Span};
use lsm_tree::{InternalValue, Memtable, SeqNo, Slice, ValueType};
use std::sync::Arc;

/// Returns the version of each key that is visible below `seqno`. It seeks for each key, and so skips older versions.
pub(crate) struct Cursor {
    pub(crate) memtable: Arc<Memtable>,
    pub(crate) rest: Span,
    pub(crate) seqno: SeqNo,
}

impl Iterator for Cursor {
    type Item = InternalValue;

    fn next(&mut self) -> Option<InternalValue> {
        let entry = versions(&self.memtable, &self.rest).find(|entry| entry.key.seqno < self.seqno)?;

        self.rest.start = keys::successor(&entry.key.user_key);
        Some(entry)
    }
}

impl DoubleEndedIterator for Cursor {
    fn next_back(&mut self) -> Option<InternalValue> {
        let oldest = versions(&self.memtable, &self.rest).rfind(|entry| entry.key.seqno < self.seqno)?;

        self.rest.end = oldest.key.user_key;
        self.memtable.get(&self.rest.end, self.seqno)
    }
}

/// Returns the latest version of each key.
pub(crate) fn latest<'a>(memtable: &'a Memtable, span: &Span) -> impl Iterator<Item = InternalValue> + use<'a> {
    let mut is_latest = keys::first_occurrences();
    versions(memtable, span).filter(move |entry| is_latest(&entry.key.user_key))
}

fn versions<'a>(memtable: &'a Memtable, span: &Span) -> impl DoubleEndedIterator<Item = InternalValue> + use<'a> {
    let bound = |key: &Slice| InternalValue::from_components(key.clone(), "", SeqNo::MAX, ValueType::Value).key;

    let items = memtable.items.range(bound(&span.start)..bound(&span.end));
    items.map(|item| InternalValue { key: item.key().clone(), value: item.value().clone() })
}
