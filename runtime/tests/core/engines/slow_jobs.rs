//! A core whose engines complete their jobs late, while groups are created, removed, replaced or compacted.

use crate::harness::{EIO, PANIC_ONCE, SingleCore, config, frames, overload, try_response};
use asyncband::oneshot;
use bytes::Bytes;
use raftyard_raft::{
    Body, Configuration, Entry, EntryKind, GroupId, Instant, LogIndex, LogPosition, Member, Message, NodeId, ReplicaId,
    Term,
};
use raftyard_runtime::CoreConfig;
use raftyard_runtime::core::port::Input;
use raftyard_runtime::group::GroupConfig;
use raftyard_runtime::request::{ProposeError, ReadMode, Request};
use raftyard_runtime::wire::Purpose;
use raftyard_storage::sim::FaultTarget;
use std::time::Duration;

fn with_groups(config: CoreConfig) -> SingleCore {
    let mut sim = SingleCore::with_engines(config);
    for group in 1..=2 {
        sim.create_group(group, 1).expect("a new group");
    }
    sim
}

#[test]
fn the_backlog_of_a_slow_engine_does_not_exhaust_the_log_memory() {
    let mut sim = with_groups(config());
    // A leader would stop accepting proposals, but a follower has to take what its leader has committed.
    let link = sim.connect_peer(Purpose::Messages);
    sim.create_group_with(3, &[2, 1]).expect("a new group");
    sim.hold_jobs = true;
    for index in 1..=150 {
        sim.receive(link, &frames::append(GroupId(3), index, &[7; 4000]));
        sim.advance(Duration::from_millis(20));
    }
    let load = sim.core_status();
    assert!(load.log_bytes < config().log_bytes_max, "{load:?}");
    let other = sim.propose(2, b"x");
    sim.hold_jobs = false;
    sim.settle();
    assert!(try_response(&other).expect("the request has completed").is_ok());
    assert_eq!(sim.applied(3).len(), 150, "evicted entries were read from disk");
}

#[test]
fn a_leader_whose_engine_hangs_rejects_proposals_and_accepts_them_again_afterwards() {
    let mut sim = with_groups(config());
    sim.hold_jobs = true;
    let responses: Vec<_> = (0..150)
        .map(|_| {
            let response = sim.propose(1, &[7; 4000]);
            sim.advance(Duration::from_millis(20));
            response
        })
        .collect();
    let outcomes: Vec<_> =
        responses.iter().map(|response| try_response(response).expect("no proposal still waits")).collect();
    let unknown = outcomes.iter().take_while(|outcome| matches!(outcome, Err(ProposeError::Unknown(_)))).count();
    assert!(outcomes[unknown..].iter().all(|outcome| !overload(outcome).retry_after.is_zero()));
    sim.hold_jobs = false;
    sim.settle();
    assert_eq!((unknown, sim.applied(1).len()), (4, 4));
    let next = sim.propose(1, b"x");
    sim.settle();
    assert!(try_response(&next).expect("the request has completed").is_ok());
}

#[test]
fn an_engine_with_slow_calls_keeps_its_batches_beside_a_fast_engine() {
    let mut sim = with_groups(CoreConfig::default());
    sim.hold_jobs = true;
    let mut proposals = Vec::new();
    // Each call of the first engine takes 1.2 s.
    for _ in 0..40 {
        for _ in 0..12 {
            proposals.push(sim.propose(1, b"slow"));
            drop(sim.propose(2, b"fast"));
            sim.settle();
            sim.run_next_job_of(2);
            sim.advance(Duration::from_millis(100));
        }
        sim.run_next_job_of(1);
    }
    let applied = proposals.iter().filter(|proposal| matches!(try_response(proposal), Some(Ok(_)))).count();
    assert!(applied > 400, "{applied} of 480 in 40 calls");
}

#[test]
fn a_removed_group_can_be_recreated_only_after_its_engine_has_closed() {
    let mut sim = with_groups(config());
    sim.machines.lock_files();
    sim.hold_jobs = true;
    let pending = sim.propose(1, b"x");
    sim.settle();
    let removed = sim.force_remove(1);
    sim.settle();
    assert!(removed.try_recv().is_err(), "its engine is busy");
    assert!(try_response(&pending).expect("the proposal has failed").is_err());
    sim.hold_jobs = false;
    sim.settle();
    removed.try_recv().expect("the request has completed").expect("the removal succeeds");
    sim.join_group(1, 2).expect("the old engine has released its files");
    assert!(sim.core().replica(GroupId(1)).is_some());
}

#[test]
fn a_core_stops_only_after_its_engines_have_closed() {
    let mut sim = with_groups(config());
    sim.hold_jobs = true;
    let stopped = sim.request_shutdown();
    sim.settle();
    assert!(stopped.try_recv().is_err() && sim.machines.open_count() == 2);
    sim.hold_jobs = false;
    sim.settle();
    assert!(stopped.try_recv().is_ok() && sim.machines.open_count() == 0);
}

#[test]
fn a_core_whose_log_fails_before_or_during_a_shutdown_closes_its_engines() {
    for fails_first in [true, false] {
        let mut sim = with_groups(config());
        sim.settle();
        sim.disk().inject_fault(FaultTarget::Write, 0, EIO);
        let _unknown = sim.propose(1, b"x");
        if fails_first {
            sim.settle();
        }
        let stopped = sim.request_shutdown();
        sim.settle();
        assert!(stopped.try_recv().is_ok() && sim.machines.open_count() == 0, "fails first: {fails_first}");
    }
}

/// The first core normally keeps accepting heartbeat connections for the other cores after its log has failed.
#[test]
fn a_core_whose_log_fails_while_it_closes_accepts_no_more_connections() {
    let mut sim = SingleCore::with_engines(CoreConfig { cores: 2, ..config() });
    sim.settle();
    // The next write is the batch that marks a clean shutdown.
    sim.disk().inject_fault(FaultTarget::Write, 0, EIO);
    let _ended = sim.request_shutdown();
    sim.settle();
    let link = sim.accept();
    sim.settle();
    assert!(sim.peer().closed.contains(&link));
}

/// A joining replica learns that its id is taken. The group is removed while the engine of the replacement replica is
/// being opened.
#[test]
fn a_group_removed_during_replica_replacement_stays_removed_and_frees_one_row() {
    let mut sim = SingleCore::with_engines(config());
    let link = sim.connect_peer(Purpose::Messages);
    sim.join_group(1, 3).expect("a new replica");
    sim.hold_jobs = true;
    sim.reply_to_replacement_requests(link, 5);
    let removed = sim.force_remove(1);
    sim.settle();
    sim.hold_jobs = false;
    sim.settle();
    assert_eq!(removed.try_recv().expect("the request has completed"), Ok(()));
    assert_eq!(sim.status(1).map(|status| status.replica), None, "the group was not recreated");
    for group in 2..=4 {
        sim.create_group(group, 1).expect("a new group");
    }
    for group in 2..=4 {
        assert_eq!(sim.status(group).expect("the group exists").group, GroupId(group), "each group has a separate row");
    }
}

/// A leader contacts the joining replica while its replacement's engine is being opened. The old engine's notification
/// completes only after the replacement exists.
#[test]
fn a_late_job_result_is_not_attributed_to_the_replacement_replica() {
    let mut sim = SingleCore::with_engines(config());
    let link = sim.connect_peer(Purpose::Messages);
    sim.join_group(1, 3).expect("a new replica");
    sim.hold_jobs = true;
    sim.reply_to_replacement_requests(link, 5);
    let body = Body::Heartbeat { commit: LogIndex(0), sent: Instant(1) };
    let heartbeat = Message { group: GroupId(1), from: ReplicaId(2), to: ReplicaId(3), term: Term(5), body };
    sim.receive(link, &frames::message(&heartbeat));
    sim.run_next_job();
    sim.settle();
    assert_eq!(sim.status(1).expect("the group exists").replica, ReplicaId(6));
    sim.hold_jobs = false;
    sim.settle();
    assert_eq!(sim.status(1).expect("the group exists").failure, None);
}

/// The joining replica receives a command while it is being replaced.
#[test]
fn a_replacement_replica_starts_with_an_empty_engine() {
    let mut sim = SingleCore::with_engines(config());
    let link = sim.connect_peer(Purpose::Messages);
    sim.join_group(1, 3).expect("a new replica");
    sim.hold_jobs = true;
    sim.reply_to_replacement_requests(link, 5);
    let entry = Entry { term: Term(5), index: LogIndex(1), kind: EntryKind::Command, data: Bytes::from_static(b"x") };
    let previous = LogPosition::default();
    let body = Body::Append { previous, commit: LogIndex(1), entries: (&[entry], &[]) };
    sim.receive(
        link,
        &frames::message(&Message { group: GroupId(1), from: ReplicaId(2), to: ReplicaId(3), term: Term(5), body }),
    );
    sim.hold_jobs = false;
    sim.settle();
    assert_eq!(sim.status(1).expect("the group exists").replica, ReplicaId(6));
    assert_eq!(sim.applied(1), Vec::<Bytes>::new());
}

/// Engines are being opened, and more groups are waiting than can be created concurrently.
#[test]
fn a_core_sleeps_while_engines_are_opened() {
    let mut sim = SingleCore::with_engines(CoreConfig { creations_max: 2, ..config() });
    sim.hold_jobs = true;
    let members = vec![Member { replica: ReplicaId(1), node: NodeId(1) }];
    let configuration = Configuration::new(members).expect("one member");
    let config =
        |group| GroupConfig { group: GroupId(group), configuration: configuration.clone(), preferred_leader: None };
    let created = sim.create_groups((1..=5).map(config).collect());
    for _ in 0..10 {
        sim.turn();
    }
    assert!(!sim.core().has_work(), "the core is idle until an engine is open");
    sim.hold_jobs = false;
    sim.settle();
    assert_eq!(created.try_recv().expect("the request has completed"), Ok(Vec::new()));
}

/// The node stops while the engine of a removed group deletes its data.
#[test]
fn a_shutdown_completes_a_removal_in_progress() {
    let mut sim = with_groups(config());
    sim.hold_jobs = true;
    let removed = sim.force_remove(1);
    sim.settle();
    let stopped = sim.request_shutdown();
    sim.settle();
    sim.hold_jobs = false;
    sim.settle();
    assert!(stopped.try_recv().is_ok());
    assert_eq!(removed.try_recv().expect("the request has completed"), Ok(()));
}

/// An engine takes a snapshot because its log has grown too long. Meanwhile, a caller requests a compaction beyond that
/// snapshot.
#[test]
fn a_requested_compaction_is_not_satisfied_by_an_older_snapshot() {
    let mut sim = SingleCore::with_engines(CoreConfig { retain_entries: 10, ..config() });
    sim.create_group(1, 1).expect("a new group");
    sim.settle();
    for number in 0..20 {
        // The last proposal exceeds the retention limit.
        sim.hold_jobs = number == 19;
        let _applied = sim.propose(1, b"x");
        sim.settle();
    }
    sim.run_next_job();
    let _applied = sim.propose(1, b"x");
    sim.settle();
    let compacted = sim.compact(1, 22);
    sim.run_next_job();
    sim.hold_jobs = false;
    sim.settle();
    assert_eq!(compacted.try_recv().expect("the request has completed"), Ok(()));
    let base = sim.core().replica(GroupId(1)).expect("the group exists").base().position.index;
    assert!(base >= LogIndex(22), "the log starts after {base}");
}

/// An engine contains data that cannot belong to a new group, so it is closed again. Closing can take as long as any
/// other engine call.
#[test]
fn a_core_does_not_block_while_an_unusable_engine_closes() {
    let mut sim = SingleCore::with_engines(config());
    sim.machines.claim_index(5);
    sim.create_group(1, 1).expect_err("the engine contains foreign data");
    assert_eq!((sim.machines.open_count(), sim.machines.dropped_on_core()), (0, 0));
}

/// Many logs grow too long at the same time. An in-memory engine copies its whole state for each snapshot.
#[test]
fn engines_take_snapshots_no_faster_than_they_are_saved() {
    let mut sim = SingleCore::with_engines(CoreConfig { retain_entries: 10, snapshots_max: 1, ..config() });
    for group in 1..=20 {
        sim.create_group(group, 1).expect("a new group");
    }
    for _ in 0..25 {
        for group in 1..=20 {
            let _applied = sim.propose(group, b"x");
        }
        sim.settle();
    }
    assert!((1..=2).contains(&sim.machines.open_snapshots_peak()), "{} at a time", sim.machines.open_snapshots_peak());
}

/// The reads of a stalled engine have timed out, and a caller then reads from another engine.
#[test]
fn a_stalled_engine_does_not_hold_the_read_capacity_of_other_groups() {
    let mut sim = with_groups(CoreConfig { reads_max: 4, ..config() });
    let read = |sim: &mut SingleCore, group| {
        let (reply, response) = oneshot::channel();
        let (group, mode, query) = (GroupId(group), ReadMode::Index, Bytes::new());
        sim.input(Input::Mail(Request::Read { group, mode, query, reply }));
        response
    };
    sim.hold_jobs = true;
    let pending: Vec<_> = (0..4).map(|_| read(&mut sim, 1)).collect();
    sim.advance(Duration::from_millis(1_200));
    assert!(pending.iter().all(|response| response.try_recv().expect("the request has completed").is_err()));
    let response = read(&mut sim, 2);
    sim.hold_jobs = false;
    sim.settle();
    response.try_recv().expect("the request has completed").expect("no other read is waiting");
}

/// An engine fails while its snapshot is being read slowly. An operator then restarts the group.
#[test]
fn an_engine_is_reopened_only_after_its_snapshot_is_dropped() {
    let mut sim = SingleCore::with_engines(config());
    sim.machines.lock_files();
    sim.create_group(1, 1).expect("a new group");
    let _applied = sim.propose(1, b"x");
    sim.settle();
    sim.hold_jobs = true;
    let compacted = sim.compact(1, 2);
    sim.settle();
    sim.run_next_job();
    sim.settle();
    let fails = sim.propose(1, PANIC_ONCE);
    sim.settle();
    while try_response(&fails).is_none() {
        // Make the job that reads the snapshot finish last.
        sim.delay_next_job();
        sim.run_next_job();
        sim.settle();
    }
    compacted
        .try_recv()
        .expect("the request has completed")
        .expect("the snapshot is read before later commands are applied");
    let restarted = sim.request_restart(1);
    sim.settle();
    sim.delay_next_job();
    sim.hold_jobs = false;
    sim.settle();
    assert_eq!(restarted.try_recv().expect("the request has completed"), Ok(()));
}
