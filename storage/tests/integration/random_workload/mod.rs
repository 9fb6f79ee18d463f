//! Randomised tests of one log. Each run writes many kinds of records for a few dozen groups, changes the limits at
//! every restart, triggers frequent checkpoints and garbage collection, and crashes at random operations. After each
//! restart, the log must match a simple model.
//!
//! `RAFTYARD_LIVES` sets the number of runs. `RAFTYARD_LIFE` selects a single run by its seed.

mod model;

use model::Model;
use raftyard_raft::{
    Configuration, DiskLoss, Entry, GroupId, HardState, LogIndex, LogPosition, NodeId, ReplicaId, Term,
};
use raftyard_storage::io::{BLOCK_BYTES, Disk, IoError, IoId, IoOp, IoResult};
use raftyard_storage::sim::SimDisk;
use raftyard_storage::wal::{BatchSeq, StateChange, StoreId, Wal, WalConfig};
use raftyard_testkit::Rng;
use raftyard_testkit::wal as fixture;
use raftyard_testkit::wal::{GroupState, configuration, entry, first_difference};
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

const STARTS: u64 = 7;
const ENDED: u64 = u64::MAX;

/// A snapshot that is being recorded.
struct PendingSnapshot {
    group: GroupId,
    replica: ReplicaId,
    position: LogPosition,
    bytes: Vec<u8>,
    recorded: usize,
}

struct Run {
    disk: SimDisk,
    random: Rng,
    groups: u64,
    model: Model,
    /// The expected state if the log ends with the given batch.
    after: BTreeMap<BatchSeq, Model>,
    stable: BatchSeq,
    initialised: bool,
    saving: Option<PendingSnapshot>,
    /// The number of operations until the next crash.
    left: u64,
    seen: Coverage,
}

/// Counts the situations that the runs encountered, so that the test can check its own coverage.
#[derive(Clone, Copy, Debug, Default)]
struct Coverage {
    starts: u64,
    checkpoints: u64,
    clean: u64,
    given_up: u64,
    tears: u64,
    /// Records that were added although `has_room` was false.
    unasked: u64,
    /// Segments that are longer than the current `segment_bytes`.
    longer: u64,
}

impl Disk for Run {
    fn allocates_gaps(&self) -> bool {
        true
    }

    fn execute(&mut self, op: IoOp) -> IoResult {
        match self.left {
            ENDED => return Err(IoError { operation: "after the end", errno: 5 }),
            0 => {
                // The operation starts but never completes.
                self.disk.submit(IoId(u64::MAX), op);
                self.left = ENDED;
                return Err(IoError { operation: "after the end", errno: 5 });
            }
            _ => self.left -= 1,
        }
        self.disk.execute(op)
    }
}

impl Run {
    fn new(seed: u64) -> Run {
        let mut random = Rng::new(seed);
        Run {
            disk: SimDisk::new(),
            groups: 2 + random.below(40),
            random,
            model: Model::default(),
            after: BTreeMap::from([(BatchSeq(0), Model::default())]),
            stable: BatchSeq(0),
            initialised: false,
            saving: None,
            left: 0,
            seen: Coverage::default(),
        }
    }

    fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.random.below(choices.len() as u64) as usize]
    }

    /// Chooses random limits for one startup, often with the largest entry size that they allow.
    fn config(&mut self) -> WalConfig {
        let mut config = WalConfig {
            segment_bytes: self.one_of(&[1, 1, 2, 3]) * fixture::SEGMENT_BYTES,
            batch_bytes_max: self.one_of(&[300, 700, 5_000, 60_000]),
            batch_groups_max: self.one_of(&[1, 5, 100, 1000]),
            entry_bytes_max: self.one_of(&[100, 3_000, 60_000, 1 << 20, 1 << 20]),
            depth: self.one_of(&[1, 1, 2, 3]),
            checkpoint_bytes: self.one_of(&[4 << 10, 40 << 10, 200 << 10]),
            spare_segments: self.one_of(&[0, 0, 2]),
            reserve_segments: self.one_of(&[0, 1]),
            ..fixture::config(self.initialised)
        };
        while config.check().is_err() {
            config.entry_bytes_max -= BLOCK_BYTES / 2;
        }
        config
    }

    /// Opens the log, does some work, and crashes after at most `operations` operations. An error means that a
    /// guarantee was violated.
    fn start(&mut self, operations: u64) -> Result<(), String> {
        self.left = operations;
        let (config, seed) = (self.config(), self.random.next_u64());
        match Wal::open(self, config, seed) {
            Err(error) if self.left != ENDED => return Err(format!("refused: {error}")),
            Err(_) => {}
            Ok((mut wal, recovered)) => {
                self.seen.starts += 1;
                self.seen.checkpoints += u64::from(recovered.stats.checkpoint.is_some());
                self.seen.clean += u64::from(recovered.stats.clean);
                self.seen.given_up += u64::from(recovered.stats.first_segment.0 > 1);
                self.seen.tears += u64::from(recovered.stats.tear.is_some());
                if !recovered.damage.is_empty() {
                    return Err(format!("lost: {:?}", recovered.damage));
                }
                self.initialised = true;
                self.check_recovery(&wal)?;
                self.work(&mut wal)?;
            }
        }
        let mut coins = self.random.clone();
        self.random.next_u64();
        match self.random.below(3) {
            0 => self.disk.kill(&mut || coins.next_u64()),
            _ => self.disk.crash(&mut || coins.next_u64()),
        }
        Ok(())
    }

    /// Checks that the recovered state matches the model after some batch, at or after the last stable batch.
    fn check_recovery(&mut self, wal: &Wal) -> Result<(), String> {
        let (found, _) = fixture::state(&mut self.disk).map_err(|error| format!("unreadable: {error}"))?;
        let (stable, _) = self.after.range(..=self.stable).next_back().unwrap();
        let mut candidates = self.after.range(*stable..).rev().map(|(_, model)| model);
        let Some(model) = candidates.find(|model| model.state() == found).cloned() else {
            let expected = self.after[stable].state();
            let difference = first_difference(&found.groups, &expected.groups);
            return Err(format!("not what it was after batch {stable} or later: {difference:?}"));
        };
        for (group, gone) in model.gone.iter().filter(|(group, _)| !model.groups.contains_key(group)) {
            if wal.may_create(*group, *gone) || !wal.may_create(*group, ReplicaId(gone.0 + 1)) {
                return Err(format!("{group}: replica {gone} was removed"));
            }
        }
        self.stable = wal.last_stable();
        self.after = BTreeMap::from([(self.stable, model.clone())]);
        (self.model, self.saving) = (model, None);
        Ok(())
    }

    fn work(&mut self, wal: &mut Wal) -> Result<(), String> {
        let mut still = 0;
        let mut records = self.random.below(600);
        let stops = self.random.below(3) == 0;
        while self.left > 0 {
            for _ in 0..self.random.below(8).min(records) {
                // Occasionally record without space, as callers that write without a core may do.
                if !wal.has_room() && (self.random.below(20) > 0 || wal.failure().is_some()) {
                    break;
                }
                records -= 1;
                self.seen.unasked += u64::from(!wal.has_room());
                self.record(wal);
                self.after.insert(wal.active_batch(), self.model.clone());
            }
            wal.submit();
            while let Some((id, op)) = wal.poll_io() {
                self.disk.submit(id, op);
            }
            let in_flight: Vec<IoId> = self.disk.in_flight().collect();
            if in_flight.is_empty() {
                if records == 0 && wal.is_idle() {
                    if !stops || wal.is_closed() {
                        break;
                    }
                    wal.close();
                }
                still += 1;
                if still > 10_000 {
                    return Err("the log has stalled".into());
                }
                continue;
            }
            still = 0;
            // Completions in any order.
            let done = self.one_of(&in_flight);
            let result = self.disk.complete(done);
            self.left -= 1;
            wal.handle_io(done, result);
            self.stable = wal.last_stable();
        }
        let usual = wal.config().segment_bytes;
        let files = self.disk.paths(raftyard_storage::io::Directory::Wal(fixture::WAL));
        let longer = files.iter().filter(|file| self.disk.content(**file).is_some_and(|c| c.len() as u64 > usual));
        self.seen.longer += longer.count() as u64;
        Ok(())
    }

    /// Adds a random record for a random group to both the log and the model.
    fn record(&mut self, wal: &mut Wal) {
        if self.saving.is_some() && self.random.below(3) == 0 {
            return self.save(wal);
        }
        let group = GroupId(1 + self.random.below(self.groups));
        let Some(held) = self.model.groups.get(&group).cloned() else {
            let members = if self.random.below(4) == 0 { Configuration::joining() } else { configuration() };
            wal.record_creation(group, self.model.next_replica(group), &members);
            return self.model.create(group, members);
        };
        let heavy = held.entries.iter().map(|entry| entry.data.len()).sum::<usize>() > 200_000;
        match self.random.below(24) {
            0 => {
                let (node, store) = (NodeId(1 + self.random.below(9)), StoreId(self.random.next_u64().into()));
                wal.record_peer(node, store);
                self.model.peers.insert(node, store);
            }
            1 if self.random.below(3) == 0 => {
                wal.record_removal(group, held.replica);
                self.model.remove(group);
            }
            2..=5 if !held.entries.is_empty() => self.compact(wal, &held),
            _ if heavy => self.compact(wal, &held),
            6 => self.reset(wal, &held),
            7 => {
                let bound = LogPosition { index: LogIndex(1), term: Term(held.last().term.0 + 1) };
                let limit = self.one_of(&[DiskLoss::None, DiskLoss::None, DiskLoss::Bound(bound), DiskLoss::Amnesia]);
                wal.record_state(group, held.replica, StateChange { limit: Some(limit), ..StateChange::default() });
                self.model.limit(group, limit);
            }
            8 if self.random.below(3) == 0 => self.lose(wal, &held),
            9 | 10 if self.saving.is_none() && held.snapshot.as_ref().is_none_or(|(at, _)| *at != held.last()) => {
                let bytes = vec![self.random.below(256) as u8; self.random.below(30_000) as usize + 1];
                let (replica, position) = (held.replica, held.last());
                self.saving = Some(PendingSnapshot { group, replica, position, bytes, recorded: 0 });
            }
            _ => self.write(wal, &held),
        }
    }

    /// Appends entries, or replaces the last entries of the log.
    fn write(&mut self, wal: &mut Wal, held: &GroupState) {
        let replaces = self.random.below(4) == 0;
        let newest = held.hard_state.term.0.max(held.last().term.0);
        // Replacement entries always have a higher term than the entries that they replace.
        let term = if replaces { newest + 1 } else { newest.max(1) + self.random.below(2) };
        let first =
            if replaces { held.last().index.0.saturating_sub(2).max(held.base.index.0) } else { held.last().index.0 };
        let vote = self.one_of(&[None, Some(ReplicaId(2))]);
        let hard_state = (term > held.hard_state.term.0).then_some(HardState { term: Term(term), vote });
        let largest = wal.config().entry_bytes_max as u64;
        let entries: Vec<Entry> = (0..self.random.below(4))
            .map(|place| {
                let most = self.one_of(&[50, 50, 3_000, largest]).min(largest);
                let len = if most == largest { most - self.random.below(9) } else { self.random.below(most) };
                entry(term, first + 1 + place, &vec![self.random.below(256) as u8; len as usize])
            })
            .collect();
        let entries = &entries[..wal.entries_that_fit(&entries).min(entries.len())];
        wal.record_group(held.group, held.replica, hard_state, (entries, &[]));
        self.model.write(held.group, hard_state, entries);
    }

    fn compact(&mut self, wal: &mut Wal, held: &GroupState) {
        let base = held.entries[self.random.below(held.entries.len() as u64) as usize].position();
        let change = StateChange { base: Some((base, configuration(), LogIndex(0))), ..StateChange::default() };
        wal.record_state(held.group, held.replica, change);
        self.model.begin(held.group, base, configuration(), false);
    }

    /// Replaces the log with a snapshot from another node.
    fn reset(&mut self, wal: &mut Wal, held: &GroupState) {
        let (index, term) = (held.last().index.0 + self.random.below(4), held.last().term.0 + 1);
        let base = LogPosition { index: LogIndex(index), term: Term(term) };
        let begins = Some((base, configuration(), LogIndex(0)));
        wal.record_state(held.group, held.replica, StateChange { base: begins, reset: true, ..StateChange::default() });
        self.model.begin(held.group, base, configuration(), true);
    }

    /// Records that entries are unreadable, and raises the term so that their replacements are newer.
    fn lose(&mut self, wal: &mut Wal, held: &GroupState) {
        let first = LogIndex(held.last().index.0.saturating_sub(self.random.below(6)));
        let newest = held.hard_state.term.0.max(held.last().term.0);
        let hard_state = Some(HardState { term: Term(newest + 1), vote: None });
        wal.record_loss(held.group, held.replica, first);
        self.model.lose(held.group, first);
        wal.record_group(held.group, held.replica, hard_state, (&[], &[]));
        self.model.write(held.group, hard_state, &[]);
    }

    /// Records the next chunk of the snapshot, or makes the completed snapshot the group's snapshot.
    fn save(&mut self, wal: &mut Wal) {
        let PendingSnapshot { group, replica, position, bytes, recorded } = self.saving.take().unwrap();
        let here = self.model.groups.get(&group).filter(|held| held.replica == replica);
        if here.is_none_or(|held| held.snapshot.as_ref().is_some_and(|(at, _)| *at == position)) {
            return;
        }
        if recorded == bytes.len() {
            let snapshot = Some((position, bytes.len() as u64));
            wal.record_state(group, replica, StateChange { snapshot, ..StateChange::default() });
            return self.model.keep_snapshot(group, position, bytes);
        }
        let chunk = self.one_of(&[100, 2_000]).min(wal.config().entry_bytes_max).min(bytes.len() - recorded);
        wal.record_chunk(group, replica, position, recorded as u64, &bytes[recorded..recorded + chunk]);
        self.saving = Some(PendingSnapshot { group, replica, position, bytes, recorded: recorded + chunk });
    }
}

fn simulate(seed: u64) -> Result<Coverage, String> {
    let mut run = Run::new(seed);
    let lived = catch_unwind(AssertUnwindSafe(|| {
        for start in 0..STARTS {
            let operations = run.random.below(3000);
            run.start(operations).map_err(|broken| format!("start {start}: {broken}"))?;
        }
        run.start(ENDED - 1)
    }));
    lived.unwrap_or_else(|_| Err("panicked".into())).map(|()| run.seen)
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|number| number.parse().ok())
}

#[test]
fn log_matches_the_model_after_random_crashes() {
    let seeds = match number("RAFTYARD_LIFE") {
        Some(seed) => seed..seed + 1,
        None => 0..number("RAFTYARD_LIVES").unwrap_or(60),
    };
    let mut all = Coverage::default();
    let mut broken = Vec::new();
    for seed in seeds {
        match simulate(seed) {
            Ok(seen) => {
                all.starts += seen.starts;
                all.checkpoints += seen.checkpoints;
                all.clean += seen.clean;
                all.given_up += seen.given_up;
                all.tears += seen.tears;
                all.unasked += seen.unasked;
                all.longer += seen.longer;
            }
            Err(how) => broken.push(format!("life {seed}: {how}")),
        }
    }
    println!("{all:?}");
    assert!(broken.is_empty(), "{} lives: {broken:#?}", broken.len());
    let Coverage { checkpoints, clean, given_up, tears, unasked, longer, .. } = all;
    let met = [checkpoints, clean, given_up, tears, unasked, longer];
    assert!(number("RAFTYARD_LIFE").is_some() || met.iter().all(|times| *times > 0), "{all:?}");
}

/// Checks that these runs detect each bug that is planted in the log.
#[cfg(raftyard_planted)]
#[test]
fn each_planted_bug_is_found() {
    use raftyard_raft::planted::{Bug, plant};
    const BUGS: &[Bug] = &[
        Bug::AmidCutUndone,
        Bug::SegmentTooShort,
        Bug::RelocatedAppended,
        Bug::SourceFreedEarly,
        Bug::CheckpointNotAwaited,
        Bug::TombstoneDropped,
        Bug::NoSync,
        Bug::NoDirectorySync,
    ];
    for &bug in BUGS {
        plant(Some(bug));
        let found = (0..2000).find(|seed| simulate(*seed).is_err());
        plant(None);
        println!("{bug:?}: {found:?}");
        assert!(found.is_some(), "{bug:?} was not found");
    }
}
