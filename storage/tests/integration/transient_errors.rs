//! Tests transient read errors, misdirected reads and a lack of file descriptors. None of them may lose data or stop
//! the log.

use raftyard_raft::{DiskLoss, GroupId, LogIndex, LogPosition, ReplicaId, Term};
use raftyard_storage::io::{Disk, FileId, FilePath, IoError, IoOp, IoOutput, IoResult};
use raftyard_storage::sim::SimDisk;
use raftyard_storage::wal::{FetchError, FetchedData, StateChange, Wal, WalConfig};
use raftyard_testkit::wal as fixture;
use raftyard_testkit::wal::{config, configuration, entry, settle};
use std::collections::BTreeMap;

const GROUP: GroupId = GroupId(1);
const FILLER: GroupId = GroupId(2);
const REPLICA: ReplicaId = ReplicaId(1);
const EIO: i32 = 5;
const ENOMEM: i32 = 12;
const EMFILE: i32 = 24;
/// The block layer's error for an unreadable sector with direct I/O.
const ENODATA: i32 = 61;

/// The fault to inject into the next reads.
#[derive(Clone, Copy, Debug)]
enum ReadFault {
    Fails(i32),
    /// Only reads that cover this offset fail.
    FailsAt(u64),
    /// The read returns data from the wrong offset.
    Elsewhere,
}

impl ReadFault {
    fn affects(self, offset: u64, len: u64) -> bool {
        !matches!(self, ReadFault::FailsAt(at) if !(offset..offset + len).contains(&at))
    }
}

struct FlakyDisk {
    disk: SimDisk,
    /// The fault, and the number of reads that it still affects.
    fault: Option<(ReadFault, u64)>,
    open: BTreeMap<FileId, FilePath>,
    open_max: usize,
    opened: u64,
    most: usize,
}

impl FlakyDisk {
    fn new() -> FlakyDisk {
        FlakyDisk { disk: SimDisk::new(), fault: None, open: BTreeMap::new(), open_max: usize::MAX, opened: 0, most: 0 }
    }
}

impl Disk for FlakyDisk {
    fn allocates_gaps(&self) -> bool {
        true
    }

    fn execute(&mut self, op: IoOp) -> IoResult {
        let failed = |errno| Err(IoError { operation: "read", errno });
        if let IoOp::Read { offset, buffer, .. } = &op
            && let Some((fault, left)) = self.fault.take_if(|(fault, _)| fault.affects(*offset, buffer.len() as u64))
        {
            self.fault = (left > 1).then_some((fault, left - 1));
            return match fault {
                ReadFault::Fails(errno) => failed(errno),
                ReadFault::FailsAt(_) => failed(EIO),
                ReadFault::Elsewhere => self.disk.execute(op).map(|output| match output {
                    IoOutput::Buffer(mut buffer) => {
                        buffer.rotate_left(4096 / 2);
                        IoOutput::Buffer(buffer)
                    }
                    output => output,
                }),
            };
        }
        let opens = match &op {
            IoOp::Open(path) | IoOp::Create(path) => Some(*path),
            _ => None,
        };
        if opens.is_some() && self.open.len() >= self.open_max {
            return failed(EMFILE);
        }
        if let IoOp::Close(file) = &op {
            self.open.remove(file);
        }
        let result = self.disk.execute(op);
        if let (Some(path), Ok(IoOutput::File { file, .. })) = (opens, &result) {
            self.open.insert(*file, path);
            self.opened += 1;
            self.most = self.most.max(self.open.len());
        }
        result
    }
}

fn small(initialised: bool) -> WalConfig {
    WalConfig { checkpoint_bytes: 60 << 10, spare_segments: 1, reserve_segments: 1, ..config(initialised) }
}

/// Builds a log with six entries of one group, each in a separate batch.
fn log(disk: &mut FlakyDisk, config: WalConfig) -> Wal {
    let (mut wal, _) = Wal::open(disk, config, 1).unwrap();
    for group in [GROUP, FILLER] {
        wal.record_creation(group, REPLICA, &configuration());
    }
    for index in 1..=6 {
        wal.record_group(GROUP, REPLICA, None, (&[entry(1, index, &[index as u8; 100])], &[]));
        settle(&mut wal, disk);
    }
    wal
}

fn fetch(wal: &mut Wal, disk: &mut FlakyDisk, first: u64) -> Result<Vec<u64>, FetchError> {
    wal.fetch(GROUP, LogIndex(first), LogIndex(6), 1 << 20);
    settle(wal, disk);
    match wal.poll_fetched().unwrap().result? {
        FetchedData::Entries(entries) => Ok(entries.iter().map(|entry| entry.index.0).collect()),
        FetchedData::Chunk(_) => panic!("entries were asked for"),
    }
}

/// Reporting a loss at the first error would make the core truncate the group's log at that entry.
#[test]
fn transient_read_error_during_a_fetch_loses_nothing() {
    for (fault, most) in [
        (ReadFault::Fails(EIO), 12),
        (ReadFault::Fails(ENODATA), 12),
        (ReadFault::Fails(ENOMEM), 200),
        (ReadFault::Fails(EMFILE), 200),
        (ReadFault::Elsewhere, 1),
    ] {
        let mut disk = FlakyDisk::new();
        let mut wal = log(&mut disk, small(false));
        for times in 1..=most {
            disk.fault = Some((fault, times));
            let mut asked = 0;
            loop {
                asked += 1;
                match fetch(&mut wal, &mut disk, 1) {
                    Ok(entries) => break assert_eq!(entries[0], 1),
                    Err(FetchError::Io(_)) => assert!(asked <= times, "{fault:?}"),
                    Err(error) => panic!("{fault:?}, {times} times: {error:?}"),
                }
            }
        }
    }
}

/// A permanent error must be reported as a loss, or the group would wait forever. The records around the bad sector
/// stay readable.
#[test]
fn permanent_read_error_loses_only_the_affected_entry() {
    let mut disk = FlakyDisk::new();
    let mut wal = log(&mut disk, small(false));
    // The batches are the opening batch, the creations with entry 1, entry 2, and entry 3, which becomes unreadable.
    disk.disk.make_unreadable(fixture::segment(1), 5 * 4096, 1);
    assert_eq!(fetch(&mut wal, &mut disk, 1), Ok(vec![1]));
    assert_eq!(fetch(&mut wal, &mut disk, 2), Ok(vec![2]));
    let answers: Vec<_> = (0..60).map(|_| fetch(&mut wal, &mut disk, 3).unwrap_err()).collect();
    assert!(matches!(answers[0], FetchError::Io(_)), "{answers:?}");
    assert_eq!(answers.last(), Some(&FetchError::Lost { first: LogIndex(3) }), "{answers:?}");
    assert_eq!(fetch(&mut wal, &mut disk, 4), Ok(vec![4, 5, 6]));
}

/// Writes entries that are compacted immediately, so that old segments are collected.
fn fill(wal: &mut Wal, disk: &mut FlakyDisk, indexes: std::ops::Range<u64>) {
    for index in indexes {
        while !wal.has_room() {
            settle(wal, disk);
        }
        wal.record_group(FILLER, REPLICA, None, (&[entry(1, index, &[7; 50_000])], &[]));
        let base = Some((LogPosition { index: LogIndex(index), term: Term(1) }, configuration(), LogIndex(0)));
        wal.record_state(FILLER, REPLICA, StateChange { base, ..StateChange::default() });
        settle(wal, disk);
    }
}

/// The disk fails reads intermittently while segments are being rewritten. A few consecutive errors must not lose live
/// records.
#[test]
fn transient_read_error_during_garbage_collection_loses_nothing() {
    // A segment is scanned twice before any record counts as lost. The same offset may fail in both passes.
    let entry = ReadFault::FailsAt(5 * 4096);
    for fault in [ReadFault::Fails(EIO), ReadFault::Fails(ENOMEM), entry, ReadFault::Elsewhere] {
        let mut disk = FlakyDisk::new();
        let mut wal = log(&mut disk, small(false));
        let times = if matches!(fault, ReadFault::Elsewhere) { 1 } else { 5 };
        for round in 0..60 {
            disk.fault = disk.fault.or((round % 15 == 0).then_some((fault, times)));
            fill(&mut wal, &mut disk, 3 * round + 1..3 * round + 4);
            assert_eq!(wal.poll_lost(), None, "{fault:?}, round {round}");
        }
        assert!(!disk.disk.paths(raftyard_storage::io::Directory::Wal(fixture::WAL)).contains(&fixture::segment(1)));
        disk.fault = None;
        assert_eq!(fetch(&mut wal, &mut disk, 1), Ok((1..=6).collect()), "{fault:?}");
    }
}

/// Either copy of the header is enough to verify the batches. An unreadable first copy must not cause endless retries.
#[test]
fn segment_with_one_unreadable_header_copy_is_collected() {
    for block in [0, 4096] {
        let mut disk = FlakyDisk::new();
        let mut wal = log(&mut disk, small(false));
        disk.disk.make_unreadable(fixture::segment(1), block, 1);
        fill(&mut wal, &mut disk, 1..120);
        assert_eq!(wal.poll_lost(), None);
        assert!(!disk.disk.paths(raftyard_storage::io::Directory::Wal(fixture::WAL)).contains(&fixture::segment(1)));
        assert_eq!(fetch(&mut wal, &mut disk, 1), Ok((1..=6).collect()));
    }
}

/// Startup retries a failed read before it treats the data as lost.
#[test]
fn transient_read_error_during_recovery_loses_nothing() {
    for errno in [EIO, ENODATA, ENOMEM] {
        for times in 1..=6 {
            let mut disk = FlakyDisk::new();
            drop(log(&mut disk, small(false)));
            disk.fault = Some((ReadFault::Fails(errno), times));
            let (_, recovered) = Wal::open(&mut disk, small(true), 2).unwrap();
            assert_eq!(recovered.damage, [], "{errno}, {times} times");
            assert_eq!((recovered.groups[0].last.index, recovered.groups[0].limit), (LogIndex(6), DiskLoss::None));
        }
    }
}

/// A log keeps a bounded number of files open regardless of its length, and opens each file once for sequential reads.
#[test]
fn a_long_log_needs_few_descriptors() {
    let mut disk = FlakyDisk::new();
    disk.open_max = 200;
    let (mut wal, _) = Wal::open(&mut disk, WalConfig { reserve_segments: 0, ..config(false) }, 1).unwrap();
    wal.record_creation(GROUP, REPLICA, &configuration());
    let mut last = 0;
    while wal.usage().segments < 250 * fixture::SEGMENT_BYTES {
        last += 1;
        wal.record_group(GROUP, REPLICA, None, (&[entry(1, last, &[last as u8; 60_000])], &[]));
        settle(&mut wal, &mut disk);
        assert_eq!(wal.failure(), None, "{:?}, {} files open", wal.usage(), disk.open.len());
    }
    let before = disk.opened;
    for index in 1..=last {
        wal.fetch(GROUP, LogIndex(index), LogIndex(index), 1);
        settle(&mut wal, &mut disk);
        let read = wal.poll_fetched().unwrap().result.unwrap();
        assert!(matches!(read, FetchedData::Entries(entries) if entries[0].data[0] == index as u8));
    }
    assert!(disk.opened - before <= 260, "{} files were opened", disk.opened - before);
    // Fetch from all segments at once.
    for index in 0..last {
        wal.fetch(GROUP, LogIndex(1 + index * 7 % last), LogIndex(last), 1);
    }
    let mut read = 0;
    while read < last {
        settle(&mut wal, &mut disk);
        while let Some(fetched) = wal.poll_fetched() {
            fetched.result.unwrap();
            read += 1;
        }
    }
    assert!(disk.most <= 140, "{} files were open", disk.most);
}

/// Other parts of the process hold all descriptors. Reads fail temporarily, and a batch that needs the next segment
/// waits.
#[test]
fn log_resumes_when_file_descriptors_become_available() {
    let mut disk = FlakyDisk::new();
    let mut wal = log(&mut disk, small(false));
    fill(&mut wal, &mut disk, 1..8);
    disk.open_max = 0;
    let mut index = 8;
    while wal.is_idle() && wal.has_room() {
        fill(&mut wal, &mut disk, index..index + 1);
        index += 1;
        assert!(index < 100 && wal.failure().is_none(), "{:?}", wal.failure());
    }
    assert!(wal.is_full());
    for _ in 0..50 {
        assert!(matches!(fetch(&mut wal, &mut disk, 1), Ok(_) | Err(FetchError::Io(_))));
        wal.retry();
        settle(&mut wal, &mut disk);
        assert!(wal.is_full() && wal.failure().is_none() && wal.poll_lost().is_none());
    }
    disk.open_max = usize::MAX;
    wal.retry();
    settle(&mut wal, &mut disk);
    assert!(wal.is_idle() && !wal.is_full());
    assert_eq!(fetch(&mut wal, &mut disk, 1), Ok((1..=6).collect()));
    fill(&mut wal, &mut disk, index..index + 40);
    assert!(wal.failure().is_none() && wal.poll_lost().is_none());
}

/// Checks that these tests detect the planted bug. No other test may run concurrently.
#[cfg(raftyard_planted)]
#[test]
fn each_planted_bug_is_found() {
    use raftyard_raft::planted::{Bug, plant};
    plant(Some(Bug::RefusedIsLost));
    let found = [
        transient_read_error_during_a_fetch_loses_nothing,
        transient_read_error_during_garbage_collection_loses_nothing,
    ]
    .map(|test| std::panic::catch_unwind(test).is_err());
    plant(None);
    assert_eq!(found, [true; 2], "RefusedIsLost was not found");
}
