//! After a failed fsync, a disk may still return data that it will never make durable. Whatever a later startup
//! recovers must nevertheless survive a power failure, because the node acknowledges it from then on.
#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod rig;

use raftyard_raft::GroupId;
use raftyard_storage::io::{Disk, FileId, IoError, IoOp, IoOutput, IoResult, WriteMode};
use raftyard_storage::sim::{FaultTarget, SimDisk};
use raftyard_storage::wal::{Wal, WalConfig};
use rig::{Model, Step, config, entry, settle, state};

const EIO: i32 = 5;
const GROUP: GroupId = GroupId(1);

#[test]
fn a_tail_that_an_earlier_startup_failed_to_fsync_survives_a_power_failure() {
    // The number of durable batches moves the tail across the end of a segment.
    for (durable, unsynced) in (0..24).flat_map(|durable| (1..=3).map(move |unsynced| (durable, unsynced))) {
        let (mut disk, model) = disk_with_undurable_tail(durable, unsynced);
        rig::open(&mut disk, true).unwrap();
        assert_survives_power_failure(&mut disk, &model);
    }
}

#[test]
fn the_tail_is_rewritten_even_if_a_startup_in_between_is_killed() {
    for operations in 0.. {
        let (mut disk, model) = disk_with_undurable_tail(2, 3);
        let finished = rig::open(&mut Interrupted { disk: &mut disk, operations }, true).is_ok();
        disk.kill(&mut || 0);
        rig::open(&mut disk, true).unwrap();
        assert_survives_power_failure(&mut disk, &model);
        if finished {
            return;
        }
    }
}

#[test]
fn a_startup_after_a_clean_shutdown_writes_nothing_to_old_segments() {
    let mut disk = SimDisk::new();
    let (mut wal, _) = rig::open(&mut disk, false).unwrap();
    Model::default().record(&mut wal, Step::Create(GROUP));
    settle(&mut wal, &mut disk);
    wal.close();
    settle(&mut wal, &mut disk);
    assert!(wal.is_closed());
    rig::open(&mut OldFilesReadOnly { disk: &mut disk, opened: Vec::new() }, true).unwrap();
}

/// Returns a disk whose log ends with `unsynced` batches that are readable but can no longer be fsynced.
fn disk_with_undurable_tail(durable: u64, unsynced: u64) -> (SimDisk, Model) {
    let (mut disk, mut model) = (SimDisk::new(), Model::default());
    let (mut wal, _) = Wal::open(&mut disk, WalConfig { depth: 3, ..config(false) }, 7).unwrap();
    model.record(&mut wal, Step::Create(GROUP));
    settle(&mut wal, &mut disk);
    for index in 1..=durable + unsynced {
        let entries = vec![entry(1, index, &[index as u8; 14_000])];
        model.record(&mut wal, Step::Write { group: GROUP, hard_state: None, entries });
        if index <= durable {
            settle(&mut wal, &mut disk);
            continue;
        }
        wal.submit();
        while let Some((id, op)) = wal.poll_io() {
            match op {
                // The process is killed before these writes are fsynced.
                IoOp::Write { file, offset: offset @ 8192.., buffer, .. } => {
                    disk.execute(IoOp::Write { file, offset, buffer, mode: WriteMode::Volatile }).unwrap();
                }
                op => wal.handle_io(id, disk.execute(op)),
            }
            wal.submit();
        }
    }
    disk.kill(&mut || 0);
    // One startup fails at the fsync of each segment.
    for segment in 0..4 {
        disk.inject_fault(FaultTarget::Sync, segment, EIO);
        assert!(rig::open(&mut NoNewFiles(&mut disk), true).is_err());
        disk.clear_faults();
        disk.kill(&mut || 0);
    }
    assert_eq!(state(&mut disk).unwrap().0, model.now, "the tail is still readable");
    (disk, model)
}

fn assert_survives_power_failure(disk: &mut SimDisk, model: &Model) {
    // Each of the two constants decides the fate of all unsynced sectors, so one of them drops all.
    for coin in [0, u64::MAX] {
        let mut disk = disk.copy();
        disk.crash(&mut || coin);
        let (held, recovered) = state(&mut disk).unwrap();
        assert_eq!((&held, recovered.damage), (&model.now, Vec::new()));
    }
}

/// Fails every operation after the given number.
struct Interrupted<'a> {
    disk: &'a mut SimDisk,
    operations: u64,
}

impl Disk for Interrupted<'_> {
    fn execute(&mut self, op: IoOp) -> IoResult {
        let killed = IoError { operation: op.name(), errno: EIO };
        self.operations = self.operations.checked_sub(1).ok_or(killed)?;
        self.disk.execute(op)
    }
}

/// Fails every attempt to create a file, so that a startup only reads and fsyncs the existing log.
struct NoNewFiles<'a>(&'a mut SimDisk);

impl Disk for NoNewFiles<'_> {
    fn execute(&mut self, op: IoOp) -> IoResult {
        match op {
            IoOp::Create(_) => Err(IoError { operation: op.name(), errno: EIO }),
            op => self.0.execute(op),
        }
    }
}

/// Panics at a write to a file that existed before.
struct OldFilesReadOnly<'a> {
    disk: &'a mut SimDisk,
    opened: Vec<FileId>,
}

impl Disk for OldFilesReadOnly<'_> {
    fn execute(&mut self, op: IoOp) -> IoResult {
        assert!(!matches!(&op, IoOp::Write { file, .. } if self.opened.contains(file)), "wrote to an old file");
        let opens = matches!(op, IoOp::Open(_));
        let output = self.disk.execute(op)?;
        if let (true, IoOutput::File { file, .. }) = (opens, &output) {
            self.opened.push(*file);
        }
        Ok(output)
    }
}
