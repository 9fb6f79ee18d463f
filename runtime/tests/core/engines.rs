//! A core beside engines that take their time. Everything else that engines have to do is in the other tests, which can be run
//! with them: see docs/internals/testing.md.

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
fn what_an_engine_is_too_slow_for_takes_no_memory_from_the_others() {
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
    assert_eq!(rig.applied(1).len(), 150, "what had left memory was read again");
    // Whoever had waited for too long was told so.
    assert!(rig.answer(&answers[0]).expect("answered").is_err());
    assert!(rig.answer(&answers[149]).expect("answered").is_ok());
}

#[test]
fn a_removed_group_is_created_anew_only_when_its_engine_has_ended() {
    let mut rig = rig(config());
    rig.machines_lock();
    rig.hold_jobs = true;
    let late = rig.propose(1, b"x");
    rig.settle();
    let removed = rig.remove_anyway(1);
    rig.settle();
    assert!(removed.try_recv().is_err(), "its engine is busy");
    assert!(rig.answer(&late).expect("nobody waits for it").is_err());
    rig.hold_jobs = false;
    rig.settle();
    removed.try_recv().expect("answered").expect("removed");
    rig.join_group(1, 2).expect("its engine has the files for itself");
    assert!(rig.core().replica(GroupId(1)).is_some());
}

#[test]
fn a_core_ends_when_its_engines_are_closed() {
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

/// A newcomer waits for its place, and hears that its id is taken. While the engine of the next one is being opened, somebody removes the
/// group.
#[test]
fn a_group_that_is_removed_while_its_replica_is_replaced_stays_away_and_leaves_one_place() {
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
    assert_eq!(rig.status(1).map(|status| status.replica), None, "nobody created it again");
    for group in 2..=4 {
        rig.create_group(group, 1).expect("a new group");
    }
    for group in 2..=4 {
        assert_eq!(rig.status(group).expect("there").group, GroupId(group), "it has a place of its own");
    }
}

/// The same newcomer hears from a leader while the engine of the next one is being opened. Its engine is told, and that comes to an end when
/// the next one is there, which has the same engine.
#[test]
fn what_an_engine_did_for_a_replica_is_not_taken_for_the_next_one() {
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

/// The same newcomer is given a command meanwhile.
#[test]
fn a_new_replica_begins_with_an_engine_that_has_applied_nothing() {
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

/// Engines are opened, and more groups wait than may be created at a time.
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

/// The node stops while the engine of a removed group deletes what it has.
#[test]
fn a_removal_under_way_is_completed_by_a_core_that_stops() {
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

/// A log grew too long, and its engine makes a snapshot for that. Somebody wants the log to begin behind what is in it.
#[test]
fn a_log_begins_where_somebody_was_told_that_it_does() {
    let mut rig = Rig::with_engines(CoreConfig { retain_entries: 10, ..config() });
    rig.create_group(1, 1).expect("a new group");
    rig.settle();
    for number in 0..20 {
        // The last one is one too many.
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
    assert!(base >= LogIndex(22), "it begins after {base}");
}

/// A group is to move to another core as soon as its engine has done what it was given; but that fails.
#[test]
fn a_group_whose_engine_fails_on_its_way_has_failed() {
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

/// A newcomer moves to another core while the engine of the one that is to replace it is being opened. Its place is another group's by then.
#[test]
fn a_replica_that_moved_away_is_not_replaced_in_its_old_place() {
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
    let opens = node.jobs.pop_front().expect("the next one's engine is opened");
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

/// What an engine has can't be the state of a new group, so it is closed again, which may take as long as anything that it does.
#[test]
fn no_core_waits_until_an_engine_that_it_can_not_use_is_closed() {
    let mut rig = Rig::with_engines(config());
    rig.machines_claim(5);
    rig.create_group(1, 1).expect_err("somebody else's files");
    assert_eq!((rig.open_machines(), rig.waited_for()), (0, 0));
}

/// Many logs grow too long at the same time. An engine in memory copies all that it has for a snapshot.
#[test]
fn engines_make_snapshots_as_they_can_be_saved() {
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

/// An engine stands still. Those who read from it were told that it takes too long, and somebody reads from another one.
#[test]
fn an_engine_that_stands_still_takes_no_places_from_readers_of_others() {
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
    answer.try_recv().expect("answered").expect("nobody else waits");
}

/// A snapshot is being read, which takes long, and its engine fails. An operator restarts the group.
#[test]
fn an_engine_is_opened_again_when_nobody_reads_its_snapshot_any_more() {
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
        // What is read of the snapshot takes longest.
        rig.delay_job();
        rig.finish_job();
        rig.settle();
    }
    compacted.try_recv().expect("answered").expect("what is read of an engine comes before what it is given later");
    let restarted = rig.begin_restart(1);
    rig.settle();
    rig.delay_job();
    rig.hold_jobs = false;
    rig.settle();
    assert_eq!(restarted.try_recv().expect("answered"), Ok(()));
}
