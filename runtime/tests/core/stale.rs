//! Stale reads, which may return old state within their staleness bound but never beyond it.

use crate::house::{House, Reading};
use bytes::Bytes;
use raftyard_raft::{GroupId, LogIndex, NodeId};
use raftyard_runtime::core::port::Input;
use raftyard_runtime::mail::{Mail, ReadError};
use std::time::Duration;

const GROUP: GroupId = GroupId(1);
const BOUND: Duration = Duration::from_secs(2);

fn begin(house: &mut House, node: NodeId) -> Reading {
    begin_within(house, node, BOUND)
}

fn begin_within(house: &mut House, node: NodeId, staleness_max: Duration) -> Reading {
    let (reply, answer) = oneshot::channel();
    let mail = Mail::ReadStale { group: GROUP, staleness_max, query: Bytes::new(), reply };
    house.input(house.place_of(node, GROUP), Input::Mail(mail));
    answer
}

/// Returns the index of a read that is served without contacting another node.
fn read_at_once(house: &mut House, node: NodeId) -> Result<LogIndex, ReadError> {
    let answer = begin(house, node);
    house.pass(Duration::from_millis(1));
    answer.try_recv().expect("answered at once").map(|answer| answer.index)
}

/// Three nodes with a leader, and a follower that has just confirmed that it is up to date.
fn house() -> (House, NodeId, NodeId, LogIndex) {
    let mut house = House::new(3, 0);
    house.create(GROUP);
    house.pass(Duration::from_secs(1));
    let (leader, _) = house.leader(GROUP).expect("somebody leads");
    let follower = NodeId(leader.0 % 3 + 1);
    let written = house.propose(leader, GROUP);
    house.pass(Duration::from_millis(20));
    let written = written.try_recv().expect("answered").expect("applied").index;
    let first = begin(&mut house, follower);
    house.pass(Duration::from_millis(20));
    assert_eq!(first.try_recv().expect("the leader answered").expect("served").index, written);
    (house, leader, follower, written)
}

#[test]
fn a_replica_without_a_leader_serves_reads_until_the_bound_is_reached() {
    let (mut house, _, follower, written) = house();
    (1..=3).map(NodeId).filter(|node| *node != follower).for_each(|node| house.kill(node));
    house.pass(BOUND - Duration::from_millis(100));
    assert_eq!(read_at_once(&mut house, follower), Ok(written));
    house.pass(Duration::from_millis(200));
    assert_eq!(read_at_once(&mut house, follower), Err(ReadError::NotLeader { leader: None }));
}

/// Heartbeats use a separate connection, so they arrive although the entries do not.
#[test]
fn heartbeats_without_entries_do_not_make_a_replica_fresh() {
    let (mut house, leader, follower, written) = house();
    house.deaf = Some(house.place_of(follower, GROUP));
    let later = house.propose(leader, GROUP);
    house.pass(Duration::from_millis(20));
    assert!(later.try_recv().expect("answered").is_ok(), "the others are a majority");
    assert_eq!(read_at_once(&mut house, follower), Ok(written), "the state is within the bound");
    house.pass(BOUND);
    let late = begin(&mut house, follower);
    house.pass(Duration::from_secs(2));
    assert!(late.try_recv().expect("answered").is_err(), "the replica lacks entries older than the bound");
}

#[test]
fn continuous_reads_refresh_the_confirmation_before_any_read_must_wait() {
    let (mut house, leader, follower, mut written) = house();
    for _ in 0..50 {
        let proposed = house.propose(leader, GROUP);
        house.pass(Duration::from_millis(200));
        let index = read_at_once(&mut house, follower).expect("served at once");
        assert!(index >= written, "{index} lacks {written}");
        written = proposed.try_recv().expect("answered").expect("applied").index;
    }
}

/// The leader reports a commit index whose entries the follower has not applied, because its disk is stalled or the
/// leader stops at that moment. The missing entries are more recent than the bound.
#[test]
fn a_read_does_not_wait_for_entries_newer_than_its_bound() {
    let (mut house, leader, follower, written) = house();
    house.stalled = Some(house.place_of(follower, GROUP));
    let later = house.propose(leader, GROUP);
    house.pass(BOUND * 3 / 4);
    assert!(later.try_recv().expect("answered").is_ok(), "the others are a majority");
    for _ in 0..3 {
        assert_eq!(read_at_once(&mut house, follower), Ok(written));
        house.pass(Duration::from_millis(50));
    }
    house.pass(BOUND / 4);
    let late = begin(&mut house, follower);
    house.pass(Duration::from_millis(10));
    assert!(late.try_recv().is_err(), "the missing entry is now older than the bound");
    house.go_on();
    house.pass(Duration::from_millis(10));
    assert!(late.try_recv().expect("answered").expect("served").index > written);
}

/// Some readers accept no staleness, and constantly ask the leader for confirmation. The leader's replies must also
/// benefit the other readers.
#[test]
fn readers_with_a_zero_bound_do_not_starve_other_readers_of_confirmations() {
    let (mut house, leader, follower, written) = house();
    house.pass(BOUND);
    let (from, to) = (house.place_of(leader, GROUP), house.place_of(follower, GROUP));
    for _ in 0..50 {
        // The reply to the previous read is still in flight.
        let _answer = begin_within(&mut house, follower, Duration::ZERO);
        house.catch_up(from, to, false);
        house.delays.begin(from, to, false);
        house.pass(Duration::from_millis(1));
    }
    (1..=3).map(NodeId).filter(|node| *node != follower).for_each(|node| house.kill(node));
    house.pass(BOUND / 2);
    assert_eq!(read_at_once(&mut house, follower), Ok(written));
}
