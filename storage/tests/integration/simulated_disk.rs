//! Tests the faults of the simulated disk. Each fault must behave as on a real disk and kernel, and must occur only
//! when it is enabled.

use raftyard_storage::aligned::AlignedBuf;
use raftyard_storage::io::{
    BLOCK_BYTES, Directory, Disk, FileId, FileName, FilePath, IoId, IoOp, IoOutput, SegmentNumber, WalId, WriteMode,
};
use raftyard_storage::sim::{FaultCounts, FaultTarget, SimDisk};

const BLOCK: u64 = BLOCK_BYTES as u64;
const WAL: Directory = Directory::Wal(WalId(0));
const ENOSPC: i32 = 28;

fn segment(number: u64) -> FilePath {
    FilePath { directory: WAL, name: FileName::Segment(SegmentNumber(number)) }
}

fn file(disk: &mut SimDisk, op: IoOp) -> FileId {
    let Ok(IoOutput::File { file, .. }) = disk.execute(op) else { panic!("there is such a file") };
    file
}

/// Builds a disk with a directory and an open, zero-filled file of `blocks` blocks.
fn disk(blocks: u64) -> (SimDisk, FileId) {
    let mut disk = SimDisk::new();
    disk.execute(IoOp::MakeDirectory(WAL)).unwrap();
    let id = file(&mut disk, IoOp::Create(segment(1)));
    disk.execute(IoOp::Zero { file: id, offset: 0, len: blocks * BLOCK }).unwrap();
    disk.execute(IoOp::Sync(id)).unwrap();
    for directory in [Directory::Root, WAL] {
        disk.execute(IoOp::SyncDirectory(directory)).unwrap();
    }
    (disk, id)
}

fn write(file: FileId, block: u64, byte: u8, mode: WriteMode) -> IoOp {
    let mut buffer = AlignedBuf::zeroed(BLOCK_BYTES);
    buffer.fill(byte);
    IoOp::Write { file, offset: block * BLOCK, buffer, mode }
}

fn errno(disk: &mut SimDisk, op: IoOp) -> i32 {
    disk.execute(op).map_or_else(|error| error.errno, |_| 0)
}

/// Returns the random source for a kill that makes the write in flight late, with only `sectors` of its eight sectors
/// written.
fn late_after(sectors: u32) -> impl FnMut() -> u64 {
    let mut asked = 0;
    move || {
        asked += 1;
        u64::from(asked == 1 || (3..3 + sectors).contains(&asked))
    }
}

#[test]
fn late_write_overwrites_data_of_the_next_process() {
    let (mut disk, id) = disk(2);
    disk.let_writes_be_late();
    disk.submit(IoId(1), write(id, 1, 7, WriteMode::Dsync));
    disk.kill(&mut late_after(3));
    assert_eq!((disk.late_writes(), disk.fault_counts()), (1, FaultCounts::default()));
    assert_eq!(disk.content(segment(1)).unwrap()[BLOCK_BYTES..], [[7; 1536].as_slice(), &[0; 2560]].concat());
    disk.execute(IoOp::Rename { from: segment(1), to: segment(2) }).unwrap();
    let id = file(&mut disk, IoOp::Open(segment(2)));
    disk.execute(write(id, 1, 9, WriteMode::Dsync)).unwrap();
    disk.land_late_write(0);
    // The late write overwrites the next process's durable data, even after the rename, but is not durable itself.
    let mixed = [[9; 1536].as_slice(), &[7; 2560]].concat();
    assert_eq!(disk.content(segment(2)).unwrap()[BLOCK_BYTES..], mixed);
    assert_eq!((disk.late_writes(), disk.fault_counts().late_writes), (0, 1));
    disk.execute(IoOp::SyncDirectory(WAL)).unwrap();
    disk.crash(&mut || 0);
    assert_eq!(disk.content(segment(2)).unwrap()[BLOCK_BYTES..], [9; BLOCK_BYTES]);
}

#[test]
fn late_write_to_a_removed_file_is_harmless() {
    let (mut disk, id) = disk(1);
    disk.let_writes_be_late();
    disk.submit(IoId(1), write(id, 0, 7, WriteMode::Dsync));
    disk.kill(&mut late_after(0));
    disk.execute(IoOp::Remove(segment(1))).unwrap();
    assert_eq!(disk.used(), BLOCK, "its blocks are free when it has landed");
    let id = file(&mut disk, IoOp::Create(segment(1)));
    disk.execute(IoOp::Zero { file: id, offset: 0, len: BLOCK }).unwrap();
    disk.land_late_write(0);
    assert_eq!(disk.content(segment(1)).unwrap(), [0; BLOCK_BYTES]);
    assert_eq!((disk.used(), disk.fault_counts().late_writes), (BLOCK, 0));
}

#[test]
fn power_failure_keeps_or_drops_a_pending_late_write() {
    for kept in [0, 1] {
        let (mut disk, id) = disk(1);
        disk.let_writes_be_late();
        disk.submit(IoId(1), write(id, 0, 7, WriteMode::Dsync));
        disk.kill(&mut late_after(0));
        disk.crash(&mut || kept);
        assert_eq!(disk.late_writes(), 0);
        assert_eq!(disk.content(segment(1)).unwrap(), [7 * kept as u8; BLOCK_BYTES]);
    }
}

#[test]
fn late_writes_are_disabled_by_default_and_consume_no_randomness() {
    let (mut disk, id) = disk(1);
    disk.submit(IoId(1), write(id, 0, 7, WriteMode::Dsync));
    let mut coins = 0;
    disk.kill(&mut || {
        coins += 1;
        0
    });
    // One random decision for whether the write completed, and one for each sector.
    assert_eq!((coins, disk.late_writes(), disk.free_bytes()), (1 + 8, 0, None));
}

#[test]
fn removing_and_closing_a_file_frees_its_space() {
    let (mut disk, id) = disk(3);
    disk.set_capacity(4 * BLOCK);
    assert_eq!(disk.free_bytes(), Some(BLOCK));
    let other = file(&mut disk, IoOp::Create(segment(2)));
    assert_eq!(errno(&mut disk, IoOp::Zero { file: other, offset: 0, len: 2 * BLOCK }), ENOSPC);
    disk.execute(write(other, 0, 1, WriteMode::Dsync)).unwrap();
    assert_eq!(errno(&mut disk, write(other, 1, 1, WriteMode::Dsync)), ENOSPC);
    assert_eq!(errno(&mut disk, IoOp::Create(segment(3))), ENOSPC);
    assert_eq!((disk.free_bytes(), disk.fault_counts().full), (Some(0), 3));
    // Overwriting allocated blocks needs no free space.
    disk.execute(write(id, 2, 1, WriteMode::Dsync)).unwrap();
    disk.execute(IoOp::Remove(segment(1))).unwrap();
    assert_eq!(disk.free_bytes(), Some(0), "it is open");
    disk.execute(IoOp::Close(id)).unwrap();
    assert_eq!(disk.free_bytes(), Some(3 * BLOCK));
    disk.execute(IoOp::Create(segment(3))).unwrap();
}

#[test]
fn copy_on_write_disk_rejects_overwrites_when_full() {
    let (mut disk, id) = disk(3);
    disk.copy_on_write();
    disk.execute(write(id, 0, 1, WriteMode::Dsync)).unwrap();
    disk.set_capacity(3 * BLOCK);
    assert_eq!(errno(&mut disk, write(id, 0, 2, WriteMode::Dsync)), ENOSPC);
    assert_eq!(disk.content(segment(1)).unwrap()[0], 1);
    assert_eq!(disk.fault_counts(), FaultCounts { full_rewrites: 1, ..FaultCounts::default() });
    disk.set_capacity(4 * BLOCK);
    disk.execute(write(id, 0, 2, WriteMode::Dsync)).unwrap();
}

#[test]
fn write_can_succeed_while_its_linked_fsync_fails() {
    let (mut disk, id) = disk(2);
    disk.inject_fault(FaultTarget::LinkedSync, 0, 5);
    disk.execute(write(id, 0, 1, WriteMode::Dsync)).unwrap();
    assert_eq!(errno(&mut disk, write(id, 1, 1, WriteMode::Adaptive)), 5);
    assert_eq!((disk.content(segment(1)).unwrap()[BLOCK_BYTES], disk.fault_counts().parted), (1, 1));
    disk.crash(&mut || 0);
    assert_eq!(disk.content(segment(1)).unwrap()[BLOCK_BYTES], 0);
}
