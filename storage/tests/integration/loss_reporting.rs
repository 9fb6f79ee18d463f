//! Tests how a log reports lost batches. Every startup must report the loss until the caller has recorded it elsewhere,
//! regardless of what the log writes in the meantime.

use raftyard_raft::{GroupId, ReplicaId};
use raftyard_storage::io::IoOp;
use raftyard_storage::sim::SimDisk;
use raftyard_storage::wal::{Wal, WalConfig};
use raftyard_testkit::wal as fixture;
use raftyard_testkit::wal::{config, configuration, entry, settle};
use std::time::Duration;

const REPLICA: ReplicaId = ReplicaId(1);

/// Returns settings with very frequent checkpoints.
fn eager(initialised: bool) -> WalConfig {
    WalConfig { checkpoint_bytes: 8 << 10, ..config(initialised) }
}

/// Builds a log with an unexplained loss of two consecutive batches, which held the creations of groups 4 and 5.
fn damaged() -> SimDisk {
    let mut disk = SimDisk::new();
    let (mut wal, _) = Wal::open(&mut disk, config(false), 1).unwrap();
    for group in 1..=9 {
        wal.record_creation(GroupId(group), REPLICA, &configuration());
        settle(&mut wal, &mut disk);
    }
    // They follow the opening batch and three other batches.
    disk.damage(fixture::segment(1), |bytes| bytes[6 * 4096..8 * 4096].fill(0));
    disk
}

/// Opens the log, and returns it together with whether recovery reported an unexplained loss.
fn start(disk: &mut SimDisk, seed: u64) -> (Wal, bool) {
    let (wal, recovered) = Wal::open(disk, eager(true), seed).unwrap();
    assert_eq!(recovered.groups.len(), 8, "an echo restores group 5, but group 4 is lost");
    (wal, recovered.damage.iter().any(|damage| !damage.explained))
}

fn work(wal: &mut Wal, disk: &mut SimDisk, from: u64) {
    for index in from..from + 30 {
        wal.record_group(GroupId(1), REPLICA, None, (&[entry(1, index, &[7; 9000])], &[]));
        settle(wal, disk);
    }
    assert_eq!(wal.failure(), None);
}

/// A checkpoint after the gap would hide the loss. If the node were then killed before its manifest recorded that it
/// may have lost groups, the next startup would bootstrap those groups again.
#[test]
fn loss_is_reported_until_the_caller_has_recorded_it() {
    let mut disk = damaged();
    for round in 0..4 {
        let (mut wal, reported) = start(&mut disk, 2 + round);
        assert!(reported, "startup {round} reports the loss");
        work(&mut wal, &mut disk, 1 + 30 * round);
        if round % 2 == 0 {
            wal.close();
            settle(&mut wal, &mut disk);
            assert!(wal.is_closed(), "it stops cleanly all the same");
        }
    }
    let (mut wal, reported) = start(&mut disk, 7);
    assert!(reported);
    wal.note_loss();
    work(&mut wal, &mut disk, 121);
    assert!(!start(&mut disk, 8).1, "a recorded loss is no longer reported");
}

/// Once the log is open, an explained loss is durably recorded in the restrictions of the affected groups. The promise
/// duration is durable too.
#[test]
fn explained_loss_does_not_suspend_checkpoints() {
    let mut disk = damaged();
    let (mut wal, _) = start(&mut disk, 2);
    wal.note_loss();
    work(&mut wal, &mut disk, 1);
    let file = wal.segment();
    let mut lost = None;
    // Write two more batches, and erase the first of them.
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
    assert_eq!(recovered.damage, [], "a checkpoint follows the loss");
}

/// The lost batches may have contained the only promise record, and a leader's lease may rely on that promise.
#[test]
fn replicas_keep_the_configured_promise_after_a_loss() {
    let promise = Duration::from_millis(700);
    let (_, recovered) = Wal::open(&mut damaged(), WalConfig { promise, ..config(true) }, 2).unwrap();
    assert_eq!(recovered.promise, promise);
}

/// Checks that the tests above detect the planted bug. No other test may run concurrently.
#[cfg(raftyard_planted)]
#[test]
fn each_planted_bug_of_losses_is_found() {
    use raftyard_raft::planted::{Bug, plant};
    plant(Some(Bug::LossForgotten));
    let found = std::panic::catch_unwind(loss_is_reported_until_the_caller_has_recorded_it).is_err();
    plant(None);
    assert!(found, "LossForgotten was not found");
}
