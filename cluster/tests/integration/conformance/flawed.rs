//! A partition store on a simulated disk, with one optional flaw.
//!
//! A command is a decimal number. A multiple of four deletes its key, and any other number is added to the key's value.

use Flaw::*;
use raftyard_cluster::*;
use raftyard_node::Bytes;
use raftyard_node::machine::{Checksum, SnapshotSource};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    Flawless,
    /// Correct: queries and other batches wait for an open batch.
    LocksDuringBatch,
    /// Correct: the store is not safe for concurrent reads or batches, and accepts neither.
    DeclinesConcurrency,
    RespondsWithLocalState,
    IgnoresOwnBatch,
    QueryWrites,
    WritesOutsideBatch,
    ClearsOutsideBatch,
    WritesRecordsSeparately,
    SkipsEmptyBatches,
    KeepsDeletedRecords,
    InstallOvertakesWrites,
    NeverSyncs,
    OpensWithOldPosition,
    SnapshotIsLazy,
    ChecksumIsLazy,
    ChecksumIsConstant,
    ChecksumIgnoresRange,
    DiscardsSnapshots,
    SnapshotIgnoresRange,
    SnapshotOmitsEmptyKey,
    NeedsChunkBoundaries,
    InstallsBeforeFinish,
    ReplacesOnlySnapshotRange,
    SinksShareBuffer,
    FailsOnBadCommand,
    PanicsOnBadCommand,
    /// This is correct for a `PartitionStore`.
    RejectsBadCommand,
    KeepsWritesOfBadCommand,
    BadQueryIsCorruption,
    NeverClears,
    ClearsOnePage,
    ClearNeedsEnd,
    ClearNeedsShortBounds,
    HidesData,
    WritesNeighbour,
    ReadsUncommitted,
    ScansWithoutView,
    ScansOnlyForwards,
    ScanNeverStops,
    MiddleIgnoresRange,
    MiddleIsFirstKey,
    SwapsSpace,
    UnitLacksSeparator,
    NestsUnits,
    CommitsStaleCopy,
    InstallDiscardsOpenBatches,
    // The remaining flaws are those of groups.
    GuessesTerm,
    SkipsWritesOnFollowers,
    OpensWithoutSync,
    InstallsWithoutSync,
    DestroysWithoutSync,
}

pub(super) type Pairs = BTreeMap<Bytes, u64>;

#[derive(Clone, Default)]
struct State {
    pairs: Pairs,
    records: BTreeMap<Bytes, Bytes>,
}

/// The last fsynced state, followed by the state after each later write.
type Disk = Arc<Mutex<Vec<Arc<State>>>>;

#[derive(Clone, Default)]
pub(super) struct Disks(Arc<Mutex<BTreeMap<PathBuf, Disk>>>);

impl Disks {
    pub(super) fn open(&self, directory: &Path, flaw: Flaw) -> FlawedStore {
        let store = FlawedStore {
            flaw,
            disk: self.disk(directory),
            dirty: Arc::default(),
            buffer: Arc::default(),
            gate: Arc::default(),
            installations: Arc::default(),
        };
        if flaw == OpensWithOldPosition {
            store.write(|state| state.records.clear());
        }
        store
    }

    /// Undoes up to `count` unsynced writes.
    pub(super) fn lose_writes(&self, directory: &Path, count: usize) {
        let disk = self.disk(directory);
        let mut states = disk.lock().unwrap();
        *states = vec![Arc::clone(&states[(states.len() - 1).saturating_sub(count)])];
    }

    fn disk(&self, directory: &Path) -> Disk {
        let empty = || Arc::new(Mutex::new(vec![Arc::default()]));
        Arc::clone(self.0.lock().unwrap().entry(directory.to_owned()).or_insert_with(empty))
    }
}

#[derive(Clone)]
pub(super) struct FlawedStore {
    pub(super) flaw: Flaw,
    disk: Disk,
    /// The changes of an open batch that queries can see.
    dirty: Arc<Mutex<Pairs>>,
    buffer: Arc<Mutex<Vec<u8>>>,
    gate: Arc<Mutex<()>>,
    installations: Arc<AtomicU64>,
}

impl FlawedStore {
    fn enter(&self) -> Option<MutexGuard<'_, ()>> {
        (self.flaw == LocksDuringBatch).then(|| self.gate.lock().unwrap())
    }

    fn state(&self) -> Arc<State> {
        Arc::clone(self.disk.lock().unwrap().last().unwrap())
    }

    fn write(&self, change: impl FnOnce(&mut State)) {
        let mut states = self.disk.lock().unwrap();
        let mut state = State::clone(states.last().unwrap());
        change(&mut state);
        states.push(Arc::new(state));
    }

    fn value(&self, key: &[u8]) -> u64 {
        self.state().pairs.get(key).copied().unwrap_or(0)
    }

    fn pairs(&self, range: &KeyRange) -> Vec<(Bytes, u64)> {
        self.state().pairs.range::<[u8], _>(range.bounds()).map(|(key, value)| (key.clone(), *value)).collect()
    }

    fn range_unless(&self, flaw: Flaw, range: &KeyRange) -> KeyRange {
        if self.flaw == flaw { KeyRange::default() } else { range.clone() }
    }

    fn source(&self, range: KeyRange, is_lazy: bool, omits_empty_key: bool) -> Box<Source> {
        let store = self.clone();
        let captured = self.pairs(&range);

        Box::new(Source(Some(Box::new(move || {
            let pairs = if is_lazy { store.pairs(&range) } else { captured };
            encode(pairs.into_iter().filter(|(key, _)| !(omits_empty_key && key.is_empty())))
        }))))
    }
}

impl State {
    /// The value zero deletes its key.
    fn update(&mut self, pairs: &Pairs, records: &[RecordChange]) {
        self.pairs.extend(pairs.clone());
        self.pairs.retain(|_, value| *value != 0);

        for RecordChange { key, value } in records {
            match value {
                Some(value) => self.records.insert(key.clone(), value.clone()),
                None => self.records.remove(key),
            };
        }
    }
}

impl PartitionStore for FlawedStore {
    fn records(&self) -> io::Result<Vec<(Bytes, Bytes)>> {
        Ok(self.state().records.clone().into_iter().collect())
    }

    fn begin(&self) -> io::Result<Box<dyn WriteBatch + '_>> {
        Ok(Box::new(Batch {
            store: self,
            _gate: self.enter(),
            original: self.state(),
            installations: self.installations.load(Ordering::SeqCst),
            changes: Pairs::new(),
        }))
    }

    fn sync(&self) -> io::Result<()> {
        if self.flaw != NeverSyncs {
            let mut states = self.disk.lock().unwrap();
            *states = vec![states.pop().unwrap()];
        }
        Ok(())
    }

    fn read(&self, query: Request<'_>) -> io::Result<Bytes> {
        if self.flaw == BadQueryIsCorruption && !query.data.is_empty() {
            return Err(StoreErrorKind::Corrupt.error("cannot parse the query"));
        }

        let _gate = self.enter();
        let value = self.dirty.lock().unwrap().get(query.key).copied().unwrap_or(self.value(query.key));
        if self.flaw == QueryWrites && value > 0 {
            self.write(|state| _ = state.pairs.insert(query.key.clone(), value + 1));
        }
        Ok(value.to_string().into())
    }

    fn accepts_concurrent_batches(&self) -> bool {
        self.flaw != DeclinesConcurrency
    }

    fn accepts_concurrent_reads(&self) -> bool {
        self.flaw != DeclinesConcurrency
    }

    fn snapshot(&self, range: &KeyRange) -> io::Result<Box<dyn SnapshotSource + Send>> {
        let range = self.range_unless(SnapshotIgnoresRange, range);
        Ok(self.source(range, self.flaw == SnapshotIsLazy, self.flaw == SnapshotOmitsEmptyKey))
    }

    fn restore(&self, range: &KeyRange) -> io::Result<Box<dyn PartitionSink>> {
        let buffer = if self.flaw == SinksShareBuffer { Arc::clone(&self.buffer) } else { Arc::default() };
        buffer.lock().unwrap().clear();
        Ok(Box::new(Sink { store: self.clone(), range: range.clone(), buffer }))
    }

    fn measure(&self, range: &KeyRange) -> io::Result<Size> {
        let pairs = self.pairs(&self.range_unless(MiddleIgnoresRange, range));
        let middle = pairs.get(if self.flaw == MiddleIsFirstKey { 0 } else { pairs.len() / 2 });
        Ok(Size { bytes: 16 * pairs.len() as u64, middle: middle.map(|(key, _)| key.clone()) })
    }

    fn space(&self) -> io::Result<Option<Space>> {
        let mut space = Space::new(100, 10);
        if self.flaw == SwapsSpace {
            std::mem::swap(&mut space.capacity, &mut space.free);
        }
        Ok(Some(space))
    }

    fn checksum(&self, range: &KeyRange) -> io::Result<Option<Checksum>> {
        let source = self.source(self.range_unless(ChecksumIgnoresRange, range), self.flaw == ChecksumIsLazy, false);
        Ok(Some(if self.flaw == ChecksumIsConstant { Checksum::ready(0) } else { checksum_of(source) }))
    }

    fn has_data(&self, range: &KeyRange) -> io::Result<bool> {
        Ok(self.flaw != HidesData && self.state().pairs.range::<[u8], _>(range.bounds()).next().is_some())
    }

    fn scan_pairs(&self, range: &KeyRange, direction: Direction, visit: &mut PairVisitor<'_>) -> io::Result<()> {
        let mut pairs = self.pairs(range);
        if direction == Direction::Backward && self.flaw != ScansOnlyForwards {
            pairs.reverse();
        }

        for (key, value) in pairs {
            let value = if self.flaw == ScansWithoutView { self.value(&key) } else { value };
            if !visit(&key, value.to_string().as_bytes()) && self.flaw != ScanNeverStops {
                break;
            }
        }
        Ok(())
    }

    fn unit_length(&self, key: &[u8]) -> Option<usize> {
        if self.flaw == NestsUnits && key.starts_with(b"a/1") {
            return Some(3);
        }

        let separator = key.iter().position(|byte| *byte == b'/')?;
        Some(separator + usize::from(self.flaw != UnitLacksSeparator))
    }
}

struct Batch<'a> {
    store: &'a FlawedStore,
    _gate: Option<MutexGuard<'a, ()>>,
    original: Arc<State>,
    installations: u64,
    changes: Pairs,
}

impl WriteBatch for Batch<'_> {
    fn apply(&mut self, command: Request<'_>) -> io::Result<Bytes> {
        static APPLIED: AtomicU64 = AtomicU64::new(0);
        let flaw = self.store.flaw;

        let Ok(number) = String::from_utf8_lossy(command.data).parse::<u64>() else {
            assert_ne!(flaw, PanicsOnBadCommand);
            self.changes.extend((flaw == KeepsWritesOfBadCommand).then(|| (command.key.clone(), 7)));

            return match flaw {
                FailsOnBadCommand => Err(io::ErrorKind::InvalidInput.into()),
                RejectsBadCommand | KeepsWritesOfBadCommand => Err(StoreErrorKind::BadCommand.error("not a number")),
                _ => Ok("invalid".into()),
            };
        };

        let own = self.changes.get(command.key).filter(|_| flaw != IgnoresOwnBatch);
        let old = own.copied().unwrap_or(self.store.value(command.key));
        // The value includes the index, as a version would.
        let new = if number.is_multiple_of(4) { 0 } else { old + number + command.position.index.0 };
        self.changes.insert(command.key.clone(), new);

        match flaw {
            RespondsWithLocalState => return Ok(APPLIED.fetch_add(1, Ordering::Relaxed).to_string().into()),
            WritesOutsideBatch => self.store.write(|state| state.update(&self.changes, &[])),
            WritesNeighbour => self.changes.extend(command.range.end.clone().map(|end| (end, new))),
            ReadsUncommitted | DeclinesConcurrency => self.store.dirty.lock().unwrap().clone_from(&self.changes),
            _ => {}
        }
        Ok(old.to_string().into())
    }

    fn clear(&mut self, range: &KeyRange) -> io::Result<()> {
        let limit = match self.store.flaw {
            NeverClears => 0,
            ClearNeedsEnd if range.end.is_none() => 0,
            ClearNeedsShortBounds if range.start.len() > 511 => return Err(io::ErrorKind::InvalidInput.into()),
            ClearsOnePage => 1024,
            _ => usize::MAX,
        };
        self.changes.extend(self.store.pairs(range).into_iter().take(limit).map(|(key, _)| (key, 0)));

        if self.store.flaw == ClearsOutsideBatch {
            self.store.write(|state| state.update(&self.changes, &[]));
        }
        Ok(())
    }

    fn commit(self: Box<Self>, records: &[RecordChange]) -> io::Result<()> {
        let mut records = records.to_vec();
        let has_met_installation = self.installations != self.store.installations.load(Ordering::SeqCst);

        match self.store.flaw {
            SkipsEmptyBatches if self.changes.is_empty() => return Ok(()),
            InstallDiscardsOpenBatches if has_met_installation => return Ok(()),
            KeepsDeletedRecords => records.retain(|record| record.value.is_some()),
            WritesRecordsSeparately => self.store.write(|state| state.update(&self.changes, &[])),
            _ => {}
        }

        self.store.write(|state| {
            if matches!(self.store.flaw, CommitsStaleCopy | DeclinesConcurrency) {
                state.clone_from(&self.original);
            }
            state.update(&self.changes, &records);
        });
        Ok(())
    }
}

impl Drop for Batch<'_> {
    fn drop(&mut self) {
        self.store.dirty.lock().unwrap().clear();
    }
}

/// Produces a single chunk.
struct Source(Option<Box<dyn FnOnce() -> Bytes + Send>>);

impl SnapshotSource for Source {
    fn next(&mut self, _: usize) -> io::Result<Option<Bytes>> {
        Ok(self.0.take().map(|produce| produce()))
    }
}

struct Sink {
    store: FlawedStore,
    range: KeyRange,
    buffer: Arc<Mutex<Vec<u8>>>,
}

impl PartitionSink for Sink {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        let mut buffer = self.buffer.lock().unwrap();

        match self.store.flaw {
            DiscardsSnapshots => {}
            NeedsChunkBoundaries => *buffer = chunk.to_vec(),
            _ => buffer.extend(chunk),
        }
        if self.store.flaw == InstallsBeforeFinish {
            self.store.write(|state| state.pairs.extend(decode(&buffer)));
        }
        Ok(())
    }

    fn finish(self: Box<Self>, replaced: &KeyRange, records: &[RecordChange]) -> io::Result<()> {
        let replaced = if self.store.flaw == ReplacesOnlySnapshotRange { &self.range } else { replaced };
        let install = |state: &mut State| {
            state.pairs.retain(|key, _| !replaced.contains(key));
            state.update(&decode(&self.buffer.lock().unwrap()), records);
        };

        self.store.installations.fetch_add(1, Ordering::SeqCst);
        if self.store.flaw == InstallOvertakesWrites {
            self.store.disk.lock().unwrap().iter_mut().map(Arc::make_mut).for_each(install);
        } else {
            self.store.write(install);
        }
        Ok(())
    }
}

pub(super) fn encode(pairs: impl Iterator<Item = (Bytes, u64)>) -> Bytes {
    let mut bytes = Vec::new();

    for (key, value) in pairs {
        bytes.extend_from_slice(&value.to_le_bytes());
        bytes.extend_from_slice(&key.len().to_le_bytes());
        bytes.extend_from_slice(&key);
    }
    bytes.into()
}

/// Ignores an incomplete pair at the end.
pub(super) fn decode(mut bytes: &[u8]) -> Pairs {
    let next = || {
        let (value, rest) = bytes.split_first_chunk()?;
        let (length, rest) = rest.split_first_chunk()?;
        let (key, rest) = rest.split_at_checked(usize::from_le_bytes(*length))?;

        bytes = rest;
        Some((Bytes::copy_from_slice(key), u64::from_le_bytes(*value)))
    };

    std::iter::from_fn(next).collect()
}
