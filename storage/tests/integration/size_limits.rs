//! Tests size limits. The largest batch must fit in a segment, and existing data must survive when the limits are
//! lowered.

use raftyard_raft::{GroupId, LogIndex, LogPosition, NodeId, ReplicaId, Term};
use raftyard_storage::format::segment::{BATCHES_OFFSET, PreviousSegment, decode_header};
use raftyard_storage::io::{BLOCK_BYTES, Directory, Disk, IoOp, WalId};
use raftyard_storage::sim::SimDisk;
use raftyard_storage::wal::tools::verify;
use raftyard_storage::wal::{StateChange, StoreId, Wal, WalConfig, move_groups};
use raftyard_testkit::wal as fixture;
use raftyard_testkit::wal::{SEGMENT_BYTES, config, configuration, entry, segment, settle};
use std::collections::BTreeSet;

const REPLICA: ReplicaId = ReplicaId(1);
const LARGE: GroupId = GroupId(1);

/// Returns `config` with the largest `entry_bytes_max` that its other limits allow.
fn with_largest_entry(config: WalConfig) -> WalConfig {
    let largest =
        (1..1 << 20).rev().find(|bytes| WalConfig { entry_bytes_max: *bytes, ..config.clone() }.check().is_ok());
    WalConfig { entry_bytes_max: largest.unwrap(), ..config }
}

fn create(wal: &mut Wal, disk: &mut dyn Disk, groups: impl Iterator<Item = u64>) {
    for group in groups.map(GroupId) {
        if !wal.has_room() {
            settle(wal, disk);
        }
        wal.record_creation(group, REPLICA, &configuration());
    }
    settle(wal, disk);
}

fn longest_segment(disk: &SimDisk) -> u64 {
    let files = disk.paths(Directory::Wal(fixture::WAL));
    files.iter().map(|file| disk.content(*file).unwrap().len() as u64).max().unwrap()
}

/// The log adds echoes, checkpoint parts and peers to a batch. An almost full batch must still have space for the
/// largest entry.
#[test]
fn largest_batches_fit_in_segments_of_the_configured_length() {
    let mut disk = SimDisk::new();
    let config = with_largest_entry(WalConfig { checkpoint_bytes: 4096, reserve_segments: 0, ..config(false) });
    let (mut wal, _) = Wal::open(&mut disk, config.clone(), 1).unwrap();
    create(&mut wal, &mut disk, 1..=1000);
    let mut index = 0;
    for round in 0..8 {
        for group in 2..600 {
            wal.record_group(GroupId(group), REPLICA, None, (&[], &[]));
        }
        wal.submit();
        while let Some((id, op)) = wal.poll_io() {
            let result = disk.execute(op);
            wal.handle_io(id, result);
        }
        wal.record_peer(NodeId(round), StoreId(1));
        for bytes in [wal.room_bytes() - 200, config.entry_bytes_max] {
            assert!(wal.has_room());
            index += 1;
            wal.record_group(LARGE, REPLICA, None, (&[entry(1, index, &vec![7; bytes])], &[]));
        }
        settle(&mut wal, &mut disk);
    }
    assert_eq!(longest_segment(&disk), SEGMENT_BYTES);
    drop(wal);
    let (wal, recovered) = Wal::open(&mut disk, WalConfig { initialised: true, ..config }, 2).unwrap();
    assert_eq!((recovered.groups[0].last.index.0, recovered.stats.checkpoint.is_some()), (index, true));
    assert_eq!(wal.load(&mut disk).unwrap()[&LARGE].len() as u64, index);
}

/// A batch that is waiting for a segment is submitted again in every turn. It must not gain a checkpoint part each
/// time.
#[test]
fn batch_does_not_grow_while_it_waits_for_a_segment() {
    let written = |turns: usize| {
        let mut disk = SimDisk::new();
        let (mut wal, _) = Wal::open(&mut disk, WalConfig { checkpoint_bytes: 400 << 10, ..config(false) }, 1).unwrap();
        create(&mut wal, &mut disk, 1..=800);
        let (mut held, mut index) = (Vec::new(), 0);
        // Hold back the preparation of the next segment until a batch has to wait for it.
        while held.is_empty() || wal.is_idle() {
            index += 1;
            wal.record_group(LARGE, REPLICA, None, (&[entry(1, index, &[7; 20_000])], &[]));
            wal.submit();
            while let Some((id, op)) = wal.poll_io() {
                if matches!(op, IoOp::Write { offset: BATCHES_OFFSET.., .. }) {
                    let result = disk.execute(op);
                    wal.handle_io(id, result);
                } else {
                    held.push((id, op));
                }
            }
        }
        (0..turns).for_each(|_| wal.submit());
        for (id, op) in held {
            let result = disk.execute(op);
            wal.handle_io(id, result);
        }
        while let Some((id, op)) = wal.poll_io() {
            let result = disk.execute(op);
            wal.handle_io(id, result);
        }
        wal.submit();
        match wal.poll_io() {
            Some((_, IoOp::Write { buffer, .. })) => buffer.len(),
            other => panic!("expected the batch's write, got {other:?}"),
        }
    };
    assert_eq!(written(1), written(50));
}

/// Writes a log with large limits. It has an entry and a snapshot chunk of the maximum size, and a group with many
/// records.
fn large(disk: &mut SimDisk, config: WalConfig) -> Wal {
    let (mut wal, _) = Wal::open(disk, config.clone(), 1).unwrap();
    create(&mut wal, disk, 1..=3);
    wal.record_group(LARGE, REPLICA, None, (&[entry(1, 1, &vec![1; config.entry_bytes_max])], &[]));
    settle(&mut wal, disk);
    let position = LogPosition { index: LogIndex(1), term: Term(1) };
    wal.record_chunk(GroupId(2), REPLICA, position, 0, &vec![2; config.entry_bytes_max]);
    settle(&mut wal, disk);
    let snapshot = Some((position, config.entry_bytes_max as u64));
    wal.record_state(GroupId(2), REPLICA, StateChange { snapshot, ..StateChange::default() });
    for index in 1..=500 {
        wal.record_group(GroupId(3), REPLICA, None, (&[entry(1, index, b"one of many")], &[]));
        settle(&mut wal, disk);
    }
    wal
}

fn assert_large(wal: &Wal, disk: &mut SimDisk, bytes: usize) {
    let loaded = wal.load(disk).unwrap();
    assert_eq!((loaded[&LARGE][0].data.len(), loaded[&GroupId(3)].len()), (bytes, 500));
    assert_eq!(wal.load_snapshot(disk, GroupId(2)).unwrap(), vec![2; bytes]);
}

/// Old segments are rewritten under the current limits. A record that fits in no normal segment gets a longer segment.
#[test]
fn oversized_records_survive_garbage_collection_with_smaller_limits() {
    let mut disk = SimDisk::new();
    let once = with_largest_entry(WalConfig { batch_bytes_max: 1000, segment_bytes: 1 << 20, ..config(false) });
    let bytes = once.entry_bytes_max;
    drop(large(&mut disk, once));
    let small = WalConfig { initialised: true, batch_bytes_max: 1000, entry_bytes_max: 20_000, ..config(true) };
    let small = WalConfig { spare_segments: 1, ..small };
    for seed in 2..5 {
        let (mut wal, recovered) = Wal::open(&mut disk, small.clone(), seed).unwrap();
        create(&mut wal, &mut disk, [10 * seed].into_iter());
        let before = recovered.stats.first_segment;
        for index in 1..400 {
            let group = GroupId(10 * seed);
            wal.record_group(group, REPLICA, None, (&[entry(1, index, &[7; 20_000])], &[]));
            let base = Some((LogPosition { index: LogIndex(index), term: Term(1) }, configuration(), LogIndex(0)));
            wal.record_state(group, REPLICA, StateChange { base, ..StateChange::default() });
            settle(&mut wal, &mut disk);
        }
        assert_eq!(wal.failure(), None);
        assert_large(&wal, &mut disk, bytes);
        drop(wal);
        disk.crash(&mut || 0);
        let first = fixture::state(&mut disk).unwrap().1.stats.first_segment;
        assert!(first.0 > before.0 + 2, "segments are freed: {before:?} {first:?}");
    }
}

/// A record that fits in no normal segment of the target log gets a longer segment.
#[test]
fn oversized_records_can_move_to_a_log_with_smaller_limits() {
    let mut disk = SimDisk::new();
    let once = with_largest_entry(WalConfig { segment_bytes: 1 << 20, ..config(false) });
    let bytes = once.entry_bytes_max;
    let mut from = large(&mut disk, once);
    let small = |initialised| WalConfig { wal: WalId(1), entry_bytes_max: 1000, ..config(initialised) };
    let (mut to, _) = Wal::open(&mut disk, small(false), 2).unwrap();
    move_groups(&mut disk, &mut from, &mut to, &BTreeSet::from([1, 2, 3].map(GroupId))).unwrap();
    drop((from, to));
    disk.crash(&mut || 0);
    let (to, _) = Wal::open(&mut disk, small(true), 3).unwrap();
    assert_large(&to, &mut disk, bytes);
}

/// The opening batch echoes the groups of the last batch, which touched more groups than the current limits allow.
#[test]
fn opening_batch_can_echo_more_groups_than_the_current_limit() {
    let mut disk = SimDisk::new();
    let once =
        WalConfig { segment_bytes: 4 << 20, batch_bytes_max: 2 << 20, batch_groups_max: 10_000, ..config(false) };
    let (mut wal, _) = Wal::open(&mut disk, once, 1).unwrap();
    create(&mut wal, &mut disk, 1..=8_000);
    drop(wal);
    for seed in 2..4 {
        let (_, recovered) = Wal::open(&mut disk, config(true), seed).unwrap();
        assert_eq!((recovered.groups.len(), recovered.damage.len()), (8_000, 0));
    }
}

/// Older builds could write a batch past the end of its segment, so the file is longer than its header specifies.
#[test]
fn batch_past_the_stated_end_of_its_segment_is_recovered() {
    let mut disk = SimDisk::new();
    let (mut wal, _) = Wal::open(&mut disk, config(false), 1).unwrap();
    create(&mut wal, &mut disk, 1..=1);
    let mut index = 0;
    while wal.segment() != segment(3) {
        index += 1;
        wal.record_group(LARGE, REPLICA, None, (&[entry(1, index, &[7; 10_000])], &[]));
        settle(&mut wal, &mut disk);
    }
    drop(wal);
    let intact = fixture::state(&mut disk).unwrap();
    for number in [1, 2] {
        let mut named = 0;
        disk.damage(segment(number), |bytes| {
            let end = bytes.iter().rposition(|byte| *byte != 0).unwrap().next_multiple_of(BLOCK_BYTES);
            bytes.truncate(end);
            let (blocks, _) = bytes.split_at_mut(BATCHES_OFFSET as usize);
            let mut header = decode_header(blocks).unwrap();
            header.segment_bytes = (end - BLOCK_BYTES) as u64;
            header.encode(blocks);
            named = header.segment_bytes;
        });
        disk.damage(segment(number + 1), |bytes| {
            let (blocks, _) = bytes.split_at_mut(BATCHES_OFFSET as usize);
            let mut header = decode_header(blocks).unwrap();
            header.previous = Some(PreviousSegment { end: named, ..header.previous.unwrap() });
            header.encode(blocks);
        });
    }
    let read = fixture::state(&mut disk).unwrap();
    assert_eq!((&read.0, read.1.damage.len()), (&intact.0, 0));
    let verified = verify(&mut disk, fixture::WAL, &mut |_| {}).unwrap();
    assert_eq!(verified.findings, []);
}
