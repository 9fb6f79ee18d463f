//! Injects power failures and process kills at every operation, both while a log is opening and while it is running.
//! Any subset of the unsynced data may survive. Every stable batch must be recovered, and the recovered log must be a
//! prefix of the written log. After each crash, a copy of the disk that lacks its newest segments must be rejected.
//!
//! To show that these tests are effective, each kind of missing fsync is also planted and must be detected.

use raftyard_raft::{GroupId, ReplicaId};
use raftyard_storage::aligned::AlignedBuf;
use raftyard_storage::io::{Directory, Disk, FileId, FileName, IoError, IoId, IoOp, IoOutput, IoResult, WriteMode};
use raftyard_storage::sim::SimDisk;
use raftyard_storage::wal::{BatchSeq, Recovered, Wal, WalConfig, WalError, read};
use raftyard_testkit::Rng;
use raftyard_testkit::wal as fixture;
use raftyard_testkit::wal::{Model, config, state};
use std::collections::BTreeSet;

/// A durability rule to break.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sabotage {
    None,
    /// The log's directory is not fsynced, so segment names are not durable.
    NoDirectorySync,
    /// The root directory is not fsynced, so the log's directory is not durable.
    NoRootSync,
    /// A new segment's zeroes and length are not synced before its header.
    NoSegmentSync,
    /// Recovery uses what it read without syncing or rewriting it.
    NoKeptSync,
    /// Batches are written without being made durable.
    NoDurableWrite,
    /// A batch counts as durable as soon as its write is submitted.
    StableTooEarly,
}

/// A simulated node and its disk, across several crashes.
struct Run {
    disk: SimDisk,
    plant: Sabotage,
    random: Rng,
    depth: usize,
    /// The maximum number of steps that are recorded per round.
    steps: u64,
    /// Whether old segments are collected as early as possible.
    collects_eagerly: bool,
    /// Whether the power never fails.
    only_killed: bool,
    model: Model,
    stable: BatchSeq,
    initialised: bool,
    /// The files that were opened and not created, which are the files that recovery keeps.
    kept: BTreeSet<FileId>,
    /// The number of operations until the crash that ends this round.
    left: u64,
    seen: Coverage,
}

/// Counts the situations that the runs encountered, so that a test can check its own coverage.
#[derive(Clone, Copy, Debug, Default)]
struct Coverage {
    checkpoints: u64,
    clean: u64,
    given_up: u64,
    tears: u64,
    missing: u64,
}

impl Disk for Run {
    /// The runs cover both ways of preparing files.
    fn allocates_gaps(&self) -> bool {
        self.depth != 2
    }

    fn execute(&mut self, op: IoOp) -> IoResult {
        let ended = Err(IoError { operation: "after the end", errno: 5 });
        if self.left == u64::MAX {
            return ended;
        }
        if self.left == 0 {
            // The operation starts but never completes. The crash decides whether it takes effect.
            self.disk.submit(IoId(u64::MAX), op);
            self.left = u64::MAX;
            return ended;
        }
        self.left -= 1;
        let opens = matches!(op, IoOp::Open(_));
        let result = match self.sabotage(op) {
            Some(op) => self.disk.execute(op),
            None => Ok(IoOutput::Done),
        };
        if let (true, Ok(IoOutput::File { file, .. })) = (opens, &result) {
            self.kept.insert(*file);
        }
        result
    }
}

impl Run {
    fn new(plant: Sabotage, seed: u64) -> Run {
        Run {
            disk: SimDisk::new(),
            plant,
            random: Rng::new(seed),
            depth: 1 + (seed % 3) as usize,
            steps: 60,
            collects_eagerly: false,
            only_killed: false,
            model: Model { churns: seed % 2 == 1, ..Model::default() },
            stable: BatchSeq(0),
            initialised: false,
            kept: BTreeSet::new(),
            left: 0,
            seen: Coverage::default(),
        }
    }

    /// Applies the planted bug to an operation. Returns `None` if the bug skips the operation.
    fn sabotage(&self, op: IoOp) -> Option<IoOp> {
        let left_out = match (&op, self.plant) {
            (IoOp::SyncDirectory(Directory::Wal(_)), Sabotage::NoDirectorySync) => true,
            (IoOp::SyncDirectory(Directory::Root), Sabotage::NoRootSync) => true,
            (IoOp::Sync(file), Sabotage::NoSegmentSync) => !self.kept.contains(file),
            (IoOp::Sync(file) | IoOp::Write { file, .. }, Sabotage::NoKeptSync) => self.kept.contains(file),
            _ => false,
        };
        match op {
            _ if left_out => None,
            IoOp::Write { file, offset, buffer, .. } if self.plant == Sabotage::NoDurableWrite => {
                Some(IoOp::Write { file, offset, buffer, mode: WriteMode::Volatile })
            }
            op => Some(op),
        }
    }

    /// Opens the log, does some work, and crashes after at most `operations` operations. An error means that a
    /// guarantee was violated.
    fn round(&mut self, operations: u64) -> Result<(), String> {
        self.left = operations;
        let mut config = WalConfig { depth: self.depth, ..config(self.initialised) };
        if self.collects_eagerly {
            config = WalConfig { checkpoint_bytes: 40 << 10, spare_segments: 0, reserve_segments: 0, ..config };
        }
        let seed = self.random.next_u64();
        match Wal::open(self, config, seed) {
            Err(error) if self.left != u64::MAX => return Err(format!("refused: {error}")),
            Err(_) => {}
            Ok((mut wal, recovered)) => {
                self.check_recovery(&recovered)?;
                self.seen.checkpoints += u64::from(recovered.stats.checkpoint.is_some());
                self.seen.clean += u64::from(recovered.stats.clean);
                self.seen.given_up += u64::from(recovered.stats.first_segment.0 > 1);
                self.seen.tears += u64::from(recovered.stats.tear.is_some());
                self.stable = wal.last_stable();
                self.initialised = true;
                self.work(&mut wal);
            }
        }
        self.end();
        self.check_missing_segments()
    }

    /// Removes the segments from a copy of the disk, newest first. Each remainder must be rejected, unless it still has
    /// every stable batch.
    fn check_missing_segments(&mut self) -> Result<(), String> {
        if !self.initialised {
            return Ok(());
        }

        let mut copy = self.disk.copy();
        let mut segments = copy.paths(Directory::Wal(fixture::WAL));
        segments.retain(|path| matches!(path.name, FileName::Segment(_)));

        while let Some(newest) = segments.pop() {
            copy.execute(IoOp::Remove(newest)).unwrap();
            match read(&mut copy, fixture::WAL) {
                Ok(_) if segments.is_empty() => {}
                Ok(reading) if reading.recovered.stats.last >= self.stable => {}
                Err(WalError::NewestSegmentMissing { .. }) => self.seen.missing += 1,
                Ok(_) => return Err(format!("the log opens without {newest}, but lacks batch {}", self.stable)),
                Err(error) => return Err(format!("without {newest}: {error}")),
            }
        }
        Ok(())
    }

    /// Checks that the recovered state matches the log up to some batch, at or after the last stable batch. This may
    /// not be recovery's last batch, because an interrupted startup may have reused the sequence numbers of torn
    /// batches.
    fn check_recovery(&mut self, recovered: &Recovered) -> Result<(), String> {
        let mut candidates = self.stable.0..=recovered.stats.last.0;
        let (held, _) = state(&mut self.disk).map_err(|error| format!("unreadable: {error}"))?;
        let found = candidates.rfind(|last| self.model.state(BatchSeq(*last)) == held);
        let last = found.ok_or_else(|| format!("not the log from {} to {}", self.stable, recovered.stats.last))?;
        self.model.cut(BatchSeq(last));
        Ok(())
    }

    fn work(&mut self, wal: &mut Wal) {
        let mut steps = self.steps;
        let closes = self.random.below(3) == 0;
        while self.left > 0 {
            if steps > 0 && wal.has_room() && self.random.below(3) > 0 {
                steps -= 1;
                let step = self.model.next_step(&mut self.random, 12_000);
                self.model.record(wal, step);
            }
            wal.submit();
            while let Some((id, op)) = wal.poll_io() {
                self.hand_out(wal, id, op);
            }
            let in_flight: Vec<IoId> = self.disk.in_flight().collect();
            if in_flight.is_empty() {
                if steps == 0 && wal.is_idle() {
                    if !closes || wal.is_closed() {
                        return;
                    }
                    wal.close();
                }
                if wal.wants_seal() && self.random.below(2) == 0 {
                    wal.seal();
                }
                continue;
            }
            // Completions in any order.
            let id = in_flight[self.random.below(in_flight.len() as u64) as usize];
            let result = self.disk.complete(id);
            self.left -= 1;
            if id.0 < u64::MAX / 2 {
                wal.handle_io(id, result);
            }
            self.stable = wal.last_stable();
        }
    }

    fn hand_out(&mut self, wal: &mut Wal, id: IoId, op: IoOp) {
        let batch = matches!(op, IoOp::Write { offset: 8192.., .. });
        match self.sabotage(op) {
            None => wal.handle_io(id, Ok(IoOutput::Done)),
            Some(op) if batch && self.plant == Sabotage::StableTooEarly => {
                self.disk.submit(IoId(u64::MAX - id.0), op);
                wal.handle_io(id, Ok(IoOutput::Buffer(AlignedBuf::new())));
                self.stable = wal.last_stable();
            }
            Some(op) => self.disk.submit(id, op),
        }
    }

    fn end(&mut self) {
        let mut coins = self.random.clone();
        self.random.next_u64();
        let mut coin = || coins.next_u64();
        // Apply the late writes of earlier processes at the worst moment, when this process can no longer overwrite
        // them.
        while self.disk.late_writes() > 0 && coin() & 3 > 0 {
            self.disk.land_late_write(0);
        }
        if coin() & 3 == 0 || self.only_killed {
            self.disk.kill(&mut coin);
        } else {
            self.disk.crash(&mut coin);
        }
        self.kept.clear();
    }
}

fn simulate(plant: Sabotage, seed: u64, first_end: u64) -> Result<(), String> {
    let mut run = Run::new(plant, seed);
    run.round(first_end)?;
    for _ in 0..4 {
        let operations = run.random.below(120);
        run.round(operations)?;
    }
    run.round(u64::MAX - 1)
}

#[test]
fn crash_at_any_operation_loses_no_stable_batch() {
    for first_end in 0..150 {
        for seed in 0..6 {
            let lived = simulate(Sabotage::None, 1000 * seed + first_end, first_end);
            lived.unwrap_or_else(|broken| panic!("seed {seed}, end {first_end}: {broken}"));
        }
    }
}

#[test]
fn every_missing_fsync_is_detected() {
    let plants = [
        Sabotage::NoDirectorySync,
        Sabotage::NoRootSync,
        Sabotage::NoSegmentSync,
        Sabotage::NoKeptSync,
        Sabotage::NoDurableWrite,
        Sabotage::StableTooEarly,
    ];
    for plant in plants {
        let found = (0..1000).find(|seed| simulate(plant, *seed, 20 + seed % 100).is_err());
        assert!(found.is_some(), "{plant:?} was not found");
    }
}

/// Three writes are in flight. The first write is torn, and the later writes contain a complete checkpoint that
/// includes the torn entry. The test varies the position in the segment and the checkpoint interval.
#[test]
fn checkpoint_does_not_restore_an_entry_from_a_torn_batch() {
    for (seed, before) in (0..100).flat_map(|seed| (0..24).map(move |before| (seed, before))) {
        let mut disk = SimDisk::new();
        let config = WalConfig { depth: 3, checkpoint_bytes: (1 + seed) << 12, ..config(false) };
        let (mut wal, _) = Wal::open(&mut disk, config, 1).unwrap();
        wal.record_creation(GroupId(1), ReplicaId(1), &fixture::configuration());
        fixture::settle(&mut wal, &mut disk);
        for index in 1..=before {
            wal.record_group(GroupId(1), ReplicaId(1), None, (&[fixture::entry(1, index, &[7; 10_000])], &[]));
            fixture::settle(&mut wal, &mut disk);
        }
        let mut batches = Vec::new();
        for (index, bytes) in [(before + 1, 20_000), (before + 2, 10), (before + 3, 10)] {
            wal.record_group(GroupId(1), ReplicaId(1), None, (&[fixture::entry(1, index, &vec![7; bytes])], &[]));
            wal.submit();
            while let Some((id, op)) = wal.poll_io() {
                batches.extend(matches!(op, IoOp::Write { offset: 8192.., .. }).then_some(id));
                disk.submit(id, op);
            }
        }
        // The next segment may not be ready.
        let [_, second, third] = batches[..] else { continue };
        disk.complete(second).unwrap();
        disk.complete(third).unwrap();
        let mut random = Rng::new(seed);
        disk.crash(&mut || random.next_u64());
        let (held, _) = state(&mut disk).unwrap();
        assert_eq!(held.groups[0].entries.len() as u64, before, "seed {seed}");
    }
}

/// In these long runs, old segments are rewritten, freed and recycled, and groups are compacted and removed. A crash
/// can occur at any point. `RAFTYARD_LIVES` sets the number of runs.
#[test]
fn crash_during_garbage_collection_loses_no_stable_batch() {
    let runs = std::env::var("RAFTYARD_LIVES").ok().and_then(|runs| runs.parse().ok()).unwrap_or(40);
    let mut seen = Coverage::default();
    for seed in 0..runs {
        let mut run = Run::new(Sabotage::None, 2 * seed + 1);
        (run.steps, run.collects_eagerly) = (400, seed % 3 == 0);
        for _ in 0..6 {
            let operations = run.random.below(1500);
            let lived = run.round(operations);
            lived.unwrap_or_else(|broken| panic!("seed {seed}: {broken}"));
        }
        run.round(u64::MAX - 1).unwrap_or_else(|broken| panic!("seed {seed}: {broken}"));
        seen.checkpoints += run.seen.checkpoints;
        seen.clean += run.seen.clean;
        seen.given_up += run.seen.given_up;
        seen.tears += run.seen.tears;
        seen.missing += run.seen.missing;
    }
    println!("{seen:?}");
    assert!(seen.checkpoints > 0 && seen.clean > 0 && seen.given_up > 0 && seen.tears > 0, "{seen:?}");
    assert!(seen.missing > 0, "{seen:?}");
}

/// The kernel can complete a write of a killed process while a later process is using the same directory. That write
/// must not overwrite the later process's data.
#[test]
fn late_write_of_a_killed_process_does_not_corrupt_the_log() {
    let mut late = 0;
    for seed in 0..200 {
        let mut run = Run::new(Sabotage::None, seed);
        (run.steps, run.collects_eagerly, run.only_killed) = (100, seed % 3 == 0, true);
        run.disk.let_writes_be_late();
        for _ in 0..8 {
            let operations = run.random.below(400);
            let lived = run.round(operations);
            lived.unwrap_or_else(|broken| panic!("seed {seed}: {broken}"));
        }
        late += run.disk.fault_counts().late_writes;
    }
    println!("{late} writes landed late in a file that was still there");
    assert!(late > 0);
}

/// Checks that long runs detect each bug that is planted in the log.
#[cfg(raftyard_planted)]
#[test]
fn each_planted_bug_is_found() {
    use raftyard_raft::planted::{Bug, plant};
    const BUGS: &[Bug] = &[
        Bug::RelocatedAppended,
        Bug::SourceFreedEarly,
        Bug::CheckpointNotAwaited,
        Bug::NoSync,
        Bug::NoDirectorySync,
        Bug::EarlierFileReused,
    ];
    for &bug in BUGS {
        plant(Some(bug));
        let found = (0..2000).find(|seed| {
            let mut run = Run::new(Sabotage::None, 2 * seed + 1);
            (run.steps, run.collects_eagerly, run.only_killed) = (400, true, bug == Bug::EarlierFileReused);
            run.disk.let_writes_be_late();
            std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                (0..8).any(|_| {
                    let operations = run.random.below(1500);
                    run.round(operations).is_err()
                })
            }))
            .unwrap_or(true)
        });
        plant(None);
        println!("{bug:?}: {found:?}");
        assert!(found.is_some(), "{bug:?} was not found");
    }
}
