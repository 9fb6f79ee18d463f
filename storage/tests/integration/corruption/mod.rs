//! Corrupts small logs with bit rot, misdirected writes, torn writes and truncated files. Acknowledged data must either
//! be recovered or cause its group to be restricted. No other group may be restricted, and nothing may panic.
//!
//! The logs are held in memory, so millions of cases can run. `verdict.rs` checks each result against the recorded
//! data.

mod verdict;

use raftyard_raft::{DiskLoss, Entry, GroupId, HardState, LogIndex, LogPosition, NodeId, ReplicaId, Term};
use raftyard_storage::io::{BLOCK_BYTES, Directory, Disk, FilePath, IoId, IoOp, IoResult};
use raftyard_storage::sim::{SECTOR_BYTES, SimDisk};
use raftyard_storage::wal::{RecoveredGroup, StoreId, Wal, WalConfig, WalError, read};
use raftyard_testkit::Rng;
use raftyard_testkit::wal as fixture;
use raftyard_testkit::wal::image::{Change, Image, change};
use raftyard_testkit::wal::memory_disk::MemDisk;
use raftyard_testkit::wal::{Model, Step, config, entry};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use verdict::check_recovery;

/// Optimised builds run every case. Debug builds run a sample, so that the tests stay fast.
const STRIDE: usize = if cfg!(debug_assertions) { 61 } else { 1 };

/// A log that is being written.
struct Writer {
    disk: SimDisk,
    model: Model,
    config: WalConfig,
    wal: Option<Wal>,
    /// Completed batch writes that have not been reported to the log yet.
    unknown: Vec<(IoId, IoResult)>,
    /// The held-back operations that would prepare the next segment.
    held: Vec<(IoId, IoOp)>,
}

impl Writer {
    fn new(config: WalConfig) -> Writer {
        Writer {
            disk: SimDisk::new(),
            model: Model::default(),
            config,
            wal: None,
            unknown: Vec::new(),
            held: Vec::new(),
        }
    }

    /// Opens the log again without a clean shutdown.
    fn start(&mut self) {
        self.held.clear();
        self.unknown.clear();
        self.config.initialised = self.wal.is_some();
        self.wal = Some(Wal::open(&mut self.disk, self.config.clone(), 7).unwrap().0);
    }

    /// Writes a batch with these records. The next segment is not prepared, so only restarts create segments.
    fn batch(&mut self, steps: &[Step]) {
        self.write(steps);
        self.tell();
        assert!(self.wal.as_ref().unwrap().is_idle());
    }

    /// Like `batch`, but does not report the write's completion to the log.
    fn write(&mut self, steps: &[Step]) {
        let wal = self.wal.as_mut().unwrap();
        steps.iter().for_each(|step| self.model.record(wal, step.clone()));
        wal.submit();
        while let Some((id, op)) = wal.poll_io() {
            match op {
                IoOp::Write { .. } => self.unknown.push((id, self.disk.execute(op))),
                op => self.held.push((id, op)),
            }
        }
    }

    fn tell(&mut self) {
        let wal = self.wal.as_mut().unwrap();
        self.unknown.drain(..).for_each(|(id, result)| wal.handle_io(id, result));
    }

    /// Writes a batch with these records, and also runs all of the log's background work.
    fn settle(&mut self, steps: &[Step]) {
        let wal = self.wal.as_mut().unwrap();
        self.unknown.drain(..).for_each(|(id, result)| wal.handle_io(id, result));
        for (id, op) in self.held.drain(..) {
            let result = self.disk.execute(op);
            wal.handle_io(id, result);
        }
        for step in steps {
            while !wal.has_room() {
                fixture::settle(wal, &mut self.disk);
            }
            self.model.record(wal, step.clone());
        }
        fixture::settle(wal, &mut self.disk);
    }

    fn close(&mut self) {
        self.wal.as_mut().unwrap().close();
        self.settle(&[]);
        assert!(self.wal.as_ref().unwrap().is_closed());
    }

    fn random_batch(&mut self, random: &mut Rng, steps: u64) {
        let wal = self.wal.as_mut().unwrap();
        for _ in 0..steps {
            let step = match random.below(24) {
                0 => self.model.reset(random),
                1 => self.model.limit(random),
                _ => None,
            };
            let step = step.unwrap_or_else(|| self.model.next_step(random, 60));
            self.model.record(wal, step);
        }
        self.write(&[]);
        if random.below(2) == 0 || self.unknown.len() >= self.config.depth {
            self.tell();
        }
    }

    fn image(self) -> Image {
        Image::of(&self.disk, self.model)
    }
}

fn write(group: u64, term: u64, first: u64, count: u64) -> Step {
    let data = [u8::try_from(10 * group + term).unwrap(); 9];
    let entries: Vec<Entry> = (first..first + count).map(|index| entry(term, index, &data)).collect();
    Step::Write { group: GroupId(group), hard_state: Some(vote(term)), entries }
}

fn vote(term: u64) -> HardState {
    HardState { term: Term(term), vote: Some(ReplicaId(term % 3 + 1)) }
}

fn position(term: u64, index: u64) -> LogPosition {
    LogPosition { index: LogIndex(index), term: Term(term) }
}

/// Builds a log with three startups and a variety of records.
fn small() -> Image {
    let mut log = Writer::new(config(false));
    let group = GroupId;
    log.start();
    log.batch(&[Step::Create(group(1)), Step::Create(group(2))]);
    log.batch(&[write(1, 1, 1, 3), write(2, 1, 1, 2)]);
    log.batch(&[write(1, 1, 4, 3)]);
    log.batch(&[write(1, 2, 5, 1), Step::Peer(NodeId(2), StoreId(3))]);
    log.batch(&[write(1, 2, 6, 2)]);
    log.start();
    log.batch(&[Step::Create(group(3)), write(3, 1, 1, 4)]);
    log.batch(&[Step::Chunks(group(1), LogIndex(5), vec![5; 1500])]);
    log.batch(&[Step::Keep(group(1), LogIndex(5), vec![5; 1500])]);
    log.batch(&[Step::Compact(group(1), LogIndex(4))]);
    log.batch(&[Step::Reset(group(2), position(3, 9))]);
    log.batch(&[write(2, 3, 10, 2)]);
    log.batch(&[Step::Remove(group(3))]);
    log.batch(&[Step::DiskLoss(group(1), DiskLoss::Bound(position(4, 20)))]);
    log.start();
    log.batch(&[Step::Create(group(3))]);
    log.batch(&[write(3, 2, 1, 2), Step::Create(group(4))]);
    log.batch(&[Step::DiskLoss(group(4), DiskLoss::Amnesia), write(1, 2, 8, 1)]);
    log.batch(&[write(2, 4, 11, 2)]);
    log.batch(&[write(2, 4, 13, 1)]);
    log.batch(&[Step::Peer(NodeId(3), StoreId(4))]);
    log.batch(&[write(1, 5, 9, 0)]);
    log.image()
}

/// Builds a log whose oldest segments were freed. It has checkpoints, relocated records, recycled files, a clean
/// shutdown and an unclean restart. Also returns the earlier contents of its blocks.
fn long() -> (Image, Vec<Change>) {
    let small = WalConfig { checkpoint_bytes: 100 << 10, spare_segments: 1, reserve_segments: 1, ..config(false) };
    let mut log = Writer::new(small);
    log.model.churns = true;
    let mut past = Vec::new();
    let mut random = Rng::new(3);
    log.start();
    log.batch(&[1, 2, 3, 5, 9].map(|group| Step::Create(GroupId(group))));
    log.batch(&[write(1, 1, 1, 3), write(2, 1, 1, 2), write(3, 1, 1, 2)]);
    log.batch(&[Step::Chunks(GroupId(1), LogIndex(2), vec![5; 1500]), Step::Peer(NodeId(2), StoreId(3))]);
    log.batch(&[Step::Keep(GroupId(1), LogIndex(2), vec![5; 1500]), Step::Compact(GroupId(1), LogIndex(2))]);
    for index in 1..40 {
        let filler = vec![entry(1, index, &vec![index as u8; 40_000])];
        let filler = Step::Write { group: GroupId(9), hard_state: None, entries: filler };
        log.settle(&[filler, Step::Compact(GroupId(9), LogIndex(index))]);
        if index == 25 {
            log.settle(&[Step::Remove(GroupId(3)), Step::Remove(GroupId(5))]);
        }
        if index % 8 == 0 {
            log.settle(&[write(2, index, index / 8 + 2, 1)]);
            past.push(MemDisk::of(&log.disk, Directory::Wal(fixture::WAL)));
        }
    }
    log.settle(&[write(2, 50, 6, 2), Step::DiskLoss(GroupId(1), DiskLoss::Bound(position(60, 20)))]);
    log.close();
    log.start();
    for _ in 0..6 {
        log.random_batch(&mut random, 3);
    }
    log.start();
    for _ in 0..6 {
        log.random_batch(&mut random, 3);
    }
    let image = log.image();
    let kinds: BTreeSet<&str> = image.batches.iter().flat_map(|batch| batch.kinds.iter().copied()).collect();
    assert!(["relocated", "chunk", "checkpoint", "echo", "state"].iter().all(|kind| kinds.contains(kind)), "{kinds:?}");
    assert!(
        image.intact.stats.first_segment.0 > 2 && image.intact.stats.checkpoint.is_some(),
        "{:?}",
        image.intact.stats
    );
    let earlier = image.earlier(&past);
    (image, earlier)
}

/// Builds a log with several startups and random records.
fn random(seed: u64) -> Image {
    let mut random = Rng::new(seed);
    let mut log = Writer::new(WalConfig { depth: 1 + (seed % 3) as usize, ..config(false) });
    log.model.churns = !seed.is_multiple_of(4);
    for _ in 0..2 + random.below(3) {
        log.start();
        for _ in 0..2 + random.below(12) {
            let steps = random.below(4);
            log.random_batch(&mut random, steps);
        }
    }
    log.image()
}

/// Runs the cases on several threads, each with a separate copy of the disk, and prints statistics.
fn run<C: Send + Sync>(name: &str, image: &Image, cases: &[C], changes: impl Fn(&C) -> Vec<Change> + Sync) {
    let next = AtomicUsize::new(0);
    let [holes, limited, refused] = [0, 0, 0].map(AtomicUsize::new);
    let broken = Mutex::new(Vec::new());
    let work = || {
        let mut disk = image.disk.clone();
        loop {
            let from = next.fetch_add(256, Ordering::Relaxed);
            for (place, case) in cases.iter().enumerate().skip(from).take(256) {
                let changes = changes(case);
                let hit = image.hit(&changes);
                let undo = change(&mut disk, &changes);
                // Cases that lose the same batch give the same result, so load the entries only for a sample.
                let verdict = check_recovery(image, &mut disk, &hit, changes.len() > 1 || place % 64 == 0);
                change(&mut disk, &undo);
                let verdict = match verdict {
                    Ok(verdict) => verdict,
                    Err(why) => {
                        let places = changes.iter().map(|c| format!("{} {} +{}", c.file, c.at, c.bytes.len()));
                        let places: Vec<_> = places.collect();
                        broken.lock().unwrap().push(format!("case {place}, {places:?}, {hit:?}: {why}"));
                        continue;
                    }
                };
                holes.fetch_add(usize::from(verdict.holes > 0), Ordering::Relaxed);
                limited.fetch_add(usize::from(verdict.limited > 0), Ordering::Relaxed);
                refused.fetch_add(usize::from(verdict.refused), Ordering::Relaxed);
            }
            if from >= cases.len() {
                return;
            }
        }
    };
    let threads = std::thread::available_parallelism().map_or(2, usize::from).min(4);
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        workers.into_iter().for_each(|worker| worker.join().unwrap());
    });
    let broken = broken.into_inner().unwrap();
    let some = broken.iter().take(3).map(String::as_str).collect::<Vec<_>>().join("\n");
    assert!(broken.is_empty(), "{name}: {} of {} cases:\n{some}", broken.len(), cases.len());
    println!("{name}: {} cases, with damage {holes:?}, with limits {limited:?}, refused {refused:?}", cases.len());
}

/// Erases each single batch and each pair of batches.
fn every_pair_of_batches(name: &str, image: &Image) {
    let count = image.batches.len();
    let pairs: Vec<(usize, usize)> = (0..count).flat_map(|a| (a..count).map(move |b| (a, b))).collect();
    run(name, image, &pairs, |(a, b)| [a, b].map(|place| image.without(&image.batches[*place])).to_vec());
}

#[test]
fn lost_batch_pairs_in_a_small_log_restrict_only_affected_groups() {
    every_pair_of_batches("pairs, small", &small());
}

#[test]
fn lost_batch_pairs_in_random_logs_restrict_only_affected_groups() {
    for seed in 0..400 / STRIDE as u64 {
        every_pair_of_batches(&format!("pairs, seed {seed}"), &random(seed));
    }
}

#[test]
fn lost_batch_pairs_in_a_long_log_restrict_only_affected_groups() {
    every_pair_of_batches("pairs, long", &long().0);
}

fn flip(image: &Image, file: FilePath, bit: usize) -> Vec<Change> {
    let byte = image.content(file, bit / 8..bit / 8 + 1)[0] ^ (1 << (bit % 8));
    vec![Change { file, at: bit / 8, bytes: vec![byte] }]
}

#[test]
fn flipped_bits_in_a_small_log_restrict_only_affected_groups() {
    let image = small();
    // The block after the last batch of each file represents all of the trailing zeroes.
    let mut blocks = image.blocks();
    let last = |file| image.blocks().iter().filter(|(known, _)| *known == file).map(|(_, at)| *at).max();
    blocks.extend(image.headers.iter().map(|(file, _)| (*file, last(*file).unwrap() + BLOCK_BYTES)));
    let bits = blocks.iter().flat_map(|(file, at)| (8 * at..8 * (at + BLOCK_BYTES)).map(move |bit| (*file, bit)));
    let bits: Vec<(FilePath, usize)> = bits.step_by(STRIDE).collect();
    run("bits, small", &image, &bits, |(file, bit)| flip(&image, *file, *bit));
}

#[test]
fn flipped_bits_in_a_long_log_restrict_only_affected_groups() {
    let image = long().0;
    // Flip every bit of the first 64 bytes of each block, and a sample of the other bits.
    let some = |at: usize| (8 * at..8 * at + 512).chain((8 * at + 512..8 * (at + BLOCK_BYTES)).step_by(509));
    let bits = image.blocks().into_iter().flat_map(|(file, at)| some(at).map(move |bit| (file, bit)));
    let bits: Vec<(FilePath, usize)> = bits.step_by(STRIDE).collect();
    run("bits, long", &image, &bits, |(file, bit)| flip(&image, *file, *bit));
}

/// Overwrites each range of `unit` bytes with the contents of every other range, and with zeroes.
fn misdirect(name: &str, image: &Image, unit: usize, stride: usize) {
    let places: Vec<(FilePath, usize)> = image
        .blocks()
        .iter()
        .flat_map(|(file, at)| (*at..at + BLOCK_BYTES).step_by(unit).map(|at| (*file, at)))
        .collect();
    let pairs = places.iter().flat_map(|to| places.iter().map(move |from| (*to, *from)));
    let pairs: Vec<_> = pairs.step_by(stride * STRIDE).collect();
    run(&format!("{name}, elsewhere"), image, &pairs, |((file, at), (from, from_at))| {
        vec![Change { file: *file, at: *at, bytes: image.content(*from, *from_at..from_at + unit).to_vec() }]
    });
    run(&format!("{name}, zeroes"), image, &places, |(file, at)| {
        vec![Change { file: *file, at: *at, bytes: vec![0; unit] }]
    });
}

#[test]
fn misdirected_writes_restrict_only_affected_groups() {
    let image = small();
    misdirect("blocks, small", &image, BLOCK_BYTES, 1);
    misdirect("sectors, small", &image, SECTOR_BYTES, 1);
    let (image, earlier) = long();
    misdirect("blocks, long", &image, BLOCK_BYTES, 1);
    misdirect("sectors, long", &image, SECTOR_BYTES, 31);
    assert!(earlier.len() > 100, "{}", earlier.len());
    run("earlier blocks, long", &image, &earlier, |change| vec![change.clone()]);
    // Revert each range of sectors in a block to its earlier contents.
    let runs = (0..8).flat_map(|from| (from + 1..9).map(move |to| SECTOR_BYTES * from..SECTOR_BYTES * to));
    let runs: Vec<(Range<usize>, &Change)> =
        runs.flat_map(|run| earlier.iter().map(move |change| (run.clone(), change))).step_by(STRIDE).collect();
    run("earlier sectors, long", &image, &runs, |(run, change)| {
        vec![Change { at: change.at + run.start, bytes: change.bytes[run.clone()].to_vec(), ..(*change).clone() }]
    });
}

/// Only the first or the last sectors of a batch survive. This also happens to two nearby batches at once.
#[test]
fn torn_batches_restrict_only_affected_groups() {
    for (name, image) in [("torn, small", small()), ("torn, long", long().0)] {
        let mut torn = Vec::new();
        for batch in &image.batches {
            let (start, end) = (batch.bytes.start, batch.bytes.end);
            for cut in (start..end).step_by(SECTOR_BYTES) {
                torn.extend([(batch.file, start..cut), (batch.file, cut..end)]);
            }
        }
        let pairs = torn.iter().enumerate().flat_map(|(place, a)| torn[place..].iter().take(40).map(move |b| [a, b]));
        let pairs: Vec<_> = pairs.step_by(STRIDE).collect();
        run(name, &image, &pairs, |pair| {
            pair.map(|(file, range)| Change { file: *file, at: range.start, bytes: vec![0; range.len()] }).to_vec()
        });
    }
}

/// Tries every combination of twelve sectors being kept, dropped or torn in the middle. Each case is a ternary number.
fn subsets(name: &str, image: &Image, sectors: &[(FilePath, usize)]) {
    assert_eq!(sectors.len(), 12);
    for (file, at) in sectors {
        assert!(image.content(*file, *at..at + SECTOR_BYTES).iter().any(|byte| *byte != 0), "{file} {at}");
    }
    let all: Vec<usize> = (0..3usize.pow(12)).step_by(STRIDE).collect();
    run(name, image, &all, |number| {
        let ways = sectors.iter().enumerate().map(|(place, sector)| (*sector, number / 3usize.pow(place as u32) % 3));
        let kept = |way| [SECTOR_BYTES, 0, SECTOR_BYTES / 2][way];
        let lost =
            ways.filter(|(_, way)| *way > 0).map(|((file, at), way)| (file, at + kept(way), SECTOR_BYTES - kept(way)));
        lost.map(|(file, at, len)| Change { file, at, bytes: vec![0; len] }).collect()
    });
}

/// Builds a log whose last batches are in flight together. Each batch has one entry with the corresponding size in
/// `bytes`.
fn in_flight(bytes: &[usize]) -> Image {
    let mut log = Writer::new(WalConfig { depth: bytes.len(), ..config(false) });
    log.start();
    log.batch(&[Step::Create(GroupId(1)), Step::Create(GroupId(2)), write(2, 1, 1, 2)]);
    log.batch(&[write(1, 1, 1, 1)]);
    for (place, bytes) in bytes.iter().enumerate() {
        let entries = vec![entry(1, 2 + place as u64, &vec![0xab; *bytes])];
        log.write(&[Step::Write { group: GroupId(1), hard_state: None, entries }]);
    }
    log.image()
}

fn last_sectors(image: &Image) -> Vec<(FilePath, usize)> {
    let batches = image.batches.iter().map(|batch| (batch.file, batch.bytes.clone()));
    let sectors = batches.flat_map(|(file, bytes)| bytes.step_by(SECTOR_BYTES).map(move |at| (file, at)));
    let written = |(file, at): &(FilePath, usize)| image.content(*file, *at..at + SECTOR_BYTES).iter().any(|b| *b != 0);
    let mut sectors: Vec<_> = sectors.filter(written).collect();
    sectors.split_off(sectors.len() - 12)
}

#[test]
fn losing_any_subset_of_the_last_sectors_is_a_torn_write() {
    let one = in_flight(&[6600]);
    subsets("last sectors, one write in flight", &one, &last_sectors(&one));
    let two = in_flight(&[3800, 3800]);
    subsets("last sectors, two writes in flight", &two, &last_sectors(&two));
}

#[test]
fn truncated_segment_is_rejected_unless_recovery_does_not_need_it() {
    for (image, stride) in [(small(), 1), (long().0, 37)] {
        let mut cases = 0;
        for (file, header) in &image.headers {
            let mut disk = image.disk.clone();
            let needed = image.intact.stats.checkpoint.is_none_or(|from| header.number >= from.segment);
            for len in (0..header.segment_bytes).rev().step_by(stride * STRIDE) {
                disk.bytes(*file).truncate(len as usize);
                cases += 1;
                match read(&mut disk, fixture::WAL) {
                    // A segment's full length is durable before it is renamed, so a crash cannot shorten it.
                    Err(WalError::Length { file: named, bytes, .. }) => assert_eq!((named, bytes), (*file, len)),
                    Err(WalError::HeaderDamaged { file: named }) => assert!(named == *file && len < 4096, "{len}"),
                    Ok(reading) => {
                        let found = reading.recovered;
                        assert!(
                            !needed && found == image.intact,
                            "{file} at {len}, {needed}: {found:?}, {:?}",
                            image.intact
                        );
                    }
                    Err(error) => panic!("{file} at {len}: {error}"),
                }
            }
            // The file is one byte too long.
            *disk.bytes(*file) = image.disk.files[file].to_vec();
            disk.bytes(*file).push(0);
            assert_eq!(matches!(read(&mut disk, fixture::WAL), Err(WalError::Length { .. })), needed);
            // The file is missing.
            disk.files.remove(file);
            let newest = header.number == image.headers.last().unwrap().1.number;
            match read(&mut disk, fixture::WAL) {
                Err(WalError::SegmentMissing { file: missing, .. }) => assert!(missing == *file && needed && !newest),
                Err(WalError::NewestSegmentMissing { file: missing }) => assert!(missing == *file && newest),
                found => assert!(found.is_ok() && !needed, "{file}: {found:?}"),
            }
        }
        println!("cuts: {cases} cases");
    }
}

/// Opens a corrupt log, writes to it, and recovers it again. Restrictions must persist, and truncated entries must not
/// come back, even if the corrupt data becomes readable again.
fn resume(image: &Image, changes: &[Change]) -> Result<(), String> {
    let mut disk = image.disk.clone();
    let undo = change(&mut disk, changes);
    let Ok(reading) = read(&mut disk, fixture::WAL) else { return Ok(()) };
    let before = reading.recovered;
    let opened = Wal::open(&mut disk, config(true), 11);
    let (mut wal, recovered) = match opened {
        Ok(opened) => opened,
        Err(WalError::Damaged { .. }) if before.stats.batches == 0 => return Ok(()),
        Err(error) => return Err(format!("refused: {error}")),
    };
    if recovered != before {
        return Err(format!("read twice: {before:?}, {recovered:?}"));
    }
    let reported = before.damage.iter().all(|damage| damage.explained);
    let once: BTreeSet<_> = image.states[..=before.stats.last.0 as usize]
        .iter()
        .flat_map(|state| state.groups.iter().map(|held| (held.group, held.replica)))
        .collect();
    for (group, replica) in once {
        if reported && wal.may_create(group, replica) {
            return Err(format!("replica {replica} of group {group} could be created again"));
        }
    }
    let before = limits(&recovered.groups);
    for group in &recovered.groups {
        let term = Term(group.hard_state.term.0 + 1);
        let entry = entry(term.0, group.last.index.0 + 1, b"new");
        let entries = if group.limit == DiskLoss::None { std::slice::from_ref(&entry) } else { &[] };
        wal.record_group(group.group, group.replica, Some(HardState { term, vote: None }), (entries, &[]));
    }
    fixture::settle(&mut wal, &mut disk);
    let after = read(&mut disk, fixture::WAL).map_err(|error| format!("after: {error}"))?.recovered;
    same(&before, &after.groups, 1).map_err(|error| format!("after: {error}"))?;
    let mut healed = disk.clone();
    for ((was, now), file) in undo.iter().rev().zip(changes).map(|pair| (pair, pair.1.file)) {
        let place = was.at..was.at + was.bytes.len();
        if healed.files.get(&file).and_then(|bytes| bytes.get(place)).is_some_and(|bytes| *bytes == now.bytes) {
            change(&mut healed, std::slice::from_ref(was));
        }
    }
    let again = read(&mut healed, fixture::WAL).map_err(|error| format!("healed: {error}"))?.recovered;
    same(&before, &again.groups, 1).map_err(|error| format!("healed: {error}"))?;
    wal.close();
    fixture::settle(&mut wal, &mut disk);
    let (_, closed) = Wal::open(&mut disk, config(true), 12).map_err(|error| format!("closed: {error}"))?;
    same(&before, &closed.groups, 1).map_err(|error| format!("closed: {error}"))
}

type Short = (GroupId, ReplicaId, DiskLoss, LogPosition, HardState);

fn limits(groups: &[RecoveredGroup]) -> Vec<Short> {
    groups.iter().map(|g| (g.group, g.replica, g.limit, g.last, g.hard_state)).collect()
}

/// Checks that each group kept its restriction and recorded the new term, and that each unrestricted group has `more`
/// additional entries.
fn same(before: &[Short], after: &[RecoveredGroup], more: u64) -> Result<(), String> {
    for short @ (group, replica, limit, last, hard_state) in before {
        let Some(now) = after.iter().find(|now| now.group == *group) else { return Err(format!("{group} is gone")) };
        let index = last.index.0 + if *limit == DiskLoss::None { more } else { 0 };
        let longer = now.last.index.0 > index || (*limit == DiskLoss::None && now.last.index.0 != index);
        let voted = now.hard_state.term.0 == hard_state.term.0 + 1;
        if now.replica != *replica || now.limit != *limit || longer || !voted {
            return Err(format!("{short:?} became {now:?}"));
        }
    }
    Ok(())
}

#[test]
fn restrictions_and_truncations_survive_restarts() {
    let logs = [("small", small()), ("long", long().0)].map(|(name, image)| (name.to_string(), image));
    let random = (0..120 / STRIDE as u64).map(|seed| (format!("seed {seed}"), random(seed)));
    for (name, image) in logs.into_iter().chain(random) {
        let count = image.batches.len();
        let pairs = (0..count).flat_map(|a| (a..count).map(move |b| [a, b]));
        let pairs: Vec<_> = pairs.step_by(if count < 30 { 1 } else { 3 }).collect();
        let broken: Vec<String> = pairs
            .iter()
            .filter_map(|pair| {
                let lost = pair.map(|place| &image.batches[place]);
                let changes = if pair[0] == pair[1] {
                    vec![image.without(lost[0])]
                } else {
                    lost.map(|b| image.without(b)).to_vec()
                };
                let lost = lost.map(|batch| batch.sequence.0);
                resume(&image, &changes).err().map(|error| format!("{lost:?}: {error}"))
            })
            .collect();
        let some = broken.iter().take(3).map(String::as_str).collect::<Vec<_>>().join("\n");
        assert!(broken.is_empty(), "{name}: {} of {}:\n{some}", broken.len(), pairs.len());
    }
}

/// Checks that these tests detect each bug that is planted in recovery. No other test may run concurrently.
/// `scripts/simulator/bugs.sh` runs this test.
#[cfg(raftyard_planted)]
#[test]
fn each_planted_bug_is_found() {
    use raftyard_raft::planted::{Bug, plant};
    let judged = |bug: Bug, image: &Image, cases: Vec<Vec<Change>>| {
        let broken = |changes: &&Vec<Change>| {
            let hit = image.hit(changes);
            let mut disk = image.disk.clone();
            change(&mut disk, changes);
            check_recovery(image, &mut disk, &hit, true).is_err()
        };
        assert_eq!(cases.iter().filter(broken).count(), 0, "without {bug:?}");
        plant(Some(bug));
        let found = cases.iter().filter(broken).count();
        plant(None);
        println!("{bug:?}: found in {found} of {} cases", cases.len());
        assert!(found > 0, "{bug:?} was not found");
    };
    let image = small();
    let lost = image.batches.iter().map(|batch| vec![image.without(batch)]).collect();
    judged(Bug::EchoIgnored, &image, lost);
    let flipped = image.batches.iter().map(|batch| flip(&image, batch.file, 8 * (batch.bytes.start + 100)));
    judged(Bug::TornTaken, &image, flipped.collect());
    judged(Bug::WholeCut, &in_flight(&[6600]), vec![Vec::new()]);
    assert_eq!(resume(&long().0, &[]), Ok(()));
    plant(Some(Bug::TombstoneDropped));
    let forgets = long().0;
    plant(None);
    println!("TombstoneDropped: {}", resume(&forgets, &[]).unwrap_err());
}
