//! The uncommitted changes of a batch, and the reads that see them.

use crate::buffer::to_slice;
use crate::journal::operation_bytes;
use crate::keys::{self, Entry, Span};
use crate::moment::{Moment, Pair};
use crate::run::Run;
use crate::writes::Writes;
use lsm_tree::Slice;
use raftyard_cluster::{Direction, RecordChange};
use std::cmp::Ordering;
use std::io;

/// The fields take effect in their order.
#[derive(Default)]
pub(crate) struct Changes {
    pub(crate) cleared: Vec<Span>,
    /// The tables of a snapshot, which are within a cleared span.
    pub(crate) ingested: Run,
    pub(crate) writes: Writes,
    pub(crate) records: Vec<Entry>,
}

impl Changes {
    /// Returns the size of the changes in the journal.
    pub(crate) fn bytes(&self) -> u64 {
        let records = self.records.iter().map(|(key, value)| operation_bytes(key, value.as_deref()));
        let cleared = self.cleared.iter().map(|span| operation_bytes(&span.start, Some(&span.end)));

        self.writes.journal_bytes() + records.chain(cleared).sum::<u64>()
    }

    pub(crate) fn write_records(&mut self, records: &[RecordChange]) {
        let entry = |record: &RecordChange| (keys::record_key(&record.key), record.value.as_deref().map(Slice::new));
        self.records.extend(records.iter().map(entry));
    }

    pub(crate) fn get(&self, moment: &Moment, key: &Slice) -> io::Result<Option<Slice>> {
        match self.writes.get(key) {
            Some((_, value)) => Ok(to_slice(value)),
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
        let mut written = self.writes.scan(span, direction).peekable();

        std::iter::from_fn(move || {
            loop {
                let Some((new, _)) = written.peek() else { return committed.next() };
                let order = match committed.peek() {
                    Some(Ok((old, _))) if direction == Direction::Forward => keys::compare(old, new),
                    Some(Ok((old, _))) => keys::compare(new, old),
                    Some(Err(_)) => Ordering::Less,
                    None => Ordering::Greater,
                };

                match order {
                    Ordering::Less => return committed.next(),
                    Ordering::Equal => drop(committed.next()),
                    Ordering::Greater => {}
                }

                let (key, value) = written.next()?;
                if let Some(value) = to_slice(value) {
                    return Some(Ok((Slice::new(key), value)));
                }
            }
        })
    }
}
