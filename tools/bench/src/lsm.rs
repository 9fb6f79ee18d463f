//! `--store lsm`: the ready-made store, whose commands are also recorded in the [ledger](super::ledger).
//!
//! A snapshot consists of the length of the replica's sequence, that sequence, and the snapshot of the store.

use super::ledger::Ledger;
use super::partitions::RecordingPartitions;
use super::records;
use raftyard_cluster::{
    KeyRange, PartitionEvent, PartitionSink, PartitionStore, RecordChange, Request, Size, Space, WriteBatch,
};
use raftyard_lsm::LsmStore;
use raftyard_node::machine::{Checksum, SnapshotSource};
use raftyard_node::{Bytes, NodeId};
use std::io;
use std::path::Path;
use std::sync::Arc;

const LENGTH_BYTES: usize = size_of::<u64>();

/// Writes to both the store and the ledger, and reads from the store.
pub(super) struct RecordedLsm {
    store: LsmStore,
    recording: RecordingPartitions,
}

impl RecordedLsm {
    pub(super) fn open(directory: &Path, ledger: Arc<Ledger>, node: NodeId) -> io::Result<RecordedLsm> {
        let store = LsmStore::open(
            directory,
            |command, transaction| {
                transaction.put(command.key, records::encode(command.key, command.position.index, command.data))?;
                Ok(Bytes::new())
            },
            |query, view| Ok(view.get(query.key)?.unwrap_or_default()),
        )?;

        Ok(RecordedLsm { store, recording: RecordingPartitions::new(ledger, node) })
    }
}

impl PartitionStore for RecordedLsm {
    fn records(&self) -> io::Result<Vec<(Bytes, Bytes)>> {
        self.store.records()
    }

    fn begin(&self) -> io::Result<Box<dyn WriteBatch + '_>> {
        Ok(Box::new(Batch { store: self.store.begin()?, recording: self.recording.begin()? }))
    }

    fn accepts_concurrent_batches(&self) -> bool {
        self.store.accepts_concurrent_batches()
    }

    fn sync(&self) -> io::Result<()> {
        self.store.sync()
    }

    fn read(&self, query: Request<'_>) -> io::Result<Bytes> {
        self.store.read(query)
    }

    fn snapshot(&self, range: &KeyRange) -> io::Result<Box<dyn SnapshotSource + Send>> {
        let sequence = self.recording.snapshot(range)?.next(usize::MAX)?.unwrap_or_default();
        let length = (sequence.len() as u64).to_le_bytes();
        let prefix = [&length[..], &sequence].concat().into();

        Ok(Box::new(Source { prefix, store: self.store.snapshot(range)? }))
    }

    fn has_cheap_snapshots(&self) -> bool {
        self.store.has_cheap_snapshots()
    }

    fn restore(&self, range: &KeyRange) -> io::Result<Box<dyn PartitionSink>> {
        Ok(Box::new(Sink {
            prefix: Vec::new(),
            store: self.store.restore(range)?,
            recording: self.recording.restore(range)?,
        }))
    }

    fn checksum(&self, range: &KeyRange) -> io::Result<Option<Checksum>> {
        self.store.checksum(range)
    }

    fn measure(&self, range: &KeyRange) -> io::Result<Size> {
        self.store.measure(range)
    }

    fn has_data(&self, range: &KeyRange) -> io::Result<bool> {
        self.store.has_data(range)
    }

    fn space(&self) -> io::Result<Option<Space>> {
        self.store.space()
    }

    fn known_damage(&self, range: &KeyRange) -> Option<io::Error> {
        self.store.known_damage(range)
    }

    fn on_event(&self, event: &PartitionEvent) {
        self.store.on_event(event);
    }
}

struct Batch<'a> {
    store: Box<dyn WriteBatch + 'a>,
    recording: Box<dyn WriteBatch + 'a>,
}

impl WriteBatch for Batch<'_> {
    fn apply(&mut self, command: Request<'_>) -> io::Result<Bytes> {
        self.store.apply(command)?;
        self.recording.apply(command)
    }

    fn written_bytes(&self) -> Option<usize> {
        self.store.written_bytes()
    }

    fn clear(&mut self, range: &KeyRange) -> io::Result<()> {
        self.store.clear(range)?;
        self.recording.clear(range)
    }

    fn commit(self: Box<Self>, records: &[RecordChange]) -> io::Result<()> {
        self.store.commit(records)?;
        self.recording.commit(&[])
    }
}

struct Source {
    prefix: Bytes,
    store: Box<dyn SnapshotSource + Send>,
}

impl SnapshotSource for Source {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        match self.prefix.len() {
            0 => self.store.next(bytes_max),
            left => Ok(Some(self.prefix.split_to(left.min(bytes_max)))),
        }
    }
}

struct Sink {
    prefix: Vec<u8>,
    store: Box<dyn PartitionSink>,
    recording: Box<dyn PartitionSink>,
}

impl Sink {
    /// The number of bytes that the prefix is known to lack.
    fn missing_bytes(&self) -> usize {
        let length = self.prefix.first_chunk().copied().map_or(0, u64::from_le_bytes);
        LENGTH_BYTES.saturating_add(length as usize) - self.prefix.len()
    }
}

impl PartitionSink for Sink {
    fn write(&mut self, mut chunk: &[u8]) -> io::Result<()> {
        while let count @ 1.. = self.missing_bytes().min(chunk.len()) {
            self.prefix.extend_from_slice(&chunk[..count]);
            chunk = &chunk[count..];
        }

        self.store.write(chunk)
    }

    fn finish(mut self: Box<Self>, replaced: &KeyRange, records: &[RecordChange]) -> io::Result<()> {
        self.store.finish(replaced, records)?;
        self.recording.write(self.prefix.get(LENGTH_BYTES..).unwrap_or_default())?;
        self.recording.finish(replaced, &[])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftyard_node::entries::LogIndex;

    #[test]
    fn a_snapshot_carries_both_the_records_and_the_sequence() -> io::Result<()> {
        let scratch = tempfile::tempdir()?;
        let ledger = Ledger::new(2, 1, None);
        let sender = RecordedLsm::open(&scratch.path().join("1"), Arc::clone(&ledger), NodeId(1))?;
        let receiver = RecordedLsm::open(&scratch.path().join("2"), Arc::clone(&ledger), NodeId(2))?;

        let key = Bytes::from(records::key_of(3, 1).to_vec());
        let value = Bytes::from("operation");
        let range = KeyRange { start: Bytes::new(), end: None };
        let mut request = Request::new(&key, &value, &range);
        request.position.index = LogIndex(7);
        let mut batch = sender.begin()?;
        batch.apply(request)?;
        batch.commit(&[])?;

        let mut source = sender.snapshot(&range)?;
        let chunks = std::iter::from_fn(|| source.next(7).transpose()).collect::<io::Result<Vec<_>>>()?;
        let mut sink = receiver.restore(&range)?;
        chunks.concat().chunks(5).try_for_each(|chunk| sink.write(chunk))?;
        sink.finish(&range, &[])?;

        assert_eq!(records::version_of(&key, &receiver.read(request)?), LogIndex(7));
        let sequences = ledger.take();
        assert_eq!(sequences[1].operations.len(), 1);
        assert_eq!(sequences[0], sequences[1]);
        Ok(())
    }
}
