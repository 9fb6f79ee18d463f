//! Which frames belong to a pairing, and when a pairing ends.

use super::pair::{FOLLOWER, LEADER, Pair, handle_deadlines, heartbeat, pairing, receive, receive_over, sender};
use crate::core::context::Phase;
use crate::core::ids::{CoreId, LinkId};
use crate::core::testing::TestHost;
use crate::wire::{CoreHeartbeat, FrameKind};
use raftyard_raft::{Instant, NodeId, Role, Sender};

/// A connection that was accepted later than the one that a [`Pair`] uses.
const NEW_LINK: LinkId = LinkId::accepted(50);

#[test]
fn coalesced_heartbeats_confirm_reads_and_prevent_elections() {
    let mut pair = Pair::coalesced();
    assert!(!pair.follower_campaigns());
    assert_eq!(pair.promise(), pair.fresh_promise());
    assert!(pair.heartbeats_confirm_read());
}

#[test]
fn leader_steps_down_if_the_followers_heartbeats_acknowledge_nothing() {
    let mut pair = Pair::coalesced();
    for _ in 0..2 * pair.intervals_per_timeout() {
        let reply = pair.heartbeat_and_reply();
        receive(&mut pair.leader, FOLLOWER, CoreHeartbeat { answered: Instant(0), ..reply });
        pair.leader.turn();
        handle_deadlines(&mut pair.leader);
    }
    assert_ne!(pair.leader.replicas[0].raft.role(), Role::Leader);
}

#[test]
fn follower_campaigns_if_heartbeats_arrive_but_messages_do_not() {
    let mut pair = Pair::coalesced();
    // Bytes count as in flight until two heartbeats in a row have found the connection silent.
    pair.exchange_heartbeats();
    pair.exchange_heartbeats();
    let campaigns = (0..3 * pair.intervals_per_timeout()).any(|_| {
        let reply = pair.heartbeat_and_reply_with_lost(1_000_000);
        receive(&mut pair.leader, FOLLOWER, reply);
        handle_deadlines(&mut pair.follower);
        pair.follower.replicas[0].raft.role() != Role::Follower
    });
    assert!(campaigns);
}

#[test]
fn messages_that_are_delayed_for_less_than_an_election_timeout_do_not_end_the_pairing() {
    let mut pair = Pair::coalesced();
    for missing_bytes in [0, 0, 1_000_000, 1_000_000, 1_000_000, 0] {
        let reply = pair.heartbeat_and_reply_with_lost(missing_bytes);
        receive(&mut pair.leader, FOLLOWER, reply);
        assert!(pair.follower_is_coalesced());
    }
}

#[test]
fn follower_campaigns_after_the_leaders_message_connection_closes() {
    let mut pair = Pair::coalesced();
    pair.follower.liveness().handle_link_down(LinkId::accepted(LEADER.0));
    assert!(pair.follower_campaigns());
}

#[test]
fn heartbeat_from_a_core_without_a_message_connection_is_ignored() {
    let mut pair = Pair::coalesced();
    let (promise, now) = (pair.promise(), pair.follower.cx.now);
    pair.follower.links.handle_down(now, LinkId::accepted(LEADER.0));
    pair.exchange_heartbeats();
    assert_eq!(pair.promise(), promise);
}

#[test]
fn duplicated_heartbeat_does_not_extend_the_promise() {
    let mut pair = Pair::coalesced();
    pair.tick();
    let sent = heartbeat(&mut pair.leader);
    receive(&mut pair.follower, LEADER, sent.clone());
    let promise = pair.fresh_promise();
    pair.tick();
    receive(&mut pair.follower, LEADER, sent);
    assert_eq!(pair.promise(), promise);
}

#[test]
fn acknowledgement_of_a_heartbeat_that_was_never_sent_confirms_no_read() {
    assert!(!Pair::coalesced().confirms_read_after(|pair| {
        let reply = pair.heartbeat_and_reply();
        receive(&mut pair.leader, FOLLOWER, CoreHeartbeat { answered: Instant(reply.answered.0 + 1), ..reply });
    }));
}

#[test]
fn late_acknowledgement_does_not_undo_a_newer_one() {
    let mut pair = Pair::coalesced();
    let late = pair.heartbeat_and_reply();
    assert!(pair.confirms_read_after(|pair| {
        pair.exchange_heartbeats();
        receive(&mut pair.leader, FOLLOWER, late);
    }));
}

#[test]
fn acknowledgement_from_an_ended_pairing_confirms_no_read() {
    assert!(!Pair::coalesced().confirms_read_after(|pair| {
        let reply = pair.heartbeat_and_reply();
        receive(&mut pair.leader, FOLLOWER, CoreHeartbeat { heard: reply.heard - 1, ..reply });
    }));
}

#[test]
fn request_from_an_ended_pairing_is_ignored() {
    for (leader_ended, follower_ended) in [(false, false), (true, false), (false, true)] {
        let mut pair = Pair::revoked();
        let request = pair.request();
        let body = pair.frame_with(request);
        if leader_ended {
            pair.leader.liveness().end_pairings_with(FOLLOWER);
        }
        if follower_ended {
            pair.follower.liveness().end_pairings_with(LEADER);
        }
        pair.exchange_heartbeats();
        pair.deliver_request(&body);
        assert_eq!(pair.follower_sends_agreement(), !leader_ended && !follower_ended);
    }
}

#[test]
fn request_is_dropped_if_its_pairing_ends_in_the_same_turn() {
    let mut pair = Pair::revoked();
    let request = pair.request();
    let body = pair.frame_with(request);
    pair.deliver_request(&body);
    pair.follower.liveness().end_pairings_with(LEADER);
    assert!(!pair.follower_sends_agreement());
}

/// The new pairing would not count as used, so its end would not revoke the follower.
#[test]
fn unsent_request_is_dropped_when_its_pairing_ends() {
    for ends in [false, true] {
        let mut pair = Pair::revoked();
        pair.leader.liveness().request_coalescing(0);
        if ends {
            pair.leader.liveness().end_pairings_with(FOLLOWER);
        }
        pair.leader.liveness().check_idle_groups();
        assert_eq!(pair.leader.sent().iter().any(|frame| frame.kind == FrameKind::CoalesceRequest), !ends);
    }
}

#[test]
fn first_core_keeps_running_with_a_failed_log_only_if_it_carries_heartbeats_of_other_cores() {
    for (cores, stops) in [(1, true), (2, false)] {
        let mut host = TestHost::with(|config| config.cores = cores);
        host.cx.phase = Phase::Failed;
        assert_eq!(host.cx.has_stopped(), stops, "{cores} cores");
    }
}

#[test]
fn leader_leaves_coalescing_before_its_followers_time_out_if_the_first_core_stalls() {
    let Pair { mut leader, .. } = Pair::coalesced();
    (leader.cx.config.core, leader.cx.config.cores) = (CoreId(1), 2);
    leader.replicas.heartbeats.unmultiplexed = 0;
    let (began, interval) = (leader.cx.now, leader.cx.config.heartbeat_interval);
    while leader.replicas.is_idle(0) {
        let now = leader.pass(interval);
        assert!(now.since(began) < leader.cx.settings.election_timeout_min, "the follower may campaign by now");
        leader.send_heartbeats(now);
    }
}

#[test]
fn new_connection_ends_the_pairing_and_the_old_connection_is_ignored() {
    let mut pair = Pair::coalesced();
    let before = heartbeat(&mut pair.follower);
    let sent = heartbeat(&mut pair.leader);
    receive_over(&mut pair.follower, NEW_LINK, sender(LEADER), CoreHeartbeat { own: 7, ..sent.clone() });
    let after = heartbeat(&mut pair.follower);
    assert!(!pair.follower_is_coalesced());
    assert!(after.own > before.own, "the peer may have missed frames, so it must notice that the pairing ended");

    receive(&mut pair.follower, LEADER, sent);
    let last = heartbeat(&mut pair.follower);
    assert_eq!((last.own, last.heard), (after.own, 7));
}

/// The clock and the numbers of a new process may both be lower than those of the process before it.
#[test]
fn restarted_peer_is_not_judged_by_the_clock_and_numbers_of_its_previous_process() {
    let mut pair = Pair::revoked();
    let first = CoreHeartbeat { own: 1, sent: Instant(5), ..CoreHeartbeat::default() };
    receive_over(&mut pair.follower, NEW_LINK, sender(LEADER), first.clone());
    let heard = heartbeat(&mut pair.follower).own;
    receive_over(&mut pair.follower, NEW_LINK, sender(LEADER), CoreHeartbeat { heard, ..first });
    let reply = heartbeat(&mut pair.follower);
    assert_eq!(reply.answered, Instant(5));
    assert_eq!(reply.taken, 0, "the new process would drop revocations that this core has never received");
}

#[test]
fn processes_of_one_node_use_different_pairing_ids() {
    let [first, second] = [1 << 40, 1 << 41].map(|boot| {
        let mut host = TestHost::with(|config| config.boot = boot);
        host.connect(2);
        heartbeat(&mut host).own
    });
    assert_ne!(first, second);
}

#[test]
fn pairing_ends_instead_of_sending_an_unbounded_list_of_revocations() {
    let mut pair = Pair::coalesced();
    let before = heartbeat(&mut pair.leader);
    let (pairing_index, revocation) = (pairing(&pair.leader, FOLLOWER), pair.request());
    pair.leader.replicas.heartbeats.pairings[pairing_index].revocations = vec![revocation; 100_000];
    let after = heartbeat(&mut pair.leader);
    assert_eq!(after.groups.len(), 0);
    assert!(after.own > before.own);
}

#[test]
fn only_a_follower_that_keeps_promises_extends_the_lease() {
    for keeps_promises in [true, false] {
        let mut leader = TestHost::with(|config| config.raft.leases = true);
        let mut follower = TestHost::with(|config| (config.node, config.peers) = (FOLLOWER, vec![LEADER, NodeId(3)]));
        leader.connect(FOLLOWER.0);
        follower.connect(LEADER.0);
        let from = Sender { node: FOLLOWER, keeps_promises };
        // The first heartbeat of a pairing determines whether its sender keeps promises.
        receive(&mut follower, LEADER, heartbeat(&mut leader));
        receive_over(&mut leader, LinkId::accepted(FOLLOWER.0), from, heartbeat(&mut follower));
        let mut pair = Pair::coalesce(leader, follower);
        assert!(!pair.follower_campaigns());
        pair.leader.update(0, |_, _| ());
        assert_eq!(pair.leader.replicas[0].raft.lease_read(pair.leader.cx.now).is_ok(), keeps_promises);
    }
}

#[test]
fn audit_repairs_a_disagreement_about_an_idle_group() {
    let mut pair = Pair::coalesced();
    pair.run(30);
    assert_eq!(pair.leader.cx.counters.disagreements, 0);
    pair.follower.replicas[0].stop_following_pairing();
    pair.run(30);
    assert_eq!(pair.leader.cx.counters.disagreements, 1);
    assert!(pair.follower_is_coalesced());
}
