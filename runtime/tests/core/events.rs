//! The events that a node's subscribers receive.

use crate::rig::{Rig, config};
use crate::snapshots::{Leader, introduced};
use crate::standing::tell_highest;
use raftyard_raft::{GroupId, LogIndex, NodeId, Term};
use raftyard_runtime::event::Event;
use raftyard_runtime::mail::RestartError;
use raftyard_runtime::wire::Purpose;
use std::time::Duration;

#[test]
fn failure_and_restart_events_name_only_the_affected_group() {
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
fn an_installed_snapshot_is_reported() {
    let mut rig = Rig::new(config());
    rig.create_group_with(1, &[1, 2]).expect("a new group");
    let leader = Leader::new(&mut rig);
    leader.send(&mut rig);
    let installed = |event: &&Event| {
        matches!(event, Event::SnapshotInstalled { group: GroupId(1), from: NodeId(2), index: LogIndex(70), .. })
    };
    assert_eq!(rig.events.iter().filter(installed).count(), 1, "{:?}", rig.events);
}

/// A group is reopened, either automatically after data loss or by an operator, but its state machine cannot be opened.
#[test]
fn a_failed_restart_is_reported_with_its_reason() {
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

/// A replica is stopped so that a new replica can replace it, because the new engine needs the same files.
#[test]
fn a_replaced_replica_is_no_longer_reported_as_failed() {
    let mut rig = Rig::with_engines(config());
    let link = introduced(&mut rig, Purpose::Messages);
    rig.join_group(1, 3).expect("a new replica");
    tell_highest(&mut rig, link, 5);
    assert_eq!(rig.status(1).expect("there").failure, None);
    let last =
        rig.events.iter().rfind(|event| matches!(event, Event::GroupFailed { .. } | Event::GroupRestarted { .. }));
    assert!(!matches!(last, Some(Event::GroupFailed { .. })), "{:?}", rig.events);
}
