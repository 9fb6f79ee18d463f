//! What programs are told that watch a node.

use crate::rig::{Rig, config};
use crate::snapshots::{Leader, introduced};
use crate::standing::tell_highest;
use raftyard_raft::{GroupId, LogIndex, NodeId, Term};
use raftyard_runtime::event::Event;
use raftyard_runtime::mail::RestartError;
use raftyard_runtime::wire::Purpose;
use std::time::Duration;

#[test]
fn a_group_that_fails_and_comes_back_is_reported_and_no_other() {
    let mut rig = Rig::new(config());
    rig.create_group(1, 1).expect("a new group");
    rig.create_group(2, 1).expect("a new group");
    rig.settle();
    rig.events.clear();
    let answer = rig.propose(1, b"panic once");
    rig.settle();
    assert!(rig.answer(&answer).expect("answered").is_err());
    let told = std::mem::take(&mut rig.events);
    let [Event::GroupFailed { group: GroupId(1), failure, .. }] = &told[..] else { panic!("{told:?}") };
    assert_eq!((failure.index, failure.reason.contains("told to panic")), (LogIndex(2), true), "{failure:?}");

    assert_eq!(rig.restart_group(1), Some(Ok(())));
    rig.pass(Duration::from_millis(400));
    let told = std::mem::take(&mut rig.events);
    let [Event::GroupRestarted { group: GroupId(1), .. }, Event::LeaderChanged { group: GroupId(1), leader, term, .. }] =
        &told[..]
    else {
        panic!("{told:?}")
    };
    assert_eq!((*leader, *term), (Some(NodeId(1)), Term(2)));
}

#[test]
fn a_snapshot_that_replaces_the_machine_is_reported() {
    let mut rig = Rig::new(config());
    rig.create_group_with(1, &[1, 2]).expect("a new group");
    let leader = Leader::new(&mut rig);
    leader.send(&mut rig);
    let installed = |event: &&Event| {
        matches!(event, Event::SnapshotInstalled { group: GroupId(1), from: NodeId(2), index: LogIndex(70), .. })
    };
    assert_eq!(rig.events.iter().filter(installed).count(), 1, "{:?}", rig.events);
}

/// The disk lost part of a group, which is opened again by itself; but its machine can't be. Or an operator restarts it, and
/// it fails again.
#[test]
fn a_group_that_can_not_be_opened_again_is_reported_with_the_reason() {
    let mut rig = Rig::new(config());
    rig.create_group(1, 1).expect("a new group");
    let answer = rig.propose(1, b"panic once");
    rig.settle();
    assert!(rig.answer(&answer).expect("answered").is_err());
    rig.events.clear();
    rig.machines_claim(u64::MAX);
    assert_eq!(rig.restart_group(1), Some(Err(RestartError::NotOpened)));
    let [Event::GroupFailed { group: GroupId(1), failure, .. }] = &rig.events[..] else { panic!("{:?}", rig.events) };
    assert!(failure.reason.contains("an invalid position"), "{failure:?}");
}

/// A new replica takes the place of one that stands still for it, because the next engine needs the same files.
#[test]
fn a_replica_that_was_replaced_counts_as_failed_no_longer() {
    let mut rig = Rig::with_engines(config());
    let link = introduced(&mut rig, Purpose::Messages);
    rig.join_group(1, 3).expect("a new replica");
    tell_highest(&mut rig, link, 5);
    assert_eq!(rig.status(1).expect("there").failure, None);
    let last =
        rig.events.iter().rfind(|event| matches!(event, Event::GroupFailed { .. } | Event::GroupRestarted { .. }));
    assert!(!matches!(last, Some(Event::GroupFailed { .. })), "{:?}", rig.events);
}
