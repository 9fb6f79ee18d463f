//! What a log has to say of a loss: a start is told of lost batches until somebody wrote that down elsewhere, however many
//! starts that takes, and whatever the log writes meanwhile.
#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod rig;

use raftyard_raft::{GroupId, ReplicaId};
use raftyard_storage::io::IoOp;
use raftyard_storage::sim::SimDisk;
use raftyard_storage::wal::{Wal, WalConfig};
use rig::{config, configuration, entry, settle};
use std::time::Duration;

const REPLICA: ReplicaId = ReplicaId(1);

/// Checkpoints are due all the time.
fn eager(initialised: bool) -> WalConfig {
    WalConfig { checkpoint_bytes: 8 << 10, ..config(initialised) }
}

/// A log that lost two batches in a row, so that nothing says whom they touched: the creations of groups 4 and 5.
fn damaged() -> SimDisk {
    let mut disk = SimDisk::new();
    let (mut wal, _) = Wal::open(&mut disk, config(false), 1).unwrap();
    for group in 1..=9 {
        wal.record_creation(GroupId(group), REPLICA, &configuration());
        settle(&mut wal, &mut disk);
    }
    // The opening batch and three others stand before them.
    disk.damage(rig::segment(1), |bytes| bytes[6 * 4096..8 * 4096].fill(0));
    disk
}

/// A start that goes on with the log, whether or not it was told of a loss; and whether it was.
fn start(disk: &mut SimDisk, seed: u64) -> (Wal, bool) {
    let (wal, recovered) = Wal::open(disk, eager(true), seed).unwrap();
    assert_eq!(recovered.groups.len(), 8, "the batch behind them names group 5, nobody group 4");
    (wal, recovered.damage.iter().any(|damage| !damage.explained))
}

fn work(wal: &mut Wal, disk: &mut SimDisk, from: u64) {
    for index in from..from + 30 {
        wal.record_group(GroupId(1), REPLICA, None, (&[entry(1, index, &[7; 9000])], &[]));
        settle(wal, disk);
    }
    assert_eq!(wal.failure(), None);
}

/// Opening a damaged log made a checkpoint behind the damage, if one was due. A node that was killed before it had written into
/// its manifest that it may have forgotten groups was not told again, and founded them anew.
#[test]
fn a_loss_is_told_until_it_is_written_down() {
    let mut disk = damaged();
    for round in 0..4 {
        let (mut wal, told) = start(&mut disk, 2 + round);
        assert!(told, "start {round} is told");
        work(&mut wal, &mut disk, 1 + 30 * round);
        if round % 2 == 0 {
            wal.close();
            settle(&mut wal, &mut disk);
            assert!(wal.is_closed(), "it stops cleanly all the same");
        }
    }
    let (mut wal, told) = start(&mut disk, 7);
    assert!(told);
    wal.note_loss();
    work(&mut wal, &mut disk, 121);
    assert!(!start(&mut disk, 8).1, "it was written down, and the log need not be read from there for ever");
}

/// A loss of which the batch behind it tells whom it touched is durable in the limits of those groups when the log is open. So is
/// how long promises are kept.
#[test]
fn a_loss_that_is_explained_needs_no_note() {
    let mut disk = damaged();
    let (mut wal, _) = start(&mut disk, 2);
    wal.note_loss();
    work(&mut wal, &mut disk, 1);
    let file = wal.segment();
    let mut lost = None;
    // The last but one of two more batches.
    for node in 1..=2 {
        wal.record_group(GroupId(1 + node), REPLICA, None, (&[entry(1, 1, &[9; 100])], &[]));
        wal.submit();
        while let Some((id, op)) = wal.poll_io() {
            if let IoOp::Write { offset: at @ 8192.., .. } = &op {
                lost.get_or_insert(usize::try_from(*at).unwrap());
            }
            let result = raftyard_storage::io::Disk::execute(&mut disk, op);
            wal.handle_io(id, result);
        }
    }
    let at = lost.unwrap();
    disk.damage(file, |bytes| bytes[at..at + 4096].fill(0));
    let (mut wal, recovered) = Wal::open(&mut disk, eager(true), 3).unwrap();
    assert!(recovered.damage.len() == 1 && recovered.damage[0].explained, "{:?}", recovered.damage);
    work(&mut wal, &mut disk, 31);
    let (_, recovered) = Wal::open(&mut disk, eager(true), 4).unwrap();
    assert_eq!(recovered.damage, [], "a checkpoint is behind it");
}

/// The lost batches may have contained the only promise record, and a leader's lease may rely on that promise.
#[test]
fn replicas_keep_the_configured_promise_after_a_loss() {
    let promise = Duration::from_millis(700);
    let (_, recovered) = Wal::open(&mut damaged(), WalConfig { promise, ..config(true) }, 2).unwrap();
    assert_eq!(recovered.promise, promise);
}

/// The planted bug must be found: otherwise the test above proves nothing. Others must not run beside it.
#[cfg(raftyard_planted)]
#[test]
fn each_planted_bug_of_losses_is_found() {
    use raftyard_raft::planted::{Bug, plant};
    plant(Some(Bug::LossForgotten));
    let found = std::panic::catch_unwind(a_loss_is_told_until_it_is_written_down).is_err();
    plant(None);
    assert!(found, "LossForgotten was not found");
}
