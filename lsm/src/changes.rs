//! The uncommitted changes of a batch, and the reads that see them.

use crate::journal::operation_bytes;
use crate::keys::{self, Entry, Span};
use crate::moment::{Moment, Pair};
use crate::run::Run;
use lsm_tree::Slice;
use raftyard_cluster::{Direction, RecordChange};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::io;

/// The fields take effect in their order.
#[derive(Default)]
pub(crate) struct Changes {
    pub(crate) cleared: Vec<Span>,
    /// The tables of a snapshot, which are within a cleared span.
    pub(crate) ingested: Run,
    /// The new values by key. `None` is a deletion.
    pub(crate) writes: BTreeMap<Slice, Option<Slice>>,
    pub(crate) records: Vec<Entry>,
}

impl Changes {
    /// Returns the size of the changes in the journal.
    pub(crate) fn bytes(&self) -> u64 {
        let entries = self.writes.iter().chain(self.records.iter().map(|(key, value)| (key, value)));
        let written: u64 = entries.map(|(key, value)| operation_bytes(key, value.as_deref())).sum();

        written + self.cleared.iter().map(|span| operation_bytes(&span.start, Some(&span.end))).sum::<u64>()
    }

    pub(crate) fn write_records(&mut self, records: &[RecordChange]) {
        let entry = |record: &RecordChange| (keys::record_key(&record.key), record.value.as_deref().map(Slice::new));
        self.records.extend(records.iter().map(entry));
    }

    pub(crate) fn get(&self, moment: &Moment, key: &Slice) -> io::Result<Option<Slice>> {
        match self.writes.get(key) {
            Some(value) => Ok(value.clone()),
            None if self.cleared.iter().any(|span| span.contains(key)) => Ok(None),
            None => moment.get(key),
        }
    }

    pub(crate) fn scan(
        &self,
        moment: &Moment,
        span: Span,
        direction: Direction,
    ) -> impl Iterator<Item = io::Result<Pair>> + use<'_> {
        let visible = self.cleared.iter().fold(vec![span.clone()], |parts, cleared| keys::without(&parts, cleared));
        let mut committed = moment.scan(&visible, direction).peekable();
        let mut written = keys::directed(self.writes.range(span), direction).peekable();

        std::iter::from_fn(move || {
            loop {
                let Some((new, _)) = written.peek() else { return committed.next() };
                let order = match committed.peek() {
                    Some(Ok((old, _))) if direction == Direction::Forward => old.cmp(new),
                    Some(Ok((old, _))) => old.cmp(new).reverse(),
                    Some(Err(_)) => Ordering::Less,
                    None => Ordering::Greater,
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
}
