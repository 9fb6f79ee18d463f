//! A core with slow engines. The other tests cover the remaining behaviour of engines, because they can also run with
//! engines. See docs/internals/testing.md.

use super::rig::{Rig, config};
use crate::cores::{self, GROUP, Node, STUMBLE, said};
use crate::snapshots::{hello, introduced};
use crate::standing::{highest_said, tell_highest};
use bytes::Bytes;
use raftyard_raft::{
    Body, Configuration, Entry, EntryKind, GroupId, Instant, LogIndex, LogPosition, Member, Message, NodeId, ReplicaId,
    Term,
};
use raftyard_runtime::CoreConfig;
use raftyard_runtime::core::core_of;
use raftyard_runtime::core::port::{CoreId, Input, LinkId};
use raftyard_runtime::group::{GroupConfig, Joining};
use raftyard_runtime::mail::{Mail, ReadMode};
use raftyard_runtime::wire::Purpose;
use std::time::Duration;

fn rig(config: CoreConfig) -> Rig {
    let mut rig = Rig::with_engines(config);
    for group in 1..=2 {
        rig.create_group(group, 1).expect("a new group");
    }
    rig
}

#[test]
fn the_backlog_of_a_slow_engine_does_not_exhaust_the_log_memory() {
    let mut rig = rig(config());
    rig.hold_jobs = true;
    let command = [7; 4000];
    let answers: Vec<_> = (0..150)
        .map(|_| {
            let answer = rig.propose(1, &command);
            rig.pass(Duration::from_millis(20));
            answer
        })
        .collect();
    let load = rig.load();
    assert!(load.log_bytes < config().log_bytes_max, "{load:?}");
    let other = rig.propose(2, b"x");
    rig.hold_jobs = false;
    rig.settle();
    assert!(rig.answer(&other).expect("it was taken").is_ok());
    assert_eq!(rig.applied(1).len(), 150, "evicted entries were read from disk");
    // The oldest proposals have timed out.
    assert!(rig.answer(&answers[0]).expect("answered").is_err());
    assert!(rig.answer(&answers[149]).expect("answered").is_ok());
}

#[test]
fn a_removed_group_can_be_recreated_only_after_its_engine_has_closed() {
    let mut rig = rig(config());
    rig.machines_lock();
    rig.hold_jobs = true;
    let late = rig.propose(1, b"x");
    rig.settle();
    let removed = rig.remove_anyway(1);
    rig.settle();
    assert!(removed.try_recv().is_err(), "its engine is busy");
    assert!(rig.answer(&late).expect("the proposal has failed").is_err());
    rig.hold_jobs = false;
    rig.settle();
    removed.try_recv().expect("answered").expect("removed");
    rig.join_group(1, 2).expect("the old engine has released its files");
    assert!(rig.core().replica(GroupId(1)).is_some());
}

#[test]
fn a_core_stops_only_after_its_engines_have_closed() {
    let mut rig = rig(config());
    rig.hold_jobs = true;
    let ended = rig.begin_shutdown();
    rig.settle();
    assert!(ended.try_recv().is_err() && rig.open_machines() == 2);
    rig.hold_jobs = false;
    rig.settle();
    assert!(ended.try_recv().is_ok() && rig.open_machines() == 0);
}

#[test]
fn a_core_whose_log_fails_before_or_during_a_shutdown_closes_its_engines() {
    for fails_first in [true, false] {
        let mut rig = rig(config());
        rig.settle();
        rig.disk.inject_fault(raftyard_storage::sim::FaultTarget::Write, 0, crate::EIO);
        let _unknown = rig.propose(1, b"x");
        if fails_first {
            rig.settle();
        }
        let ended = rig.begin_shutdown();
        rig.settle();
        assert!(ended.try_recv().is_ok() && rig.open_machines() == 0, "fails first: {fails_first}");
    }
}

/// The first core normally keeps accepting heartbeat connections for the other cores after its log has failed.
#[test]
fn a_core_whose_log_fails_while_it_closes_accepts_no_more_connections() {
    let mut rig = Rig::with_engines(CoreConfig { cores: 2, ..config() });
    rig.settle();
    // The next write is the batch that marks a clean shutdown.
    rig.disk.inject_fault(raftyard_storage::sim::FaultTarget::Write, 0, crate::EIO);
    let _ended = rig.begin_shutdown();
    rig.settle();
    let link = rig.accept();
    rig.settle();
    assert!(rig.closed.contains(&link));
}

/// A joining replica learns that its id is taken. The group is removed while the engine of the replacement replica is
/// being opened.
#[test]
fn a_group_removed_during_replica_replacement_stays_removed_and_frees_one_slot() {
    let mut rig = Rig::with_engines(config());
    let link = introduced(&mut rig, Purpose::Messages);
    rig.join_group(1, 3).expect("a new replica");
    rig.hold_jobs = true;
    tell_highest(&mut rig, link, 5);
    let removed = rig.remove_anyway(1);
    rig.settle();
    rig.hold_jobs = false;
    rig.settle();
    assert_eq!(removed.try_recv().expect("answered"), Ok(()));
    assert_eq!(rig.status(1).map(|status| status.replica), None, "the group was not recreated");
    for group in 2..=4 {
        rig.create_group(group, 1).expect("a new group");
    }
    for group in 2..=4 {
        assert_eq!(rig.status(group).expect("there").group, GroupId(group), "each group has a separate slot");
    }
}

/// A leader contacts the joining replica while its replacement's engine is being opened. The old engine's notification
/// completes only after the replacement exists.
#[test]
fn a_late_job_result_is_not_attributed_to_the_replacement_replica() {
    let mut rig = Rig::with_engines(config());
    let link = introduced(&mut rig, Purpose::Messages);
    rig.join_group(1, 3).expect("a new replica");
    rig.hold_jobs = true;
    tell_highest(&mut rig, link, 5);
    let body = Body::Heartbeat { commit: LogIndex(0), sent: Instant(1) };
    let beat = Message { group: GroupId(1), from: ReplicaId(2), to: ReplicaId(3), term: Term(5), body };
    rig.bytes(link, &said(&beat));
    rig.finish_job();
    rig.settle();
    assert_eq!(rig.status(1).expect("there").replica, ReplicaId(6));
    rig.hold_jobs = false;
    rig.settle();
    assert_eq!(rig.status(1).expect("there").failure, None);
}

/// The joining replica receives a command while it is being replaced.
#[test]
fn a_replacement_replica_starts_with_an_empty_engine() {
    let mut rig = Rig::with_engines(config());
    let link = introduced(&mut rig, Purpose::Messages);
    rig.join_group(1, 3).expect("a new replica");
    rig.hold_jobs = true;
    tell_highest(&mut rig, link, 5);
    let entry = Entry { term: Term(5), index: LogIndex(1), kind: EntryKind::Command, data: Bytes::from_static(b"x") };
    let previous = LogPosition::default();
    let body = Body::Append { previous, commit: LogIndex(1), entries: (&[entry], &[]) };
    rig.bytes(link, &said(&Message { group: GroupId(1), from: ReplicaId(2), to: ReplicaId(3), term: Term(5), body }));
    rig.hold_jobs = false;
    rig.settle();
    assert_eq!(rig.status(1).expect("there").replica, ReplicaId(6));
    assert_eq!(rig.applied(1), Vec::<Bytes>::new());
}

/// Engines are being opened, and more groups are waiting than can be created concurrently.
#[test]
fn a_core_sleeps_while_engines_are_opened() {
    let mut rig = Rig::with_engines(CoreConfig { creations_max: 2, ..config() });
    rig.hold_jobs = true;
    let members = vec![Member { replica: ReplicaId(1), node: NodeId(1) }];
    let configuration = Configuration::new(members).expect("one member");
    let config =
        |group| GroupConfig { group: GroupId(group), configuration: configuration.clone(), preferred_leader: None };
    let founded = rig.create_groups((1..=5).map(config).collect());
    for _ in 0..10 {
        rig.turn();
    }
    assert!(!rig.core().has_work(), "it can do nothing before an engine is open");
    rig.hold_jobs = false;
    rig.settle();
    assert_eq!(founded.try_recv().expect("answered"), Ok(Vec::new()));
}

/// The node stops while the engine of a removed group deletes its data.
#[test]
fn a_shutdown_completes_a_removal_in_progress() {
    let mut rig = rig(config());
    rig.hold_jobs = true;
    let removed = rig.remove_anyway(1);
    rig.settle();
    let ended = rig.begin_shutdown();
    rig.settle();
    rig.hold_jobs = false;
    rig.settle();
    assert!(ended.try_recv().is_ok());
    assert_eq!(removed.try_recv().expect("answered"), Ok(()));
}

/// An engine takes a snapshot because its log has grown too long. Meanwhile, a caller requests a compaction beyond that
/// snapshot.
#[test]
fn a_requested_compaction_is_not_satisfied_by_an_older_snapshot() {
    let mut rig = Rig::with_engines(CoreConfig { retain_entries: 10, ..config() });
    rig.create_group(1, 1).expect("a new group");
    rig.settle();
    for number in 0..20 {
        // The last proposal exceeds the retention limit.
        rig.hold_jobs = number == 19;
        let _applied = rig.propose(1, b"x");
        rig.settle();
    }
    rig.finish_job();
    let _applied = rig.propose(1, b"x");
    rig.settle();
    let compacted = rig.compact(1, 22);
    rig.finish_job();
    rig.hold_jobs = false;
    rig.settle();
    assert_eq!(compacted.try_recv().expect("answered"), Ok(()));
    let base = rig.core().replica(GroupId(1)).expect("there").base().position.index;
    assert!(base >= LogIndex(22), "the log starts after {base}");
}

/// A move waits for the group's engine to finish its pending work, but that work fails.
#[test]
fn an_engine_failure_during_a_move_leaves_the_group_failed_on_its_old_core() {
    let mut node = Node::with_engines();
    node.create();
    let (home, away) = (cores::home(), 1 - cores::home());
    node.hold_jobs = true;
    let late = node.propose(home, STUMBLE);
    node.settle();
    let moved = node.move_group(home, away);
    node.settle();
    assert!(moved.try_recv().is_err() && node.cores[home].replica(GROUP).is_some(), "it runs until its engine is idle");
    node.hold_jobs = false;
    node.pass(Duration::from_secs(10));
    assert!(late.try_recv().expect("answered").is_err());
    assert!(moved.try_recv().expect("answered").is_err());
    assert_eq!(node.cores[home].failures().count(), 1, "an operator can restart it");
}

/// A joining replica moves to another core while its replacement's engine is being opened. By the time the engine is
/// open, another group uses the old slot.
#[test]
fn a_replica_that_moved_away_is_not_replaced_in_its_old_slot() {
    let mut node = Node::with_engines();
    let (home, away) = (cores::home(), 1 - cores::home());
    let (reply, joined) = oneshot::channel();
    node.mail(home, Mail::JoinGroup { joining: Joining { group: GROUP, replica: ReplicaId(3) }, reply });
    node.settle();
    joined.try_recv().expect("answered").expect("a new replica");
    let link = LinkId::accepted(1);
    node.cores[home].handle(node.now, Input::LinkUp(link));
    node.pass(Duration::from_millis(200));
    node.hold_jobs = true;
    for bytes in [hello(Purpose::Messages, CoreId(home as u16))].into_iter().chain(highest_said(5)) {
        node.cores[home].handle(node.now, Input::Bytes { link, bytes: &bytes });
        node.settle();
    }
    let opens = node.jobs.pop_front().expect("the replacement's engine is being opened");
    node.hold_jobs = false;
    let moved = node.move_group(home, away);
    node.settle();
    let moved = moved.try_recv();
    let other = (2..).map(GroupId).find(|&group| core_of(group, 2) == core_of(GROUP, 2)).expect("there are many");
    node.create_group(other, &[1]);
    node.jobs.push_back(opens);
    node.settle();
    assert!(node.cores[home].replica(other).is_some(), "it has nothing to do with that; the move: {moved:?}");
}

/// An engine contains data that cannot belong to a new group, so it is closed again. Closing can take as long as any
/// other engine call.
#[test]
fn a_core_does_not_block_while_an_unusable_engine_closes() {
    let mut rig = Rig::with_engines(config());
    rig.machines_claim(5);
    rig.create_group(1, 1).expect_err("the engine contains foreign data");
    assert_eq!((rig.open_machines(), rig.waited_for()), (0, 0));
}

/// Many logs grow too long at the same time. An in-memory engine copies its whole state for each snapshot.
#[test]
fn engines_take_snapshots_no_faster_than_they_are_saved() {
    let mut rig = Rig::with_engines(CoreConfig { retain_entries: 10, snapshots_max: 1, ..config() });
    for group in 1..=20 {
        rig.create_group(group, 1).expect("a new group");
    }
    for _ in 0..25 {
        for group in 1..=20 {
            let _applied = rig.propose(group, b"x");
        }
        rig.settle();
    }
    assert!((1..=2).contains(&rig.pictures_most()), "{} at a time", rig.pictures_most());
}

/// The reads of a stalled engine have timed out, and a caller then reads from another engine.
#[test]
fn a_stalled_engine_does_not_hold_the_read_slots_of_other_groups() {
    let mut rig = rig(CoreConfig { reads_max: 4, ..config() });
    let read = |rig: &mut Rig, group| {
        let (reply, answer) = oneshot::channel();
        let (group, mode, query) = (GroupId(group), ReadMode::Index, Bytes::new());
        rig.input(Input::Mail(Mail::Read { group, mode, query, reply }));
        answer
    };
    rig.hold_jobs = true;
    let late: Vec<_> = (0..4).map(|_| read(&mut rig, 1)).collect();
    rig.pass(Duration::from_millis(1_200));
    assert!(late.iter().all(|answer| answer.try_recv().expect("answered").is_err()));
    let answer = read(&mut rig, 2);
    rig.hold_jobs = false;
    rig.settle();
    answer.try_recv().expect("answered").expect("no other read is waiting");
}

/// An engine fails while its snapshot is being read slowly. An operator then restarts the group.
#[test]
fn an_engine_is_reopened_only_after_its_snapshot_is_released() {
    let mut rig = Rig::with_engines(config());
    rig.machines_lock();
    rig.create_group(1, 1).expect("a new group");
    let _applied = rig.propose(1, b"x");
    rig.settle();
    rig.hold_jobs = true;
    let compacted = rig.compact(1, 2);
    rig.settle();
    rig.finish_job();
    rig.settle();
    let fails = rig.propose(1, b"panic once");
    rig.settle();
    while rig.answer(&fails).is_none() {
        // Make the job that reads the snapshot finish last.
        rig.delay_job();
        rig.finish_job();
        rig.settle();
    }
    compacted.try_recv().expect("answered").expect("the snapshot is read before later commands are applied");
    let restarted = rig.begin_restart(1);
    rig.settle();
    rig.delay_job();
    rig.hold_jobs = false;
    rig.settle();
    assert_eq!(restarted.try_recv().expect("answered"), Ok(()));
}
