//! The storage engine: one fjall keyspace with the pairs of all partitions on a node, and Raftyard's records.

use crate::write_back::write_back;
use fjall::{Database, Iter, Keyspace, KeyspaceCreateOptions, LsmError, PersistMode, Readable, Slice};
use raftyard_cluster::{
    KeyRange, PartitionSink, PartitionStore, RecordChange, Request, Size, Space, StoreErrorKind, WriteBatch,
};
use raftyard_node::Bytes;
use raftyard_node::machine::{Checksum, SnapshotSource};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, RwLock};

/// The first byte of a stored key separates the application's pairs from Raftyard's records.
const DATA: u8 = 0;
const RECORD: u8 = 1;
/// Maximum length of a key.
pub const KEY_BYTES_MAX: usize = 4096;
/// Maximum length of a value. A scan that ends with such a value can still be forwarded.
const VALUE_BYTES_MAX: usize = 2 << 20;
/// A scan returns about this many bytes per request.
const SCAN_BYTES_MAX: usize = 1 << 20;
/// An upper estimate of the bytes that fjall's journal adds to each change.
const JOURNAL_OVERHEAD_BYTES: usize = 40;

/// A command is one of these bytes, followed by a value.
pub mod command {
    /// Sets the key's value.
    pub const PUT: u8 = b'p';
    /// Appends to the key's value.
    pub const APPEND: u8 = b'a';
    /// Deletes the key.
    pub const DELETE: u8 = b'd';
}

/// A fjall database. Clones share it.
#[derive(Clone)]
pub struct Lsm {
    database: Database,
    keyspace: Keyspace,
    path: Arc<Path>,
    /// The approximate growth of the journal since the last sync.
    unsynced_bytes: Arc<AtomicU64>,
    /// Held for writing during a commit, and for reading while a snapshot is opened. A flush that ends during a commit would otherwise
    /// make the first part of the batch visible to a scan.
    committing: Arc<RwLock<()>>,
}

impl Lsm {
    /// Opens or creates the database.
    pub fn open(path: &Path) -> io::Result<Lsm> {
        let database = Database::builder(path).open().map_err(|error| {
            let cause = match error {
                fjall::Error::Locked => {
                    "another process uses it; stop that process, or choose another directory".to_owned()
                }
                // fjall cannot tell a batch that a power failure has torn from the corruption of synced data.
                fjall::Error::JournalRecovery(error) => format!("its journal is corrupt ({error}); replace this node"),
                fjall::Error::Io(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                    "its creation was interrupted; if this node has never run, delete the directory".to_owned()
                }
                fjall::Error::Io(error) => error.to_string(),
                error => error.to_string(),
            };
            io::Error::other(format!("cannot open the database in {}: {cause}", path.display()))
        })?;
        let keyspace = database.keyspace("ranges", KeyspaceCreateOptions::default).map_err(classify)?;
        Ok(Lsm { database, keyspace, path: path.into(), unsynced_bytes: Arc::default(), committing: Arc::default() })
    }

    /// The pairs from `start` to the end of `range`, as they are at this moment.
    fn pairs(&self, start: &[u8], range: &KeyRange) -> Pairs {
        let end = range.end.as_ref().map_or(vec![DATA + 1], |end| stored(DATA, end));
        let _no_commit = self.committing.read();
        Pairs(self.database.snapshot().range(&self.keyspace, stored(DATA, start)..end))
    }

    fn get(&self, key: &[u8]) -> io::Result<Option<Slice>> {
        self.keyspace.get(stored(DATA, key)).map_err(classify)
    }
}

// fjall holds one lock during each commit, so the store would gain nothing from accepting concurrent batches.
impl PartitionStore for Lsm {
    fn records(&self) -> io::Result<Vec<(Bytes, Bytes)>> {
        Pairs(self.keyspace.prefix([RECORD])).collect()
    }

    fn begin(&self) -> io::Result<Box<dyn WriteBatch + '_>> {
        Ok(Box::new(Batch { store: self, changes: BTreeMap::new() }))
    }

    fn sync(&self) -> io::Result<()> {
        // If this fails, the fsync only takes longer.
        let _ = write_back(&self.path, self.unsynced_bytes.swap(0, Ordering::Relaxed));
        self.database.persist(PersistMode::SyncData).map_err(classify)
    }

    /// A query is the maximum number of pairs to return, starting at its key, or is empty to return only that key's pair. A scan's
    /// last pair has the key at which it continues, unless it has reached the end of all keys.
    fn read(&self, query: Request<'_>) -> io::Result<Bytes> {
        if (1..size_of::<u32>()).contains(&query.data.len()) {
            return Err(StoreErrorKind::BadQuery.error("a query must be empty or have four bytes"));
        }

        let mut response = Vec::new();
        if query.key.len() > KEY_BYTES_MAX {
            return Ok(Bytes::new());
        }
        let Some(limit) = query.data.first_chunk().map(|limit| u32::from_le_bytes(*limit)) else {
            self.get(query.key)?.iter().for_each(|value| encode_pair(&mut response, query.key, value));
            return Ok(response.into());
        };
        let mut next = query.range.end.clone();
        for (count, pair) in (0..).zip(self.pairs(query.key, query.range)) {
            let (key, value) = pair?;
            if count == limit || response.len() >= SCAN_BYTES_MAX {
                next = Some(key);
                break;
            }
            encode_pair(&mut response, &key, &value);
        }
        encode_pair(&mut response, &next.unwrap_or_default(), b"");
        Ok(response.into())
    }

    fn snapshot(&self, range: &KeyRange) -> io::Result<Box<dyn SnapshotSource + Send>> {
        Ok(Box::new(self.pairs(&range.start, range)))
    }

    fn restore(&self, _: &KeyRange) -> io::Result<Box<dyn PartitionSink>> {
        Ok(Box::new(Sink { store: self.clone(), bytes: Vec::new() }))
    }

    fn space(&self) -> io::Result<Option<Space>> {
        let disk = rustix::fs::statvfs(&*self.path)?;
        // The blocks that are reserved for root count as neither used nor free, as in the percentage of `df`.
        let capacity = disk.f_blocks.saturating_sub(disk.f_bfree) + disk.f_bavail;
        Ok(Some(Space::new(capacity * disk.f_frsize, disk.f_bavail * disk.f_frsize)))
    }

    /// A snapshot is the sorted list of pairs, so it is the same on all replicas.
    fn checksum(&self, range: &KeyRange) -> io::Result<Option<Checksum>> {
        Ok(Some(raftyard_cluster::checksum_of(self.snapshot(range)?)))
    }

    /// Reads the whole range, because fjall has no estimate for the size of a range. The pairs are not copied.
    fn measure(&self, range: &KeyRange) -> io::Result<Size> {
        let sizes = || {
            let pairs = self.pairs(&range.start, range).0.map(|pair| pair.into_inner().map_err(classify));
            pairs.map(|pair| pair.map(|(key, value)| ((key.len() - 1 + value.len()) as u64, key)))
        };
        let bytes = sizes().map(|size| size.map(|(bytes, _)| bytes)).sum::<io::Result<u64>>()?;
        let mut before = 0;
        for size in sizes() {
            let (size, key) = size?;
            if before > 0 && before + size / 2 >= bytes / 2 {
                return Ok(Size { bytes, middle: Some(Bytes::copy_from_slice(&key[1..])) });
            }
            before += size;
        }
        Ok(Size { bytes, middle: None })
    }
}

struct Batch<'a> {
    store: &'a Lsm,
    /// A fjall batch cannot be read, so the changes wait here. `None` is a deletion.
    changes: BTreeMap<Bytes, Option<Slice>>,
}

impl WriteBatch for Batch<'_> {
    /// The response is empty, or describes why the command is invalid.
    fn apply(&mut self, Request { key, data, .. }: Request<'_>) -> io::Result<Bytes> {
        let value = match data.split_first() {
            _ if key.len() > KEY_BYTES_MAX => return Ok(format!("a key can have at most {KEY_BYTES_MAX} bytes").into()),
            Some((&command::PUT, value)) => Some(Slice::new(value)),
            Some((&command::APPEND, suffix)) => {
                let old = self.changes.get(key).cloned().map_or_else(|| self.store.get(key), Ok)?;
                Some([old.as_deref().unwrap_or_default(), suffix].concat().into())
            }
            Some((&command::DELETE, _)) => None,
            _ => return Ok("the command is unknown".into()),
        };
        if value.as_ref().is_some_and(|value| value.len() > VALUE_BYTES_MAX) {
            return Ok(format!("a value can have at most {VALUE_BYTES_MAX} bytes").into());
        }
        self.changes.insert(key.clone(), value);
        Ok(Bytes::new())
    }

    fn clear(&mut self, range: &KeyRange) -> io::Result<()> {
        for pair in self.store.pairs(&range.start, range) {
            self.changes.insert(pair?.0, None);
        }
        Ok(())
    }

    fn commit(self: Box<Self>, records: &[RecordChange]) -> io::Result<()> {
        let (mut batch, keyspace) = (self.store.database.batch(), &self.store.keyspace);
        let (mut bytes, mut stored_key) = (0, Vec::new());
        let mut add = |kind: u8, key: &[u8], value: Option<Slice>| {
            stored_key.clear();
            stored_key.push(kind);
            stored_key.extend_from_slice(key);
            bytes += JOURNAL_OVERHEAD_BYTES + stored_key.len() + value.as_deref().map_or(0, <[u8]>::len);
            match value {
                Some(value) => batch.insert(keyspace, &stored_key, value),
                None => batch.remove(keyspace, &stored_key),
            }
        };
        self.changes.into_iter().for_each(|(key, value)| add(DATA, &key, value));
        records.iter().for_each(|record| add(RECORD, &record.key, record.value.as_deref().map(Slice::new)));
        self.store.unsynced_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        let _committing = self.store.committing.write();
        batch.commit().map_err(classify)
    }
}

/// Stored pairs, without the first byte of their keys.
struct Pairs(Iter);

impl Iterator for Pairs {
    type Item = io::Result<(Bytes, Bytes)>;

    fn next(&mut self) -> Option<Self::Item> {
        let pair = self.0.next()?.into_inner().map_err(classify);
        Some(pair.map(|(key, value)| (Bytes::copy_from_slice(&key[1..]), Bytes::copy_from_slice(&value))))
    }
}

impl SnapshotSource for Pairs {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        let mut chunk = Vec::new();
        while chunk.len() < bytes_max
            && let Some((key, value)) = Iterator::next(self).transpose()?
        {
            encode_pair(&mut chunk, &key, &value);
        }
        Ok((!chunk.is_empty()).then(|| chunk.into()))
    }
}

/// Collects a snapshot in memory, because fjall needs the whole atomic batch there anyway.
struct Sink {
    store: Lsm,
    bytes: Vec<u8>,
}

impl PartitionSink for Sink {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.bytes.extend_from_slice(chunk);
        Ok(())
    }

    fn finish(self: Box<Self>, replaced: &KeyRange, records: &[RecordChange]) -> io::Result<()> {
        let mut batch = Box::new(Batch { store: &self.store, changes: BTreeMap::new() });
        batch.clear(replaced)?;
        batch
            .changes
            .extend(decode_pairs(self.bytes.into())?.into_iter().map(|(key, value)| (key, Some(Slice::new(&value)))));
        batch.commit(records)
    }
}

/// Reports the kind of a failure, so that the cluster replaces a corrupt replica at once.
fn classify(error: fjall::Error) -> io::Error {
    match error {
        fjall::Error::Io(error) | fjall::Error::Storage(LsmError::Io(error)) => match error.kind() {
            // A table is missing or truncated.
            io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof => StoreErrorKind::Corrupt.error(error),
            // The cluster recognises the operating system's error for a full disk.
            _ => error,
        },
        fjall::Error::Storage(
            LsmError::ChecksumMismatch { .. }
            | LsmError::Decompress(_)
            | LsmError::InvalidHeader(_)
            | LsmError::InvalidTag(_)
            | LsmError::InvalidTrailer
            | LsmError::Unrecoverable,
        ) => StoreErrorKind::Corrupt.error(error),
        error => io::Error::other(error),
    }
}

fn stored(kind: u8, key: &[u8]) -> Vec<u8> {
    [&[kind], key].concat()
}

/// Writes the key and the value, each after its length.
fn encode_pair(out: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    for part in [key, value] {
        out.extend((part.len() as u32).to_le_bytes());
        out.extend(part);
    }
}

/// Decodes a snapshot, or the response to a query.
pub fn decode_pairs(mut bytes: Bytes) -> io::Result<Vec<(Bytes, Bytes)>> {
    let part = |bytes: &mut Bytes| {
        let length = bytes
            .first_chunk()
            .map(|length| u32::from_le_bytes(*length) as usize + 4)
            .filter(|end| *end <= bytes.len());
        length.map(|end| bytes.split_to(end).slice(4..)).ok_or(io::ErrorKind::UnexpectedEof)
    };
    let mut pairs = Vec::new();
    while !bytes.is_empty() {
        pairs.push((part(&mut bytes)?, part(&mut bytes)?));
    }
    Ok(pairs)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::FileExt;

    #[test]
    fn an_append_cannot_make_a_value_too_large_to_read() {
        let directory = tempfile::tempdir().unwrap();
        let store = Lsm::open(directory.path()).unwrap();
        let (key, data, mut batch) = ("a".into(), vec![command::APPEND; 1_000_000].into(), store.begin().unwrap());
        let mut append = || batch.apply(Request::new(&key, &data, &KeyRange::default())).unwrap().is_empty();
        assert_eq!([append(), append(), append()], [true, true, false]);
    }

    #[test]
    fn a_corrupt_table_fails_scans_and_snapshots_instead_of_ending_them() {
        for damaged in 0..3 {
            let directory = tempfile::tempdir().unwrap();
            let store = Lsm::open(directory.path()).unwrap();
            for key in 0..3 {
                store.keyspace.insert(stored(DATA, &[key]), vec![key; 1000]).unwrap();
                store.keyspace.rotate_memtable_and_wait().unwrap();
            }

            let table = store.keyspace.path().join("tables").join(damaged.to_string());
            std::fs::File::options().write(true).open(table).unwrap().write_all_at(b"damage", 40).unwrap();

            let all = KeyRange::default();
            let errors = [
                store.read(Request::new(&Bytes::new(), &vec![0xff; 4].into(), &all)).err(),
                store.snapshot(&all).unwrap().next(usize::MAX).err(),
                store.measure(&all).err(),
            ];
            assert_eq!(errors.map(|error| StoreErrorKind::of(&error?)), [Some(StoreErrorKind::Corrupt); 3]);
        }
    }

    #[test]
    fn a_bad_query_and_a_full_disk_have_their_kinds() {
        let directory = tempfile::tempdir().unwrap();
        let store = Lsm::open(directory.path()).unwrap();

        let invalid = store.read(Request::new(&"a".into(), &"?".into(), &KeyRange::default())).unwrap_err();
        assert_eq!(StoreErrorKind::of(&invalid), Some(StoreErrorKind::BadQuery));

        let full = classify(fjall::Error::Io(io::ErrorKind::StorageFull.into()));
        assert_eq!(StoreErrorKind::of(&full), Some(StoreErrorKind::NoSpace));
    }

    #[test]
    fn the_error_for_a_torn_journal_names_a_remedy() {
        let directory = tempfile::tempdir().unwrap();
        let store = Lsm::open(directory.path()).unwrap();
        let record = RecordChange { key: "a".into(), value: Some(vec![7; 20_000].into()) };
        store.begin().unwrap().commit(&[record]).unwrap();
        drop(store);
        let journal = std::fs::File::options().write(true).open(directory.path().join("0.jnl")).unwrap();
        journal.write_all_at(&[0; 4096], 4096).unwrap();
        assert!(Lsm::open(directory.path()).err().unwrap().to_string().contains("replace this node"));
    }

    #[test]
    fn the_error_for_an_interrupted_creation_names_a_remedy() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("0.jnl"), "").unwrap();
        assert!(Lsm::open(directory.path()).err().unwrap().to_string().contains("delete the directory"));
    }
}
