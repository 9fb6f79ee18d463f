//! The replacement of lost replicas, as seen from one node. The test acts as the group's leader, on node 2.

use crate::harness::{ScriptedLeader, SingleCore, config, frames};
use raftyard_raft::{GroupId, ReplicaId};
use raftyard_runtime::mail::RemoveError;
use raftyard_runtime::wire::Purpose;
use std::time::Duration;

fn replica(sim: &mut SingleCore) -> Option<ReplicaId> {
    sim.status(1).map(|status| status.replica)
}

/// The token of the first request from a core that was started with boot id 0.
const FIRST_TOKEN: u64 = 1;

#[test]
fn an_unsolicited_replacement_reply_creates_no_replica() {
    let mut sim = SingleCore::new(config());
    let link = sim.connect_peer(Purpose::Messages);
    (0..4).for_each(|token| sim.receive(link, &frames::replacement_reply(token, 7)));
    assert_eq!(replica(&mut sim), None, "it never had one");
    sim.create_group_with(1, &[1, 2]).expect("a new group");
    (0..4).for_each(|token| sim.receive(link, &frames::replacement_reply(token, 7)));
    assert_eq!(replica(&mut sim), Some(ReplicaId(1)), "the existing replica is intact");
}

#[test]
fn a_joining_replica_whose_id_is_taken_gets_the_next_id_once() {
    let mut sim = SingleCore::new(config());
    let link = sim.connect_peer(Purpose::Messages);
    sim.join_group(1, 3).expect("a new replica");
    sim.receive(link, &frames::replacement_reply(FIRST_TOKEN + 1, 9));
    assert_eq!(replica(&mut sim), Some(ReplicaId(3)), "this node sent no request with that token");
    sim.receive(link, &frames::replacement_reply(FIRST_TOKEN, 5));
    assert_eq!(replica(&mut sim), Some(ReplicaId(6)));
    sim.receive(link, &frames::replacement_reply(FIRST_TOKEN, 5));
    sim.receive(link, &frames::replacement_reply(FIRST_TOKEN, 8));
    assert_eq!(replica(&mut sim), Some(ReplicaId(6)), "a reply takes effect once");
    sim.restart();
    assert_eq!(replica(&mut sim), Some(ReplicaId(6)));
    assert!(sim.join_group(1, 3).is_err(), "the old replica is permanently removed");
}

/// Another leader has overwritten the membership change that added the new replica, so the committed configuration
/// still contains its predecessor.
#[test]
fn a_replacement_keeps_asking_while_its_predecessor_is_a_member() {
    let mut sim = SingleCore::new(config());
    let link = sim.connect_peer(Purpose::Messages);
    sim.join_group(1, 5).expect("a new replica");
    let mut leader = ScriptedLeader::connect(&mut sim);
    leader.to = ReplicaId(5);
    leader.send_snapshot(&mut sim);
    sim.advance(Duration::from_secs(1));
    assert_eq!(sim.status(1).expect("the group exists").configuration.members()[0].replica, ReplicaId(1));
    sim.receive(link, &frames::replacement_reply(FIRST_TOKEN, 7));
    assert_eq!(replica(&mut sim), Some(ReplicaId(8)));
}

/// If the replacement were removed, the member could never be restored, because the configuration still names the lost
/// predecessor.
#[test]
fn a_replacement_cannot_be_removed_before_it_becomes_a_member() {
    let mut sim = SingleCore::new(config());
    sim.join_group(1, 5).expect("a new replica");
    let mut leader = ScriptedLeader::connect(&mut sim);
    leader.to = ReplicaId(5);
    leader.send_snapshot(&mut sim);
    sim.advance(Duration::from_secs(1));
    let removed = sim.remove(1);
    sim.settle();
    let rejected = RemoveError::Member { group: GroupId(1), replica: ReplicaId(5) };
    assert_eq!(removed.try_recv().expect("the request has completed"), Err(rejected));
}

#[test]
fn a_crash_leaves_the_old_replica_or_the_new_one() {
    let mut sim = SingleCore::new(config());
    let link = sim.connect_peer(Purpose::Messages);
    sim.join_group(1, 3).expect("a new replica");
    sim.hold_disk = true;
    sim.receive(link, &frames::replacement_reply(FIRST_TOKEN, 5));
    assert_eq!(replica(&mut sim), None, "neither is there before that is durable");
    sim.hold_disk = false;
    sim.restart();
    assert!(matches!(replica(&mut sim), Some(ReplicaId(3 | 6))));
}
