//! A log that lacks its newest segments is rejected, and no crash makes a complete log look like such a log.

use raftyard_raft::{GroupId, ReplicaId};
use raftyard_storage::io::{Directory, Disk, FileName, FilePath, IoError, IoOp, IoResult};
use raftyard_storage::sim::SimDisk;
use raftyard_storage::wal::tools::{Fault, verify};
use raftyard_storage::wal::{Wal, WalConfig, WalError, read};
use raftyard_testkit::Rng;
use raftyard_testkit::wal::{WAL, config, configuration, entry, open, settle};

const GROUP: GroupId = GroupId(1);
const REPLICA: ReplicaId = ReplicaId(1);
const ENOSPC: i32 = 28;

/// Checks after each rename and removal that a power failure would leave a readable log.
struct CheckedDisk {
    disk: SimDisk,
    random: Rng,
    retractions: u32,
    /// The number of the next moves of the marker that fail for lack of space.
    failing_moves: u32,
}

impl CheckedDisk {
    fn new(disk: SimDisk) -> CheckedDisk {
        CheckedDisk { disk, random: Rng::new(1), retractions: 0, failing_moves: 0 }
    }
}

impl Disk for CheckedDisk {
    fn execute(&mut self, op: IoOp) -> IoResult {
        if let IoOp::Rename { from, to } = op
            && is_marker(from)
        {
            if self.failing_moves > 0 {
                self.failing_moves -= 1;
                return Err(IoError { operation: "rename", errno: ENOSPC });
            }
            self.retractions += u32::from(to < from);
        }

        let changes_names = matches!(op, IoOp::Rename { .. } | IoOp::Remove(_));
        let result = self.disk.execute(op);

        for _ in 0..if changes_names { 16 } else { 0 } {
            let mut copy = self.disk.copy();
            copy.crash(&mut || self.random.next_u64());
            read(&mut copy, WAL).unwrap();
        }
        result
    }

    fn allocates_gaps(&self) -> bool {
        true
    }
}

fn is_marker(path: FilePath) -> bool {
    matches!(path.name, FileName::Marker(_))
}

fn segments(disk: &SimDisk) -> Vec<FilePath> {
    let files = disk.paths(Directory::Wal(WAL)).into_iter();
    files.filter(|path| matches!(path.name, FileName::Segment(_))).collect()
}

fn append(wal: &mut Wal, disk: &mut dyn Disk, index: u64, bytes: usize) {
    wal.record_group(GROUP, REPLICA, None, (&[entry(1, index, &vec![7; bytes])], &[]));
    settle(wal, disk);
}

/// Returns a log that two processes have written to, and the second process.
fn restarted_log() -> (SimDisk, Wal) {
    let mut disk = SimDisk::new();
    let (mut wal, _) = open(&mut disk, false).unwrap();
    wal.record_creation(GROUP, REPLICA, &configuration());
    append(&mut wal, &mut disk, 1, 10);
    wal.close();
    settle(&mut wal, &mut disk);

    let (mut wal, _) = open(&mut disk, true).unwrap();
    append(&mut wal, &mut disk, 2, 10);
    (disk, wal)
}

#[track_caller]
fn assert_rejected(disk: &mut SimDisk, error: &WalError) {
    assert_eq!(open(disk, true).err().as_ref(), Some(error));

    let findings = verify(disk, WAL, &mut |_| {}).unwrap().findings;
    assert_eq!(Vec::from_iter(findings.into_iter().map(|finding| finding.fault)), [Fault::Refused(error.clone())]);
}

#[test]
fn log_without_its_newest_segments_is_rejected_however_its_process_ended() {
    for ending in ["shutdown", "kill", "power failure"] {
        let (mut disk, mut wal) = restarted_log();
        match ending {
            "shutdown" => {
                wal.close();
                settle(&mut wal, &mut disk);
            }
            "kill" => disk.kill(&mut || 0),
            _ => disk.crash(&mut || 0),
        }

        let mut left = segments(&disk);
        let newest = *left.last().unwrap();
        assert_eq!(left.len(), 3);

        while let Some(segment) = left.pop() {
            disk.execute(IoOp::Remove(segment)).unwrap();
            let error = if left.is_empty() {
                WalError::Missing { wal: WAL }
            } else {
                WalError::NewestSegmentMissing { file: newest }
            };
            assert_rejected(&mut disk, &error);
        }
    }
}

#[test]
fn log_without_its_marker_is_rejected() {
    let (mut disk, _) = restarted_log();
    let marker = disk.paths(Directory::Wal(WAL)).into_iter().find(|path| is_marker(*path)).unwrap();

    disk.execute(IoOp::Remove(marker)).unwrap();
    assert_rejected(&mut disk, &WalError::MarkerMissing { wal: WAL });
}

#[test]
fn log_without_its_directory_is_rejected() {
    assert_rejected(&mut SimDisk::new(), &WalError::Missing { wal: WAL });
}

#[test]
fn crash_while_a_short_segment_is_replaced_causes_no_false_alarm() {
    for failing_moves in [0, 1] {
        let (disk, mut wal) = restarted_log();
        let mut disk = CheckedDisk { failing_moves, ..CheckedDisk::new(disk) };

        append(&mut wal, &mut disk, 3, 300_000);
        wal.retry();
        settle(&mut wal, &mut disk);

        assert_eq!((disk.retractions, wal.failure()), (1, None));
        assert_eq!(open(&mut disk, true).unwrap().1.groups[0].last.index.0, 3);
    }
}

#[test]
fn crash_while_a_startup_takes_the_space_of_an_unused_segment_causes_no_false_alarm() {
    let without_reserve = |initialised| WalConfig { reserve_segments: 0, ..config(initialised) };
    let mut disk = SimDisk::new();
    let (mut wal, _) = Wal::open(&mut disk, without_reserve(false), 1).unwrap();
    settle(&mut wal, &mut disk);
    disk.kill(&mut || 0);
    disk.set_capacity(disk.used());

    let mut disk = CheckedDisk::new(disk);
    Wal::open(&mut disk, without_reserve(true), 2).unwrap();
    assert_eq!(disk.retractions, 1);
}

#[test]
fn log_continues_after_its_marker_had_no_space_to_move() {
    let (disk, _) = restarted_log();
    let mut disk = CheckedDisk { failing_moves: 1, ..CheckedDisk::new(disk) };
    let (mut wal, _) = open(&mut disk, true).unwrap();

    disk.failing_moves = 1;
    settle(&mut wal, &mut disk);
    assert!(wal.is_full());

    wal.retry();
    (3..20).for_each(|index| append(&mut wal, &mut disk, index, 30_000));
    assert_eq!(open(&mut disk, true).unwrap().1.groups[0].last.index.0, 19);
}
