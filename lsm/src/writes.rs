//! The writes of a batch, in the order of its commands.
//!
//! Many batches never read, so a write is only appended. The first read builds an index, which later writes maintain.

use crate::buffer::Write;
use crate::journal::operation_bytes;
use crate::keys::{self, Span};
use crate::map::{INLINE_BYTES_MAX, Value};
use lsm_tree::Slice;
use raftyard_cluster::Direction;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::OnceLock;

/// The first write allocates space for this many writes, and for this many bytes.
const FIRST_WRITES: usize = 64;
const FIRST_BYTES: usize = 8 << 10;

#[derive(Default)]
pub(crate) struct Writes {
    operations: Vec<Operation>,
    /// The tagged keys, each followed by its value if that is short.
    bytes: Vec<u8>,
    index: OnceLock<Index>,
}

struct Operation {
    key: Range<usize>,
    effect: Effect,
}

enum Effect {
    PutInline {
        end: usize,
    },
    Put(Slice),
    Delete,
    /// Withdraws the batch's earlier writes of the key. Only a batch with an index has such operations.
    Withdraw,
}

#[derive(Default)]
struct Index {
    /// The position of the last write of each key.
    latest: BTreeMap<Slice, usize>,
    /// For each operation, the position that its key had before.
    displaced: Vec<Option<usize>>,
}

impl Writes {
    /// Returns the number of operations, which [`truncate`](Writes::truncate) accepts.
    pub(crate) const fn len(&self) -> usize {
        self.operations.len()
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    pub(crate) fn has_puts(&self) -> bool {
        self.operations.iter().any(|operation| matches!(operation.effect, Effect::PutInline { .. } | Effect::Put(_)))
    }

    /// Returns an upper bound for the size of the writes in the journal.
    pub(crate) fn journal_bytes(&self) -> u64 {
        let apart = |operation: &Operation| match &operation.effect {
            Effect::Put(value) => operation_bytes(&[], Some(value)),
            _ => operation_bytes(&[], None),
        };
        self.bytes.len() as u64 + self.operations.iter().map(apart).sum::<u64>()
    }

    /// Sets or deletes a key of the application.
    #[inline]
    pub(crate) fn push(&mut self, key: &[u8], value: Option<&[u8]>) {
        if self.operations.is_empty() {
            self.operations.reserve(FIRST_WRITES);
            self.bytes.reserve(FIRST_BYTES);
        }

        let start = self.bytes.len();
        keys::put_data_key(&mut self.bytes, key);
        let key = start..self.bytes.len();

        let effect = match value {
            None => Effect::Delete,
            Some(value) if value.len() > INLINE_BYTES_MAX => Effect::Put(Slice::new(value)),
            Some(value) => {
                self.bytes.extend_from_slice(value);
                Effect::PutInline { end: self.bytes.len() }
            }
        };
        self.append(Operation { key, effect });
    }

    /// Withdraws the writes in `span`.
    pub(crate) fn withdraw(&mut self, span: &Span) {
        let positions: Vec<usize> = self.positions(span.clone()).collect();

        for position in positions {
            let start = self.bytes.len();
            self.bytes.extend_from_within(self.operations[position].key.clone());
            self.append(Operation { key: start..self.bytes.len(), effect: Effect::Withdraw });
        }
    }

    /// Undoes all operations but the first `length`.
    pub(crate) fn truncate(&mut self, length: usize) {
        for Operation { key, .. } in self.operations.drain(length..).rev() {
            if let Some(index) = self.index.get_mut() {
                index.undo(&self.bytes[key.clone()]);
            }
            self.bytes.truncate(key.start);
        }
    }

    #[inline]
    pub(crate) fn get(&self, key: &Slice) -> Option<Write<'_>> {
        Some(self.write(*self.index()?.latest.get(key)?))
    }

    /// Returns the last write of each key in `span`.
    pub(crate) fn scan(&self, span: Span, direction: Direction) -> impl Iterator<Item = Write<'_>> {
        keys::directed(self.positions(span), direction).map(|position| self.write(position))
    }

    /// Returns the writes to commit. A later write of a key overrides an earlier write.
    pub(crate) fn to_vec(&self) -> Vec<Write<'_>> {
        match self.index.get() {
            Some(index) => index.latest.values().map(|position| self.write(*position)).collect(),
            None => (0..self.len()).map(|position| self.write(position)).collect(),
        }
    }

    #[inline]
    fn append(&mut self, operation: Operation) {
        if let Some(index) = self.index.get_mut() {
            index.add(&self.bytes, &operation);
        }
        self.operations.push(operation);
    }

    fn positions(&self, span: Span) -> impl DoubleEndedIterator<Item = usize> {
        let latest = self.index().map(|index| index.latest.range(span)).unwrap_or_default();
        latest.map(|(_, position)| *position)
    }

    #[inline]
    fn index(&self) -> Option<&Index> {
        let build = || {
            let mut index = Index { latest: BTreeMap::new(), displaced: Vec::with_capacity(FIRST_WRITES) };
            self.operations.iter().for_each(|operation| index.add(&self.bytes, operation));
            index
        };

        (!self.operations.is_empty()).then(|| self.index.get_or_init(build))
    }

    #[inline]
    fn write(&self, position: usize) -> Write<'_> {
        let Operation { key, effect } = &self.operations[position];

        let value = match effect {
            Effect::PutInline { end } => Value::Inline(&self.bytes[key.end..*end]),
            Effect::Put(value) => Value::Object(value),
            Effect::Delete => Value::Nothing,
            Effect::Withdraw => unreachable!("the index has no withdrawn key"),
        };
        (&self.bytes[key.clone()], value)
    }
}

impl Index {
    #[inline]
    fn add(&mut self, bytes: &[u8], operation: &Operation) {
        let key = Slice::new(&bytes[operation.key.clone()]);

        let displaced = match operation.effect {
            Effect::Withdraw => self.latest.remove(&key),
            _ => self.latest.insert(key, self.displaced.len()),
        };
        self.displaced.push(displaced);
    }

    fn undo(&mut self, key: &[u8]) {
        match self.displaced.pop().expect("the index has each operation") {
            Some(position) => self.latest.insert(Slice::new(key), position),
            None => self.latest.remove(&Slice::new(key)),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::buffer::as_bytes;
    use raftyard_testkit::Rng;

    type Model = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

    fn owned((key, value): Write<'_>) -> (Vec<u8>, Option<Vec<u8>>) {
        (keys::without_tag(key).to_vec(), as_bytes(value).map(<[u8]>::to_vec))
    }

    #[test]
    fn the_writes_match_a_model_whenever_the_first_read_comes() {
        let mut rng = Rng::new(1);

        for _ in 0..2000 {
            let mut writes = Writes::default();
            let mut model = Model::new();
            let mut mark = (0, Model::new());

            for step in 0..rng.below(40) as u8 {
                let key = vec![rng.below(8) as u8];
                let end = vec![key[0] + 3];
                let span = keys::data_key(&key)..keys::data_key(&end);

                match rng.below(24) {
                    0 => assert_eq!(writes.get(&span.start).map(|write| owned(write).1).as_ref(), model.get(&key)),
                    1 => {
                        let expected = model.range(key..end).rev().map(|(key, value)| (key.clone(), value.clone()));
                        assert!(writes.scan(span, Direction::Backward).map(owned).eq(expected));
                    }
                    2 => {
                        writes.withdraw(&span);
                        model.extract_if(key..end, |_, _| true).for_each(drop);
                    }
                    3..6 => mark = (writes.len(), model.clone()),
                    6..8 => {
                        writes.truncate(mark.0);
                        model = mark.1.clone();
                    }
                    _ => {
                        let length = rng.pick(&[None, Some(0), Some(INLINE_BYTES_MAX), Some(INLINE_BYTES_MAX + 1)]);
                        let value = length.unwrap().map(|length| vec![step; length]);
                        writes.push(&key, value.as_deref());
                        model.insert(key, value);
                    }
                }
            }

            let mut committed = Model::new();
            committed.extend(writes.to_vec().into_iter().map(owned));
            assert_eq!(committed, model);
        }
    }
}
