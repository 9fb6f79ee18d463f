//! Checkpoints are interleaved with other records. Recovery from a checkpoint must still produce everything that was
//! recorded.

use raftyard_raft::{GroupId, ReplicaId};
use raftyard_storage::io::{Disk, IoId, IoOp};
use raftyard_storage::sim::SimDisk;
use raftyard_storage::wal::{StateChange, Wal, WalConfig};
use raftyard_testkit::Rng;
use raftyard_testkit::wal as fixture;
use raftyard_testkit::wal::{Model, config, settle};

/// A checkpoint item that is longer than a batch ends in a later batch. Existing logs can have records of the item's
/// group between the parts, because a startup with a different number of cores used to write them. Recovery must apply
/// those records on top of the item.
#[test]
fn records_between_the_parts_of_a_split_item_are_recovered() {
    let mut amid = 0;
    for seed in 0..60 {
        let mut disk = SimDisk::new();
        let small = WalConfig { batch_bytes_max: 400, checkpoint_bytes: 20 << 10, ..config(false) };
        let (mut wal, _) = Wal::open(&mut disk, small, 1).unwrap();
        let (mut model, mut random) = (Model { churns: true, ..Model::default() }, Rng::new(seed));
        for _ in 0..150 {
            // Record without checking whether the batch has space.
            amid += u64::from(wal.is_idle() && !wal.has_room());
            let step = model.next_step(&mut random, 300);
            model.record(&mut wal, step);
            wal.submit();
            while let Some((id, op)) = wal.poll_io() {
                let result = disk.execute(op);
                wal.handle_io(id, result);
            }
        }
        settle(&mut wal, &mut disk);
        let recovered = model.check(&mut disk, wal.last_stable());
        assert!(recovered.stats.checkpoint.is_some(), "seed {seed}");
    }
    assert!(amid > 500, "{amid}");
}

/// A disk serves several writes at once, and one write may take longer than all later writes. If the power fails at
/// that point, the log ends before the slow write. Recovery must not use a checkpoint after that write, and the newest
/// segment header must not refer only to such checkpoints.
fn run_with_slow_write(seed: u64) {
    let mut disk = SimDisk::new();
    let eager = WalConfig { depth: 3, checkpoint_bytes: 4 << 10, spare_segments: 0, ..config(false) };
    let (mut wal, _) = Wal::open(&mut disk, eager, 1).unwrap();
    let (mut model, mut random) = (Model { churns: true, ..Model::default() }, Rng::new(seed));
    let (mut lingers, mut ends): (Option<IoId>, u32) = (None, 0);
    while ends < 100 {
        for _ in 0..random.below(4) {
            if wal.has_room() {
                let step = model.next_step(&mut random, 30_000);
                model.record(&mut wal, step);
            }
        }
        wal.submit();
        while let Some((id, op)) = wal.poll_io() {
            let is_batch = matches!(op, IoOp::Write { offset: 1.., .. });
            if is_batch && lingers.is_none() && random.below(4) == 0 {
                lingers = Some(id);
            }
            disk.submit(id, op);
        }
        let others: Vec<IoId> = disk.in_flight().filter(|id| Some(*id) != lingers).collect();
        let done =
            if others.is_empty() { lingers.take() } else { Some(others[random.below(others.len() as u64) as usize]) };
        let Some(done) = done else { continue };
        if others.is_empty() {
            ends += 1;
            let mut image = disk.copy();
            image.crash(&mut || 0);
            let recovered = model.check(&mut image, wal.last_stable());
            assert_eq!(recovered.damage, [], "seed {seed}, end {ends}");
        }
        let result = disk.complete(done);
        wal.handle_io(done, result);
    }
    assert!(wal.failure().is_none() && wal.usage().segments < 30 * fixture::SEGMENT_BYTES, "old segments are freed");
}

#[test]
fn checkpoint_after_a_lost_write_is_not_used() {
    (0..4).for_each(run_with_slow_write);
}

/// Checks that the test above detects the planted bugs. No other test may run concurrently.
#[cfg(raftyard_planted)]
#[test]
fn each_planted_bug_of_checkpoints_is_found() {
    use raftyard_raft::planted::{Bug, plant};
    const BUGS: &[Bug] = &[Bug::CheckpointEndsEarly, Bug::CheckpointNamedEarly];
    for &bug in BUGS {
        plant(Some(bug));
        let found = (0..200).find(|seed| std::panic::catch_unwind(|| run_with_slow_write(*seed)).is_err());
        plant(None);
        println!("{bug:?}: {found:?}");
        assert!(found.is_some(), "{bug:?} was not found");
    }
}

#[test]
fn replica_identity_is_recovered_from_a_checkpoint() {
    let mut disk = SimDisk::new();
    let (mut wal, _) = Wal::open(&mut disk, WalConfig { checkpoint_bytes: 20 << 10, ..config(false) }, 1).unwrap();
    let (idle, busy, replica) = (GroupId(1), GroupId(2), ReplicaId(1));
    for group in [idle, busy] {
        wal.record_creation(group, replica, &fixture::configuration());
    }
    let recorded = wal.record_state(idle, replica, StateChange { identity: Some(42), ..StateChange::default() });
    for index in 1..=100 {
        settle(&mut wal, &mut disk);
        wal.record_group(busy, replica, None, (&[fixture::entry(1, index, &[0; 2000])], &[]));
    }
    settle(&mut wal, &mut disk);
    let (_, recovered) = fixture::open(&mut disk, true).unwrap();
    assert!(recovered.stats.checkpoint.is_some_and(|checkpoint| checkpoint.sequence > recorded));
    let identities: Vec<_> = recovered.groups.iter().map(|group| (group.group, group.identity)).collect();
    assert_eq!(identities, [(idle, 42), (busy, 0)]);
}

#[test]
fn a_commit_position_is_recovered_for_as_long_as_the_log_has_its_entry() {
    for checkpoint_bytes in [4 << 10, 1 << 20] {
        let (mut disk, group, replica) = (SimDisk::new(), GroupId(1), ReplicaId(1));
        let (mut wal, _) = Wal::open(&mut disk, WalConfig { checkpoint_bytes, ..config(false) }, 1).unwrap();
        wal.record_creation(group, replica, &fixture::configuration());
        let committed = fixture::entry(1, 2, b"").position();
        for index in 1..20 {
            wal.record_group(group, replica, None, (&[fixture::entry(1, index, b"")], &[]));
            if index == 3 {
                wal.record_commit(group, replica, committed);
            }
            settle(&mut wal, &mut disk);
        }
        let (mut wal, recovered) = fixture::open(&mut disk, true).unwrap();
        assert_eq!(recovered.stats.checkpoint.is_some(), checkpoint_bytes == 4 << 10);
        assert_eq!(recovered.groups[0].commit, Some(committed));
        assert_eq!(wal.record_loss(group, replica, committed.index).1.commit, None);
    }
}
