//! The store of a simulated node. Its calls take time and can fail or panic, and a power failure loses some or all of its unsynced writes.

use super::filling::Quota;
use super::flaws::Flaws;
use super::overlaps::Overlaps;
use super::parts::{Parts, Unordered};
use crate::machine::INJECTED_PANIC;
use crate::node::fibers::{Point, pause};
use bytes::Bytes;
use raftyard_cluster::simulation::stored_partitions;
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{
    Direction, KeyRange, PairVisitor, PartitionSink, PartitionStore, RecordChange, Request, Size, Space, WriteBatch,
};
use raftyard_node::label::{Label, Provenance};
use raftyard_node::machine::Checksum;
use raftyard_runtime::group::SnapshotSource;
use raftyard_testkit::Rng;
use std::collections::BTreeMap;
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
    /// A state that is newer than `synced`, and the number of writes whose sync rules that state out.
    flushed: Option<(MemoryStore, u64)>,
    unordered: Option<Unordered>,
    accepts_concurrent_batches: bool,
    commits_separately: bool,
    has_serial_reads: bool,
    /// The writes in progress. The value is `None` once the write is visible.
    open_writes: BTreeMap<u64, Option<Overlaps>>,
    /// The number of queries since the last check whose key had left their partition.
    outdated_reads: u64,
    writes: u64,
    synced_writes: u64,
    unchecked: Option<Unchecked>,
    upcoming_fault: Option<Fault>,
    defect: Option<Defect>,
    quota: Option<Quota>,
    flaws: Flaws,
    /// The fault that has happened since the last check.
    unreported_fault: Option<Fault>,
}

/// The next call of one kind returns an error or panics.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fault {
    pub(super) call: Call,
    pub(super) panics: bool,
}

/// A fault that lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Defect {
    RejectsWrites,
    RejectsSnapshots,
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

/// The unsynced writes that a crash has undone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lost {
    Nothing,
    Latest,
    /// One owner has kept its part of a write that is not older than the lost part of another owner.
    PerOwner,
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

    pub(super) fn synced(&self) -> MemoryStore {
        self.lock().synced.clone()
    }

    /// The states that the store has now, or may have after a power failure.
    pub(super) fn versions(&self) -> Vec<MemoryStore> {
        let Versions { current, synced, flushed, unordered, open_writes, .. } = &*self.lock();
        let flushed = flushed.as_ref().map(|(flushed, _)| flushed);
        let earlier = open_writes.values().flatten().filter_map(Overlaps::earlier_state);
        let base = unordered.as_ref().map(|unordered| &unordered.base);

        [current, synced].into_iter().chain(flushed).chain(earlier).chain(base).cloned().collect()
    }

    pub(super) fn with_flaws<T>(&self, change: impl FnOnce(&mut Flaws) -> T) -> T {
        change(&mut self.lock().flaws)
    }

    pub(super) fn label(&self) -> Label {
        Label::Memory(Arc::clone(&self.lock().label))
    }

    /// A node asks when it starts, so the same data is used in all modes.
    pub(super) fn choose_kind(&self, may_commit_separately: bool, rng: &mut Rng) {
        let mut versions = self.lock();
        (versions.accepts_concurrent_batches, versions.has_serial_reads) = (rng.chance(65), rng.chance(20));
        versions.commits_separately = may_commit_separately && rng.chance(85);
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

    /// Replaces the contents of a stopped node's store. The label stays with the log.
    pub(super) fn replace(&self, contents: MemoryStore) {
        let mut versions = self.lock();
        let label = Arc::clone(&versions.label);

        *versions = Versions { label, synced: contents.copy(), current: contents, ..Versions::default() };
    }

    pub(crate) fn crash(&self, power: bool, rng: &mut Rng) -> Lost {
        let mut versions = self.lock();
        (versions.upcoming_fault, versions.unreported_fault) = (None, None);
        if !power || versions.writes == versions.synced_writes {
            return Lost::Nothing;
        }

        let mut lost = Lost::Latest;
        if let Some((flushed, _)) = versions.flushed.take().filter(|_| rng.chance(50)) {
            versions.synced = flushed;
        }
        if let Some(unordered) = versions.unordered.take().filter(|_| rng.chance(80)) {
            let (state, is_per_owner) = unordered.crash(rng);
            versions.synced = state;
            lost = if is_per_owner { Lost::PerOwner } else { lost };
        }
        (versions.current, versions.synced_writes) = (versions.synced.copy(), versions.writes);
        lost
    }

    pub(super) fn inject(&self, fault: Fault) {
        self.lock().upcoming_fault = Some(fault);
    }

    pub(super) fn set_defect(&self, defect: Option<Defect>) {
        self.lock().defect = defect;
    }

    pub(super) fn set_quota(&self, quota: Option<Quota>) {
        self.lock().quota = quota;
    }

    pub(crate) fn cancel_failure(&self) {
        self.lock().upcoming_fault = None;
    }

    /// Returns the writes since the last call, if there were any.
    pub(super) fn take_unchecked(&self) -> Option<Unchecked> {
        self.lock().unchecked.take()
    }

    pub(super) fn take_outdated_reads(&self) -> u64 {
        std::mem::take(&mut self.lock().outdated_reads)
    }

    pub(super) fn take_fault(&self) -> Option<Fault> {
        self.lock().unreported_fault.take()
    }

    fn fail_if_due(&self, call: Call) -> io::Result<()> {
        if let (Some(Defect::RejectsWrites), Call::BeforeWrite) | (Some(Defect::RejectsSnapshots), Call::Restore) =
            (self.lock().defect, call)
        {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let Some(fault) = self.lock().upcoming_fault.take_if(|fault| fault.call == call) else { return Ok(()) };
        self.lock().unreported_fault = Some(fault);
        assert!(!fault.panics, "{INJECTED_PANIC}");
        Err(io::Error::other("injected store failure"))
    }

    fn is_exhausted(&self) -> bool {
        let Versions { quota, current, .. } = &*self.lock();
        quota.is_some_and(|quota| quota.is_exhausted(current))
    }

    fn has_key_in_partition(&self, query: Request<'_>) -> io::Result<bool> {
        let partitions = stored_partitions(self.records()?)?;
        let own = partitions.iter().find(|partition| partition.descriptor.group() == query.partition);
        Ok(own.is_some_and(|own| own.owns_keys && own.descriptor.range().contains(query.key)))
    }
}

/// A write in progress. It checks the guarantees about the writes that may overlap with it.
struct Write<'a> {
    disk: &'a StoreDisk,
    number: u64,
    ranges: Vec<KeyRange>,
}

impl<'a> Write<'a> {
    fn begin(disk: &'a StoreDisk) -> Write<'a> {
        let mut versions = disk.lock();
        let may_start = versions.open_writes.is_empty() || versions.accepts_concurrent_batches;
        let number = versions.open_writes.last_key_value().map_or(0, |(last, _)| last + 1);
        versions.open_writes.insert(number, Some(Overlaps::default()));
        drop(versions);
        let write = Write { disk, number, ranges: Vec::new() };
        assert!(may_start, "two writes overlap, although the store does not accept concurrent batches");
        write
    }

    /// `parts` is set if each owner's part is committed separately.
    fn commit(
        self,
        kind: Kind,
        records: &[RecordChange],
        mut parts: Option<Parts>,
        write: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        pause(if kind == Kind::Snapshot { Point::InSnapshot } else { Point::InBatch })?;
        self.disk.fail_if_due(Call::BeforeWrite)?;
        if kind != Kind::Records && self.disk.is_exhausted() {
            return Err(io::ErrorKind::StorageFull.into());
        }

        let overlaps = self.announce(records);
        overlaps.assert_disjoint(&self.ranges, records);

        let mut versions = self.disk.lock();
        let current = versions.current.clone();
        let fails = versions.upcoming_fault.is_some_and(|fault| fault.call == Call::AfterWrite);
        let is_torn = fails && parts.as_mut().is_some_and(Parts::tear);
        let unordered = versions.unordered.take().filter(|_| parts.is_some());
        versions.unordered = unordered.or_else(|| parts.is_some().then(|| Unordered::new(current.copy())));

        let reordered = match parts.as_ref().filter(|_| is_torn) {
            Some(parts) => parts.write_to(&current).map(|()| None)?,
            None => write().and_then(|()| overlaps.reorder(&current, &self.ranges, records))?,
        };

        versions.writes += 1;
        let number = versions.writes;
        if let Some((unordered, parts)) = versions.unordered.as_mut().zip(parts) {
            unordered.add(number, parts);
        }
        let unchecked = versions.unchecked.get_or_insert_default();
        unchecked.writes += 1;
        unchecked.is_snapshot |= kind == Kind::Snapshot;
        if reordered.as_ref().is_some_and(|(_, first_lost)| *first_lost > versions.synced_writes) {
            versions.flushed = reordered;
        } else if versions.writes.is_multiple_of(FLUSH_EVERY) {
            versions.flushed = Some((versions.current.copy(), versions.writes));
        }
        drop(versions);

        // During a pause, another write could take the fault of a torn write.
        if !is_torn {
            pause(if kind == Kind::Commands { Point::Committed } else { Point::Restructured })?;
        }
        self.disk.fail_if_due(Call::AfterWrite)
    }

    /// Adds this write to the overlaps of the other open writes, and returns its own overlaps.
    fn announce(&self, records: &[RecordChange]) -> Overlaps {
        let Versions { open_writes, current, writes, .. } = &mut *self.disk.lock();
        let own = open_writes.insert(self.number, None).flatten();

        open_writes.values_mut().flatten().for_each(|other| other.add(current, *writes, &self.ranges, records));
        own.unwrap_or_default()
    }
}

impl Drop for Write<'_> {
    fn drop(&mut self) {
        self.disk.lock().open_writes.remove(&self.number);
    }
}

/// The content of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Commands,
    Snapshot,
    /// Only records, and possibly the deletion of a range.
    Records,
}

impl PartitionStore for StoreDisk {
    fn records(&self) -> io::Result<Vec<(Bytes, Bytes)>> {
        self.current().records()
    }

    fn begin(&self) -> io::Result<Box<dyn WriteBatch + '_>> {
        let write = Write::begin(self);
        let batch = self.current().into_batch();
        Ok(Box::new(Batch { write, batch, parts: Parts::default(), has_commands: false, has_cleared: false }))
    }

    /// Covers only the writes that were committed when it started.
    fn sync(&self) -> io::Result<()> {
        let versions = self.lock();
        let covered = (versions.writes != versions.synced_writes).then(|| (versions.current.copy(), versions.writes));
        drop(versions);
        pause(Point::InSync)?;
        self.fail_if_due(Call::Sync)?;
        let mut versions = self.lock();
        if let Some((contents, writes)) = covered.filter(|(_, writes)| *writes > versions.synced_writes) {
            (versions.synced, versions.synced_writes) = (contents, writes);
            versions.flushed.take_if(|(_, flushed_writes)| *flushed_writes <= writes);
            versions.unordered.iter_mut().for_each(|unordered| unordered.settle(writes));
        }
        Ok(())
    }

    /// A key that has left the query's partition meanwhile may be deleted at any time, so its value is nonsense.
    fn read(&self, query: Request<'_>) -> io::Result<Bytes> {
        let writes = self.lock().writes;
        pause(Point::BeforeView)?;
        self.fail_if_due(Call::Read)?;
        let is_outdated = self.lock().writes != writes && !self.has_key_in_partition(query)?;
        self.lock().outdated_reads += u64::from(is_outdated);
        let value = if is_outdated { Bytes::from_static(b"moved") } else { self.current().read(query)? };
        pause(Point::AfterView).map(|()| value)
    }

    fn scan_pairs(&self, range: &KeyRange, direction: Direction, visit: &mut PairVisitor<'_>) -> io::Result<()> {
        pause(Point::BeforeView)?;
        self.fail_if_due(Call::Read)?;
        self.current().scan_pairs(range, direction, visit)?;
        pause(Point::AfterView)
    }

    /// Each key is read in both ways over time. A short query runs outside of a fiber, so it does not pause.
    fn is_short_query(&self, _: &[u8], _: &[u8]) -> bool {
        self.lock().writes.is_multiple_of(3)
    }

    fn accepts_concurrent_reads(&self) -> bool {
        !self.lock().has_serial_reads
    }

    fn accepts_concurrent_batches(&self) -> bool {
        self.lock().accepts_concurrent_batches
    }

    fn commits_partitions_separately(&self) -> bool {
        self.lock().commits_separately
    }

    fn has_cheap_snapshots(&self) -> bool {
        true
    }

    fn snapshot(&self, range: &KeyRange) -> io::Result<Box<dyn SnapshotSource + Send>> {
        pause(Point::InSnapshot)?;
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

    fn space(&self) -> io::Result<Option<Space>> {
        let Versions { quota, current, writes, .. } = &*self.lock();
        Ok(quota.map(|quota| quota.space(current, *writes)))
    }
}

struct Batch<'a> {
    write: Write<'a>,
    batch: Box<dyn WriteBatch>,
    parts: Parts,
    has_commands: bool,
    has_cleared: bool,
}

impl WriteBatch for Batch<'_> {
    fn apply(&mut self, command: Request<'_>) -> io::Result<Bytes> {
        if std::mem::replace(&mut self.has_commands, true) {
            pause(Point::InBatch)?;
        }
        if self.write.ranges.last() != Some(command.range) {
            self.write.ranges.push(command.range.clone());
        }
        self.batch.apply(command).inspect(|_| self.parts.add_command(command))
    }

    fn clear(&mut self, range: &KeyRange) -> io::Result<()> {
        self.has_cleared = true;
        self.write.ranges.push(range.clone());
        self.batch.clear(range)
    }

    fn commit(self: Box<Self>, records: &[RecordChange]) -> io::Result<()> {
        let kind = self.kind();
        let Batch { write, batch, .. } = *self;

        write.commit(kind, records, None, || batch.commit(records))
    }

    fn commit_separately(self: Box<Self>, records: &[RecordChange]) -> io::Result<()> {
        let kind = self.kind();
        let Batch { write, batch, mut parts, has_cleared, .. } = *self;
        assert!(write.disk.commits_partitions_separately(), "the store has not accepted separate commits");

        parts.complete(if has_cleared { &write.ranges } else { &[] }, records);
        write.commit(kind, records, Some(parts), || batch.commit(records))
    }
}

impl Batch<'_> {
    fn kind(&self) -> Kind {
        assert!(!(self.has_commands && self.has_cleared), "a batch that clears a range contains a command");
        if self.has_commands { Kind::Commands } else { Kind::Records }
    }
}

struct Sink {
    disk: StoreDisk,
    sink: Box<dyn PartitionSink>,
}

impl PartitionSink for Sink {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        pause(Point::InSnapshot)?;
        self.disk.fail_if_due(Call::Chunk)?;
        self.sink.write(chunk)
    }

    fn finish(self: Box<Self>, replaced: &KeyRange, records: &[RecordChange]) -> io::Result<()> {
        let Sink { disk, sink } = *self;
        disk.with_flaws(|flaws| flaws.convicted.retain(|key| !replaced.contains(&[*key])));

        let mut write = Write::begin(&disk);
        write.ranges.push(replaced.clone());
        write.commit(Kind::Snapshot, records, None, || sink.finish(replaced, records))
    }
}
