//! Which coalescing requests a follower accepts, and which agreements a leader counts.

use super::pair::{FOLLOWER, LEADER, Pair, heartbeat, pairing, receive};
use crate::core::group::state::MoveStep;
use crate::core::ids::CoreId;
use crate::core::lifecycle::creation::restore_replica;
use crate::core::machine::{Contained, Machine, OpenedMachine};
use crate::wire::CoalescedGroup;
use raftyard_raft::{Body, GroupId, LogIndex, LogPosition, NodeId, ReplicaId, Term};
use std::time::Duration;

#[test]
fn valid_request_is_accepted_and_counts_as_a_heartbeat() {
    let mut pair = Pair::revoked();
    pair.tick();
    let request = pair.request();
    assert!(pair.follower_agrees_to(request));
    assert_eq!(pair.promise(), pair.fresh_promise());
}

#[test]
fn request_for_another_term_or_replica_is_neither_accepted_nor_a_heartbeat() {
    for (term, replica) in [(0, 2), (2, 2), (1, 7)] {
        let mut pair = Pair::revoked();
        let promise = pair.promise();
        pair.tick();
        let request = CoalescedGroup { term: Term(term), replica: ReplicaId(replica), ..pair.request() };
        assert!(!pair.follower_agrees_to(request), "{request:?}");
        assert_eq!(pair.promise(), promise, "{request:?}");
    }
}

#[test]
fn request_from_a_node_that_does_not_lead_is_neither_accepted_nor_a_heartbeat() {
    let mut pair = Pair::revoked();
    pair.follower.connect(3);
    heartbeat(&mut pair.follower);
    let promise = pair.promise();
    pair.tick();
    let (pairing_index, request) = (pairing(&pair.follower, NodeId(3)), pair.request());
    pair.follower.liveness().receive_request(pairing_index, &request);
    assert!(pair.follower.liveness().accept_request(pairing_index, &request).is_none());
    assert_eq!(pair.promise(), promise);
}

#[test]
fn request_to_a_paused_replica_is_neither_accepted_nor_a_heartbeat() {
    let mut pair = Pair::revoked();
    let promise = pair.promise();
    pair.follower.replicas[0].reach_move_step(MoveStep::Copying);
    pair.tick();
    let request = pair.request();
    assert!(!pair.follower_agrees_to(request));
    assert_eq!(pair.promise(), promise);
}

#[test]
fn follower_that_lacks_committed_entries_does_not_agree() {
    let mut pair = Pair::revoked();
    let request = pair.request();
    assert!(!pair.follower_agrees_to(CoalescedGroup { last: request.last.next(), ..request }));
}

#[test]
fn follower_that_is_restricted_after_data_loss_does_not_agree() {
    let mut pair = Pair::revoked();
    let follower = &mut pair.follower;
    let (_, recovered) = follower.log.wal.record_loss(GroupId(1), ReplicaId(2), LogIndex(1));
    follower.write();
    let machine = Machine::OnCore(Contained::new(follower.cx.machines.open(GroupId(1))));
    let opened = OpenedMachine::new(machine, None);
    let reopened = restore_replica(
        &follower.parts.cx,
        &follower.parts.log.wal,
        recovered,
        opened,
        Duration::ZERO,
        follower.cx.now,
    )
    .expect("the replica opens");
    follower.replicas.exchange(0, reopened);
    let append = Body::Append { previous: LogPosition::default(), commit: LogIndex(0), entries: (&[], &[]) };
    follower.receive_message(0, LEADER.0, 1, append);
    follower.settle(0);
    assert_eq!(follower.replicas[0].raft.leader().map(|leader| leader.node), Some(LEADER));

    let request = CoalescedGroup { last: LogIndex(0), ..pair.request() };
    assert!(!pair.follower_agrees_to(request));
}

#[test]
fn request_that_was_overtaken_by_its_revocation_is_rejected() {
    let mut pair = Pair::coalesced();
    let late = pair.request();
    let without_revocation = heartbeat(&mut pair.leader);
    pair.leader.liveness().leave_core(0, FOLLOWER);
    pair.exchange_heartbeats();
    // A late heartbeat must not make the follower forget the revocation.
    receive(&mut pair.follower, LEADER, without_revocation);
    assert!(!pair.follower_agrees_to(late));
}

/// Otherwise a revocation that is older than the newest request would end the agreement to that request.
#[test]
fn request_that_is_older_than_the_current_agreement_is_rejected() {
    let mut pair = Pair::revoked();
    let (older, newer) = (pair.request(), pair.request());
    assert!(pair.follower_agrees_to(newer));
    assert!(!pair.follower_agrees_to(older));
}

#[test]
fn request_from_a_core_that_the_leader_has_left_is_rejected() {
    let mut pair = Pair::revoked();
    let request = pair.request();
    pair.follower.links.set_cores(LEADER, 2);
    pair.follower.links.learn_core_of(LEADER, GroupId(1), CoreId(1));
    assert!(!pair.follower_agrees_to(request));
}

/// Returns a pair whose leader has sent a request, and the agreement that would answer it.
fn requested() -> (Pair, CoalescedGroup) {
    let mut pair = Pair::revoked();
    pair.leader.liveness().request_coalescing(0);
    let pairing_index = pairing(&pair.leader, FOLLOWER);
    let request = pair.leader.replicas.heartbeats.pairings[pairing_index]
        .requests_to_send
        .pop()
        .expect("the follower is caught up");
    (pair, request)
}

fn deliver_agreement(pair: &mut Pair, from: NodeId, agreement: CoalescedGroup) {
    let (now, pairing_index) = (pair.leader.cx.now, pairing(&pair.leader, from));
    pair.leader.liveness().handle_coalesced(now, pairing_index, &agreement);
}

#[test]
fn agreement_counts_only_for_the_term_of_the_request() {
    for (term, counts) in [(0, false), (1, true), (2, false)] {
        let (mut pair, agreement) = requested();
        deliver_agreement(&mut pair, FOLLOWER, CoalescedGroup { term: Term(term), ..agreement });
        assert_eq!(pair.heartbeats_confirm_read(), counts, "term {term}");
    }
}

#[test]
fn node_cannot_agree_for_a_replica_on_another_node() {
    let (mut pair, agreement) = requested();
    pair.leader.connect(3);
    heartbeat(&mut pair.leader);
    deliver_agreement(&mut pair, NodeId(3), agreement);
    assert!(!pair.heartbeats_confirm_read());
}

#[test]
fn heartbeat_that_was_sent_before_the_agreement_arrived_confirms_no_read() {
    let (mut pair, agreement) = requested();
    assert!(!pair.confirms_read_after(|pair| {
        let reply = pair.heartbeat_and_reply();
        deliver_agreement(pair, FOLLOWER, agreement);
        receive(&mut pair.leader, FOLLOWER, reply);
    }));
}
