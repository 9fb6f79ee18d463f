//! One partition of a key-value store. Its commands are `KEY=VALUE`, its queries are keys.

#[path = "store.rs"]
mod store;

use raftyard::{
    Base, Bytes, Command, Commands, Engine, EngineSink, LogIndex, LogPosition, Responses, SnapshotSource, Term,
};
use redb::{OwnedRange, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction};
use std::io;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::path::Path;
use std::sync::Arc;
pub(crate) use store::Store;
use store::Synced;

/// A partition, and a key in it.
type Key = (u64, &'static [u8]);
/// The index of the command that wrote a value, how often its key was written, and the value.
type Value = (u64, u64, &'static [u8]);

/// The pairs of all partitions.
const PAIRS: TableDefinition<Key, Value> = TableDefinition::new("pairs");
/// Index and term of the last command that each partition has applied.
const APPLIED: TableDefinition<u64, (u64, u64)> = TableDefinition::new("applied");

pub(crate) fn open_store(path: &Path) -> Result<Arc<Store>, redb::Error> {
    Store::open(path, |write| {
        write.open_table(PAIRS)?;
        write.open_table(APPLIED)?;
        Ok(())
    })
}

/// The pairs of a partition as they are now, however long it takes to read them.
pub(crate) fn pairs_of(store: &Store, id: u64) -> Result<OwnedRange<Key, Value>, redb::Error> {
    Ok(store.database.begin_read()?.open_table(PAIRS)?.range_owned(keys_of(id))?)
}

fn keys_of(id: u64) -> (Bound<Key>, Bound<Key>) {
    (Included((id, &[])), id.checked_add(1).map_or(Unbounded, |next| Excluded((next, &[]))))
}

pub(crate) struct Partition {
    id: u64,
    store: Arc<Store>,
    applied: LogPosition,
    synced: Synced,
}

impl Partition {
    pub(crate) fn open(store: &Arc<Store>, id: u64) -> Result<Partition, redb::Error> {
        let applied = store.database.begin_read()?.open_table(APPLIED)?.get(id)?.map(|found| found.value());
        if applied.is_some() && store.was_written() {
            // After a restart of the group, or a snapshot: the log is given up as far as this, so it must be on the disk.
            store.sync()?;
        }
        let (index, term) = applied.unwrap_or_default();
        let applied = LogPosition { index: LogIndex(index), term: Term(term) };
        Ok(Partition { id, store: Arc::clone(store), applied, synced: Synced::new(applied) })
    }

    pub(crate) fn set<'a>(&mut self, commands: impl Iterator<Item = Command<'a>>) -> Result<(), redb::Error> {
        let (id, store) = (self.id, Arc::clone(&self.store));
        store.write(|write| {
            let mut pairs = write.open_table(PAIRS)?;
            for command in commands {
                let mut parts = command.data.splitn(2, |byte| *byte == b'=');
                let (key, value) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
                let version = pairs.get((id, key))?.map_or(0, |before| before.value().1) + 1;
                pairs.insert((id, key), (command.index.0, version, value))?;
                self.applied = LogPosition { index: command.index, term: command.term };
            }
            // In the same transaction: a command is in the database if and only if this says so.
            write.open_table(APPLIED)?.insert(id, (self.applied.index.0, self.applied.term.0))?;
            Ok(())
        })
    }

    fn clear(write: &WriteTransaction, id: u64) -> Result<(), redb::Error> {
        write.open_table(PAIRS)?.retain_in(keys_of(id), |_, _| false)?;
        write.open_table(APPLIED)?.remove(id)?;
        Ok(())
    }
}

impl Engine for Partition {
    fn durable(&self) -> io::Result<Option<Base>> {
        Ok(Some(self.synced.base(&self.store)))
    }

    fn is_empty(&self) -> io::Result<bool> {
        Ok(pairs_of(&self.store, self.id).map_err(io::Error::other)?.next().is_none())
    }

    /// An error stops this partition on this node, and another replica goes on.
    fn apply(&mut self, commands: Commands<'_>, _: &mut Responses) -> io::Result<()> {
        self.set(commands).map_err(io::Error::other)?;
        self.synced.note(&self.store, self.applied);
        Ok(())
    }

    fn read(&mut self, key: &Bytes) -> io::Result<Bytes> {
        let found = || -> Result<Option<Bytes>, redb::Error> {
            let value = self.store.database.begin_read()?.open_table(PAIRS)?.get_owned((self.id, &key[..]))?;
            Ok(value.map(|value| Bytes::copy_from_slice(value.value().2)))
        };
        Ok(found().map_err(io::Error::other)?.unwrap_or_default())
    }

    fn destroy(self: Box<Self>) -> io::Result<()> {
        // Nobody deletes it again once the removal is in the log, so it must stay deleted.
        let deleted = self.store.write(|write| Partition::clear(write, self.id));
        deleted.and_then(|()| self.store.sync()).map_err(io::Error::other)
    }

    fn snapshot(&mut self) -> io::Result<Option<Box<dyn SnapshotSource + Send>>> {
        Ok(Some(Box::new(Pairs(pairs_of(&self.store, self.id).map_err(io::Error::other)?))))
    }

    fn restore(&mut self) -> io::Result<Option<Box<dyn EngineSink>>> {
        Ok(Some(Box::new(Received { id: self.id, store: Arc::clone(&self.store), bytes: Vec::new() })))
    }
}

/// A snapshot. Of each pair it has index, version, the lengths of key and value, and then these two.
struct Pairs(OwnedRange<Key, Value>);

impl SnapshotSource for Pairs {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        let mut piece = Vec::new();
        while piece.len() < bytes_max
            && let Some(pair) = self.0.next()
        {
            let (key, value) = pair.map_err(io::Error::other)?;
            let ((_, key), (index, version, value)) = (key.value(), value.value());
            piece.extend([index, version, key.len() as u64, value.len() as u64].map(u64::to_le_bytes).as_flattened());
            piece.extend(key.iter().chain(value));
        }
        Ok((!piece.is_empty()).then(|| piece.into()))
    }
}

struct Received {
    id: u64,
    store: Arc<Store>,
    bytes: Vec<u8>,
}

impl EngineSink for Received {
    fn write(&mut self, piece: &[u8]) -> io::Result<()> {
        self.bytes.extend(piece);
        Ok(())
    }

    fn finish(self: Box<Self>, base: &Base) -> io::Result<Box<dyn Engine>> {
        let Received { id, store, bytes } = *self;
        let replace = |write: &WriteTransaction| {
            Partition::clear(write, id)?;
            let (mut pairs, mut rest) = (write.open_table(PAIRS)?, &bytes[..]);
            while !rest.is_empty() {
                let mut take = |len| rest.split_off(..len as usize).ok_or(io::Error::from(io::ErrorKind::InvalidData));
                let (numbers, _) = take(32)?.as_chunks();
                let [index, version, key, value] = [0, 1, 2, 3].map(|at| u64::from_le_bytes(numbers[at]));
                pairs.insert((id, take(key)?), (index, version, take(value)?))?;
            }
            write.open_table(APPLIED)?.insert(id, (base.position.index.0, base.position.term.0))?;
            Ok(())
        };
        store.write(replace).map_err(io::Error::other)?;
        // This syncs, as it must: from here on the log begins after the snapshot.
        Ok(Box::new(Partition::open(&store, id).map_err(io::Error::other)?))
    }
}
