//! A store in memory that continues from the files of the applications that wrote the `cluster` archives.

use raftyard::Bytes;
use raftyard::cluster::{KeyRange, PartitionSink, PartitionStore, RecordChange, Request, Size, WriteBatch};
use raftyard::machine::SnapshotSource;
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

type Pairs = BTreeMap<Bytes, Bytes>;

/// A command appends its first byte to its key's value, and returns the new value. A snapshot has a line `key=value`
/// for each pair.
#[derive(Clone, Default)]
pub(crate) struct OwnStore(Arc<Mutex<Contents>>);

#[derive(Clone, Default)]
struct Contents {
    data: Pairs,
    records: Pairs,
}

impl OwnStore {
    /// Reads a file with the data and then the records. Each of them, and each key and value, follows its length.
    pub(crate) fn from_plain_file(path: &Path) -> OwnStore {
        let pairs =
            |list: &Bytes| fields(list.clone()).chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect();
        let lists = fields(std::fs::read(path).unwrap().into());

        OwnStore(Arc::new(Mutex::new(Contents { data: pairs(&lists[0]), records: pairs(&lists[1]) })))
    }

    pub(crate) fn from_redb(path: &Path) -> OwnStore {
        let database = Database::open(path).unwrap();
        let pairs = |name| {
            let table = database.begin_read().unwrap().open_table(TableDefinition::<&[u8], &[u8]>::new(name)).unwrap();
            let rows = table.iter().unwrap().map(Result::unwrap);
            rows.map(|(key, value)| (key.value().to_vec().into(), value.value().to_vec().into())).collect()
        };

        OwnStore(Arc::new(Mutex::new(Contents { data: pairs("data"), records: pairs("records") })))
    }

    pub(crate) fn values(&self) -> Vec<Bytes> {
        self.contents().data.values().cloned().collect()
    }

    fn contents(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().unwrap()
    }

    fn batch(&self) -> Box<Batch> {
        Box::new(Batch { store: self.clone(), cleared: Vec::new(), written: Pairs::new() })
    }
}

fn fields(mut bytes: Bytes) -> Vec<Bytes> {
    let mut fields = Vec::new();

    while let Some(length) = bytes.first_chunk().map(|length| u32::from_le_bytes(*length) as usize) {
        fields.push(bytes.split_to(4 + length).slice(4..));
    }
    fields
}

impl PartitionStore for OwnStore {
    fn records(&self) -> io::Result<Vec<(Bytes, Bytes)>> {
        Ok(Vec::from_iter(self.contents().records.clone()))
    }

    fn begin(&self) -> io::Result<Box<dyn WriteBatch + '_>> {
        Ok(self.batch())
    }

    /// No test opens this store again.
    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn read(&self, query: Request<'_>) -> io::Result<Bytes> {
        Ok(self.contents().data.get(query.key).cloned().unwrap_or_default())
    }

    fn snapshot(&self, range: &KeyRange) -> io::Result<Box<dyn SnapshotSource + Send>> {
        let mut text = Vec::new();
        for (key, value) in self.contents().data.iter().filter(|(key, _)| range.contains(key)) {
            text.extend([key, &b"="[..], value, b"\n"].concat());
        }
        Ok(Box::new(Source(text.into())))
    }

    fn restore(&self, _: &KeyRange) -> io::Result<Box<dyn PartitionSink>> {
        Ok(Box::new(Sink { batch: self.batch(), text: String::new() }))
    }

    fn measure(&self, _: &KeyRange) -> io::Result<Size> {
        Ok(Size { bytes: 1, middle: None })
    }
}

struct Batch {
    store: OwnStore,
    cleared: Vec<KeyRange>,
    written: Pairs,
}

impl WriteBatch for Batch {
    fn apply(&mut self, command: Request<'_>) -> io::Result<Bytes> {
        let old = match self.written.get(command.key) {
            Some(value) => value.clone(),
            None if self.cleared.iter().any(|range| range.contains(command.key)) => Bytes::new(),
            None => self.store.read(command)?,
        };

        let new = Bytes::from([&old, &command.data[..1]].concat());
        self.written.insert(command.key.clone(), new.clone());
        Ok(new)
    }

    fn clear(&mut self, range: &KeyRange) -> io::Result<()> {
        self.written.retain(|key, _| !range.contains(key));
        self.cleared.push(range.clone());
        Ok(())
    }

    fn commit(self: Box<Self>, changes: &[RecordChange]) -> io::Result<()> {
        let mut contents = self.store.contents();
        for range in &self.cleared {
            contents.data.retain(|key, _| !range.contains(key));
        }
        contents.data.extend(self.written);

        for change in changes {
            contents.records.remove(&change.key);
            contents.records.extend(change.value.clone().map(|value| (change.key.clone(), value)));
        }
        Ok(())
    }
}

struct Source(Bytes);

impl SnapshotSource for Source {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        let chunk = self.0.split_to(bytes_max.min(self.0.len()));
        Ok((!chunk.is_empty()).then_some(chunk))
    }
}

struct Sink {
    batch: Box<Batch>,
    text: String,
}

impl PartitionSink for Sink {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.text += str::from_utf8(chunk).unwrap();
        Ok(())
    }

    fn finish(mut self: Box<Self>, replaced: &KeyRange, changes: &[RecordChange]) -> io::Result<()> {
        self.batch.clear(replaced)?;

        for (key, value) in self.text.lines().map(|line| line.split_once('=').unwrap()) {
            self.batch.written.insert(key.to_owned().into(), value.to_owned().into());
        }
        self.batch.commit(changes)
    }
}
