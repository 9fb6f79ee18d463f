//! A view of a simulated store in which keys can be corrupt.
//!
//! A key's flaw is a hidden pair right after that key. It therefore enters checksums, travels with snapshots and backups,
//! and disappears with its range, as wrong data would. The key keeps its true value, so that the other checks still
//! apply. No cluster can avoid serving a flaw that it has not detected, so only a detected flaw changes a response.

use super::store::StoreDisk;
use super::{KEYS, bad_commands};
use bytes::Bytes;
use raftyard_cluster::simulation::stored_partitions;
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{
    Direction, KeyRange, PairVisitor, PartitionSink, PartitionStore, QuarantineReason, RecordChange, Request, Size,
    Space, StoreErrorKind, WriteBatch,
};
use raftyard_node::machine::Checksum;
use raftyard_runtime::group::SnapshotSource;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// The response for a key whose flaw was detected. No client may ever receive it.
pub(super) const LEAKED_RESPONSE: Bytes = Bytes::from_static(b"quarantined");
const FLAW_SUFFIX: u8 = 0xff;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    /// The value is wrong or missing, and the store does not notice.
    Silent,
    /// The store reports corruption.
    Reported,
    /// The store returns a plain error.
    Unreadable,
    /// The key was copied although its flaw had been detected.
    Leaked,
}

/// The state of one disk, apart from its hidden pairs.
#[derive(Debug, Default)]
pub(super) struct Flaws {
    /// The snapshots of this store lack this key, although its data and its checksums have it.
    pub(super) omitted_key: Option<u8>,
    /// Whether this store fails on some [commands](bad_commands) that the other stores apply.
    pub(super) rejects_commands: bool,
    /// The flawed keys that were durably known to be faulty. They count as detected even if the node loses its mark.
    pub(super) convicted: BTreeSet<u8>,
    /// The keys that became flawed during a quarantine for another key. A comparison from before may still end it.
    pub(super) unnoticed: BTreeSet<u8>,
    /// For each flaw that has come from another node, whether this node was already a voter then.
    pub(super) copied_as_voter: BTreeMap<u8, bool>,
    /// The keys whose damage only the store's background work has found. No read, checksum or snapshot reveals it.
    pub(super) cold: BTreeSet<u8>,
}

impl Flaws {
    /// Keeps the store from causing further flaws.
    pub(super) fn stop_spreading(&mut self) {
        self.omitted_key = None;
        self.rejects_commands = false;
    }

    pub(super) fn forget_cold_damage(&mut self, range: &KeyRange) {
        self.cold.retain(|key| !range.contains(&[*key]));
    }
}

impl Flaw {
    pub(super) fn of(store: &MemoryStore, key: u8) -> Option<Flaw> {
        let value = store.read(Request::new(&hidden_key(key), &Bytes::new(), &KeyRange::default()));
        let number = *value.expect("the store is in memory").last()?;

        Some([Flaw::Silent, Flaw::Reported, Flaw::Unreadable, Flaw::Leaked][usize::from(number)])
    }

    pub(super) fn add_to(self, store: &MemoryStore, key: u8) {
        let mut batch = store.clone().into_batch();
        let added = batch.apply(Request::new(&hidden_key(key), &vec![self as u8].into(), &KeyRange::default()));

        added.and_then(|_| batch.commit(&[])).expect("the store is in memory");
    }

    /// Adds the flaw to the key of a command, in that command's batch.
    pub(super) fn add_to_batch(
        self,
        disk: &StoreDisk,
        batch: &mut dyn WriteBatch,
        command: Request<'_>,
    ) -> io::Result<()> {
        let key = command.key[0];
        note_new_flaw(disk, key);

        batch.apply(Request::new(&hidden_key(key), &vec![self as u8].into(), command.range)).map(drop)
    }
}

/// Call this before a key gets a flaw.
pub(super) fn note_new_flaw(disk: &StoreDisk, key: u8) {
    let is_releasable = |reason| reason <= QuarantineReason::Differs;

    if Flaw::of(&disk.current(), key).is_none() && stored_quarantine(&disk.current(), key).is_some_and(is_releasable) {
        disk.with_flaws(|flaws| flaws.unnoticed.insert(key));
    }
}

pub(super) fn is_hidden(key: &[u8]) -> bool {
    matches!(key, [_, FLAW_SUFFIX])
}

fn hidden_key(key: u8) -> Bytes {
    vec![key, FLAW_SUFFIX].into()
}

pub(super) fn keys_in(range: &KeyRange) -> impl Iterator<Item = u8> {
    (1..=KEYS).filter(|key| range.contains(&[*key]))
}

/// Why a store's records quarantine a key, if they do.
pub(super) fn stored_quarantine(store: &MemoryStore, key: u8) -> Option<QuarantineReason> {
    let partitions = store.records().and_then(stored_partitions).expect("the records are valid");
    partitions.iter().find(|own| own.owns_keys && own.descriptor.range().contains(&[key]))?.quarantine
}

/// A store whose responses reflect its flaws.
pub(super) struct FlawedStore(pub(super) StoreDisk);

impl FlawedStore {
    /// Fails if a key cannot be read. Otherwise returns whether the key has a flaw that was detected.
    fn touch(&self, key: u8) -> io::Result<bool> {
        let store = self.0.current();

        match Flaw::of(&store, key) {
            None => Ok(false),
            Some(Flaw::Reported) => Err(StoreErrorKind::Corrupt.error("injected corruption")),
            Some(Flaw::Unreadable) => Err(io::Error::other("injected bad sector")),
            Some(Flaw::Silent) if self.0.with_flaws(|flaws| flaws.unnoticed.contains(&key)) => Ok(false),
            Some(Flaw::Silent | Flaw::Leaked) => {
                Ok(self.0.with_flaws(|flaws| flaws.convicted.contains(&key))
                    || stored_quarantine(&store, key).is_some())
            }
        }
    }

    fn respond(&self, key: &[u8], call: impl FnOnce() -> io::Result<Bytes>) -> io::Result<Bytes> {
        let is_detected = self.touch(key[0])?;
        call().map(|response| if is_detected { LEAKED_RESPONSE } else { response })
    }
}

impl PartitionStore for FlawedStore {
    fn records(&self) -> io::Result<Vec<(Bytes, Bytes)>> {
        self.0.records()
    }

    fn begin(&self) -> io::Result<Box<dyn WriteBatch + '_>> {
        Ok(Box::new(Batch { store: self, batch: self.0.begin()?, cleared: Vec::new() }))
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }

    fn read(&self, query: Request<'_>) -> io::Result<Bytes> {
        self.respond(query.key, || self.0.read(query))
    }

    fn scan_pairs(&self, range: &KeyRange, direction: Direction, visit: &mut PairVisitor<'_>) -> io::Result<()> {
        let mut detected = Vec::new();
        for key in keys_in(range) {
            detected.extend(self.touch(key)?.then_some(key));
        }

        self.0.scan_pairs(range, direction, &mut |key, value| match key {
            [own] if detected.contains(own) => visit(key, &LEAKED_RESPONSE),
            _ => is_hidden(key) || visit(key, value),
        })
    }

    fn is_short_query(&self, key: &[u8], query: &[u8]) -> bool {
        self.0.is_short_query(key, query)
    }

    fn accepts_concurrent_reads(&self) -> bool {
        self.0.accepts_concurrent_reads()
    }

    fn accepts_concurrent_batches(&self) -> bool {
        self.0.accepts_concurrent_batches()
    }

    fn commits_partitions_separately(&self) -> bool {
        self.0.commits_partitions_separately()
    }

    fn has_cheap_snapshots(&self) -> bool {
        self.0.has_cheap_snapshots()
    }

    fn snapshot(&self, range: &KeyRange) -> io::Result<Box<dyn SnapshotSource + Send>> {
        let snapshot = self.0.snapshot(range)?;

        let mut added = Vec::from_iter(self.0.with_flaws(|flaws| flaws.omitted_key).map(|key| (key, Flaw::Silent)));
        for key in keys_in(range) {
            added.extend(self.touch(key)?.then_some((key, Flaw::Leaked)));
        }
        if added.is_empty() {
            return Ok(snapshot);
        }

        let copy = self.0.current().copy();
        added.into_iter().for_each(|(key, flaw)| flaw.add_to(&copy, key));
        copy.snapshot(range)
    }

    fn restore(&self, range: &KeyRange) -> io::Result<Box<dyn PartitionSink>> {
        Ok(Box::new(Sink { disk: self.0.clone(), sink: self.0.restore(range)? }))
    }

    fn checksum(&self, range: &KeyRange) -> io::Result<Option<Checksum>> {
        keys_in(range).try_for_each(|key| self.touch(key).map(drop))?;
        self.0.checksum(range)
    }

    fn measure(&self, range: &KeyRange) -> io::Result<Size> {
        // This middle is always inside a unit, so the cluster must move every automatic split.
        let size = self.0.measure(range)?;
        Ok(Size { middle: size.middle.map(|middle| hidden_key(middle[0])), ..size })
    }

    fn known_damage(&self, range: &KeyRange) -> Option<io::Error> {
        let key = self.0.with_flaws(|flaws| keys_in(range).find(|key| flaws.cold.contains(key)))?;
        Some(io::Error::other(format!("a compaction cannot read key {key}")))
    }

    fn space(&self) -> io::Result<Option<Space>> {
        self.0.space()
    }

    /// A split must not separate a key from its hidden pair.
    fn unit_length(&self, _: &[u8]) -> Option<usize> {
        Some(1)
    }
}

struct Batch<'a> {
    store: &'a FlawedStore,
    batch: Box<dyn WriteBatch + 'a>,
    cleared: Vec<KeyRange>,
}

impl WriteBatch for Batch<'_> {
    fn apply(&mut self, command: Request<'_>) -> io::Result<Bytes> {
        self.store.respond(command.key, || bad_commands::apply(&self.store.0, &mut *self.batch, command))
    }

    fn clear(&mut self, range: &KeyRange) -> io::Result<()> {
        self.cleared.push(range.clone());
        self.batch.clear(range)
    }

    fn commit(self: Box<Self>, records: &[RecordChange]) -> io::Result<()> {
        self.commit_with(|batch| batch.commit(records))
    }

    fn commit_separately(self: Box<Self>, records: &[RecordChange]) -> io::Result<()> {
        self.commit_with(|batch| batch.commit_separately(records))
    }
}

impl<'a> Batch<'a> {
    fn commit_with(self, commit: impl FnOnce(Box<dyn WriteBatch + 'a>) -> io::Result<()>) -> io::Result<()> {
        let Batch { store, batch, cleared } = self;
        commit(batch)?;

        store.0.with_flaws(|flaws| cleared.iter().for_each(|range| flaws.forget_cold_damage(range)));
        Ok(())
    }
}

struct Sink {
    disk: StoreDisk,
    sink: Box<dyn PartitionSink>,
}

impl PartitionSink for Sink {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.sink.write(chunk)
    }

    fn finish(self: Box<Self>, replaced: &KeyRange, records: &[RecordChange]) -> io::Result<()> {
        self.sink.finish(replaced, records)?;
        self.disk.with_flaws(|flaws| flaws.forget_cold_damage(replaced));
        Ok(())
    }
}
