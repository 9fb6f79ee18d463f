//! A store for the tests of overlapping transactions.

use crate::range::KeyRange;
use crate::store::events::PartitionEvent;
use crate::store::{PartitionSink, PartitionStore, RecordChange, Request, Size, WriteBatch};
use crate::testing::MemoryStore;
use crate::vitals::Space;
use bytes::Bytes;
use raftyard_node::machine::{Checksum, SnapshotSource};
use std::io;
use std::sync::Arc;

/// Accepts concurrent batches, and fails to take any view.
#[derive(Default)]
pub(super) struct Concurrent {
    pub(super) store: MemoryStore,
    /// A full store commits only the batches that clear a range.
    pub(super) is_full: bool,
    pub(super) on_event: Option<fn()>,
    pub(super) on_sync: Option<Box<dyn Fn() -> io::Result<()> + Send + Sync>>,
    pub(super) commits_separately: bool,
    pub(super) space: Option<Space>,
    pub(super) known_damage: Option<fn(&KeyRange) -> bool>,
    /// If this is set, the store takes views, and fails only to read them. Its queries fail too.
    pub(super) failure: Option<Failure>,
}

#[derive(Clone)]
pub(super) struct Failure(pub(super) Arc<dyn Fn() -> io::Error + Send + Sync>);

impl SnapshotSource for Failure {
    fn next(&mut self, _: usize) -> io::Result<Option<Bytes>> {
        Err(self.0())
    }
}

impl Concurrent {
    pub(super) fn of(store: &MemoryStore) -> Concurrent {
        Concurrent { store: store.clone(), ..Concurrent::default() }
    }
}

impl PartitionStore for Concurrent {
    fn accepts_concurrent_batches(&self) -> bool {
        true
    }

    fn commits_partitions_separately(&self) -> bool {
        self.commits_separately
    }

    fn records(&self) -> io::Result<Vec<(Bytes, Bytes)>> {
        self.store.records()
    }

    fn begin(&self) -> io::Result<Box<dyn WriteBatch + '_>> {
        Ok(Box::new(Batch { inner: self.store.clone().into_batch(), fits: !self.is_full }))
    }

    fn sync(&self) -> io::Result<()> {
        self.on_sync.as_ref().map_or(Ok(()), |sync| sync())
    }

    fn on_event(&self, _: &PartitionEvent) {
        self.on_event.iter().for_each(|handle| handle());
    }

    fn known_damage(&self, range: &KeyRange) -> Option<io::Error> {
        self.known_damage?(range).then(|| io::Error::other("block 7 is bad"))
    }

    fn read(&self, _: Request<'_>) -> io::Result<Bytes> {
        Err(self.failure.as_ref().expect("only a failing store is queried").0())
    }

    fn snapshot(&self, _: &KeyRange) -> io::Result<Box<dyn SnapshotSource + Send>> {
        Ok(Box::new(self.failure.clone().ok_or_else(|| io::Error::other("too many open files"))?))
    }

    fn checksum(&self, range: &KeyRange) -> io::Result<Option<Checksum>> {
        let mut source = self.snapshot(range)?;
        Ok(Some(Checksum::in_steps(move || source.next(1).map(|_| None))))
    }

    fn restore(&self, range: &KeyRange) -> io::Result<Box<dyn PartitionSink>> {
        self.store.restore(range)
    }

    fn measure(&self, _: &KeyRange) -> io::Result<Size> {
        unreachable!()
    }

    fn space(&self) -> io::Result<Option<Space>> {
        Ok(self.space)
    }
}

struct Batch {
    inner: Box<dyn WriteBatch>,
    fits: bool,
}

impl WriteBatch for Batch {
    fn apply(&mut self, command: Request<'_>) -> io::Result<Bytes> {
        self.inner.apply(command)
    }

    fn clear(&mut self, range: &KeyRange) -> io::Result<()> {
        self.fits = true;
        self.inner.clear(range)
    }

    fn commit(self: Box<Self>, records: &[RecordChange]) -> io::Result<()> {
        if self.fits { self.inner.commit(records) } else { Err(io::ErrorKind::StorageFull.into()) }
    }
}
