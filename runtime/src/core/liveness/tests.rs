//! Tests of two connected cores and the groups that their coalesced heartbeats cover.

mod agreements;
mod pacing;
mod pair;
mod pairings;
mod revocations;
mod stalls;

use crate::core::ids::{CoreId, LinkId};
use crate::core::log::durable::Waiting;
use crate::core::testing::TestHost;
use crate::wire::CoalescedGroup;
use bytes::Bytes;
use raftyard_raft::{Body, Entry, EntryKind, GroupId, Instant, LogPosition, Member, NodeId, ReplicaId, Role, Sender};
use raftyard_storage::wal::BatchSeq;

/// Returns a leader core and a follower core that share `groups` idle, coalesced groups.
fn idle_pair(groups: u64) -> (TestHost, TestHost) {
    let (mut leader, mut follower) = TestHost::pair();
    for group in 1..=groups {
        leader.lead_group(group, &[1, 2], &[]);
        follower.add_group(group, &[1, 2], &[]);
    }
    for _ in 0..10 {
        leader.exchange_with(&mut follower);
    }
    assert!(follower.replicas.rows().all(|row| follower.replicas.is_idle(row)));
    (leader, follower)
}

#[test]
fn idle_groups_send_no_messages() {
    let (mut leader, mut follower) = idle_pair(100);
    let bytes: usize = (0..50).map(|_| leader.exchange_with(&mut follower)).sum();
    assert_eq!(bytes, 0);
    assert!(leader.replicas.iter().all(|replica| replica.raft.role() == Role::Leader));
}

#[test]
fn followers_get_election_deadlines_when_the_leaders_core_goes_silent() {
    let (_, mut follower) = idle_pair(2);
    let timeout = follower.cx.settings.election_timeout_min;
    let now = follower.pass(timeout / 2);
    follower.send_heartbeats(now);
    assert!(follower.replicas.is_idle(0));
    let now = follower.pass(timeout / 2);
    follower.send_heartbeats(now);
    assert!(!follower.replicas.is_idle(0) && !follower.replicas.is_idle(1));
    assert!(follower.replicas.next_deadline().is_some());
}

#[test]
fn idle_leader_steps_down_without_acknowledgements() {
    let (mut leader, _) = idle_pair(1);
    let (began, interval) = (leader.cx.now, leader.cx.config.heartbeat_interval);
    while leader.replicas[0].raft.role() == Role::Leader {
        let now = leader.pass(interval);
        leader.send_heartbeats(now);
        leader.turn();
        while let Some(row) = leader.replicas.pop_due(now) {
            leader.handle_deadline(now, row);
        }
        assert!(
            now.since(began) <= leader.cx.settings.election_timeout_max * 2,
            "the leader did not step down in time"
        );
    }
}

#[test]
fn an_agreement_from_before_a_revocation_does_not_count() {
    let (mut leader, _) = idle_pair(1);
    let pairing_index = leader.replicas.heartbeats.find(NodeId(2), CoreId(0)).expect("the cores have a pairing");
    let raft = &leader.replicas[0].raft;
    let (term, last, number) = (raft.term(), raft.last().index, leader.replicas.heartbeats.number);
    let follower = Member { replica: ReplicaId(2), node: NodeId(2) };
    let said = CoalescedGroup { group: GroupId(1), replica: follower.replica, term, number, last };
    let now = leader.cx.now;
    leader.liveness().handle_coalesced(now, pairing_index, &said);
    assert!(
        leader.parts.replicas.heartbeats.last_coalesced_ack(&leader.parts.replicas, &leader.parts.links, 0, follower)
            > Instant(0)
    );
    leader.liveness().handle_revocation(pairing_index, &said);
    leader.liveness().handle_coalesced(now, pairing_index, &said);
    assert_eq!(
        leader.parts.replicas.heartbeats.last_coalesced_ack(&leader.parts.replicas, &leader.parts.links, 0, follower),
        Instant(0)
    );
}

#[test]
fn reconnected_cores_coalesce_again_without_per_group_messages() {
    let (mut leader, mut follower) = idle_pair(600);
    leader.liveness().end_pairings_with(NodeId(2));
    follower.liveness().end_pairings_with(NodeId(1));
    assert!(!follower.replicas.is_idle(0));
    let bytes: usize = (0..5).map(|_| leader.exchange_with(&mut follower)).sum();
    assert!(bytes < 600, "{bytes} bytes");
    assert!(follower.replicas.rows().all(|row| follower.replicas.is_idle(row)));
}

#[test]
fn diverged_group_is_not_coalesced_with_its_bucket() {
    let (mut leader, mut follower) = idle_pair(5);
    leader.liveness().end_pairings_with(NodeId(2));
    follower.liveness().end_pairings_with(NodeId(1));
    // Meanwhile the follower voted in a later term, and its response was lost.
    let last = LogPosition { index: follower.replicas[3].raft.last().index.next(), ..follower.replicas[3].raft.last() };
    follower.receive_message(3, 1, 7, Body::Vote { last, transfer: true });
    follower.turn();
    follower.sent();
    for _ in 0..10 {
        leader.exchange_with(&mut follower);
    }
    assert_eq!((follower.cx.counters.digests_differed, leader.cx.counters.groups_returned), (1, 0));
    let rest: Vec<_> = follower.replicas.rows().filter(|row| follower.replicas.is_idle(*row)).collect();
    assert_eq!(rest, [0, 1, 2, 4], "the other groups are coalesced individually");
}

#[test]
fn follower_accepts_coalescing_only_when_its_state_is_durable() {
    let (_, mut follower) = idle_pair(1);
    let pairing_index = follower.replicas.heartbeats.find(NodeId(1), CoreId(0)).expect("the cores have a pairing");
    let raft = &follower.replicas[0].raft;
    let (previous, commit, term) = (raft.last(), raft.commit(), raft.term());
    let entry = Entry { term, index: previous.index.next(), kind: EntryKind::Command, data: Bytes::new() };
    let asked = CoalescedGroup { group: GroupId(1), replica: ReplicaId(2), term, number: u64::MAX, last: commit };
    follower.receive_message(0, 1, term.0, Body::Append { previous, commit, entries: (&[entry], &[]) });
    assert!(follower.liveness().accept_request(pairing_index, &asked).is_none());
    follower.settle(0);
    assert!(follower.liveness().accept_request(pairing_index, &asked).is_some());
}

#[test]
fn late_heartbeat_from_an_earlier_pairing_is_ignored() {
    let (mut leader, mut follower) = idle_pair(1);
    let now = leader.cx.now;
    let mut say = |ends: bool| {
        if ends {
            leader.liveness().end_pairings_with(NodeId(2));
        }
        leader.send_heartbeats(now);
        std::mem::take(&mut leader.replicas.heartbeats.submitted)
    };
    let (early, late) = (say(false), say(true));
    let (name, from) = (late[0].beat.own, Sender { node: NodeId(1), keeps_promises: true });
    for parts in [late, early] {
        follower.liveness().receive_heartbeats(now, LinkId::accepted(1), from, parts);
        follower.send_heartbeats(now);
        let answer = std::mem::take(&mut follower.replicas.heartbeats.submitted);
        assert_eq!(answer[0].beat.heard, name);
    }
}

#[test]
fn stalled_core_resigns_except_in_single_voter_groups() {
    let mut host = TestHost::new();
    let (shared, alone) = (host.lead_group(1, &[1, 2], &[]), host.lead_group(2, &[1], &[]));
    host.parts.log.note_progress(&host.parts.cx);
    host.log.durable.push(BatchSeq(u64::MAX), Waiting::Peer(LinkId::accepted(1)));
    let timeout = host.cx.settings.election_timeout_min;
    let [before, after] = [(); 2].map(|()| {
        let now = host.pass(timeout / 2);
        host.parts.log.note_progress(&host.parts.cx);
        (host.send_heartbeats(now), host.replicas[shared].raft.role())
    });
    assert_eq!((before, after), ((true, Role::Leader), (false, Role::Follower)));
    assert_eq!(host.replicas[alone].raft.role(), Role::Leader);
}
