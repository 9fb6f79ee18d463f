//! The uncommitted changes of a batch, and the reads that see them.

use crate::keys::{self, Area, Span};
use crate::moment::{Moment, Pair, directed};
use lsm_tree::{InternalValue, Slice};
use raftyard_cluster::{Direction, RecordChange};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::io;

/// The new values by logical key. `None` is a deletion.
pub(crate) type Writes = BTreeMap<Slice, Option<Slice>>;

/// Returns the size that a memtable counts for an entry.
pub(crate) fn entry_bytes(logical: &[u8], value: &[u8]) -> u64 {
    (size_of::<InternalValue>() + size_of::<Area>() + logical.len() + value.len()) as u64
}

#[derive(Default)]
pub(crate) struct Changes {
    /// The spans that move to a staged area, or else to a new and empty area. They take effect before the writes.
    pub(crate) replaced: Vec<(Span, Option<Area>)>,
    pub(crate) writes: Writes,
}

impl Changes {
    pub(crate) fn bytes(&self) -> u64 {
        self.writes.iter().map(|(key, value)| entry_bytes(key, value.as_deref().unwrap_or_default())).sum()
    }

    pub(crate) fn write_records(&mut self, records: &[RecordChange]) {
        for RecordChange { key, value } in records {
            self.writes.insert(keys::record_key(key), value.as_deref().map(Slice::new));
        }
    }

    pub(crate) fn get(&self, moment: &Moment, key: &Slice) -> io::Result<Option<Slice>> {
        match self.writes.get(key) {
            Some(value) => Ok(value.clone()),
            None if self.replaced.iter().any(|(span, _)| span.contains(key)) => Ok(None),
            None => moment.get(key),
        }
    }

    pub(crate) fn scan(
        &self,
        moment: &Moment,
        span: Span,
        direction: Direction,
    ) -> impl Iterator<Item = io::Result<Pair>> + use<'_> {
        let mut committed = moment.scan(&self.unreplaced(span.clone()), direction).peekable();
        let mut written = directed(self.writes.range(span), direction).peekable();

        std::iter::from_fn(move || {
            loop {
                let order = match (committed.peek(), written.peek()) {
                    (Some(Ok((old, _))), Some((new, _))) if direction == Direction::Forward => old.cmp(new),
                    (Some(Ok((old, _))), Some((new, _))) => old.cmp(new).reverse(),
                    (Some(_), _) => Ordering::Less,
                    (None, _) => Ordering::Greater,
                };

                match order {
                    Ordering::Less => return committed.next(),
                    Ordering::Equal => drop(committed.next()),
                    Ordering::Greater => {}
                }

                if let (key, Some(value)) = written.next()? {
                    return Some(Ok((key.clone(), value.clone())));
                }
            }
        })
    }

    /// Returns the parts of `span` whose committed data is still visible.
    fn unreplaced(&self, span: Span) -> Vec<Span> {
        let all = keys::logical_span();

        let mut parts = vec![span];
        for (replaced, _) in &self.replaced {
            let sides = [all.start.clone()..replaced.start.clone(), replaced.end.clone()..all.end.clone()];
            let kept = parts.iter().flat_map(|part| sides.iter().filter_map(|side| keys::intersection(part, side)));
            parts = kept.collect();
        }

        parts
    }
}
