//! Tests fetches from a running log. A fetch returns exactly the requested data, and reports data that is lost.

use raftyard_raft::{DiskLoss, Entry, GroupId, LogIndex, LogPosition, Term};
use raftyard_storage::io::{Directory, Disk, FilePath, IoId, IoOp};
use raftyard_storage::sim::SimDisk;
use raftyard_storage::wal::{FetchError, FetchedData, Wal, WalConfig};
use raftyard_testkit::wal as fixture;
use raftyard_testkit::wal::{Model, Step, config, entry, settle};

const GROUP: GroupId = GroupId(1);
const FILLER: GroupId = GroupId(9);

struct Log {
    disk: SimDisk,
    wal: Wal,
    model: Model,
}

impl Log {
    /// Builds a log with entries 1 to `count` of one group. Each entry has `bytes` bytes and is in a separate batch.
    fn new(count: u64, bytes: usize) -> Log {
        let mut disk = SimDisk::new();
        let config = WalConfig { checkpoint_bytes: 60 << 10, spare_segments: 1, reserve_segments: 1, ..config(false) };
        let (wal, _) = Wal::open(&mut disk, config, 1).unwrap();
        let mut log = Log { disk, wal, model: Model::default() };
        log.step(Step::Create(GROUP));
        log.step(Step::Create(FILLER));
        for index in 1..=count {
            log.step(write(GROUP, 1, index, bytes));
        }
        log
    }

    fn record(&mut self, step: Step) {
        while !self.wal.has_room() {
            settle(&mut self.wal, &mut self.disk);
        }
        self.model.record(&mut self.wal, step);
    }

    fn step(&mut self, step: Step) {
        self.record(step);
        settle(&mut self.wal, &mut self.disk);
    }

    fn fetch(&mut self, first: u64, last: u64, bytes_max: usize) -> Result<Vec<Entry>, FetchError> {
        let id = self.wal.fetch(GROUP, LogIndex(first), LogIndex(last), bytes_max);
        settle(&mut self.wal, &mut self.disk);
        let fetched = self.wal.poll_fetched().unwrap();
        assert_eq!((fetched.id, fetched.group), (id, GROUP));
        assert!(self.wal.poll_fetched().is_none());
        match fetched.result? {
            FetchedData::Entries(entries) => Ok(entries),
            FetchedData::Chunk(_) => panic!("entries were asked for"),
        }
    }

    fn held(&self) -> Vec<Entry> {
        self.model.now.groups.iter().find(|held| held.group == GROUP).unwrap().entries.clone()
    }

    /// Fills segments with entries that are compacted immediately.
    fn fill(&mut self, rounds: u64) {
        for _ in 0..rounds {
            let last = self.model.now.groups.iter().find(|held| held.group == FILLER).unwrap().last().index.0;
            self.record(write(FILLER, 1, last + 1, 50_000));
            self.step(Step::Compact(FILLER, LogIndex(last + 1)));
        }
    }

    /// Flips a bit in every occurrence of `data` in the segments, and returns the number of occurrences.
    fn flip_bit(&mut self, data: &[u8]) -> usize {
        self.sabotage(data, |disk, path, at| disk.damage(path, |bytes| bytes[at] ^= 1))
    }

    fn sabotage(&mut self, data: &[u8], how: impl Fn(&mut SimDisk, FilePath, usize)) -> usize {
        let mut sabotaged = 0;
        for path in self.disk.paths(Directory::Wal(fixture::WAL)) {
            let content = self.disk.content(path).unwrap();
            let places: Vec<usize> =
                content.windows(data.len()).enumerate().filter(|(_, w)| *w == data).map(|(at, _)| at).collect();
            sabotaged += places.len();
            places.iter().for_each(|at| how(&mut self.disk, path, *at));
        }
        sabotaged
    }
}

fn write(group: GroupId, term: u64, index: u64, bytes: usize) -> Step {
    let mut data = vec![u8::try_from(index % 251).unwrap(); bytes];
    data[..16].copy_from_slice(&[group.0.to_le_bytes(), (index * 1_000_003 + term).to_le_bytes()].concat());
    Step::Write { group, hard_state: None, entries: vec![entry(term, index, &data)] }
}

fn unique(term: u64, index: u64) -> Vec<u8> {
    [GROUP.0.to_le_bytes(), (index * 1_000_003 + term).to_le_bytes()].concat()
}

#[test]
fn fetch_returns_entries_starting_at_the_requested_index() {
    let mut log = Log::new(30, 200);
    let held = log.held();
    assert_eq!(log.fetch(1, 30, usize::MAX / 2).unwrap(), held);
    assert_eq!(log.fetch(7, 11, usize::MAX / 2).unwrap(), held[6..11]);
    assert_eq!(log.fetch(29, 99, usize::MAX / 2).unwrap(), held[28..], "the result ends at the last entry");
    // A fetch returns at least one entry regardless of the byte limit, and otherwise stays within the limit.
    assert_eq!(log.fetch(5, 30, 0).unwrap(), held[4..5]);
    let some = log.fetch(5, 30, 2000).unwrap();
    assert!((2..=10).contains(&some.len()) && some == held[4..4 + some.len()], "{}", some.len());
    let cost: usize = some.iter().map(Entry::cost).sum();
    assert!(cost <= 2000, "{cost}");
    for (first, last) in [(31, 40), (0, 0)] {
        assert_eq!(log.fetch(first, last, 1000), Err(FetchError::Gone));
    }
}

#[test]
fn nearby_records_are_fetched_with_one_read() {
    let mut log = Log::new(20, 200);
    log.wal.fetch(GROUP, LogIndex(1), LogIndex(20), 1 << 20);
    let ops: Vec<(IoId, IoOp)> = std::iter::from_fn(|| log.wal.poll_io()).collect();
    let reads = ops.iter().filter(|(_, op)| matches!(op, IoOp::Read { .. })).count();
    assert_eq!(reads, 1, "{ops:?}");
    for (id, op) in ops {
        let result = log.disk.execute(op);
        log.wal.handle_io(id, result);
    }
    let FetchedData::Entries(entries) = log.wal.poll_fetched().unwrap().result.unwrap() else { panic!() };
    assert_eq!(entries, log.held());
}

/// The log changes while the reads are in flight.
#[test]
fn fetch_omits_entries_that_were_dropped_while_it_was_in_flight() {
    let changes: [(&str, Vec<Step>, Option<usize>); 4] = [
        ("replaced behind the first", vec![write(GROUP, 2, 5, 100)], Some(2)),
        ("compacted", vec![Step::Compact(GROUP, LogIndex(4))], None),
        ("removed", vec![Step::Remove(GROUP)], None),
        ("another replica", vec![Step::Remove(GROUP), Step::Create(GROUP), write(GROUP, 1, 1, 100)], None),
    ];
    for (what, steps, left) in changes {
        let mut log = Log::new(8, 100);
        let held = log.held();
        log.wal.fetch(GROUP, LogIndex(3), LogIndex(8), 1 << 20);
        let reads: Vec<(IoId, IoOp)> = std::iter::from_fn(|| log.wal.poll_io()).collect();
        steps.into_iter().for_each(|step| log.step(step));
        assert!(log.wal.poll_fetched().is_none());
        for (id, op) in reads {
            let result = log.disk.execute(op);
            log.wal.handle_io(id, result);
        }
        settle(&mut log.wal, &mut log.disk);
        match (log.wal.poll_fetched().unwrap().result, left) {
            (Ok(FetchedData::Entries(entries)), Some(left)) => assert_eq!(entries, held[2..2 + left], "{what}"),
            (Err(FetchError::Gone), None) => {}
            (found, _) => panic!("{what}: {found:?}"),
        }
    }
    // If the first entry has a new location, the fetch reads it from there.
    let mut log = Log::new(8, 100);
    log.wal.fetch(GROUP, LogIndex(3), LogIndex(8), 1 << 20);
    let reads: Vec<(IoId, IoOp)> = std::iter::from_fn(|| log.wal.poll_io()).collect();
    log.step(write(GROUP, 2, 3, 100));
    for (id, op) in reads {
        let result = log.disk.execute(op);
        log.wal.handle_io(id, result);
    }
    settle(&mut log.wal, &mut log.disk);
    let FetchedData::Entries(entries) = log.wal.poll_fetched().unwrap().result.unwrap() else { panic!() };
    assert_eq!(entries, log.held()[2..]);
    let mut log = Log::new(1, 100);
    log.wal.fetch(GroupId(77), LogIndex(1), LogIndex(1), 1);
    assert!(matches!(log.wal.poll_fetched().unwrap().result, Err(FetchError::Gone)));
}

#[test]
fn fetch_waits_until_the_batch_is_stable() {
    let mut log = Log::new(3, 100);
    log.record(write(GROUP, 1, 4, 100));
    let held = log.held();
    log.wal.fetch(GROUP, LogIndex(4), LogIndex(4), 1000);
    assert!(log.wal.poll_fetched().is_none() && log.wal.poll_io().is_none(), "the batch is still active");
    log.wal.submit();
    let ops: Vec<(IoId, IoOp)> = std::iter::from_fn(|| log.wal.poll_io()).collect();
    assert!(!ops.iter().any(|(_, op)| matches!(op, IoOp::Read { .. })), "the batch is still being written: {ops:?}");
    for (id, op) in ops {
        let result = log.disk.execute(op);
        log.wal.handle_io(id, result);
    }
    settle(&mut log.wal, &mut log.disk);
    let FetchedData::Entries(entries) = log.wal.poll_fetched().unwrap().result.unwrap() else { panic!() };
    assert_eq!(entries, held[3..]);
}

#[test]
fn segment_is_not_freed_while_it_is_being_read() {
    let mut log = Log::new(3, 100);
    let held = log.held();
    let oldest = fixture::segment(1);
    log.fill(6);
    log.wal.fetch(GROUP, LogIndex(1), LogIndex(3), 1 << 20);
    let mut reads = Vec::new();
    while let Some((id, op)) = log.wal.poll_io() {
        if matches!(op, IoOp::Read { .. }) {
            reads.push((id, op));
        } else {
            let result = log.disk.execute(op);
            log.wal.handle_io(id, result);
        }
    }
    assert!(!reads.is_empty());
    log.fill(30);
    assert!(log.disk.paths(Directory::Wal(fixture::WAL)).contains(&oldest), "it is being read");
    for (id, op) in reads {
        let result = log.disk.execute(op);
        log.wal.handle_io(id, result);
    }
    let FetchedData::Entries(entries) = log.wal.poll_fetched().unwrap().result.unwrap() else { panic!() };
    assert_eq!(entries, held);
    log.fill(30);
    assert!(!log.disk.paths(Directory::Wal(fixture::WAL)).contains(&oldest), "the segment is freed after the read");
    assert_eq!(log.fetch(1, 3, 1 << 20).unwrap(), held, "the live entries were relocated");
}

#[test]
fn corrupt_record_is_reported_and_other_records_stay_readable() {
    let mut log = Log::new(10, 100);
    let held = log.held();
    assert_eq!(log.flip_bit(&unique(1, 6)), 1);
    assert_eq!(log.fetch(1, 10, 1 << 20).unwrap(), held[..5], "the entries before the corrupt record");
    assert_eq!(log.fetch(6, 10, 1 << 20), Err(FetchError::Lost { first: LogIndex(6) }));
    assert_eq!(log.fetch(7, 10, 1 << 20).unwrap(), held[6..]);
}

/// Garbage collection finds bit rot or an unreadable sector in an old segment. The affected group is reported before
/// the segment is freed, and the other groups are relocated. Once the group's restriction is durable, recovery finds
/// it.
#[test]
fn corruption_found_by_garbage_collection_is_reported() {
    loss_when_emptied(|disk, path, at| disk.damage(path, |bytes| bytes[at] ^= 1));
    loss_when_emptied(|disk, path, at| disk.make_unreadable(path, at as u64, 1));
}

fn loss_when_emptied(how: impl Fn(&mut SimDisk, FilePath, usize)) {
    let mut log = Log::new(4, 100);
    log.step(Step::Create(GroupId(2)));
    log.step(write(GroupId(2), 1, 1, 100));
    assert_eq!(log.sabotage(&unique(1, 3), how), 1);
    let mut lost = None;
    for _ in 0..60 {
        log.fill(1);
        lost = lost.or(log.wal.poll_lost());
        if lost.is_some() {
            break;
        }
    }
    assert_eq!(lost, Some((GROUP, LogIndex(3))));
    assert!(log.wal.poll_lost().is_none() && log.wal.failure().is_none());
    let bound = LogPosition { index: LogIndex(4), term: Term(1) };
    log.step(Step::DiskLoss(GROUP, DiskLoss::Bound(bound)));
    log.fill(30);
    let reading = raftyard_storage::wal::read(&mut log.disk, fixture::WAL).unwrap();
    let groups = &reading.recovered.groups;
    let limits: Vec<_> = groups.iter().map(|group| (group.group.0, group.limit)).collect();
    assert_eq!(limits, [(1, DiskLoss::Bound(bound)), (2, DiskLoss::None), (9, DiskLoss::None)]);
    assert_eq!(groups[0].last.index, LogIndex(2), "the log ends before the lost entry");
    assert_eq!(reading.load(&mut log.disk, fixture::WAL).unwrap()[&GroupId(2)].len(), 1);
}

#[test]
fn snapshot_is_fetched_chunk_by_chunk() {
    let mut log = Log::new(3, 100);
    log.step(Step::Snapshot(GROUP, LogIndex(2), (0..200).flat_map(|n: u8| [n; 9]).collect()));
    let mut bytes = Vec::new();
    while bytes.len() < 1800 {
        log.wal.fetch_chunk(GROUP, bytes.len() as u64);
        settle(&mut log.wal, &mut log.disk);
        let FetchedData::Chunk(chunk) = log.wal.poll_fetched().unwrap().result.unwrap() else { panic!() };
        bytes.extend_from_slice(&chunk);
    }
    let held = log.model.now.groups.iter().find(|held| held.group == GROUP).unwrap();
    assert_eq!(Some(&bytes), held.snapshot.as_ref().map(|(_, bytes)| bytes));
    log.wal.fetch_chunk(GROUP, 1);
    assert!(matches!(log.wal.poll_fetched().unwrap().result, Err(FetchError::Gone)));
    assert_eq!(log.flip_bit(&[70; 9]), 1);
    log.wal.fetch_chunk(GROUP, 0);
    settle(&mut log.wal, &mut log.disk);
    assert!(matches!(log.wal.poll_fetched().unwrap().result, Err(FetchError::Lost { .. })));
}

/// A file was truncated in the middle of a block. Its missing records are reported as lost, and the log keeps running.
#[test]
fn garbage_collection_reports_the_records_of_a_truncated_segment_as_lost() {
    let mut log = Log::new(4, 100);
    log.disk.damage(fixture::segment(1), |bytes| bytes.truncate(4 * 4096 + 10));
    let lost = (0..60).find_map(|_| {
        log.fill(1);
        log.wal.poll_lost()
    });
    assert_eq!(lost.map(|(group, _)| group), Some(GROUP));
}
