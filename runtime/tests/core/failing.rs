//! Groups that fail on their core and restart from their data on disk.

use crate::rig::{Rig, config};
use crate::standing::a_group;
use bytes::Bytes;
use raftyard_raft::GroupId;
use raftyard_runtime::group::{Failure, RoleName};
use raftyard_runtime::mail::{ReadMode, RestartError, Unavailable};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Enough time for a single voter to elect itself.
const ELECTED: Duration = Duration::from_millis(400);

fn failure(rig: &mut Rig, group: u64) -> Option<Failure> {
    rig.status(group).expect("the group is here").failure.map(|failure| *failure)
}

fn write(rig: &mut Rig, group: u64, commands: &[&str]) {
    for command in commands {
        let answer = rig.propose(group, command.as_bytes());
        rig.settle();
        rig.answer(&answer).expect("answered").expect("applied");
    }
}

/// Makes a group's state machine panic at a command that succeeds when it is replayed.
fn fail(rig: &mut Rig, group: u64) {
    let answer = rig.propose(group, b"panic once");
    rig.settle();
    assert!(rig.answer(&answer).expect("answered").is_err());
    assert_eq!(rig.status(group).expect("the group is here").role, RoleName::Failed);
}

#[test]
fn a_restarted_group_keeps_its_data_and_resumes_serving() {
    let mut rig = Rig::new(config());
    rig.create_group(1, 1).expect("a new group");
    rig.create_group(2, 1).expect("a new group");
    write(&mut rig, 1, &["a", "b"]);
    assert_eq!(rig.restart_group(1), Some(Err(RestartError::NotFailed)));
    fail(&mut rig, 1);
    let failed = failure(&mut rig, 1).expect("it failed");
    assert_eq!((failed.index.0, failed.times), (4, 1), "{failed:?}");
    assert!(failed.reason.contains("told to panic"), "{failed:?}");
    write(&mut rig, 2, &["elsewhere"]);

    assert_eq!(rig.restart_group(1), Some(Ok(())));
    assert_eq!(failure(&mut rig, 1), None);
    rig.pass(ELECTED);
    write(&mut rig, 1, &["c"]);
    assert_eq!(rig.applied(1), ["a", "b", "panic once", "c"].map(|text| Bytes::from_static(text.as_bytes())));
    assert_eq!(rig.applied(2), ["elsewhere"].map(|text| Bytes::from_static(text.as_bytes())));
    rig.restart();
    rig.pass(ELECTED);
    assert_eq!(rig.applied(1).len(), 4, "its log is intact");
}

#[test]
fn an_entry_that_fails_after_every_restart_is_reported() {
    let mut rig = Rig::new(config());
    rig.create_group(1, 1).expect("a new group");
    write(&mut rig, 1, &["a"]);
    let answers = ["b", "panic", "c"].map(|command| rig.propose(1, command.as_bytes()));
    rig.settle();
    assert!(answers.iter().all(|answer| rig.answer(answer).expect("answered").is_err()));
    for times in 1..4 {
        let failed = failure(&mut rig, 1).expect("it failed");
        assert_eq!((failed.index.0, failed.times), (4, times));
        assert_eq!(rig.restart_group(1), Some(Ok(())));
        rig.pass(ELECTED);
    }
}

#[test]
fn a_restart_restores_the_snapshot_in_the_log() {
    let mut rig = Rig::new(config());
    rig.create_group(1, 1).expect("a new group");
    write(&mut rig, 1, &["a", "b", "c"]);
    let compacted = rig.compact(1, 4);
    rig.settle();
    assert_eq!(compacted.try_recv().expect("answered"), Ok(()));
    fail(&mut rig, 1);
    assert_eq!(rig.restart_group(1), Some(Ok(())));
    rig.pass(ELECTED);
    assert_eq!(rig.applied(1), ["a", "b", "c", "panic once"].map(|text| Bytes::from_static(text.as_bytes())));
}

/// The replica's last records may not be durable yet, so the restart must wait for them before it reads from disk.
#[test]
fn a_restart_waits_for_the_disk_and_a_removal_cancels_it() {
    let mut rig = Rig::new(config());
    rig.create_group(1, 1).expect("a new group");
    write(&mut rig, 1, &["a"]);
    fail(&mut rig, 1);
    rig.hold_disk = true;
    let first = rig.begin_restart(1);
    rig.settle();
    assert!(first.try_recv().is_err(), "the disk is stalled");
    assert_eq!(rig.restart_group(1), Some(Err(RestartError::InProgress)));
    let removed = rig.remove_anyway(1);
    rig.hold_disk = false;
    rig.settle();
    assert_eq!(removed.try_recv().expect("answered"), Ok(()));
    assert_eq!(first.try_recv().expect("answered"), Err(Unavailable::NoSuchGroup.into()));
    rig.pass(ELECTED);
    assert_eq!(rig.status(1), None);
    assert_eq!(rig.core().replica(GroupId(1)).map(|raft| raft.replica()), None);
}

#[test]
fn a_pending_restart_fails_when_the_log_fails() {
    let mut rig = Rig::new(config());
    rig.create_group(1, 1).expect("a new group");
    fail(&mut rig, 1);
    rig.disk.inject_fault(raftyard_storage::sim::FaultTarget::Write, 0, 5);
    assert_eq!(rig.restart_group(1), Some(Err(Unavailable::WalFailed.into())));
}

/// The failed leader's core asks another replica to take over, so the group does not wait for an election timeout.
#[test]
fn another_replica_takes_over_immediately_when_the_leaders_state_machine_fails() {
    let (mut house, group, [leader, ..]) = a_group(0);
    let (_, term) = house.leader(group).expect("it leads");
    house.fails[&leader].store(true, Ordering::Relaxed);
    let read = house.read(leader, group, ReadMode::Index);
    house.pass(Duration::from_millis(30));
    assert_eq!(read.try_recv(), Ok(Err(Unavailable::GroupFailed.into())));
    let (next, later) = house.leader(group).expect("the others are a majority");
    assert!(next != leader && later > term);
    let written = house.propose(next, group);
    house.pass(Duration::from_millis(30));
    assert!(written.try_recv().expect("answered").is_ok());
}
