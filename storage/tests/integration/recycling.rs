//! Segment recycling: when the log may free a segment, and what it must rewrite or report before it does.

use raftyard_raft::{GroupId, LogIndex};
use raftyard_storage::format::batch::BATCH_MAGIC;
use raftyard_storage::format::segment::BATCHES_OFFSET;
use raftyard_storage::io::{BLOCK_BYTES, Directory, Disk, FileName, FilePath, IoError, IoOp, IoResult};
use raftyard_storage::sim::SimDisk;
use raftyard_storage::wal::{Wal, WalConfig, read};
use raftyard_testkit::wal as fixture;
use raftyard_testkit::wal::{Model, SEGMENT_BYTES, Step, config, entry, segment};

/// The group whose records stay live in the first segment, so that they have to be rewritten.
const GROUP: GroupId = GroupId(1);
/// The group whose entries are compacted as soon as they are written.
const FILLER: GroupId = GroupId(2);
/// Enough filler batches for the first segment to be rewritten and freed.
const ROUNDS: usize = 40;

struct Log {
    disk: SimDisk,
    wal: Wal,
    model: Model,
    /// An error, and the file offset at which reads fail with it.
    read_error: Option<(i32, u64)>,
    failed_reads: usize,
    /// For each freed segment, oldest first, the disk as it would be after a power failure at the moment of freeing.
    freed: Vec<SimDisk>,
    /// The length of each file at the moment when it became a segment.
    segment_lengths: Vec<u64>,
    created_files: usize,
}

impl Log {
    /// A log with three entries of [`GROUP`], each in a separate batch.
    fn new() -> Log {
        Log::on(SimDisk::new(), config(false))
    }

    fn on(disk: SimDisk, base: WalConfig) -> Log {
        Log::with(disk, WalConfig { checkpoint_bytes: 300 << 10, spare_segments: 1, reserve_segments: 1, ..base })
    }

    fn with(mut disk: SimDisk, config: WalConfig) -> Log {
        let (wal, _) = Wal::open(&mut disk, config, 1).unwrap();
        let (model, freed, segment_lengths) = Default::default();
        let mut log =
            Log { disk, wal, model, read_error: None, failed_reads: 0, freed, segment_lengths, created_files: 0 };
        log.write(Step::Create(GROUP));
        log.write(Step::Create(FILLER));
        (1..=3).for_each(|index| log.append(1, index));
        log
    }

    fn append(&mut self, term: u64, index: u64) {
        self.write(Step::Write {
            group: GROUP,
            hard_state: None,
            entries: vec![entry(term, index, &data(term, index))],
        });
    }

    fn write(&mut self, step: Step) {
        self.model.record(&mut self.wal, step);
        self.settle();
    }

    /// Writes one batch that is garbage immediately.
    fn fill(&mut self) {
        self.fill_with(50_000);
    }

    fn fill_with(&mut self, bytes: usize) {
        let filler = self.model.now.groups.iter().find(|held| held.group == FILLER).unwrap();
        let index = filler.last().index.next();
        let entries = vec![entry(1, index.0, &vec![7; bytes])];
        self.model.record(&mut self.wal, Step::Write { group: FILLER, hard_state: None, entries });
        self.write(Step::Compact(FILLER, index));
    }

    fn fill_until_freed(&mut self, segments: usize) {
        for _ in 0..ROUNDS * segments {
            if self.freed.len() >= segments {
                return;
            }
            self.fill();
        }
        panic!("only {} segments were freed", self.freed.len());
    }

    fn settle(&mut self) {
        loop {
            self.wal.submit();
            let Some((id, op)) = self.wal.poll_io() else { return };
            let (result, before) = (self.execute(op), self.wal.usage().segments);
            self.wal.handle_io(id, result);
            for _ in 0..(before - self.wal.usage().segments) / SEGMENT_BYTES {
                let mut image = self.disk.copy();
                image.crash(&mut || 0);
                self.freed.push(image);
            }
        }
    }

    fn execute(&mut self, op: IoOp) -> IoResult {
        match (&op, self.read_error) {
            (IoOp::Read { offset, buffer, .. }, Some((errno, at)))
                if (*offset..offset + buffer.len() as u64).contains(&at) =>
            {
                self.failed_reads += 1;
                return Err(IoError { operation: "read", errno });
            }
            (IoOp::Create(_), _) => self.created_files += 1,
            (IoOp::Rename { from, to }, _) if matches!(to.name, FileName::Segment(_)) => {
                self.segment_lengths.push(self.disk.content(*from).unwrap().len() as u64)
            }
            _ => {}
        }
        self.disk.execute(op)
    }

    /// The offset of the given bytes in the first segment.
    fn offset_of(&self, bytes: &[u8]) -> usize {
        self.disk.content(segment(1)).unwrap().windows(bytes.len()).position(|window| window == bytes).unwrap()
    }

    /// Flips a bit of the given bytes in the first segment.
    fn corrupt(&mut self, bytes: &[u8]) {
        let at = self.offset_of(bytes);
        self.disk.damage(segment(1), |content| content[at] ^= 1);
    }

    /// Makes every read of the second entry of [`GROUP`] fail.
    fn fail_reads(&mut self, errno: i32) {
        self.read_error = Some((errno, self.offset_of(&data(1, 2)) as u64));
    }

    fn assert_nothing_is_lost(&mut self) {
        assert_eq!(self.wal.poll_lost(), None);
        self.model.check(&mut self.disk, self.wal.last_stable());
    }
}

fn data(term: u64, index: u64) -> Vec<u8> {
    format!("entry {index} of term {term}").into_bytes()
}

/// The file and offset of every batch on a disk.
fn batches(disk: &SimDisk) -> Vec<(FilePath, usize)> {
    let mut found = Vec::new();
    for path in disk.paths(Directory::Wal(fixture::WAL)) {
        let blocks = disk.content(path).unwrap().chunks(BLOCK_BYTES).enumerate();
        let starts = blocks.filter(|(_, block)| block.starts_with(&BATCH_MAGIC));
        if matches!(path.name, FileName::Segment(_)) {
            found.extend(starts.map(|(block, _)| (path, block * BLOCK_BYTES)));
        }
    }
    found
}

/// This needs two checkpoints after the segment, and two durable batches that name a later segment as the first.
#[test]
fn recovery_does_not_need_a_freed_segment_even_if_any_one_batch_is_corrupt() {
    // Without live records, a segment is freed as soon as these rules allow it.
    for has_live_records in [true, false] {
        let mut log = Log::new();
        if !has_live_records {
            log.write(Step::Compact(GROUP, LogIndex(3)));
        }
        log.fill_until_freed(2);
        for (number, image) in (1..).zip(&log.freed) {
            for (path, offset) in batches(image) {
                let case = format!("segment {number} is freed, and the batch at {offset} of {path} is corrupt");
                let mut disk = image.copy();
                disk.damage(path, |content| content[offset] ^= 1);
                for freed in (1..=number).map(segment).filter(|freed| image.content(*freed).is_some()) {
                    disk.execute(IoOp::Remove(freed)).unwrap();
                }
                let recovered = read(&mut disk, fixture::WAL).expect(&case).recovered;
                assert_eq!(recovered.groups.len(), 2, "{case}");
                assert!(recovered.stats.checkpoint.is_some(), "{case}");
                assert!(recovered.stats.first_segment.0 > number, "{case}");
            }
        }
    }
}

/// The last batch was written while the one before it was in flight, so recovery discards it if that one is corrupt.
/// It is then the only evidence that the first segment was freed, and startup must carry that evidence forward.
#[test]
fn log_opens_again_if_only_a_discarded_batch_shows_that_a_segment_was_freed() {
    let mut log = Log::on(SimDisk::new(), WalConfig { depth: 2, ..config(false) });
    log.fill_until_freed(1);
    let before = batches(&log.disk);
    for index in [4, 5] {
        let entries = vec![entry(1, index, &data(1, index))];
        log.model.record(&mut log.wal, Step::Write { group: GROUP, hard_state: None, entries });
        log.wal.submit();
    }
    log.settle();
    let added: Vec<_> = batches(&log.disk).into_iter().filter(|batch| !before.contains(batch)).collect();
    let intact = [(segment(2), BATCHES_OFFSET as usize), added[1]];

    let mut disk = log.disk.copy();
    disk.execute(IoOp::Remove(segment(1))).unwrap();
    for (path, offset) in batches(&disk).into_iter().filter(|batch| !intact.contains(batch)) {
        disk.damage(path, |content| content[offset] ^= 1);
    }
    for seed in [2, 3] {
        let (_, recovered) = Wal::open(&mut disk, config(true), seed).unwrap();
        assert_eq!(recovered.stats.first_segment.0, 2);
    }
}

/// Until the caller has recorded the loss, the corrupt segment is the only evidence of it.
#[test]
fn segment_with_a_lost_entry_is_kept_until_the_loss_is_reported() {
    let mut log = Log::new();
    log.corrupt(&data(1, 2));
    (0..ROUNDS).for_each(|_| log.fill());
    assert_eq!(log.freed.len(), 0);
    assert_eq!(log.wal.poll_lost(), Some((GROUP, LogIndex(2))));
    log.wal.record_loss(GROUP, log.model.now.groups[0].replica, LogIndex(2));
    log.fill_until_freed(1);
}

#[test]
fn corrupt_snapshot_chunk_is_reported_as_the_loss_of_the_whole_log() {
    let mut log = Log::new();
    log.write(Step::Snapshot(GROUP, LogIndex(2), b"state of the machine".to_vec()));
    log.corrupt(b"state of the machine");
    (0..ROUNDS).for_each(|_| log.fill());
    assert_eq!(log.wal.poll_lost(), Some((GROUP, LogIndex(0))));
}

/// The snapshot would otherwise be completed with a chunk in a segment that has been freed.
#[test]
fn corrupt_chunk_of_an_unfinished_snapshot_is_reported_before_its_segment_is_freed() {
    let mut log = Log::new();
    let position = raftyard_raft::LogPosition { index: LogIndex(2), term: raftyard_raft::Term(1) };
    log.wal.record_chunk(GROUP, log.model.now.groups[0].replica, position, 0, b"first half of the state");
    log.fill();
    log.corrupt(b"first half of the state");
    (0..ROUNDS).for_each(|_| log.fill());
    assert_eq!((log.freed.len(), log.wal.poll_lost()), (0, Some((GROUP, LogIndex(0)))));
}

#[test]
fn read_errors_that_do_not_come_from_the_medium_never_lose_an_entry() {
    let mut log = Log::new();
    log.fail_reads(libc::ENOMEM);
    (0..2 * ROUNDS).for_each(|_| log.fill());
    assert_eq!(log.wal.poll_lost(), None);
    assert!(log.failed_reads > 20, "{} reads failed", log.failed_reads);
    assert_eq!(log.freed.len(), 0);
    log.read_error = None;
    log.fill_until_freed(1);
    log.assert_nothing_is_lost();
}

/// A disk that fails for a moment must not use up all attempts at once.
#[test]
fn failed_read_is_retried_only_after_another_batch_is_durable() {
    let mut log = Log::new();
    log.fail_reads(libc::EIO);
    assert!((0..ROUNDS).any(|_| {
        log.fill();
        log.failed_reads > 0
    }));
    let failed = log.failed_reads;
    log.settle();
    assert_eq!(log.failed_reads, failed);
    log.read_error = None;
    log.fill_until_freed(1);
    log.assert_nothing_is_lost();
}

#[test]
fn rewriting_does_not_bring_back_replaced_entries() {
    let mut log = Log::new();
    let entries = (4..=6).map(|index| entry(1, index, &data(1, index))).collect();
    log.write(Step::Write { group: GROUP, hard_state: None, entries });
    log.append(2, 5);
    log.append(2, 6);
    log.append(3, 6);
    log.fill_until_freed(1);
    log.assert_nothing_is_lost();
}

#[test]
fn rewriting_does_not_bring_back_an_entry_that_was_replaced_in_a_later_segment() {
    let mut log = Log::new();
    log.append(1, 4);
    // This record keeps the segment live, so the rewrite does not stop before it has passed the replaced entry.
    log.write(Step::Snapshot(GROUP, LogIndex(1), b"state".to_vec()));
    while log.wal.segment() == segment(1) {
        log.fill();
    }
    log.append(2, 4);
    log.fill_until_freed(1);
    log.assert_nothing_is_lost();
}

#[test]
fn batch_with_more_live_records_than_a_new_batch_holds_is_rewritten_completely() {
    let mut log = Log::on(SimDisk::new(), WalConfig { batch_groups_max: 4, ..config(false) });
    let groups = (10..30).map(GroupId);
    groups.clone().for_each(|group| log.write(Step::Create(group)));
    for group in groups {
        let entries = vec![entry(1, 1, b"live")];
        log.model.record(&mut log.wal, Step::Write { group, hard_state: None, entries });
    }
    log.fill_until_freed(1);
    log.assert_nothing_is_lost();
}

/// A recycled file is not zero-filled again, so a short file would have to grow while batches are written to it.
#[test]
fn segment_of_an_unusual_length_is_not_recycled() {
    // A start on a nearly full disk makes a short first segment.
    let mut disk = SimDisk::new();
    disk.set_capacity(16 * SEGMENT_BYTES);
    let mut log = Log::on(disk, config(false));
    assert!((log.disk.content(segment(1)).unwrap().len() as u64) < SEGMENT_BYTES);
    log.segment_lengths.clear();
    log.fill_until_freed(3);
    assert!(log.segment_lengths.iter().all(|length| *length == SEGMENT_BYTES), "{:?}", log.segment_lengths);
}

/// The settings are the defaults, scaled to small segments. Such a log frees about four segments at once, and needs all of them again.
#[test]
fn log_with_little_live_data_recycles_every_segment() {
    for live_entries in [0, 1, 3] {
        let mut log = Log::with(SimDisk::new(), WalConfig { checkpoint_bytes: 4 * SEGMENT_BYTES, ..config(false) });
        for index in 4..4 + live_entries {
            log.write(Step::Write { group: GROUP, hard_state: None, entries: vec![entry(1, index, &[7; 50_000])] });
        }
        // Twice the live data, eight segments, and the opening reserve.
        let bytes_max = 2 * live_entries * 50_000 + 9 * SEGMENT_BYTES;
        for round in 0..1000 {
            if round == 400 {
                log.created_files = 0;
            }
            log.fill_with(10_000);
            assert!(log.disk.used() <= bytes_max, "{} bytes with {live_entries} live entries", log.disk.used());
        }
        assert!(log.freed.len() > 30, "only {} segments were freed", log.freed.len());
        assert_eq!(log.created_files, 0, "{live_entries} live entries");
        log.assert_nothing_is_lost();
    }
}
