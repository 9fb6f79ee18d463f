//! A store that keeps its data in memory.

use crate::codec::{decode, encode};
use crate::lock::lock;
use crate::range::{Direction, KeyRange};
use crate::store::error::StoreErrorKind;
use crate::store::{PairVisitor, PartitionSink, PartitionStore, RecordChange, Request, Size, WriteBatch};
use bytes::Bytes;
use raftyard_node::machine::{Checksum, SnapshotSource};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

type Pairs = BTreeMap<Bytes, Bytes>;

/// An in-memory store. A command **appends** its bytes to its key's value, so a test can see if it was applied twice. An empty
/// command deletes the key. The response to a command or a query is the key's value. Clones share their data.
///
/// A partition that [is full](Request::is_full) accepts only deletions.
#[derive(Clone, Debug, Default)]
pub struct MemoryStore(Arc<Mutex<Contents>>);

#[derive(Clone, Debug, Default)]
struct Contents {
    pairs: Pairs,
    records: Pairs,
}

impl MemoryStore {
    /// Returns all keys and values.
    #[must_use]
    pub fn pairs(&self) -> BTreeMap<Bytes, Bytes> {
        lock(&self.0).pairs.clone()
    }

    /// Returns an independent store with the same data and records.
    #[must_use]
    pub fn copy(&self) -> MemoryStore {
        MemoryStore(Arc::new(Mutex::new(lock(&self.0).clone())))
    }

    /// Starts a batch like [`begin`](PartitionStore::begin), for a wrapper that cannot lend the store to its batches.
    #[must_use]
    pub fn into_batch(self) -> Box<dyn WriteBatch> {
        Box::new(Batch { store: self, changes: BTreeMap::new() })
    }

    fn pairs_in(&self, range: &KeyRange) -> Vec<(Bytes, Bytes)> {
        lock(&self.0).pairs.range::<[u8], _>(range.bounds()).map(|(key, value)| (key.clone(), value.clone())).collect()
    }
}

impl PartitionStore for MemoryStore {
    fn records(&self) -> io::Result<Vec<(Bytes, Bytes)>> {
        Ok(lock(&self.0).records.clone().into_iter().collect())
    }

    fn begin(&self) -> io::Result<Box<dyn WriteBatch + '_>> {
        Ok(self.clone().into_batch())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn read(&self, query: Request<'_>) -> io::Result<Bytes> {
        Ok(lock(&self.0).pairs.get(query.key).cloned().unwrap_or_default())
    }

    fn snapshot(&self, range: &KeyRange) -> io::Result<Box<dyn SnapshotSource + Send>> {
        Ok(Box::new(Source(encode(&self.pairs_in(range)))))
    }

    fn restore(&self, _: &KeyRange) -> io::Result<Box<dyn PartitionSink>> {
        Ok(Box::new(Sink { store: self.clone(), bytes: Vec::new() }))
    }

    fn checksum(&self, range: &KeyRange) -> io::Result<Option<Checksum>> {
        Ok(Some(crate::store::checksum_of(self.snapshot(range)?)))
    }

    fn scan_pairs(&self, range: &KeyRange, direction: Direction, visit: &mut PairVisitor<'_>) -> io::Result<()> {
        let contents = lock(&self.0);
        let mut pairs = contents.pairs.range::<[u8], _>(range.bounds());

        match direction {
            Direction::Forward => pairs.all(|(key, value)| visit(key, value)),
            Direction::Backward => pairs.rev().all(|(key, value)| visit(key, value)),
        };
        Ok(())
    }

    fn measure(&self, range: &KeyRange) -> io::Result<Size> {
        let pairs = self.pairs_in(range);
        let bytes = pairs.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum();
        Ok(Size { bytes, middle: (pairs.len() > 1).then(|| pairs[pairs.len() / 2].0.clone()) })
    }
}

struct Batch {
    store: MemoryStore,
    /// An empty value is a deletion.
    changes: Pairs,
}

impl WriteBatch for Batch {
    fn apply(&mut self, command: Request<'_>) -> io::Result<Bytes> {
        if command.is_full && !command.data.is_empty() {
            return Err(StoreErrorKind::PartitionFull.error("the partition is full"));
        }

        let old = self.changes.get(command.key).cloned().map_or_else(|| self.store.read(command), Ok)?;
        let new: Bytes = if command.data.is_empty() { Bytes::new() } else { [&old[..], command.data].concat().into() };
        self.changes.insert(command.key.clone(), new.clone());
        Ok(new)
    }

    fn clear(&mut self, range: &KeyRange) -> io::Result<()> {
        self.changes.extend(self.store.pairs_in(range).into_iter().map(|(key, _)| (key, Bytes::new())));
        Ok(())
    }

    fn commit(self: Box<Self>, records: &[RecordChange]) -> io::Result<()> {
        let set = |pairs: &mut Pairs, key: Bytes, value: Option<Bytes>| match value {
            Some(value) => pairs.insert(key, value),
            None => pairs.remove(&key),
        };
        let mut contents = lock(&self.store.0);
        for (key, value) in self.changes {
            set(&mut contents.pairs, key, Some(value).filter(|value| !value.is_empty()));
        }
        for record in records {
            set(&mut contents.records, record.key.clone(), record.value.clone());
        }
        Ok(())
    }
}

struct Source(Bytes);

impl SnapshotSource for Source {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        Ok((!self.0.is_empty()).then(|| self.0.split_to(bytes_max.min(self.0.len()))))
    }
}

struct Sink {
    store: MemoryStore,
    bytes: Vec<u8>,
}

impl PartitionSink for Sink {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.bytes.extend_from_slice(chunk);
        Ok(())
    }

    fn finish(self: Box<Self>, replaced: &KeyRange, records: &[RecordChange]) -> io::Result<()> {
        let mut batch = Box::new(Batch { store: self.store, changes: BTreeMap::new() });
        batch.clear(replaced)?;
        batch.changes.extend(decode::<Vec<(Bytes, Bytes)>>(&self.bytes)?);
        batch.commit(records)
    }
}
