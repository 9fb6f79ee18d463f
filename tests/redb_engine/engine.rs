//! An [`Engine`] for the crash tests and the benchmarks: one partition of a key-value store, whose partitions share a redb
//! database. A command has the form `KEY=VALUE`, and a query is a key.
//!
//! This is not a model for a program, which should implement `Store` or `PartitionStore` to share a database.

mod store;
#[cfg(test)]
mod tests;

use raftyard::entries::{LogIndex, LogPosition, Term};
use raftyard::machine::{Base, Command, Engine, EngineSink, SnapshotSource};
use raftyard::{Bytes, Commands, Responses};
use redb::{OwnedRange, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::path::Path;
use std::sync::Arc;
pub use store::Store;
use store::Synced;

/// The partition's id and the key.
type Key = (u64, &'static [u8]);
/// The index of the command that wrote the value, the number of writes to the key, and the value.
type Value = (u64, u64, &'static [u8]);

/// The key-value pairs of all partitions.
const PAIRS: TableDefinition<Key, Value> = TableDefinition::new("pairs");
/// Index and term of the last command that each partition has applied.
const APPLIED: TableDefinition<u64, (u64, u64)> = TableDefinition::new("applied");

/// Opens or creates the database that all partitions on a node share.
pub fn open_store(path: &Path) -> Result<Arc<Store>, redb::Error> {
    Store::open(path, |write| {
        write.open_table(PAIRS)?;
        write.open_table(APPLIED)?;
        Ok(())
    })
}

/// Iterates over the pairs of a partition. The iterator holds a read transaction, so it does not see later writes.
pub fn pairs_of(store: &Store, id: u64) -> Result<OwnedRange<Key, Value>, redb::Error> {
    Ok(store.database.begin_read()?.open_table(PAIRS)?.range_owned(keys_of(id))?)
}

fn keys_of(id: u64) -> (Bound<Key>, Bound<Key>) {
    (Included((id, &[])), id.checked_add(1).map_or(Unbounded, |next| Excluded((next, &[]))))
}

/// The engine of one Raft group.
pub struct Partition {
    id: u64,
    store: Arc<Store>,
    applied: LogPosition,
    synced: Synced,
}

impl Partition {
    /// Opens partition `id`, which is empty if it has never been written.
    pub fn open(store: &Arc<Store>, id: u64) -> Result<Partition, redb::Error> {
        let applied = store.database.begin_read()?.open_table(APPLIED)?.get(id)?.map(|found| found.value());
        if applied.is_some() && store.was_written() {
            // The group was restarted or has installed a snapshot, so the database may hold writes that are not fsynced
            // yet. `durable()` is about to report this position, and Raftyard may then compact the log up to it.
            store.sync()?;
        }
        let (index, term) = applied.unwrap_or_default();
        let applied = LogPosition { index: LogIndex(index), term: Term(term) };
        Ok(Partition { id, store: Arc::clone(store), applied, synced: Synced::new(applied) })
    }

    /// Applies the commands in one transaction, without fsync.
    pub fn set<'a>(&mut self, commands: impl Iterator<Item = Command<'a>>) -> Result<(), redb::Error> {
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
            // Store the position in the same transaction as the data, so that the two always match after a crash.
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

    /// An error stops this partition's replica on this node. The other replicas keep serving.
    fn apply(&mut self, commands: Commands<'_>, _: &mut Responses) -> io::Result<()> {
        self.set(commands).map_err(io::Error::other)?;
        self.synced.record_write(&self.store, self.applied);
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
        // Raftyard does not call `destroy` again after it has logged the removal, so the deletion must be fsynced.
        let deleted = self.store.write(|write| Partition::clear(write, self.id));
        deleted.and_then(|()| self.store.sync()).map_err(io::Error::other)
    }

    fn snapshot(&mut self) -> io::Result<Option<Box<dyn SnapshotSource + Send>>> {
        Ok(Some(Box::new(SnapshotReader(pairs_of(&self.store, self.id).map_err(io::Error::other)?))))
    }

    fn restore(&mut self) -> io::Result<Option<Box<dyn EngineSink>>> {
        let file = tempfile::tempfile_in(&self.store.directory)?;
        Ok(Some(Box::new(SnapshotWriter { id: self.id, store: Arc::clone(&self.store), file })))
    }
}

/// Streams a snapshot of a partition. Each pair is encoded as four little-endian `u64` values (index, version, key
/// length and value length), followed by the key and the value.
struct SnapshotReader(OwnedRange<Key, Value>);

impl SnapshotSource for SnapshotReader {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        let mut chunk = Vec::new();
        while chunk.len() < bytes_max
            && let Some(pair) = self.0.next()
        {
            let (key, value) = pair.map_err(io::Error::other)?;
            let ((_, key), (index, version, value)) = (key.value(), value.value());
            chunk.extend([index, version, key.len() as u64, value.len() as u64].map(u64::to_le_bytes).as_flattened());
            chunk.extend(key.iter().chain(value));
        }
        Ok((!chunk.is_empty()).then(|| chunk.into()))
    }
}

/// Streams an incoming snapshot to an unnamed temporary file. The partition stays unchanged until `finish`, and the
/// operating system deletes the file if the transfer is abandoned or the process crashes.
struct SnapshotWriter {
    id: u64,
    store: Arc<Store>,
    file: File,
}

impl EngineSink for SnapshotWriter {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.file.write_all(chunk)
    }

    fn finish(self: Box<Self>, base: &Base) -> io::Result<Box<dyn Engine>> {
        let SnapshotWriter { id, store, mut file } = *self;
        file.rewind()?;
        let mut snapshot = BufReader::new(file);
        // One transaction replaces the data and the position, so a crash leaves either the old state or the new state.
        // redb allows one writer at a time, so the node's other partitions wait until this transaction commits.
        let replace = |write: &WriteTransaction| {
            Partition::clear(write, id)?;
            let mut pairs = write.open_table(PAIRS)?;
            while !snapshot.fill_buf()?.is_empty() {
                let mut header = [[0; 8]; 4];
                snapshot.read_exact(header.as_flattened_mut())?;
                let [index, version, key_len, value_len] = header.map(u64::from_le_bytes);
                let (key, value) = (read_bytes(&mut snapshot, key_len)?, read_bytes(&mut snapshot, value_len)?);
                pairs.insert((id, &key[..]), (index, version, &value[..]))?;
            }
            write.open_table(APPLIED)?.insert(id, (base.position.index.0, base.position.term.0))?;
            Ok(())
        };
        store.write(replace).map_err(io::Error::other)?;
        // `Partition::open` fsyncs the database. That is required here, because Raftyard now discards the log up to `base`.
        Ok(Box::new(Partition::open(&store, id).map_err(io::Error::other)?))
    }
}

/// Reads exactly `len` bytes. The buffer grows with the input, so a corrupt length cannot cause a huge allocation.
fn read_bytes(input: &mut impl Read, len: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if input.take(len).read_to_end(&mut bytes)? as u64 != len {
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the snapshot is truncated"));
    }
    Ok(bytes)
}
