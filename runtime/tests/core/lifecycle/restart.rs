//! Groups that fail on their core and restart from their data on disk.

use crate::harness::{EIO, PANIC_ONCE, SingleCore, config, group_config, three_replicas, try_response};
use bytes::Bytes;
use raftyard_raft::{GroupId, Instant};
use raftyard_runtime::group::{Commands, Failure, Responses, RoleName, StateMachine};
use raftyard_runtime::request::{ReadMode, Request, RestartError, Unavailable};
use raftyard_runtime::wire::Refusal;
use raftyard_storage::sim::FaultTarget;
use std::time::Duration;

/// Enough time for a single voter to elect itself.
const ELECTED: Duration = Duration::from_millis(400);

fn failure(sim: &mut SingleCore, group: u64) -> Option<Failure> {
    sim.status(group).expect("the group exists").failure.map(|failure| *failure)
}

fn write(sim: &mut SingleCore, group: u64, commands: &[&str]) {
    for command in commands {
        let response = sim.propose(group, command.as_bytes());
        sim.settle();
        try_response(&response).expect("the request has completed").expect("the request succeeds");
    }
}

/// Makes a group's state machine panic at a command that succeeds when it is replayed.
fn fail(sim: &mut SingleCore, group: u64) {
    let response = sim.propose(group, PANIC_ONCE);
    sim.settle();
    assert!(try_response(&response).expect("the request has completed").is_err());
    assert_eq!(sim.status(group).expect("the group exists").role, RoleName::Failed);
}

#[test]
fn a_restarted_group_keeps_its_data_and_resumes_serving() {
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("a new group");
    sim.create_group(2, 1).expect("a new group");
    write(&mut sim, 1, &["a", "b"]);
    assert_eq!(sim.restart_group(1), Some(Err(RestartError::NotFailed)));
    fail(&mut sim, 1);
    let failed = failure(&mut sim, 1).expect("the group has failed");
    assert_eq!((failed.index.0, failed.times), (4, 1), "{failed:?}");
    assert!(failed.reason.contains("injected panic"), "{failed:?}");
    write(&mut sim, 2, &["elsewhere"]);

    assert_eq!(sim.restart_group(1), Some(Ok(())));
    assert_eq!(failure(&mut sim, 1), None);
    sim.advance(ELECTED);
    write(&mut sim, 1, &["c"]);
    assert_eq!(sim.applied(1), ["a", "b", "panic once", "c"].map(|text| Bytes::from_static(text.as_bytes())));
    assert_eq!(sim.applied(2), ["elsewhere"].map(|text| Bytes::from_static(text.as_bytes())));
    sim.restart();
    sim.advance(ELECTED);
    assert_eq!(sim.applied(1).len(), 4, "its log is intact");
}

#[test]
fn an_entry_that_fails_after_every_restart_is_reported() {
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("a new group");
    write(&mut sim, 1, &["a"]);
    let responses = ["b", "panic", "c"].map(|command| sim.propose(1, command.as_bytes()));
    sim.settle();
    assert!(responses.iter().all(|response| try_response(response).expect("the request has completed").is_err()));
    for times in 1..4 {
        let failed = failure(&mut sim, 1).expect("the group has failed");
        assert_eq!((failed.index.0, failed.times), (4, times));
        assert_eq!(sim.restart_group(1), Some(Ok(())));
        sim.advance(ELECTED);
    }
}

#[test]
fn a_restart_restores_the_snapshot_in_the_log() {
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("a new group");
    write(&mut sim, 1, &["a", "b", "c"]);
    let compacted = sim.compact(1, 4);
    sim.settle();
    assert_eq!(compacted.try_recv().expect("the request has completed"), Ok(()));
    fail(&mut sim, 1);
    assert_eq!(sim.restart_group(1), Some(Ok(())));
    sim.advance(ELECTED);
    assert_eq!(sim.applied(1), ["a", "b", "c", "panic once"].map(|text| Bytes::from_static(text.as_bytes())));
}

/// The replica's last records may not be durable yet, so the restart must wait for them before it reads from disk.
#[test]
fn a_restart_waits_for_the_disk_and_a_removal_cancels_it() {
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("a new group");
    write(&mut sim, 1, &["a"]);
    fail(&mut sim, 1);
    sim.hold_disk = true;
    let first = sim.request_restart(1);
    sim.settle();
    assert!(first.try_recv().is_err(), "the disk is stalled");
    assert_eq!(sim.restart_group(1), Some(Err(RestartError::InProgress)));
    let removed = sim.force_remove(1);
    sim.hold_disk = false;
    sim.settle();
    assert_eq!(removed.try_recv().expect("the request has completed"), Ok(()));
    assert_eq!(first.try_recv().expect("the request has completed"), Err(Unavailable::NoSuchGroup.into()));
    sim.advance(ELECTED);
    assert_eq!(sim.status(1), None);
    assert_eq!(sim.core().replica(GroupId(1)).map(|raft| raft.replica()), None);
}

#[test]
fn a_pending_restart_fails_when_the_log_fails() {
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("a new group");
    fail(&mut sim, 1);
    sim.disk().inject_fault(FaultTarget::Write, 0, EIO);
    assert_eq!(sim.restart_group(1), Some(Err(Unavailable::WalFailed.into())));
}

/// The failed leader's core asks another replica to take over, so the group does not wait for an election timeout.
#[test]
fn another_replica_takes_over_immediately_when_the_leaders_state_machine_fails() {
    let (mut cluster, group, [leader, ..]) = three_replicas();
    let (_, term) = cluster.leader(group).expect("the node is the leader");
    cluster.echo.settings().panic_on_read.insert(leader);
    let read = cluster.read(leader, group, ReadMode::Index);
    cluster.advance(Duration::from_millis(30));
    assert_eq!(read.try_recv(), Ok(Err(Unavailable::GroupFailed.into())));
    let (next, later) = cluster.leader(group).expect("the others are a majority");
    assert!(next != leader && later > term);
    let written = cluster.propose(next, group);
    cluster.advance(Duration::from_millis(30));
    assert!(written.try_recv().expect("the request has completed").is_ok());
}

/// Creates a group with a second voter, and makes it fail by restarting the node with an unusable state machine.
fn with_failed_group() -> SingleCore {
    let mut sim = SingleCore::new(config());
    sim.create_group_with(1, &[1, 2]).expect("the group is new");
    sim.machines.claim_index(u64::MAX);
    sim.restart();
    assert_eq!(role(&mut sim), RoleName::Failed);
    sim.machines.claim_index(0);
    sim
}

fn role(sim: &mut SingleCore) -> RoleName {
    sim.status(1).expect("the group exists").role
}

struct PanicsOnRead;

impl StateMachine for PanicsOnRead {
    fn apply(&mut self, _: Commands<'_>, _: &mut Responses) {
        unreachable!("the test proposes nothing");
    }

    fn read(&mut self, _: &Bytes) -> Bytes {
        panic!("the test makes the group fail");
    }
}

/// A leader's lease may depend on a promise that the replica gave just before it failed.
#[test]
fn restarted_replica_keeps_its_promise_for_an_election_timeout_if_leases_are_enabled() {
    let mut config = config();
    config.raft.leases = true;
    let timeout = config.raft.election_timeout_min;
    let (group, now) = (GroupId(1), Instant(1_000_000_000));
    let mut sim = SingleCore::with_machines(config, |_: GroupId| PanicsOnRead, now);
    sim.call(|reply| Request::CreateGroup { config: group_config(1, &[1]), reply }).expect("the group is new");
    sim.call(|reply| Request::Read { group, mode: ReadMode::Index, query: Bytes::new(), reply })
        .expect_err("the read panics");
    assert_eq!(sim.restart_group(1), Some(Ok(())));
    let promise = sim.core().replica(group).expect("the group runs").promise();
    assert!(promise >= now.after(timeout), "{promise:?}");
}

#[test]
fn loss_that_is_found_during_a_restart_is_not_forgotten() {
    let mut sim = with_failed_group();
    sim.hold_disk = true;
    let _restarted = sim.request_restart(1);
    sim.settle();
    sim.reject_handshakes(Refusal::Store);
    sim.hold_disk = false;
    sim.settle();
    assert_eq!(role(&mut sim), RoleName::Lost);
}
