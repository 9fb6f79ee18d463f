//! A partition store with one simulated file per owner, and one optional flaw. Its commands are decimal numbers.
//!
//! A write that must be atomic across the files first fsyncs all files. It then fsyncs the new contents to a redo log,
//! and writes the files without an fsync. Opening the store repeats that write in the files that have lost it.

use super::flawed::{Pairs, decode, encode};
use raftyard_cluster::*;
use raftyard_node::machine::{Checksum, SnapshotSource};
use raftyard_node::{Bytes, GroupId};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileFlaw {
    HasNoRedoLog,
    /// The redo log may be durable before the earlier writes are.
    OvertakesOtherFiles,
    /// A partition's data and its records are separate writes.
    TearsParts,
    /// The keys stay in their old files when the ranges change.
    MovesNoKeys,
}

/// A partition, or `None` for the node.
type Owner = Option<GroupId>;
type Files = BTreeMap<Owner, Arc<File>>;

#[derive(Clone, Default)]
struct File {
    range: Option<KeyRange>,
    pairs: Pairs,
    records: BTreeMap<Bytes, Bytes>,
    /// The number of the last write that has passed through the redo log.
    redone: u64,
}

#[derive(Default)]
struct Disk {
    /// The last fsynced contents of each file, followed by its contents after each later write.
    files: BTreeMap<Owner, Vec<Arc<File>>>,
    redo_log: Files,
    redo_count: u64,
    crashes: usize,
}

#[derive(Clone, Default)]
pub(super) struct FileStore {
    disk: Arc<Mutex<Disk>>,
    flaw: Option<FileFlaw>,
}

impl FileStore {
    pub(super) fn new(flaw: Option<FileFlaw>) -> FileStore {
        FileStore { flaw, ..FileStore::default() }
    }

    /// Undoes a different number of unsynced writes in each file, and recovers the store.
    pub(super) fn lose_power(&self) {
        let Disk { files, redo_log, crashes, .. } = &mut *self.disk();
        *crashes += 1;

        for (turn, (owner, versions)) in (*crashes..).zip(files) {
            let lost = [0, 1, usize::MAX][turn % 3];
            let kept = &versions[(versions.len() - 1).saturating_sub(lost)];
            let redone = redo_log.get(owner).filter(|logged| logged.redone > kept.redone);

            *versions = vec![Arc::clone(redone.unwrap_or(kept))];
        }
    }

    fn disk(&self) -> MutexGuard<'_, Disk> {
        self.disk.lock().unwrap()
    }

    fn value(&self, request: Request<'_>) -> u64 {
        self.disk().file(Some(request.partition)).pairs.get(request.key).copied().unwrap_or(0)
    }

    fn pairs(&self, range: &KeyRange) -> Pairs {
        let files = self.disk().current();
        let pairs = files.values().flat_map(|file| file.pairs.range::<[u8], _>(range.bounds()));
        pairs.map(|(key, value)| (key.clone(), *value)).collect()
    }
}

impl Disk {
    fn file(&self, owner: Owner) -> Arc<File> {
        self.files.get(&owner).and_then(|versions| versions.last()).cloned().unwrap_or_default()
    }

    fn current(&self) -> Files {
        self.files.keys().map(|owner| (*owner, self.file(*owner))).collect()
    }

    fn write(&mut self, files: Files) {
        for (owner, file) in files {
            self.files.entry(owner).or_insert_with(|| vec![Arc::default()]).push(file);
        }
    }

    fn sync(&mut self) {
        self.files.values_mut().for_each(|versions| drop(versions.drain(..versions.len() - 1)));
    }
}

impl PartitionStore for FileStore {
    fn commits_partitions_separately(&self) -> bool {
        true
    }

    fn accepts_concurrent_batches(&self) -> bool {
        true
    }

    fn records(&self) -> io::Result<Vec<(Bytes, Bytes)>> {
        Ok(self.disk().current().values().flat_map(|file| file.records.clone()).collect())
    }

    fn begin(&self) -> io::Result<Box<dyn WriteBatch + '_>> {
        Ok(Box::new(Batch { store: self, changes: Pairs::new() }))
    }

    fn sync(&self) -> io::Result<()> {
        self.disk().sync();
        Ok(())
    }

    fn read(&self, query: Request<'_>) -> io::Result<Bytes> {
        Ok(self.value(query).to_string().into())
    }

    fn snapshot(&self, range: &KeyRange) -> io::Result<Box<dyn SnapshotSource + Send>> {
        Ok(Box::new(Source(Some(encode(self.pairs(range).into_iter())))))
    }

    fn restore(&self, _: &KeyRange) -> io::Result<Box<dyn PartitionSink>> {
        Ok(Box::new(Sink { store: self.clone(), bytes: Vec::new() }))
    }

    fn measure(&self, range: &KeyRange) -> io::Result<Size> {
        let pairs = self.pairs(range);
        Ok(Size { bytes: 16 * pairs.len() as u64, middle: pairs.keys().nth(pairs.len() / 2).cloned() })
    }

    fn checksum(&self, range: &KeyRange) -> io::Result<Option<Checksum>> {
        Ok(Some(checksum_of(self.snapshot(range)?)))
    }

    fn scan_pairs(&self, range: &KeyRange, direction: Direction, visit: &mut PairVisitor<'_>) -> io::Result<()> {
        let mut pairs = Vec::from_iter(self.pairs(range));
        if direction == Direction::Backward {
            pairs.reverse();
        }

        pairs.into_iter().all(|(key, value)| visit(&key, value.to_string().as_bytes()));
        Ok(())
    }
}

struct Batch<'a> {
    store: &'a FileStore,
    /// The value zero deletes its key.
    changes: Pairs,
}

impl Batch<'_> {
    /// Returns the new contents of the files that the batch changes.
    fn changed_files(&self, disk: &Disk, records: &[RecordChange]) -> Files {
        let old = disk.current();
        let mut files = old.clone();
        let mut pairs = Pairs::new();

        for record in records {
            let file = Arc::make_mut(files.entry(record.partition()).or_default());
            match &record.value {
                Some(value) => file.records.insert(record.key.clone(), value.clone()),
                None => file.records.remove(&record.key),
            };

            if let Some(range) = record.range() {
                if self.store.flaw != Some(FileFlaw::MovesNoKeys) {
                    pairs.extend(file.pairs.extract_if(.., |key, _| !range.contains(key)));
                }
                file.range = Some(range);
            }
        }

        pairs.extend(self.changes.clone());
        for (key, value) in pairs {
            let owner = files.values_mut().find(|file| file.range.as_ref().is_some_and(|range| range.contains(&key)));
            match (owner.map(Arc::make_mut), value) {
                (Some(file), 0) => _ = file.pairs.remove(&key),
                (Some(file), _) => _ = file.pairs.insert(key, value),
                (None, _) => assert_eq!(value, 0, "no partition has the key {key:?}"),
            }
        }

        files.retain(|owner, file| old.get(owner).is_none_or(|old| !Arc::ptr_eq(old, file)));
        files
    }
}

impl WriteBatch for Batch<'_> {
    fn apply(&mut self, command: Request<'_>) -> io::Result<Bytes> {
        let Ok(number) = String::from_utf8_lossy(command.data).parse::<u32>() else { return Ok("invalid".into()) };

        let old = self.changes.get(command.key).copied().unwrap_or_else(|| self.store.value(command));
        let new = if number.is_multiple_of(4) { 0 } else { old + u64::from(number) };
        self.changes.insert(command.key.clone(), new);
        Ok(new.to_string().into())
    }

    fn clear(&mut self, range: &KeyRange) -> io::Result<()> {
        self.changes.extend(self.store.pairs(range).into_keys().map(|key| (key, 0)));
        Ok(())
    }

    fn commit(self: Box<Self>, records: &[RecordChange]) -> io::Result<()> {
        let mut disk = self.store.disk();
        if self.store.flaw != Some(FileFlaw::OvertakesOtherFiles) {
            disk.sync();
        }

        let mut files = self.changed_files(&disk, records);
        disk.redo_count += 1;
        files.values_mut().for_each(|file| Arc::make_mut(file).redone = disk.redo_count);

        if self.store.flaw != Some(FileFlaw::HasNoRedoLog) {
            disk.redo_log.extend(files.clone());
        }
        disk.write(files);
        Ok(())
    }

    fn commit_separately(self: Box<Self>, records: &[RecordChange]) -> io::Result<()> {
        let mut disk = self.store.disk();
        if self.store.flaw == Some(FileFlaw::TearsParts) {
            let files = self.changed_files(&disk, &[]);
            disk.write(files);
        }

        let files = self.changed_files(&disk, records);
        for (owner, file) in &files {
            assert_eq!(file.range, disk.file(*owner).range, "a separate commit changes a range");
        }
        disk.write(files);
        Ok(())
    }
}

/// Produces a single chunk.
struct Source(Option<Bytes>);

impl SnapshotSource for Source {
    fn next(&mut self, _: usize) -> io::Result<Option<Bytes>> {
        Ok(self.0.take())
    }
}

struct Sink {
    store: FileStore,
    bytes: Vec<u8>,
}

impl PartitionSink for Sink {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.bytes.extend_from_slice(chunk);
        Ok(())
    }

    fn finish(self: Box<Self>, replaced: &KeyRange, records: &[RecordChange]) -> io::Result<()> {
        let mut batch = Box::new(Batch { store: &self.store, changes: Pairs::new() });
        batch.clear(replaced)?;
        batch.changes.extend(decode(&self.bytes));
        batch.commit(records)
    }
}
