//! The arrangement of the tables.
//!
//! The tables of level 0 may overlap, and the newest comes first. The tables of each other level are disjoint and
//! sorted. In this order, the first table that contains a key has the key's latest version.

use crate::keys::{self, Span};
use lsm_tree::{SeqNo, Table};

/// The last level. It has most of the data, and no tombstones.
pub(crate) const BOTTOM: usize = 6;

#[derive(Clone, Default)]
pub(crate) struct Levels(pub(crate) [Vec<Table>; BOTTOM + 1]);

/// The size of level 0, to which each flush adds a table.
#[derive(Clone, Copy)]
pub(crate) struct Backlog {
    pub(crate) tables: usize,
    pub(crate) bytes: u64,
}

impl Levels {
    pub(crate) fn tables(&self) -> impl Iterator<Item = &Table> {
        self.0.iter().flatten()
    }

    /// Returns the *runs*, newest first. A run is a sorted list of disjoint tables.
    pub(crate) fn runs(&self) -> impl Iterator<Item = &[Table]> {
        self.0[0].chunks(1).chain(self.0[1..].iter().map(Vec::as_slice))
    }

    pub(crate) fn overlapping(&self, span: &Span) -> impl Iterator<Item = &Table> {
        self.runs().flat_map(|run| overlapping(run, span))
    }

    pub(crate) fn backlog(&self) -> Backlog {
        Backlog { tables: self.0[0].len(), bytes: bytes_of(&self.0[0]) }
    }

    pub(crate) fn highest_seqno(&self) -> Option<SeqNo> {
        self.tables().map(Table::get_highest_seqno).max()
    }

    pub(crate) fn insert(&mut self, level: usize, table: Table) {
        let tables = &mut self.0[level];
        if level == 0 {
            return tables.insert(0, table);
        }

        let span = span_of(&table);
        assert!(overlapping(tables, &span).is_empty(), "the tables of a level are disjoint");
        tables.insert(count_below(tables, &span.start), table);
    }

    pub(crate) fn remove(&mut self, removed: &Table) {
        self.0.iter_mut().for_each(|level| level.retain(|table| table.id() != removed.id()));
    }
}

pub(crate) fn overlapping<'a>(run: &'a [Table], span: &Span) -> &'a [Table] {
    let rest = &run[count_below(run, &span.start)..];
    &rest[..rest.partition_point(|table| *table.metadata.key_range.min() < span.end)]
}

/// Returns the index of the table whose span contains `key`, or else the number of tables below `key`.
pub(crate) fn search(run: &[Table], key: &[u8]) -> Result<usize, usize> {
    let index = count_below(run, key);
    let is_found = run.get(index).is_some_and(|table| **table.metadata.key_range.min() <= *key);

    if is_found { Ok(index) } else { Err(index) }
}

pub(crate) fn span_of(table: &Table) -> Span {
    let range = &table.metadata.key_range;
    range.min().clone()..keys::successor(range.max())
}

pub(crate) fn hull_of(tables: &[Table]) -> Option<Span> {
    tables.iter().map(span_of).reduce(keys::hull)
}

pub(crate) fn bytes_of<'a>(tables: impl IntoIterator<Item = &'a Table>) -> u64 {
    tables.into_iter().map(|table| table.metadata.file_size).sum()
}

fn count_below(run: &[Table], key: &[u8]) -> usize {
    run.partition_point(|table| **table.metadata.key_range.max() < *key)
}
