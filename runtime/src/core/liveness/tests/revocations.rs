//! When a core revokes a coalesced group, and what the revocation does on both sides.

use super::pair::{FOLLOWER, LEADER, Pair, handle_deadlines, heartbeat, pairing, receive};
use crate::core::group::state::{MoveStep, ReplicaState};
use crate::core::ids::LinkId;
use crate::core::liveness::coalescing::members_at;
use crate::core::testing::TestHost;
use crate::request::Unknown;
use bytes::Bytes;
use raftyard_raft::{Body, Configuration, Member, MemberChange, NodeId, ReplicaId, Role};

/// Something that happens to a coalesced replica, with a description for failure messages.
type Change = (&'static str, fn(&mut TestHost));

const FAILS: Change =
    ("fails", |host| host.stop(0, ReplicaState::Failed(Box::new("test".into())), Unknown::GroupFailed));
const PAUSES: Change = ("pauses for a move", |host| host.pause(0, MoveStep::Copying));

#[test]
fn heartbeats_confirm_no_read_after_the_follower_stops_following() {
    let follows_another: Change = ("follows the leader of a later term", |host| {
        let (previous, commit) = (host.replicas[0].raft.last(), host.replicas[0].raft.commit());
        host.receive_message(0, 3, 2, Body::Append { previous, commit, entries: (&[], &[]) });
    });
    for (what, change) in [FAILS, PAUSES, follows_another] {
        let mut pair = Pair::coalesced();
        change(&mut pair.follower);
        assert!(!pair.heartbeats_confirm_read(), "the follower {what}");
    }
}

#[test]
fn follower_campaigns_after_the_leader_stops_leading() {
    let steps_down: Change = ("steps down", |host| host.update(0, |replica, cx| replica.raft.step_down(cx.now)));
    let loses_track: Change =
        ("looks for the follower on another core", |host| host.liveness().leave_core(0, FOLLOWER));
    for (what, change) in [FAILS, PAUSES, steps_down, loses_track] {
        let mut pair = Pair::coalesced();
        change(&mut pair.leader);
        assert!(pair.follower_campaigns(), "the leader {what}");
    }
}

#[test]
fn heartbeats_of_a_core_that_the_follower_has_left_confirm_no_read() {
    let mut pair = Pair::coalesced();
    pair.leader.liveness().leave_core(0, FOLLOWER);
    assert!(!pair.heartbeats_confirm_read());
}

/// The leader tracks coalesced followers by member index, and the indexes differ between configurations.
#[test]
fn membership_change_revokes_the_followers() {
    let mut pair = Pair::coalesced();
    let changes = [MemberChange::AddLearner(Member { replica: ReplicaId(3), node: NodeId(3) })];
    pair.leader
        .update(0, |hosted, _| hosted.raft.change_membership(&changes, Bytes::new()))
        .expect("the change is valid");
    pair.exchange_heartbeats();
    assert!(!pair.follower_is_coalesced());
}

#[test]
fn revocation_is_repeated_until_it_is_acknowledged() {
    let mut pair = Pair::coalesced();
    pair.follower.pause(0, MoveStep::Copying);
    let lost = pair.heartbeat_and_reply();
    assert_eq!(lost.groups.len(), 1);
    assert!(!pair.heartbeats_confirm_read());
    assert_eq!(pair.heartbeat_and_reply().groups.len(), 0, "the leader has acknowledged the revocation");
}

#[test]
fn duplicated_revocation_does_not_end_a_later_agreement() {
    let mut pair = Pair::coalesced();
    pair.follower.pause(0, MoveStep::Copying);
    pair.follower.replicas[0].resume();
    let revocation = pair.heartbeat_and_reply();
    receive(&mut pair.leader, FOLLOWER, revocation.clone());
    pair.run(10);
    receive(&mut pair.leader, FOLLOWER, revocation);
    assert!(pair.heartbeats_confirm_read());
}

/// The leader counts this follower's acknowledgements, so the follower must keep extending its promise.
#[test]
fn revocation_that_was_overtaken_by_a_later_request_is_ignored() {
    let mut pair = Pair::coalesced();
    pair.leader.liveness().leave_core(0, FOLLOWER);
    let request = pair.request();
    assert!(pair.follower_agrees_to(request));
    pair.exchange_heartbeats();
    assert_eq!(pair.promise(), pair.fresh_promise());
}

#[test]
fn revocation_from_another_pairing_is_ignored() {
    let mut pair = Pair::coalesced();
    pair.follower.connect(3);
    heartbeat(&mut pair.follower);
    let (pairing_index, revocation) = (pairing(&pair.follower, NodeId(3)), pair.request());
    pair.follower.liveness().handle_revocation(pairing_index, &revocation);
    pair.exchange_heartbeats();
    assert_eq!(pair.promise(), pair.fresh_promise());
}

/// The leader's lease may rest on the last heartbeat that the follower's core acknowledged.
#[test]
fn follower_keeps_the_promise_of_its_last_heartbeat_when_coalescing_ends() {
    let pairing_ends: Change = ("ends the pairing", |host| host.liveness().end_pairings_with(LEADER));
    for (what, change) in [PAUSES, pairing_ends] {
        let mut pair = Pair::coalesced();
        pair.exchange_heartbeats();
        change(&mut pair.follower);
        assert_eq!(pair.promise(), pair.fresh_promise(), "the follower {what}");
    }
}

#[test]
fn follower_keeps_the_promise_of_its_last_heartbeat_when_the_leader_revokes_it() {
    let mut pair = Pair::coalesced();
    pair.exchange_heartbeats();
    let promise = pair.fresh_promise();
    pair.leader.liveness().leave_core(0, FOLLOWER);
    pair.exchange_heartbeats();
    assert_eq!(pair.promise(), promise);
}

#[test]
fn idle_leader_steps_down_when_it_can_reach_no_majority() {
    let Pair { mut leader, .. } = Pair::coalesced();
    let (began, interval) = (leader.cx.now, leader.cx.config.heartbeat_interval);
    let to_follower = |link: &LinkId| leader.links.dialled_peer(*link).is_some_and(|(node, ..)| node == FOLLOWER);
    for link in (1..100).map(LinkId::dialled).filter(to_follower).collect::<Vec<_>>() {
        leader.links.handle_down(began, link);
    }
    leader.liveness().end_pairings_with(FOLLOWER);
    while leader.replicas[0].raft.role() == Role::Leader {
        let now = leader.pass(interval);
        assert!(now.since(began) <= leader.cx.settings.election_timeout_max * 2, "the leader is still in office");
        leader.send_heartbeats(now);
        leader.turn();
        handle_deadlines(&mut leader);
    }
}

#[test]
fn follower_is_resumed_however_often_it_was_asked_to_coalesce() {
    for repetitions in 1..=2 {
        let mut pair = Pair::revoked();
        (0..repetitions).for_each(|_| pair.leader.liveness().request_coalescing(0));
        let request = pair.request();
        assert!(pair.follower_agrees_to(request));
        pair.leader.update(0, |replica, cx| replica.raft.step_down(cx.now));
        assert!(pair.follower_campaigns(), "after {repetitions} requests");
    }
}

#[test]
fn member_bits_select_exactly_their_members() {
    let members = [1, 2, 3].map(|id| Member { replica: ReplicaId(id), node: NodeId(id) });
    let configuration = Configuration::new(members.to_vec()).expect("the nodes are distinct");
    assert_eq!(members_at(&configuration, 0b101).collect::<Vec<_>>(), [members[0], members[2]]);
}
