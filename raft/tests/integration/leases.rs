//! Scripted lease tests with nanosecond timing, for edge cases that random schedules rarely reach.

use bytes::Bytes;
use raftyard_raft::{
    Body, Configuration, GroupId, Instant, LogIndex, Member, MemberChange, Message, NodeId, Raft, ReadError, ReadState,
    ReplicaId, Restored, Role, Sender, Settings,
};
use std::sync::Arc;

fn member(id: u64) -> Member {
    Member { replica: ReplicaId(id), node: NodeId(id) }
}

fn settings() -> Settings {
    Settings { leases: true, ..Settings::default() }
}

/// Returns replica 1 as the leader of `voters` voters. Replica 2 has elected it and acknowledged its first entry.
fn leader(voters: u64, now: Instant) -> Raft {
    let configuration = Arc::new(Configuration::new((1..=voters).map(member).collect()).unwrap());
    let restored = Restored::fresh(configuration);
    let mut raft = Raft::new(GroupId(1), ReplicaId(1), restored, Arc::new(settings()), now, 1).unwrap();
    raft.campaign(now).unwrap();
    let answers = [
        Body::PreVoteAnswer { granted: true },
        Body::VoteAnswer { granted: true },
        Body::AppendAccepted { matched: LogIndex(1) },
    ];
    for body in answers {
        if voters > 1 {
            answer(&mut raft, now, body);
        }
        turn(&mut raft);
    }
    assert_eq!((raft.role(), raft.commit()), (Role::Leader, LogIndex(1)));
    raft
}

/// Delivers a response from replica 2.
fn answer(raft: &mut Raft, now: Instant, body: Body<'_>) {
    let asked = matches!(body, Body::PreVoteAnswer { .. });
    let term = if asked { raft.term().next() } else { raft.term() };
    let message = Message { group: GroupId(1), from: ReplicaId(2), to: ReplicaId(1), term, body };
    raft.handle_message(now, Sender { node: NodeId(2), keeps_promises: true }, message).unwrap();
}

/// Polls the replica, and returns the timestamp of the last heartbeat that it sent.
fn turn(raft: &mut Raft) -> Option<Instant> {
    while let Some(persist) = raft.poll_persist(usize::MAX) {
        let receipt = persist.receipt;
        raft.handle_persisted(receipt);
    }
    let mut named = None;
    while let Some(outgoing) = raft.poll_message() {
        if let Body::Heartbeat { sent, .. } = outgoing.message.body {
            named = Some(sent);
        }
    }
    named
}

/// A new voter has promised nothing, even if the clock started less than one lease duration ago.
#[test]
fn new_voter_grants_no_lease_shortly_after_time_zero() {
    let now = Instant(5);
    let mut raft = leader(1, now);
    assert_eq!(raft.lease_read(now), Ok(LogIndex(1)), "a single voter is a majority");
    raft.change_membership(&[MemberChange::AddVoter(member(2))], Bytes::new()).unwrap();
    assert_eq!(raft.lease_read(now), Err(ReadError::NoLease));
}

/// Many reads at one instant get rounds with timestamps in the future, but the promise was made at that instant.
#[test]
fn lease_counts_from_the_real_send_time_of_a_heartbeat() {
    let now = Instant(1_000_000_000);
    let mut raft = leader(2, now);
    let mut named = None;
    for _ in 0..10 {
        raft.read_index(now).unwrap();
        named = turn(&mut raft);
    }
    let sent = named.unwrap();
    assert_eq!(sent, Instant(now.0 + 9));
    answer(&mut raft, now, Body::HeartbeatAnswer { sent, lost: false });
    let end = now.after(settings().lease());
    assert_eq!(raft.lease_read(Instant(end.0 - 1)), Ok(LogIndex(1)));
    assert_eq!(raft.lease_read(end), Err(ReadError::NoLease));

    assert_eq!(raft.lease_remaining(now), Some(settings().lease()));
    assert_eq!(raft.lease_remaining(Instant(end.0 - 1)), Some(core::time::Duration::from_nanos(1)));
    assert_eq!(raft.lease_remaining(end), None);
}

/// The target lags, so it has not been asked to campaign yet, and lease reads still succeed.
#[test]
fn no_time_is_promised_during_a_transfer() {
    let now = Instant(SECOND);
    let mut raft = leader(3, now);
    raft.send_heartbeats(now);
    let sent = turn(&mut raft).unwrap();
    answer(&mut raft, now, Body::HeartbeatAnswer { sent, lost: false });
    assert!(raft.lease_remaining(now).is_some());

    raft.transfer_leadership(now, ReplicaId(3)).unwrap();
    assert!(raft.lease_read(now).is_ok());
    assert_eq!(raft.lease_remaining(now), None);
}

const SECOND: u64 = 1_000_000_000;

/// A leader starts a heartbeat round that stays unsent, and gets another read much later. In between, a follower acknowledges a
/// coalesced heartbeat. That proves leadership only at the earlier time, so it must not confirm the second read.
fn read_after_unsent_round() {
    let mut raft = leader(3, Instant(SECOND));
    let first = raft.read_index(Instant(2 * SECOND)).unwrap();
    raft.handle_heartbeat_acked(ReplicaId(2), Instant(2 * SECOND + 5), false);
    assert_eq!(raft.read_state(&first), ReadState::Ready(LogIndex(1)), "that beat left after it was asked");
    let second = raft.read_index(Instant(3 * SECOND)).unwrap();
    assert_eq!(raft.read_state(&second), ReadState::Waiting, "no heartbeat was acknowledged since the read started");
    let third = raft.read_index(Instant(3 * SECOND)).unwrap();
    assert_eq!(second, third, "readers of a turn share a round");
    let sent = turn(&mut raft).unwrap();
    answer(&mut raft, Instant(3 * SECOND + 1), Body::HeartbeatAnswer { sent, lost: false });
    assert_eq!(raft.read_state(&third), ReadState::Ready(LogIndex(1)));
}

#[test]
fn read_is_not_confirmed_by_an_earlier_heartbeat() {
    read_after_unsent_round();
}

/// The request that replica 2 take over is lost or delayed. If it is only delayed, replica 2 may still be elected despite all
/// promises.
fn failed_transfer() {
    let now = Instant(SECOND);
    let mut raft = leader(3, now);
    raft.transfer_leadership(now, ReplicaId(2)).unwrap();
    turn(&mut raft);
    let over = now.after(settings().election_timeout_max);
    let beaten = |raft: &mut Raft, at: Instant| {
        raft.send_heartbeats(at);
        let sent = turn(raft).unwrap();
        answer(raft, at, Body::HeartbeatAnswer { sent, lost: false });
    };
    for tenths in 1..20 {
        beaten(&mut raft, Instant(now.0 + tenths * SECOND / 10));
    }
    raft.handle_deadline(over);
    let asked_in = raft.term().0 - u64::from(raft.role() == Role::Candidate);
    assert_eq!((raft.transferee(), asked_in), (None, 1));
    finish_election(&mut raft, over);
    beaten(&mut raft, Instant(over.0 + 1));
    assert_eq!(raft.lease_read(Instant(over.0 + 2)), Ok(raft.last().index), "it holds a lease again");
    assert_eq!(raft.term().0, 2, "and not in the term in which the other was asked");
}

/// Completes the replica's election, if it is a candidate.
fn finish_election(raft: &mut Raft, now: Instant) {
    turn(raft);
    if raft.role() == Role::Candidate {
        answer(raft, now, Body::VoteAnswer { granted: true });
        turn(raft);
        let matched = raft.last().index;
        answer(raft, now, Body::AppendAccepted { matched });
    }
    assert_eq!(raft.role(), Role::Leader);
}

#[test]
fn leases_resume_in_a_new_term_after_a_failed_transfer() {
    failed_transfer();
}

#[cfg(raftyard_planted)]
#[test]
fn planted_lease_bugs_are_found() {
    use raftyard_raft::planted::{Bug, plant};
    const BUGS: &[Bug] = &[Bug::ReadByOldRound, Bug::ReadJoinsEarlier, Bug::LeaseAfterTransfer];
    for bug in BUGS {
        let schedule = if *bug == Bug::LeaseAfterTransfer { failed_transfer } else { read_after_unsent_round };
        plant(Some(*bug));
        let found = std::panic::catch_unwind(schedule).is_err();
        plant(None);
        assert!(found, "{bug:?} is not found");
        println!("{bug:?} is found");
    }
}
