//! Tests a running log: recovery of records, segment rollover, the order in which batches become stable, and permanent failures.

use raftyard_raft::{GroupId, HardState, LogIndex, LogPosition, NodeId, ReplicaId, Term};
use raftyard_storage::format::record::RecordFault;
use raftyard_storage::io::{Directory, FileName, IoId, IoOp, IoOutput, WriteMode};
use raftyard_storage::sim::{FaultTarget, SimDisk};
use raftyard_storage::wal::{BatchSeq, StateChange, StoreId, Wal, WalConfig, WalError};
use raftyard_testkit::Rng;
use raftyard_testkit::wal as fixture;
use raftyard_testkit::wal::{Model, config, entry, open, segment, settle};

#[test]
fn recorded_data_is_recovered() {
    let mut disk = SimDisk::new();
    let (mut wal, fresh) = open(&mut disk, false).unwrap();
    assert_eq!((fresh.groups.len(), fresh.stats.batches), (0, 0));
    let mut model = Model::default();
    let mut random = Rng::new(1);
    for _ in 0..50 {
        for _ in 0..random.below(4) {
            let step = model.next_step(&mut random, 300);
            model.record(&mut wal, step);
        }
        settle(&mut wal, &mut disk);
        assert!(wal.is_idle());
    }
    let stable = wal.last_stable();
    for _ in 0..3 {
        let (_, recovered) = open(&mut disk, true).unwrap();
        assert!(recovered.stats.tear.is_none());
        model.check(&mut disk, stable);
    }
}

#[test]
fn segments_roll_over_and_restarts_remove_obsolete_spare_files() {
    let mut disk = SimDisk::new();
    let mut model = Model::default();
    let mut random = Rng::new(2);
    let (mut wal, _) = open(&mut disk, false).unwrap();
    let mut stable = BatchSeq(0);
    for _ in 0..4 {
        for _ in 0..120 {
            let step = model.next_step(&mut random, 6000);
            model.record(&mut wal, step);
            settle(&mut wal, &mut disk);
        }
        assert!(wal.last_stable() > stable);
        stable = wal.last_stable();
        let (reopened, recovered) = open(&mut disk, true).unwrap();
        model.check(&mut disk, stable);
        assert!(reopened.segment().name > wal.segment().name, "{:?}", recovered.stats);
        wal = reopened;
    }
    let names = disk.paths(Directory::Wal(fixture::WAL));
    let spares = names.iter().filter(|path| matches!(path.name, FileName::Spare(_))).count();
    assert!(spares <= fixture::config(true).reserve_segments + 2, "{names:?}");
    assert!(names.len() > 5, "{names:?}");
}

#[test]
fn batch_waits_until_the_next_segment_is_ready() {
    let mut disk = SimDisk::new();
    let (mut wal, _) = open(&mut disk, false).unwrap();
    wal.record_creation(GroupId(1), ReplicaId(1), &fixture::configuration());
    let big = vec![7; 60 << 10];
    let mut index = 0;
    let first = wal.segment();
    // No preparation completes: operations other than writes to the log are held back.
    let mut held = Vec::new();
    loop {
        index += 1;
        let entries = [entry(1, index, &big)];
        wal.record_group(GroupId(1), ReplicaId(1), None, (&entries, &[]));
        wal.submit();
        while let Some((id, op)) = wal.poll_io() {
            match op {
                IoOp::Write { offset, .. } if offset > 0 => {
                    let result = raftyard_storage::io::Disk::execute(&mut disk, op);
                    wal.handle_io(id, result);
                }
                op => held.push((id, op)),
            }
        }
        if !wal.is_idle() {
            break;
        }
    }
    assert_eq!(wal.segment(), first);
    for (id, op) in held {
        let result = raftyard_storage::io::Disk::execute(&mut disk, op);
        wal.handle_io(id, result);
    }
    settle(&mut wal, &mut disk);
    assert!(wal.is_idle());
    assert_ne!(wal.segment(), first);
    let (_, recovered) = open(&mut disk, true).unwrap();
    assert_eq!(recovered.groups[0].last.index.0, index);
    assert_eq!(fixture::state(&mut disk).unwrap().0.groups[0].entries.len() as u64, index);
}

#[test]
fn batches_become_stable_in_order_even_if_writes_complete_out_of_order() {
    let mut disk = SimDisk::new();
    let (mut wal, ids) = second_write_completed_first(&mut disk);
    let before = wal.last_stable();
    let result = disk.complete(ids[0]);
    wal.handle_io(ids[0], result);
    assert_eq!(wal.last_stable(), before.next().next(), "the first write makes both batches stable");
    settle(&mut wal, &mut disk);
    assert_eq!(wal.last_stable(), before.next().next().next());
}

#[test]
fn intact_batch_after_a_torn_batch_is_not_recovered() {
    let mut disk = SimDisk::new();
    let (wal, _) = second_write_completed_first(&mut disk);
    disk.crash(&mut || 0);
    let (_, recovered) = open(&mut disk, true).unwrap();
    assert_eq!((recovered.stats.last, recovered.peers), (wal.last_stable(), vec![]));
    assert_eq!(recovered.stats.tear, Some((segment(1), 3 * 4096)), "the intact batch is not part of the log");
}

/// Three batches at depth 2: the first is being written, the second is durable, the third waits. None is stable.
/// Returns the writes of the first two.
fn second_write_completed_first(disk: &mut SimDisk) -> (Wal, Vec<IoId>) {
    let (mut wal, _) = Wal::open(disk, WalConfig { depth: 2, ..config(false) }, 1).unwrap();
    let before = wal.last_stable();
    for number in 1..=3 {
        wal.record_peer(NodeId(number), StoreId(u128::from(number)));
        wal.submit();
    }
    let writes: Vec<_> =
        std::iter::from_fn(|| wal.poll_io()).filter(|(_, op)| matches!(op, IoOp::Write { .. })).collect();
    assert_eq!(writes.len(), 2, "the third waits: two are in flight");
    let ids: Vec<_> = writes.iter().map(|(id, _)| *id).collect();
    for (id, op) in writes {
        disk.submit(id, op);
    }
    let result = disk.complete(ids[1]);
    wal.handle_io(ids[1], result);
    assert_eq!(wal.last_stable(), before, "the second is durable, the first is not: neither is stable");
    (wal, ids)
}

/// With two writes in flight, the kernel may drop the data of one write but report the error to the other. The
/// successful write therefore proves nothing, and both batches are written again.
#[test]
fn successful_write_is_repeated_if_a_concurrent_write_runs_out_of_space() {
    let mut disk = SimDisk::new();
    let (mut wal, ids) = second_write_completed_first(&mut disk);
    let Ok(IoOutput::Buffer(buffer)) = disk.complete(ids[0]) else { panic!("the disk has room") };
    wal.handle_io(ids[0], Ok(IoOutput::NoRoom(buffer)));
    wal.retry();
    let writes: Vec<_> = std::iter::from_fn(|| wal.poll_io()).map(|(_, op)| op).collect();
    let written = |op: &IoOp| matches!(op, IoOp::Write { mode: WriteMode::LinkedSync, .. });
    assert_eq!(writes.iter().filter(|op| written(op)).count(), 2, "{writes:?}");
}

#[test]
fn failed_write_or_fsync_stops_the_log_permanently() {
    for (target, after) in
        // Skip the first fsync, which is for the file that is reserved for a startup on a full disk.
        [
            (FaultTarget::Write, 0),
            (FaultTarget::Write, 5),
            (FaultTarget::Sync, 1),
            (FaultTarget::SyncDirectory, 0),
        ]
    {
        let mut disk = SimDisk::new();
        let (mut wal, _) = open(&mut disk, false).unwrap();
        disk.inject_fault(target, after, 5);
        wal.record_creation(GroupId(1), ReplicaId(1), &fixture::configuration());
        settle(&mut wal, &mut disk);
        let mut index = 0;
        while wal.failure().is_none() {
            index += 1;
            assert!(index < 100, "{target:?} never hit");
            let entries = [entry(1, index, &[9; 20_000])];
            wal.record_group(GroupId(1), ReplicaId(1), None, (&entries, &[]));
            settle(&mut wal, &mut disk);
        }
        let failure = wal.failure().unwrap().to_string();
        assert!(failure.contains("wal-0/segment-") && failure.contains("os error 5"), "{failure}");
        let stable = wal.last_stable();
        wal.record_peer(NodeId(1), StoreId(1));
        settle(&mut wal, &mut disk);
        wal.submit();
        assert!(wal.poll_io().is_none(), "nothing is written after a failure");
        assert!(!wal.has_room() && wal.is_idle());
        assert_eq!(wal.last_stable(), stable, "nothing becomes stable after a failure");
        let (_, recovered) = open(&mut disk, true).unwrap();
        assert!(recovered.stats.last >= stable);
    }
}

#[test]
fn successful_batch_after_a_failed_batch_is_not_stable() {
    let mut disk = SimDisk::new();
    let config = WalConfig { depth: 2, ..config(false) };
    let (mut wal, _) = Wal::open(&mut disk, config, 1).unwrap();
    let before = wal.last_stable();
    wal.record_peer(NodeId(1), StoreId(1));
    wal.submit();
    wal.record_peer(NodeId(2), StoreId(2));
    wal.submit();
    let writes: Vec<_> =
        std::iter::from_fn(|| wal.poll_io()).filter(|(_, op)| matches!(op, IoOp::Write { .. })).collect();
    disk.inject_fault(FaultTarget::Write, 0, 28);
    for (id, op) in writes {
        let result = raftyard_storage::io::Disk::execute(&mut disk, op);
        wal.handle_io(id, result);
    }
    assert!(wal.failure().is_some() && wal.is_idle());
    assert_eq!(wal.last_stable(), before);
}

#[test]
fn panic_while_recording_does_not_corrupt_the_batch() {
    let mut disk = SimDisk::new();
    let (mut wal, _) = open(&mut disk, false).unwrap();
    wal.record_creation(GroupId(1), ReplicaId(1), &fixture::configuration());
    let good = [entry(1, 1, b"good")];
    wal.record_group(GroupId(1), ReplicaId(1), None, (&good, &[]));
    let torn = [entry(1, 2, b"half"), entry(1, 9, b"not the next")];
    let unwound = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        wal.record_group(GroupId(1), ReplicaId(1), None, (&torn, &[]))
    }));
    assert!(unwound.is_err());
    let state = HardState { term: Term(3), vote: None };
    wal.record_group(GroupId(1), ReplicaId(1), Some(state), (&[], &[]));
    settle(&mut wal, &mut disk);
    let (_, recovered) = open(&mut disk, true).unwrap();
    assert_eq!(fixture::state(&mut disk).unwrap().0.groups[0].entries, good);
    assert_eq!(recovered.groups[0].hard_state, state);
}

#[test]
fn missing_log_is_an_error_if_the_manifest_lists_it() {
    let mut disk = SimDisk::new();
    assert!(matches!(open(&mut disk, true), Err(WalError::Missing { .. })));
    drop(open(&mut disk, false).unwrap());
    for path in disk.paths(Directory::Wal(fixture::WAL)) {
        raftyard_storage::io::Disk::execute(&mut disk, IoOp::Remove(path)).unwrap();
    }
    assert!(matches!(open(&mut disk, true), Err(WalError::Missing { .. })));
}

#[test]
fn log_with_groups_but_no_manifest_is_rejected() {
    let mut disk = SimDisk::new();
    let (mut wal, _) = open(&mut disk, false).unwrap();
    wal.record_creation(GroupId(1), ReplicaId(1), &fixture::configuration());
    settle(&mut wal, &mut disk);
    assert!(matches!(open(&mut disk, false), Err(WalError::ManifestLost { .. })));
    assert_eq!(open(&mut disk, true).unwrap().1.groups.len(), 1);
}

#[test]
fn volatile_mode_never_claims_that_batches_are_durable() {
    let mut disk = SimDisk::new();
    let volatile = WalConfig { mode: WriteMode::Volatile, ..config(false) };
    let (mut wal, _) = Wal::open(&mut disk, volatile, 1).unwrap();
    let mut model = Model::default();
    let mut random = Rng::new(3);
    for _ in 0..100 {
        let step = model.next_step(&mut random, 5000);
        model.record(&mut wal, step);
        settle(&mut wal, &mut disk);
    }
    let mut coin = Rng::new(4);
    disk.crash(&mut || coin.next_u64());
    // Batches are missing, and recovery keeps the intact prefix instead of reporting corruption.
    model.check(&mut disk, BatchSeq(1));
    open(&mut disk, true).unwrap();
}

#[test]
fn buffers_are_reused() {
    let mut disk = SimDisk::new();
    let (mut wal, _) = open(&mut disk, false).unwrap();
    let mut seen = std::collections::BTreeSet::new();
    for round in 0..50 {
        wal.record_peer(NodeId(1), StoreId(round));
        wal.submit();
        while let Some((id, op)) = wal.poll_io() {
            if let IoOp::Write { buffer, offset: 8192.., .. } = &op {
                seen.insert(buffer.as_ptr() as usize);
            }
            let result = raftyard_storage::io::Disk::execute(&mut disk, op);
            wal.handle_io(id, result);
        }
    }
    assert_eq!(seen.len(), 2, "one batch fills while the other is written");
}

/// The batch's checksum is derived from the checksums of its long records, and computed from the bytes of the others.
#[test]
fn batch_with_long_and_short_records_is_recovered() {
    let mut disk = SimDisk::new();
    let config = WalConfig::new(fixture::WAL).with_segment_bytes(1 << 20);
    let (mut wal, _) = Wal::open(&mut disk, config, 1).unwrap();
    wal.record_creation(GroupId(1), ReplicaId(1), &fixture::configuration());
    let data = |bytes: usize| (0..bytes).map(|at| (at % 251) as u8).collect::<Vec<u8>>();
    let entries: Vec<_> = (1..).zip([40_001, 3, 33_000, 70_007, 100]).map(|(n, len)| entry(1, n, &data(len))).collect();
    for entry in entries.chunks(1) {
        wal.record_group(GroupId(1), ReplicaId(1), None, (entry, &[]));
    }
    settle(&mut wal, &mut disk);
    assert!(fixture::state(&mut disk).unwrap().0.groups[0].entries == entries);
}

#[test]
fn large_buffers_are_kept_only_while_batches_are_large() {
    let mut disk = SimDisk::new();
    let (mut wal, _) = Wal::open(&mut disk, WalConfig { batch_bytes_max: 4096, ..config(false) }, 1).unwrap();
    wal.record_creation(GroupId(1), ReplicaId(1), &fixture::configuration());
    let sizes = [&[50_000][..], &[10; 2], &[50_000; 4], &[10; 4]].concat();
    let mut large = Vec::new();
    for (index, bytes) in (1..).zip(sizes) {
        wal.record_group(GroupId(1), ReplicaId(1), None, (&[entry(1, index, &vec![7; bytes])], &[]));
        wal.submit();
        while let Some((id, op)) = wal.poll_io() {
            if let IoOp::Write { buffer, offset: 8192.., .. } = &op {
                large.push(buffer.capacity() > 50_000);
            }
            let result = raftyard_storage::io::Disk::execute(&mut disk, op);
            wal.handle_io(id, result);
        }
        settle(&mut wal, &mut disk);
    }
    assert_eq!(large[..3], [true, false, false], "the buffer of a single large entry is freed");
    assert_eq!(large[7..9], [true, true], "the buffers of consecutive large entries are reused");
    assert_eq!(large.last(), Some(&false));
}

/// The batch that marks a clean shutdown must be the last batch, so it has to wait for the final checkpoint.
#[test]
fn clean_shutdown_writes_its_marker_after_the_checkpoint() {
    let mut disk = SimDisk::new();
    let (mut wal, _) = open(&mut disk, false).unwrap();
    wal.record_creation(GroupId(1), ReplicaId(1), &fixture::configuration());
    for index in 1..=20 {
        wal.record_group(GroupId(1), ReplicaId(1), None, (&[entry(1, index, &[7; 3000])], &[]));
        settle(&mut wal, &mut disk);
    }
    wal.close();
    settle(&mut wal, &mut disk);
    assert!(wal.is_closed());
    let (_, recovered) = fixture::state(&mut disk).unwrap();
    assert!(recovered.stats.clean, "{recovered:?}");
    assert!(recovered.stats.batches <= 3, "a start reads no more than the checkpoint: {recovered:?}");
}

/// Each segment holds only about three batches. Freeing a segment takes several batches, so work on the next segment
/// must not wait for it. Live entries are merged, so each rewrite needs fewer records.
#[test]
fn garbage_collection_keeps_up_with_large_batches() {
    let mut disk = SimDisk::new();
    let small = WalConfig { spare_segments: 2, reserve_segments: 1, ..config(false) };
    let (mut wal, _) = Wal::open(&mut disk, small, 1).unwrap();
    for group in [1, 2] {
        wal.record_creation(GroupId(group), ReplicaId(1), &fixture::configuration());
    }
    let write = |wal: &mut Wal, disk: &mut SimDisk, group, index, bytes| {
        wal.record_group(GroupId(group), ReplicaId(1), None, (&[entry(1, index, &vec![7; bytes])], &[]));
        settle(wal, disk);
    };
    (1..=20).for_each(|index| write(&mut wal, &mut disk, 1, index, 100));
    let mut longest = 0;
    for index in 1..=200 {
        write(&mut wal, &mut disk, 2, index, 60_000);
        let base = (LogPosition { index: LogIndex(index), term: Term(1) }, fixture::configuration(), LogIndex(0));
        let change = StateChange { base: Some(base), ..StateChange::default() };
        wal.record_state(GroupId(2), ReplicaId(1), change);
        longest = longest.max(wal.usage().segments / fixture::SEGMENT_BYTES);
    }
    settle(&mut wal, &mut disk);
    assert!(longest <= 10, "{longest} segments");
    assert_eq!(wal.load(&mut disk).unwrap()[&GroupId(1)].len(), 20);
    let summary = raftyard_storage::wal::tools::inspect(&mut disk, fixture::WAL).unwrap();
    let still = summary.groups.iter().find(|known| known.group.group == GroupId(1)).unwrap();
    assert!(still.runs <= 2, "{} records for the idle group", still.runs);
}

/// People and their scripts look for these texts in the output of a node that does not start.
#[test]
fn error_messages_are_stable() {
    let (file, sequence, fault) = (segment(3), BatchSeq(7), RecordFault::Field);
    let malformed = WalError::Malformed { file, offset: 8192, sequence, fault };
    let text = "wal-0/segment-0000000000000003.wal at byte 8192: batch 7 has a valid checksum but invalid contents: ";
    assert_eq!(malformed.to_string(), format!("{text}{fault}"));
    assert_eq!(
        WalError::Exhausted { wal: fixture::WAL }.to_string(),
        "wal-0: the segment or batch numbers are exhausted"
    );
}
