//! After a failed fsync, a disk may still return data that it will never make durable. Whatever a later startup
//! recovers must nevertheless survive a power failure, because the node acknowledges it from then on.

use raftyard_raft::GroupId;
use raftyard_storage::io::{Disk, IoError, IoOp, IoOutput, IoResult, WriteMode};
use raftyard_storage::sim::{FaultTarget, SimDisk};
use raftyard_storage::wal::{Recovered, Wal, WalConfig};
use raftyard_testkit::wal as fixture;
use raftyard_testkit::wal::{Model, Step, config, entry, settle, state};

const EIO: i32 = 5;
const ENOSPC: i32 = 28;
const GROUP: GroupId = GroupId(1);

#[test]
fn a_tail_that_an_earlier_startup_failed_to_fsync_survives_a_power_failure() {
    // The number of durable batches moves the tail across the end of a segment.
    for (durable, unsynced) in (0..24).flat_map(|durable| (1..=3).map(move |unsynced| (durable, unsynced))) {
        let (mut disk, model) = disk_with_undurable_tail(durable, unsynced);
        fixture::open(&mut disk, true).unwrap();
        assert_survives_power_failure(&mut disk, &model);
    }
}

#[test]
fn the_tail_is_rewritten_even_if_a_startup_in_between_is_killed() {
    for operations in 0.. {
        let (mut disk, model) = disk_with_undurable_tail(2, 3);
        let mut allowed = 0..operations;
        let interrupt =
            |disk: &mut SimDisk, op| if allowed.next().is_some() { disk.execute(op) } else { fail(&op, EIO) };
        let finished = open_with(&mut disk, interrupt).is_some();
        disk.kill(&mut || 0);
        fixture::open(&mut disk, true).unwrap();
        assert_survives_power_failure(&mut disk, &model);
        if finished {
            return;
        }
    }
}

#[test]
fn the_tail_is_rewritten_if_the_disk_has_space_for_only_one_block() {
    let (mut disk, model) = disk_with_undurable_tail(2, 3);
    open_with_limited_overwrites(&mut disk, 4096).unwrap();
    assert_survives_power_failure(&mut disk, &model);
}

#[test]
fn startup_never_reports_a_tail_that_the_cache_drops_meanwhile() {
    for drop_at in 0.. {
        let (mut disk, _) = disk_with_undurable_tail(2, 3);
        let (mut opens, mut dropped) = (0.., false);
        let recovered = open_with(&mut disk, |disk, op| {
            // No file is open at these points, so the simulated power failure drops only the undurable data.
            if matches!(op, IoOp::Open(_)) && !dropped && opens.next() == Some(drop_at) {
                disk.crash(&mut || 0);
                dropped = true;
            }
            dropped |= matches!(op, IoOp::Create(_));
            disk.execute(op)
        });
        if let Some(recovered) = recovered {
            assert_eq!(recovered.groups, state(&mut disk).unwrap().1.groups);
        }
        if opens.next() <= Some(drop_at) {
            return;
        }
    }
}

#[test]
fn opening_batches_whose_fsync_failed_restrict_no_replica() {
    let (mut disk, model) = cleanly_closed_log();
    for _ in 0..2 {
        let recovered = open_with(&mut disk, |disk, op| match op {
            IoOp::Write { file, offset: offset @ 8192, buffer, .. } => {
                disk.execute(IoOp::Write { file, offset, buffer, mode: WriteMode::Volatile })?;
                disk.inject_fault(FaultTarget::Sync, 0, EIO);
                disk.execute(IoOp::Sync(file))
            }
            op => disk.execute(op),
        });
        assert!(recovered.is_none());
        disk.kill(&mut || 0);
    }
    fixture::open(&mut disk, true).unwrap();
    assert_survives_power_failure(&mut disk, &model);
}

#[test]
fn a_startup_after_a_clean_shutdown_writes_nothing_to_old_segments() {
    open_with_limited_overwrites(&mut cleanly_closed_log().0, 0).unwrap();
}

fn cleanly_closed_log() -> (SimDisk, Model) {
    let (mut disk, mut model) = (SimDisk::new(), Model::default());
    let (mut wal, _) = fixture::open(&mut disk, false).unwrap();
    model.record(&mut wal, Step::Create(GROUP));
    settle(&mut wal, &mut disk);
    wal.close();
    settle(&mut wal, &mut disk);
    assert!(wal.is_closed());
    (disk, model)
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
        let creates_nothing =
            |disk: &mut SimDisk, op| if matches!(op, IoOp::Create(_)) { fail(&op, EIO) } else { disk.execute(op) };
        assert!(open_with(&mut disk, creates_nothing).is_none());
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

/// A disk on which a test intercepts each operation.
struct Intercepted<'a, F>(&'a mut SimDisk, F);

impl<F: FnMut(&mut SimDisk, IoOp) -> IoResult> Disk for Intercepted<'_, F> {
    fn execute(&mut self, op: IoOp) -> IoResult {
        self.1(self.0, op)
    }
}

/// Opens the log, and returns what was recovered if the startup succeeded.
fn open_with(disk: &mut SimDisk, intercept: impl FnMut(&mut SimDisk, IoOp) -> IoResult) -> Option<Recovered> {
    fixture::open(&mut Intercepted(disk, intercept), true).ok().map(|(_, recovered)| recovered)
}

/// Opens the log on a disk that rejects writes of more than `bytes_max` to files that existed before.
fn open_with_limited_overwrites(disk: &mut SimDisk, bytes_max: usize) -> Option<Recovered> {
    let mut old_files = Vec::new();
    open_with(disk, |disk, op| match op {
        IoOp::Write { file, ref buffer, .. } if old_files.contains(&file) && buffer.len() > bytes_max => {
            fail(&op, ENOSPC)
        }
        IoOp::Open(_) => disk.execute(op).inspect(|output| {
            if let IoOutput::File { file, .. } = output {
                old_files.push(*file);
            }
        }),
        op => disk.execute(op),
    })
}

fn fail(op: &IoOp, errno: i32) -> IoResult {
    Err(IoError { operation: op.name(), errno })
}
