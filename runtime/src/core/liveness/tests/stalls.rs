//! A core whose disk has stalled must not ask for coalescing or agree to it.

use super::pair::{FOLLOWER, LEADER, Pair, pairing};
use crate::core::ids::LinkId;
use crate::core::log::durable::Waiting;
use crate::core::testing::TestHost;
use crate::wire::FrameKind;
use raftyard_storage::wal::BatchSeq;

/// Lets an election timeout pass. If `stalled`, a write is in flight for all of that time.
fn pass_timeout(host: &mut TestHost, stalled: bool) {
    host.parts.log.note_progress(&host.parts.cx);
    if stalled {
        host.log.durable.push(BatchSeq(u64::MAX), Waiting::Peer(LinkId::accepted(1)));
    }
    let timeout = host.cx.settings.election_timeout_min;
    host.pass(timeout);
}

fn sends_request(host: &mut TestHost) -> bool {
    host.sent().iter().any(|frame| frame.kind == FrameKind::CoalesceRequest)
}

/// Returns a pair in a new pairing, whose leader is about to request the group again as part of a bucket.
fn reconnected() -> Pair {
    let mut pair = Pair::coalesced();
    pair.leader.liveness().end_pairings_with(FOLLOWER);
    pair.follower.liveness().end_pairings_with(LEADER);
    pair.exchange_heartbeats();
    assert!(pair.leader.replicas.heartbeats.pairings[pairing(&pair.leader, FOLLOWER)].up);
    pair
}

/// A request counts as a heartbeat, so it would keep the follower from electing a leader that can write.
#[test]
fn stalled_leader_sends_no_request() {
    for stalled in [false, true] {
        let mut pair = Pair::revoked();
        pair.leader.liveness().request_coalescing(0);
        pass_timeout(&mut pair.leader, stalled);
        pair.leader.liveness().check_idle_groups();
        assert_eq!(sends_request(&mut pair.leader), !stalled);
    }
}

#[test]
fn stalled_leader_requests_no_bucket() {
    for stalled in [false, true] {
        let mut pair = reconnected();
        pass_timeout(&mut pair.leader, stalled);
        pair.leader.liveness().respond_to_requests();
        assert_eq!(sends_request(&mut pair.leader), !stalled);
    }
}

#[test]
fn stalled_follower_agrees_to_no_request() {
    for stalled in [false, true] {
        let mut pair = Pair::revoked();
        pass_timeout(&mut pair.follower, stalled);
        let request = pair.request();
        assert_eq!(pair.follower_agrees_to(request), !stalled);
    }
}

#[test]
fn stalled_follower_agrees_to_no_bucket() {
    for stalled in [false, true] {
        let mut pair = reconnected();
        pair.leader.liveness().respond_to_requests();
        pass_timeout(&mut pair.follower, stalled);
        pair.leader.deliver_to(&mut pair.follower);
        assert_eq!(pair.follower_sends_agreement(), !stalled);
    }
}
