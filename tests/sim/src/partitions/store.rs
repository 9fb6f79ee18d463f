//! The store of a simulated node. Its calls can fail or panic, and a power failure loses some or all of its unsynced writes.

use crate::machine::INJECTED_PANIC;
use bytes::Bytes;
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{KeyRange, PartitionSink, PartitionStore, RecordChange, Request, Size, WriteBatch};
use raftyard_node::label::{Label, Provenance};
use raftyard_node::machine::Checksum;
use raftyard_runtime::group::SnapshotSource;
use raftyard_testkit::Rng;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

/// The state after every this many writes may survive a power failure without a sync.
const FLUSH_EVERY: u64 = 7;

#[derive(Clone, Debug, Default)]
pub(crate) struct StoreDisk(Arc<Mutex<Versions>>);

#[derive(Debug, Default)]
struct Versions {
    /// The label of the log directory, which is copied and lost together with the store.
    label: Arc<Mutex<Provenance>>,
    current: MemoryStore,
    synced: MemoryStore,
    flushed: Option<MemoryStore>,
    writes: u64,
    synced_writes: u64,
    unchecked: Option<Unchecked>,
    upcoming_fault: Option<Fault>,
    /// The fault that has happened since the last check.
    unreported_fault: Option<Fault>,
}

/// The next call of one kind returns an error or panics.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fault {
    pub(super) call: Call,
    pub(super) panics: bool,
}

/// A point at which the store can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Call {
    BeforeWrite,
    /// The write takes effect although it fails.
    AfterWrite,
    Sync,
    Read,
    Snapshot,
    Restore,
    Chunk,
    Measure,
}

impl Fault {
    pub(super) fn random(rng: &mut Rng) -> Fault {
        let calls: &[Call] = match rng.chance(50) {
            true => &[Call::BeforeWrite, Call::AfterWrite],
            false => &[Call::Sync, Call::Sync, Call::Read, Call::Snapshot, Call::Restore, Call::Chunk, Call::Measure],
        };
        Fault { call: calls[rng.index(calls.len())], panics: rng.chance(30) }
    }
}

/// The writes since the last check.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Unchecked {
    pub(super) writes: u64,
    /// Whether a snapshot is among them.
    pub(super) is_snapshot: bool,
}

impl StoreDisk {
    fn lock(&self) -> MutexGuard<'_, Versions> {
        self.0.lock().expect("no thread panics while it holds the lock")
    }

    pub(super) fn current(&self) -> MemoryStore {
        self.lock().current.clone()
    }

    pub(super) fn label(&self) -> Label {
        Label::Memory(Arc::clone(&self.lock().label))
    }

    pub(super) fn note_started(&self) {
        self.lock().label.lock().expect("no thread panics while it holds the lock").is_used = true;
    }

    /// A copy of the disk, as a power failure may leave it.
    pub(crate) fn copy(&self) -> StoreDisk {
        let Versions { synced, label, .. } = &*self.lock();
        StoreDisk(Arc::new(Mutex::new(Versions {
            label: Arc::new(Mutex::new(*label.lock().expect("no thread panics while it holds the lock"))),
            current: synced.copy(),
            synced: synced.copy(),
            ..Versions::default()
        })))
    }

    /// Returns whether writes were lost.
    pub(crate) fn crash(&self, power: bool, rng: &mut Rng) -> bool {
        let mut versions = self.lock();
        (versions.upcoming_fault, versions.unreported_fault) = (None, None);
        if !power || versions.writes == versions.synced_writes {
            return false;
        }
        if let Some(flushed) = versions.flushed.take().filter(|_| rng.chance(50)) {
            versions.synced = flushed;
        }
        (versions.current, versions.synced_writes) = (versions.synced.copy(), versions.writes);
        true
    }

    pub(super) fn inject(&self, fault: Fault) {
        self.lock().upcoming_fault = Some(fault);
    }

    pub(crate) fn cancel_failure(&self) {
        self.lock().upcoming_fault = None;
    }

    /// Returns the writes since the last call, if there were any.
    pub(super) fn take_unchecked(&self) -> Option<Unchecked> {
        self.lock().unchecked.take()
    }

    pub(super) fn take_fault(&self) -> Option<Fault> {
        self.lock().unreported_fault.take()
    }

    fn fail_if_due(&self, call: Call) -> io::Result<()> {
        let Some(fault) = self.lock().upcoming_fault.take_if(|fault| fault.call == call) else { return Ok(()) };
        self.lock().unreported_fault = Some(fault);
        assert!(!fault.panics, "{INJECTED_PANIC}");
        Err(io::Error::other("injected store failure"))
    }

    fn write(&self, is_snapshot: bool, write: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.fail_if_due(Call::BeforeWrite)?;
        write()?;
        let mut versions = self.lock();
        versions.writes += 1;
        let unchecked = versions.unchecked.get_or_insert_default();
        unchecked.writes += 1;
        unchecked.is_snapshot |= is_snapshot;
        if versions.writes.is_multiple_of(FLUSH_EVERY) {
            versions.flushed = Some(versions.current.copy());
        }
        drop(versions);
        self.fail_if_due(Call::AfterWrite)
    }
}

impl PartitionStore for StoreDisk {
    fn records(&self) -> io::Result<Vec<(Bytes, Bytes)>> {
        self.current().records()
    }

    fn begin(&self) -> io::Result<Box<dyn WriteBatch + '_>> {
        Ok(Box::new(Batch { disk: self, batch: self.current().into_batch() }))
    }

    fn sync(&self) -> io::Result<()> {
        self.fail_if_due(Call::Sync)?;
        let mut versions = self.lock();
        if versions.writes != versions.synced_writes {
            (versions.synced, versions.synced_writes, versions.flushed) =
                (versions.current.copy(), versions.writes, None);
        }
        Ok(())
    }

    fn read(&self, query: Request<'_>) -> io::Result<Bytes> {
        self.fail_if_due(Call::Read)?;
        self.current().read(query)
    }

    /// A node asks when it starts, so the same data is used in both modes.
    fn accepts_concurrent_reads(&self) -> bool {
        self.lock().writes % 5 != 4
    }

    fn accepts_concurrent_batches(&self) -> bool {
        self.lock().writes % 2 == 1
    }

    fn snapshot(&self, range: &KeyRange) -> io::Result<Box<dyn SnapshotSource + Send>> {
        self.fail_if_due(Call::Snapshot)?;
        self.current().snapshot(range)
    }

    fn restore(&self, range: &KeyRange) -> io::Result<Box<dyn PartitionSink>> {
        self.fail_if_due(Call::Restore)?;
        Ok(Box::new(Sink { disk: self.clone(), sink: self.current().restore(range)? }))
    }

    fn checksum(&self, range: &KeyRange) -> io::Result<Option<Checksum>> {
        self.fail_if_due(Call::Read)?;
        self.current().checksum(range)
    }

    fn measure(&self, range: &KeyRange) -> io::Result<Size> {
        self.fail_if_due(Call::Measure)?;
        self.current().measure(range)
    }
}

struct Batch<'a> {
    disk: &'a StoreDisk,
    batch: Box<dyn WriteBatch>,
}

impl WriteBatch for Batch<'_> {
    fn apply(&mut self, command: Request<'_>) -> io::Result<Bytes> {
        self.batch.apply(command)
    }

    fn clear(&mut self, range: &KeyRange) -> io::Result<()> {
        self.batch.clear(range)
    }

    fn commit(self: Box<Self>, records: &[RecordChange]) -> io::Result<()> {
        self.disk.write(false, || self.batch.commit(records))
    }
}

struct Sink {
    disk: StoreDisk,
    sink: Box<dyn PartitionSink>,
}

impl PartitionSink for Sink {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.disk.fail_if_due(Call::Chunk)?;
        self.sink.write(chunk)
    }

    fn finish(self: Box<Self>, replaced: &KeyRange, records: &[RecordChange]) -> io::Result<()> {
        let Sink { disk, sink } = *self;
        disk.write(true, || sink.finish(replaced, records))
    }
}
