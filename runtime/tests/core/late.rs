//! Delayed messages and paused threads. A leader must never count a follower that follows another leader, and no
//! request may be repeated forever.

use crate::house::{House, Place};
use raftyard_raft::{GroupId, Instant, NodeId, Term};
use raftyard_runtime::core::core_of;
use raftyard_runtime::core::port::{CoreId, Input};
use raftyard_runtime::mail::{CampaignError, Mail, ReadMode};
use raftyard_runtime::wire::FrameKind;
use std::time::Duration;

/// `A` is the leader, `H` is its successor, and `F` is the follower whose vote the successor needs.
const A: NodeId = NodeId(1);
const H: NodeId = NodeId(2);
const F: NodeId = NodeId(3);

const TIMEOUT: Duration = Duration::from_secs(1);

fn on(node: NodeId, core: u16) -> Place {
    (node, CoreId(core))
}

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn groups_on(core: u16, count: usize) -> Vec<GroupId> {
    (1..).map(GroupId).filter(|&group| core_of(group, 2) == CoreId(core)).take(count).collect()
}

/// Three idle nodes. The first node leads the last group.
fn at_rest(groups: &[GroupId]) -> (House, GroupId) {
    let mut house = House::beating(3, 0, ms(100), TIMEOUT);
    groups.iter().for_each(|&group| house.create(group));
    house.pass(ms(3_000));
    let group = *groups.last().expect("some groups");
    lead(&mut house, group, A);
    house.pass(ms(3_000));
    (house, group)
}

fn lead(house: &mut House, group: GroupId, node: NodeId) {
    while house.leader(group).is_none_or(|(leads, _)| leads != node) {
        if let Some((leads, _)) = house.leader(group) {
            let _ = house.transfer(leads, group, node);
        }
        house.pass(ms(50));
    }
}

/// Writes a command and returns its index.
fn write(house: &mut House, node: NodeId, group: GroupId) -> u64 {
    let written = house.propose(node, group);
    house.pass(ms(3));
    written.try_recv().expect("answered").expect("committed by a majority").index.0
}

fn pass_until(house: &mut House, what: &str, done: impl Fn(&House) -> bool) {
    let began = house.now;
    while !done(house) {
        house.pass(ms(1));
        assert!(house.now.since(began) < TIMEOUT, "{what}");
    }
}

/// Another node becomes the leader with the third node's vote, and acknowledges a write. None of their messages reaches
/// the old leader. The old leader must not serve a read from its stale state.
fn old_leader_serves_nothing(house: &mut House, group: GroupId) {
    let old = house.place_of(A, group);
    for node in [H, F] {
        let there = house.place_of(node, group);
        house.delays.begin(there, old, false);
    }
    let _ = house.transfer(A, group, H);
    house.pass(ms(5));
    assert_eq!(house.leader(group).map(|(node, _)| node), Some(H));
    let written = write(house, H, group);
    let read = house.read(A, group, ReadMode::Index);
    house.pass(ms(350));
    if let Ok(Ok(answer)) = read.try_recv() {
        let served = answer.index.0;
        assert!(served >= written, "index {written} was acknowledged, but a later read was served at {served}");
    }
}

/// A follower's core agrees to coalesce a group's heartbeats, but its reply is delayed. Meanwhile the group moves away
/// from the leader's core and back, which ends the coalescing, and the leader requests it again.
fn agreement_from_before_a_move() {
    let (mut house, group) = at_rest(&groups_on(0, 1));
    write(&mut house, A, group);
    house.delays.begin(on(F, 0), on(A, 0), false);
    pass_until(&mut house, "it was not asked", |house| house.delays.has(on(F, 0), on(A, 0), FrameKind::CoalesceAnswer));
    house.move_group(A, group, CoreId(1));
    house.move_group(A, group, CoreId(0));
    house.delays.begin(on(A, 0), on(F, 0), false);
    pass_until(&mut house, "it is not asked anew", |house| {
        house.delays.has(on(A, 0), on(F, 0), FrameKind::CoalesceRequest)
    });
    house.pass(ms(5));
    house.catch_up(on(F, 0), on(A, 0), false);
    old_leader_serves_nothing(&mut house, group);
}

#[test]
fn a_coalescing_agreement_from_before_a_move_is_ignored() {
    agreement_from_before_a_move();
}

/// A leader moves back to its default core. A request that it sent from the other core arrives late, so the follower's
/// core assumes that the leader is still on that other core.
fn question_of_the_core_that_the_leader_left() {
    let (mut house, group) = at_rest(&groups_on(0, 1));
    house.move_group(A, group, CoreId(1));
    house.pass(ms(3_000));
    write(&mut house, A, group);
    house.delays.begin(on(A, 1), on(F, 0), false);
    let _ = house.read(A, group, ReadMode::Index);
    pass_until(&mut house, "it was not asked", |house| {
        house.delays.has(on(A, 1), on(F, 0), FrameKind::CoalesceRequest)
    });
    // Also delay the heartbeat that ends this coalescing.
    house.delays.begin(on(A, 0), on(F, 0), true);
    house.move_group(A, group, CoreId(0));
    let covered = |house: &House| house.cores[&on(A, 0)].0.counters().groups_covered;
    let before = covered(&house);
    let _ = house.read(A, group, ReadMode::Index);
    pass_until(&mut house, "they did not agree", |house| covered(house) >= before + 2);
    house.catch_up(on(A, 1), on(F, 0), false);
    house.pass(ms(1));
    house.catch_up(on(A, 0), on(F, 0), true);
    house.pass(ms(1));
    old_leader_serves_nothing(&mut house, group);
}

#[test]
fn a_follower_that_coalesces_with_another_core_notifies_the_previous_core() {
    question_of_the_core_that_the_leader_left();
}

/// A leader on a first core starts a read that no follower confirms: one follower's messages are delayed, and the other
/// follower's core is paused. The second follower's host then loses power and restarts with only its first core, which
/// has acknowledged heartbeats for other groups.
fn back_with_fewer_cores() {
    let (mut house, group) = at_rest(&groups_on(1, 1));
    house.move_group(A, group, CoreId(0));
    house.pass(ms(3_000));
    for (core, beats) in [(0, true), (0, false), (1, false)] {
        house.delays.begin(on(H, core), on(A, 0), beats);
    }
    house.delays.pause(on(F, 1), house.now);
    house.pass(ms(50));
    let read = house.read(A, group, ReadMode::Index);
    house.pass(ms(250));
    let lost = house.lose_power(F);
    house.start_with(F, 1);
    house.pass(ms(150));
    // The leader's node notices that its heartbeat connection is down, and learns the peer's new number of cores.
    let beats = lost.into_iter().find(|(gone, other)| other.0 == on(A, 0) && house.delays.carries_beats(*gone));
    let (_, (place, link)) = beats.expect("it had one");
    house.input(place, Input::LinkDown(link));
    house.pass(ms(100));
    let _ = house.read(A, group, ReadMode::Index);
    house.pass(ms(10));
    assert!(!matches!(read.try_recv(), Ok(Ok(_))), "a read was served without confirmation");
}

#[test]
fn a_node_that_restarts_with_fewer_cores_does_not_confirm_an_earlier_read() {
    back_with_fewer_cores();
}

/// The thread of a follower's core reads the clock, pauses, and then handles the heartbeats that the first core has
/// queued for it. The promise in its reply must be timed from no earlier than when the heartbeat was sent.
fn promise_of_a_thread_that_stood_still() {
    let (mut house, group) = at_rest(&groups_on(1, 1));
    house.delays.pause(on(F, 1), house.now);
    house.pass(ms(850));
    house.resume();
    for core in [0, 1] {
        house.delays.begin(on(A, core), on(F, core), true);
        house.delays.begin(on(A, core), on(F, core), false);
    }
    house.pass(ms(110));
    // A request makes the core update the replica with the results of coalesced heartbeats.
    let _ = house.read(A, group, ReadMode::Index);
    let leader = house.cores[&on(A, 1)].0.replica(group).expect("it leads");
    let acked = leader.peers().find(|peer| peer.member.node == F).expect("a follower").acked;
    let (reply, answer) = oneshot::channel();
    house.input(on(F, 1), Input::Mail(Mail::Campaign { group, reply }));
    house.pass(ms(1));
    let promised = match answer.try_recv().expect("answered") {
        Err(CampaignError::Refused(raftyard_raft::CampaignError::Promised { until })) => until,
        other => panic!("it promised nothing: {other:?}"),
    };
    assert!(
        acked > Instant(0) && promised >= acked.after(TIMEOUT - ms(1)),
        "{promised:?} for a heartbeat of {acked:?}"
    );
}

#[test]
fn a_promise_is_timed_from_the_arrival_of_the_heartbeat() {
    promise_of_a_thread_that_stood_still();
}

/// One core of a node redirects to the other core, because the replica moved there. The replica has since been removed,
/// so that core redirects back to the group's default core.
fn sent_to_and_fro() {
    let (mut house, group) = at_rest(&groups_on(0, 1));
    house.move_group(F, group, CoreId(1));
    house.pass(ms(1_000));
    let mail = Mail::RemoveGroup { group, anyway: true, reply: oneshot::channel().0 };
    house.input(on(F, 1), Input::Mail(mail));
    house.pass(ms(1));
    write(&mut house, A, group);
    house.sent.clear();
    house.pass(ms(100));
    let told: u64 = house.sent.iter().filter(|((place, _), _)| place.0 == F).map(|(_, frames)| frames).sum();
    assert!(told < 20, "the follower's node sent {told} frames within one heartbeat interval");
}

#[test]
fn redirects_for_a_removed_replica_do_not_loop() {
    sent_to_and_fro();
}

/// While the first core is paused, the other cores send the heartbeats for their groups themselves.
#[test]
fn a_paused_first_core_does_not_depose_the_leaders_on_other_cores() {
    for stands in [600, 1_100, 2_000] {
        let groups = groups_on(1, 20);
        let (mut house, _) = at_rest(&groups);
        let leaders =
            |house: &House| groups.iter().map(|&group| house.leader(group)).collect::<Vec<Option<(NodeId, Term)>>>();
        let before = leaders(&house);
        house.delays.pause(on(A, 0), house.now);
        house.pass(ms(stands));
        house.resume();
        house.pass(ms(3_000));
        assert_eq!(leaders(&house), before, "after {stands} ms");
    }
}

#[cfg(raftyard_planted)]
#[test]
fn planted_bugs_of_cores_are_found_when_words_are_late() {
    use raftyard_raft::planted::{Bug, plant};
    const BUGS: &[Bug] = &[
        Bug::AgreementFromBefore,
        Bug::FirstCoreNotTold,
        Bug::AgreedWithOtherCores,
        Bug::HeardBeforeItCame,
        Bug::ToAndFro,
    ];
    for bug in BUGS {
        let schedule = match bug {
            Bug::AgreementFromBefore => agreement_from_before_a_move,
            Bug::FirstCoreNotTold => question_of_the_core_that_the_leader_left,
            Bug::AgreedWithOtherCores => back_with_fewer_cores,
            Bug::HeardBeforeItCame => promise_of_a_thread_that_stood_still,
            Bug::ToAndFro => sent_to_and_fro,
            other => panic!("no schedule for {other:?}"),
        };
        plant(Some(*bug));
        let found = std::panic::catch_unwind(schedule);
        plant(None);
        let Err(found) = found else { panic!("{bug:?} is not found") };
        println!("{bug:?} is found: {:?}", found.downcast_ref::<String>());
    }
}
