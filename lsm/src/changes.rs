//! The uncommitted changes of a batch, and the reads that see them.

use crate::buffer::as_bytes;
use crate::journal::operation_bytes;
use crate::keys::{self, Entry, Span};
use crate::moment::Moment;
use crate::run::Run;
use crate::writes::Writes;
use lsm_tree::Slice;
use raftyard_cluster::{Direction, RecordChange};
use raftyard_node::Bytes;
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

    pub(crate) fn get(&self, moment: &Moment, key: &Slice) -> io::Result<Option<Bytes>> {
        match self.writes.get(key) {
            Some((_, value)) => Ok(as_bytes(value).map(Bytes::copy_from_slice)),
            None if self.cleared.iter().any(|span| span.contains(key)) => Ok(None),
            None => moment.get(key),
        }
    }

    /// Returns the pairs without their tags. The caller must stop at the first error.
    pub(crate) fn scan(
        &self,
        moment: &Moment,
        span: Span,
        direction: Direction,
    ) -> impl Iterator<Item = io::Result<(Bytes, Bytes)>> + use<'_> {
        let visible = self.cleared.iter().fold(vec![span.clone()], |parts, cleared| keys::without(&parts, cleared));
        let mut committed = moment.scan(&visible, direction);
        let mut written = self.writes.scan(span, direction).peekable();
        // Whether `committed` is at a pair whose turn has not come.
        let mut is_waiting = false;

        std::iter::from_fn(move || {
            loop {
                if !is_waiting {
                    match committed.advance() {
                        Ok(has_pair) => is_waiting = has_pair,
                        Err(error) => return Some(Err(error)),
                    }
                }

                let order = match written.peek() {
                    _ if !is_waiting => Ordering::Greater,
                    None => Ordering::Less,
                    Some((new, _)) if direction == Direction::Forward => keys::compare(committed.pair().0, new),
                    Some((new, _)) => keys::compare(new, committed.pair().0),
                };

                is_waiting &= order.is_gt();
                if order.is_lt() {
                    let (key, value) = committed.pair();
                    return Some(Ok(copy_pair(key, value)));
                }

                let (key, value) = written.next()?;
                if let Some(value) = as_bytes(value) {
                    return Some(Ok(copy_pair(key, value)));
                }
            }
        })
    }
}

#[inline]
pub(crate) fn copy_pair(key: &[u8], value: &[u8]) -> (Bytes, Bytes) {
    (Bytes::copy_from_slice(keys::without_tag(key)), Bytes::copy_from_slice(value))
}
