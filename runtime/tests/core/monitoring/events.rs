//! The events that a node's subscribers receive.

use crate::harness::{PANIC_ONCE, ScriptedLeader, SingleCore, config, try_response};
use raftyard_raft::{GroupId, LogIndex, NodeId, Term};
use raftyard_runtime::event::Event;
use raftyard_runtime::request::RestartError;
use raftyard_runtime::wire::Purpose;
use std::time::Duration;

#[test]
fn failure_and_restart_events_name_only_the_affected_group() {
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("a new group");
    sim.create_group(2, 1).expect("a new group");
    sim.settle();
    sim.events.clear();
    let response = sim.propose(1, PANIC_ONCE);
    sim.settle();
    assert!(try_response(&response).expect("the request has completed").is_err());
    let events = std::mem::take(&mut sim.events);
    let [Event::GroupFailed { group: GroupId(1), failure, .. }] = &events[..] else { panic!("{events:?}") };
    assert_eq!((failure.index, failure.reason.contains("injected panic")), (LogIndex(2), true), "{failure:?}");

    assert_eq!(sim.restart_group(1), Some(Ok(())));
    sim.advance(Duration::from_millis(400));
    let events = std::mem::take(&mut sim.events);
    let [Event::GroupRestarted { group: GroupId(1), .. }, Event::LeaderChanged { group: GroupId(1), leader, term, .. }] =
        &events[..]
    else {
        panic!("{events:?}")
    };
    assert_eq!((*leader, *term), (Some(NodeId(1)), Term(2)));
}

#[test]
fn an_installed_snapshot_is_reported() {
    let mut sim = SingleCore::new(config());
    sim.create_group_with(1, &[1, 2]).expect("a new group");
    let leader = ScriptedLeader::connect(&mut sim);
    leader.send_snapshot(&mut sim);
    let installed = |event: &&Event| {
        matches!(event, Event::SnapshotInstalled { group: GroupId(1), from: NodeId(2), index: LogIndex(70), .. })
    };
    assert_eq!(sim.events.iter().filter(installed).count(), 1, "{:?}", sim.events);
}

/// A group is reopened, either automatically after data loss or by an operator, but its state machine cannot be opened.
#[test]
fn a_failed_restart_is_reported_with_its_reason() {
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("a new group");
    let response = sim.propose(1, PANIC_ONCE);
    sim.settle();
    assert!(try_response(&response).expect("the request has completed").is_err());
    sim.events.clear();
    sim.machines.claim_index(u64::MAX);
    assert_eq!(sim.restart_group(1), Some(Err(RestartError::NotOpened)));
    let [Event::GroupFailed { group: GroupId(1), failure, .. }] = &sim.events[..] else { panic!("{:?}", sim.events) };
    assert!(failure.reason.contains("an invalid position"), "{failure:?}");
}

/// A replica is stopped so that a new replica can replace it, because the new engine needs the same files.
#[test]
fn a_replaced_replica_is_no_longer_reported_as_failed() {
    let mut sim = SingleCore::with_engines(config());
    let link = sim.connect_peer(Purpose::Messages);
    sim.join_group(1, 3).expect("a new replica");
    sim.reply_to_replacement_requests(link, 5);
    assert_eq!(sim.status(1).expect("the group exists").failure, None);
    let last =
        sim.events.iter().rfind(|event| matches!(event, Event::GroupFailed { .. } | Event::GroupRestarted { .. }));
    assert!(!matches!(last, Some(Event::GroupFailed { .. })), "{:?}", sim.events);
}
