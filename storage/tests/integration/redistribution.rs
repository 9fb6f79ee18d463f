//! Changes the number of logs in a data directory, and crashes at every operation of the change. The next startup, with
//! any number of logs, must put every group in its home log with all acknowledged data.

use raftyard_raft::{GroupId, NodeId, ReplicaId};
use raftyard_storage::incarnations::Incarnation;
use raftyard_storage::io::{Disk, FileName, IoError, IoId, IoOp, IoResult, WalId};
use raftyard_storage::manifest::{ClusterId, Manifest};
use raftyard_storage::redistribute::{Plan, RedistributeError, clear_copies, redistribute};
use raftyard_storage::sim::{FaultTarget, SimDisk};
use raftyard_storage::wal::{Settled, StateChange, StoreId, Wal, WalConfig};
use raftyard_testkit::Rng;
use raftyard_testkit::wal as fixture;
use raftyard_testkit::wal::{config, configuration, entry, settle};
use std::collections::BTreeMap;
use std::time::Duration;

const GROUPS: u64 = 12;
const REPLICA: ReplicaId = ReplicaId(3);
const PEER: (NodeId, StoreId) = (NodeId(9), StoreId(99));
const PROMISE: Duration = Duration::from_millis(700);

struct CrashingDisk {
    disk: SimDisk,
    left: u64,
}

impl Disk for CrashingDisk {
    fn execute(&mut self, op: IoOp) -> IoResult {
        let ended = Err(IoError { operation: "after the end", errno: 5 });
        match self.left {
            // A crash during a listing is equivalent to a crash at the previous operation, so do not count listings.
            2.. if matches!(op, IoOp::List(_)) => {}
            0 => return ended,
            1 => {
                self.left = 0;
                self.disk.submit(IoId(u64::MAX), op);
                return ended;
            }
            _ => self.left -= 1,
        }
        self.disk.execute(op)
    }
}

fn wal_config(wal: WalId, initialised: bool) -> WalConfig {
    // The copies take several batches.
    WalConfig { wal, reserve_segments: 0, batch_bytes_max: 4 << 10, ..config(initialised) }
}

fn home(group: GroupId, logs: u16) -> WalId {
    WalId((group.0 * 7 % u64::from(logs)) as u16)
}

fn spread(disk: &mut dyn Disk, logs: u16) -> Result<Manifest, RedistributeError> {
    let manifest = Manifest::load(disk)?.unwrap();
    let plan = Plan { logs, config: &wal_config, home: &|group| home(group, logs), seed: 5 };
    redistribute(disk, &manifest, &plan)
}

/// Builds a node with `logs` logs. Each group has as many entries as its id, and one group was removed.
fn bootstrapped(logs: u16) -> SimDisk {
    let mut disk = SimDisk::new();
    let mut wals: Vec<Wal> = Vec::new();
    for wal in (0..logs).map(WalId) {
        let config = WalConfig { promise: if wal.0 == 0 { PROMISE } else { Duration::ZERO }, ..wal_config(wal, false) };
        wals.push(Wal::open(&mut disk, config, 3).unwrap().0);
    }
    let (node, cluster, store) = (NodeId(1), ClusterId(1), StoreId(1));
    let names = (0..logs).map(WalId).collect();
    Manifest { node, cluster, store, wals: names, forgetful: false, unsettled: false }.create(&mut disk).unwrap();
    wals[0].record_peer(PEER.0, PEER.1);
    for group in (1..=GROUPS + 1).map(GroupId) {
        let wal = &mut wals[usize::from(home(group, logs).0)];
        wal.record_creation(group, REPLICA, &configuration());
        wal.record_state(group, REPLICA, StateChange { identity: Some(!group.0), ..StateChange::default() });
        let entries: Vec<_> = (1..=group.0).map(|index| entry(1, index, &[group.0 as u8; 500])).collect();
        wal.record_group(group, REPLICA, None, (&entries, &[]));
        if group.0 > GROUPS {
            wal.record_removal(group, REPLICA);
        }
        settle(wal, &mut disk);
    }
    disk
}

fn check(disk: &mut SimDisk, logs: u16) {
    let manifest = Manifest::load(disk).unwrap().unwrap();
    assert_eq!((manifest.wals, manifest.unsettled), ((0..logs).map(WalId).collect(), false));
    let mut opened: Vec<_> = (0..logs).map(|wal| Wal::open(disk, wal_config(WalId(wal), true), 8).unwrap()).collect();
    let settled = Settled::compare(&opened.iter().map(|(wal, _)| wal.places()).collect::<Vec<_>>());
    let mut found = BTreeMap::new();
    for (wal, recovered) in &mut opened {
        assert_eq!(
            wal.settle_moves(disk, recovered, &settled, &|group| home(group, logs)).unwrap(),
            [],
            "nothing is lost"
        );
        assert!(recovered.peers.contains(&PEER), "every log knows the peer");
        assert!(recovered.promise >= PROMISE, "every log keeps the promise");
        let mut loaded = wal.load(disk).unwrap();
        for group in &recovered.groups {
            let at = wal.config().wal;
            assert!(found.insert(group.group, at).is_none(), "{} is there twice", group.group);
            assert_eq!(at, home(group.group, logs), "{}", group.group);
            assert_eq!(group.identity, !group.group.0);
            assert_eq!(loaded.remove(&group.group).unwrap().len() as u64, group.group.0);
        }
        let gone = GroupId(GROUPS + 1);
        let may = wal.may_create(gone, REPLICA);
        assert!(!may || wal.config().wal != home(gone, logs), "a removed replica's id is used up");
    }
    assert_eq!(found.len() as u64, GROUPS);
}

#[test]
fn every_group_moves_to_its_home_log() {
    let mut disk = bootstrapped(2);
    for logs in [5, 1, 3, 3, 2] {
        spread(&mut disk, logs).unwrap();
        check(&mut disk, logs);
    }
}

/// The cores of a node share the peer startups that they have seen, but the node may stop before every log has recorded
/// them.
#[test]
fn every_log_learns_the_latest_startup_of_a_peer() {
    let met = |number| Incarnation { number, boot: number }.record(PEER.0).unwrap();
    for (logs, next) in [(2, 2), (2, 1), (2, 3), (3, 2)] {
        let mut disk = bootstrapped(logs);
        for (wal, number) in [(0, 7), (1, 9)] {
            let (mut wal, _) = Wal::open(&mut disk, wal_config(WalId(wal), true), 4).unwrap();
            wal.record_peer(met(number).0, met(number).1);
            settle(&mut wal, &mut disk);
        }
        if next != logs {
            spread(&mut disk, next).unwrap();
        }
        let open = |wal| Wal::open(&mut disk, wal_config(WalId(wal), true), 4).unwrap();
        let mut opened: Vec<_> = (0..next).map(open).collect();
        let settled = Settled::compare(&opened.iter().map(|(wal, _)| wal.places()).collect::<Vec<_>>());
        for (wal, recovered) in &mut opened {
            wal.settle_moves(&mut disk, recovered, &settled, &|group| home(group, next)).unwrap();
            for known in [PEER, met(9)] {
                assert!(recovered.peers.contains(&known), "{logs} to {next}: {:?}", recovered.peers);
            }
        }
    }
}

#[test]
fn interrupted_redistribution_completes_with_any_number_of_logs() {
    let mut random = Rng::new(77);
    for (before, after) in [(1, 3), (3, 1), (2, 3), (4, 2)] {
        for end in 1.. {
            let mut disk = CrashingDisk { disk: bootstrapped(before), left: end };
            let first = spread(&mut disk, after);
            let intact = first.is_ok();
            let mut coins = random.clone();
            random.next_u64();
            disk.disk.crash(&mut || coins.next_u64());
            disk.left = 1 + random.below(400);
            let number = 1 + random.below(4) as u16;
            // The second attempt may crash too.
            let _ = spread(&mut disk, number);
            disk.disk.crash(&mut || coins.next_u64());
            disk.left = u64::MAX;
            let number = if random.below(2) == 0 { after } else { 1 + random.below(4) as u16 };
            spread(&mut disk, number).unwrap_or_else(|error| panic!("{before} to {after}, end {end}: {error}"));
            check(&mut disk.disk, number);
            if intact {
                break;
            }
        }
    }
}

/// Obsolete logs were removed, but the directory's fsync failed. The next startup sees no files and must make the
/// removal durable. Otherwise, a power failure could bring back part of a log, which would be unreadable.
#[test]
fn removed_logs_do_not_come_back_after_a_failed_fsync() {
    let mut random = Rng::new(5);
    for after in 0.. {
        for _ in 0..8 {
            let mut disk = bootstrapped(3);
            disk.inject_fault(FaultTarget::SyncDirectory, after, 5);
            if spread(&mut disk, 1).is_ok() {
                return assert!(after > 3, "some syncs failed");
            }
            disk.kill(&mut || 1);
            spread(&mut disk, 1).unwrap();
            disk.crash(&mut || random.next_u64());
            let manifest = Manifest::load(&mut disk).unwrap().unwrap();
            clear_copies(&mut disk, &manifest).unwrap_or_else(|error| panic!("sync {after}: {error}"));
            check(&mut disk, 1);
        }
    }
}

/// Covers both a disk that reports its free space in advance and a disk that only fails while the copies are written.
#[test]
fn redistribution_without_enough_space_changes_nothing() {
    for (before, after) in [(2, 4), (4, 1)] {
        without_space(before, after);
    }
}

fn without_space(before: u16, after: u16) {
    let mut outcomes = [0; 3];
    for room in 0..30 {
        for says in [false, true] {
            let mut disk = CrashingDisk { disk: bootstrapped(before), left: u64::MAX };
            spread(&mut disk, before).unwrap();
            disk.disk.set_capacity(disk.disk.used() + room * (fixture::SEGMENT_BYTES / 2));
            let done = if says { spread(&mut disk.disk, after) } else { spread(&mut disk, after) };
            outcomes[match &done {
                Ok(_) => 0,
                Err(RedistributeError::NoRoom { .. }) => 1,
                Err(error) => {
                    assert!(error.to_string().contains("No space left"), "{error}");
                    2
                }
            }] += 1;
            disk.disk.crash(&mut || 0);
            disk.disk.set_capacity(u64::MAX);
            check(&mut disk.disk, if done.is_ok() { after } else { before });
        }
    }
    assert!(outcomes.iter().all(|seen| *seen > 0), "{before} to {after}: done, refused, failed: {outcomes:?}");
}

/// An interrupted redistribution left copies in several segments. If a crash during their removal left an unreadable
/// partial log, every later startup would fail.
#[test]
fn partly_removed_copies_do_not_prevent_startup() {
    for end in 1.. {
        let mut disk = CrashingDisk { disk: bootstrapped(2), left: u64::MAX };
        let manifest = Manifest::load(&mut disk).unwrap().unwrap();
        let (mut wal, _) = Wal::open(&mut disk, wal_config(WalId(2), false), 3).unwrap();
        wal.record_arrival(GroupId(1), REPLICA, 0, WalId(0));
        for index in 1..=80 {
            wal.record_group(GroupId(1), REPLICA, None, (&[entry(1, index, &[1; 7000])], &[]));
            settle(&mut wal, &mut disk);
        }
        let FileName::Segment(newest) = wal.segment().name else { panic!("it writes to a segment") };
        assert!(newest.0 > 2);
        disk.left = end;
        let intact = clear_copies(&mut disk, &manifest).is_ok();
        disk.disk.kill(&mut || 0);
        disk.left = u64::MAX;
        clear_copies(&mut disk, &manifest).unwrap_or_else(|error| panic!("after an end at operation {end}: {error}"));
        if intact {
            break;
        }
    }
}

/// Checks that the tests above detect the planted bugs.
#[cfg(raftyard_planted)]
#[test]
fn each_planted_bug_of_redistribution_is_found() {
    use raftyard_raft::planted::{Bug, plant};
    let tests: [(Bug, fn()); 2] = [
        (Bug::CopiedEarly, interrupted_redistribution_completes_with_any_number_of_logs),
        (Bug::PeersLeftBehind, every_log_learns_the_latest_startup_of_a_peer),
    ];
    for (bug, test) in tests {
        plant(Some(bug));
        let found = std::panic::catch_unwind(test).is_err();
        plant(None);
        assert!(found, "{bug:?} was not found");
    }
}

/// Restoring a manifest from when there were fewer logs must not delete the groups in the newer logs.
#[test]
fn unlisted_log_with_groups_is_not_removed() {
    let mut disk = bootstrapped(2);
    let old = Manifest::load(&mut disk).unwrap().unwrap();
    spread(&mut disk, 4).unwrap();
    old.replace(&mut disk).unwrap();
    let refused = spread(&mut disk, 3).unwrap_err();
    assert!(matches!(refused, RedistributeError::Unnamed { wal: WalId(2), .. }), "{refused}");
    assert!(refused.to_string().starts_with("wal-2: the log contains "), "{refused}");
}
