//! Finds the parts of a memtable that need no compaction, such as incoming snapshots and ascending writes.
//!
//! A span is *fresh* if no table has a key in it, and no table of the bottom level overlaps it. A flush writes such a
//! span directly to the bottom level.

use crate::files::{TABLE_BYTES, pair_bytes};
use crate::keys::{self, Span};
use crate::levels::{BOTTOM, Levels, search};
use crate::memtables;
use lsm_tree::{InternalValue, Memtable};

/// Less data does not justify a separate table.
const BYTES_MIN: u64 = 1 << 20;

pub(crate) struct Fresh {
    pub(crate) span: Span,
    bytes: u64,
}

impl Fresh {
    pub(crate) fn find_all(memtable: &Memtable, levels: &Levels) -> Vec<Fresh> {
        let gap_of = |entry: &InternalValue| search(&levels.0[BOTTOM], &entry.key.user_key).err();

        let mut found = Vec::new();
        let mut entries = memtables::latest(memtable, &keys::stored_span()).peekable();
        while let Some(first) = entries.next() {
            let Some(gap) = gap_of(&first) else { continue };

            let start = &first.key.user_key;
            let continues =
                |entry: &InternalValue| gap_of(entry) == Some(gap) && keys::share_region(start, &entry.key.user_key);
            let last = std::iter::from_fn(|| entries.next_if(continues)).last();
            let end = keys::successor(&last.as_ref().unwrap_or(&first).key.user_key);

            let candidate = Fresh::if_large(memtable, start.clone()..end);
            found.extend(candidate.and_then(|fresh| Fresh::if_large(memtable, unused_end(levels, fresh.span)?)));
        }

        found
    }

    /// Returns a size of tables that leaves no small remainder.
    pub(crate) fn table_bytes(&self) -> u64 {
        let tables = (self.bytes + TABLE_BYTES / 2) / TABLE_BYTES;
        self.bytes / tables.max(1) + BYTES_MIN
    }

    fn if_large(memtable: &Memtable, span: Span) -> Option<Fresh> {
        let bytes = memtables::latest(memtable, &span).map(|entry| pair_bytes(&entry)).sum();
        (bytes >= BYTES_MIN).then_some(Fresh { span, bytes })
    }
}

/// Returns the part of `span` after the last key that a table has in it. A corrupt table must not fail the flush.
fn unused_end(levels: &Levels, span: Span) -> Option<Span> {
    let mut unused = span.clone();
    for table in levels.overlapping(&span) {
        if let Some(entry) = table.range(span.clone()).next_back() {
            unused.start = unused.start.max(keys::successor(&entry.ok()?.key.user_key));
        }
    }

    (!unused.is_empty()).then_some(unused)
}
