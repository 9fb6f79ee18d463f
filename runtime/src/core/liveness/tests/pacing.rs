//! When a leader sends individual heartbeats and coalescing requests, and when it omits them.

use super::pair::{FOLLOWER, LEADER, Pair, heartbeat};
use crate::wire::FrameKind;
use bytes::Bytes;
use raftyard_raft::{LogPosition, Term};

fn propose(pair: &mut Pair) {
    pair.leader.update(0, |replica, _| replica.raft.propose(Bytes::from_static(b"x"))).expect("the replica leads");
    pair.leader.turn();
}

#[test]
fn leader_of_an_uncoalesced_group_sends_a_heartbeat_in_the_next_interval_if_an_append_is_lost() {
    let mut pair = Pair::coalesced();
    pair.leader.liveness().leave_core(0, FOLLOWER);
    propose(&mut pair);
    let lost = pair.leader.sent();
    assert!(lost.iter().any(|frame| frame.kind == FrameKind::Messages));
    pair.run(1);
    assert_eq!(pair.leader.replicas[0].raft.round(), pair.leader.cx.now);
}

/// If another write follows within the interval, its append carries the commit index and no request is needed.
#[test]
fn coalesced_group_sends_its_commit_index_only_after_an_idle_interval() {
    let mut pair = Pair::coalesced();
    propose(&mut pair);
    pair.leader.deliver_to(&mut pair.follower);
    pair.follower.turn();
    pair.follower.deliver_to(&mut pair.leader);
    let half_interval = pair.leader.cx.config.heartbeat_interval / 2;
    let requests = [(); 2].map(|()| {
        pair.leader.pass(half_interval);
        heartbeat(&mut pair.leader);
        pair.leader.turn();
        pair.leader.sent().iter().filter(|frame| frame.kind == FrameKind::CoalesceRequest).count()
    });
    assert_eq!(requests, [0, 1]);
}

/// Writes twice in each of a number of heartbeat intervals. All frames arrive.
fn keep_writing(pair: &mut Pair, intervals: usize) {
    for _ in 0..intervals {
        for _ in 0..2 {
            propose(pair);
            pair.leader.deliver_to(&mut pair.follower);
            pair.follower.turn();
            pair.follower.deliver_to(&mut pair.leader);
            pair.leader.turn();
        }
        pair.run(1);
    }
}

#[test]
fn continuously_written_group_needs_no_coalescing_requests() {
    let mut pair = Pair::coalesced();
    let round = pair.leader.replicas[0].raft.round();
    let last_request = pair.follower.replicas[0].coalescing().number;
    keep_writing(&mut pair, 20);
    assert_eq!(pair.follower.replicas[0].coalescing().number, last_request);
    assert_eq!(pair.leader.replicas[0].raft.round(), round, "there was no individual heartbeat either");
    pair.run(2);
    assert_eq!(pair.follower.replicas[0].raft.commit(), pair.leader.replicas[0].raft.last().index);
}

#[test]
fn continuously_written_group_sends_heartbeats_if_its_appends_are_lost() {
    let mut pair = Pair::coalesced();
    keep_writing(&mut pair, 4);
    let lost_since = pair.leader.cx.now;
    for _ in 0..2 {
        propose(&mut pair);
        drop(pair.leader.sent());
        pair.tick();
        pair.leader.turn();
    }
    assert!(pair.leader.replicas[0].raft.round() > lost_since);
}

#[test]
fn busy_group_is_left_out_of_the_bucket_after_a_reconnection() {
    let (mut leader, mut follower) = super::idle_pair(3);
    leader.liveness().end_pairings_with(FOLLOWER);
    follower.liveness().end_pairings_with(LEADER);
    leader.replicas[1].raft.propose(Bytes::new()).expect("the replica leads");
    leader.exchange_with(&mut follower);
    leader.exchange_with(&mut follower);
    let counters = leader.cx.counters;
    assert_eq!((counters.sessions_ended, counters.buckets_narrowed), (1, 1));
}

#[test]
fn follower_commits_only_a_position_that_is_in_its_log() {
    let mut pair = Pair::coalesced();
    propose(&mut pair);
    pair.leader.deliver_to(&mut pair.follower);
    let raft = &mut pair.follower.replicas[0].raft;
    let last = raft.last();
    let others =
        [LogPosition { term: Term(last.term.0 + 1), ..last }, LogPosition { index: last.index.next(), ..last }];
    assert_eq!(others.map(|other| raft.handle_committed(other)), [false; 2]);
    assert!(raft.handle_committed(last) && raft.commit() == last.index);
}

/// A core makes no checks for idle groups while its disk is stalled or it is shutting down.
#[test]
fn write_to_an_idle_group_gets_a_timer_only_if_its_check_is_overdue() {
    let mut pair = Pair::coalesced();
    propose(&mut pair);
    let has_timer = [(); 2].map(|()| {
        pair.tick();
        heartbeat(&mut pair.leader);
        pair.leader.replicas.next_deadline().is_some()
    });
    assert_eq!(has_timer, [false, true]);
}
