//! The replacement of lost replicas, as seen from one node. The test acts as the group's leader, on node 2.

use crate::rig::{Rig, config};
use crate::snapshots::{Leader, frame, introduced};
use raftyard_raft::{GroupId, ReplicaId};
use raftyard_runtime::core::port::LinkId;
use raftyard_runtime::mail::RemoveError;
use raftyard_runtime::wire::{FrameKind, Purpose, ReplacementAnswer};
use std::time::Duration;

fn tell(rig: &mut Rig, link: LinkId, token: u64, highest: u64) {
    let answer = ReplacementAnswer { group: GroupId(1), token, highest: ReplicaId(highest) };
    rig.bytes(link, &frame(FrameKind::ReplacementAnswer, &[], |body| body.extend_from_slice(&answer.encode())));
}

fn replica(rig: &mut Rig) -> Option<ReplicaId> {
    rig.status(1).map(|status| status.replica)
}

/// The token of the first request from a core that was started with boot id 0.
const FIRST: u64 = 1;

#[test]
fn an_unsolicited_replacement_reply_creates_no_replica() {
    let mut rig = Rig::new(config());
    let link = introduced(&mut rig, Purpose::Messages);
    (0..4).for_each(|token| tell(&mut rig, link, token, 7));
    assert_eq!(replica(&mut rig), None, "it never had one");
    rig.create_group_with(1, &[1, 2]).expect("a new group");
    (0..4).for_each(|token| tell(&mut rig, link, token, 7));
    assert_eq!(replica(&mut rig), Some(ReplicaId(1)), "the existing replica is intact");
}

#[test]
fn a_joining_replica_whose_id_is_taken_gets_the_next_id_once() {
    let mut rig = Rig::new(config());
    let link = introduced(&mut rig, Purpose::Messages);
    rig.join_group(1, 3).expect("a new replica");
    tell(&mut rig, link, FIRST + 1, 9);
    assert_eq!(replica(&mut rig), Some(ReplicaId(3)), "this node sent no request with that token");
    tell(&mut rig, link, FIRST, 5);
    assert_eq!(replica(&mut rig), Some(ReplicaId(6)));
    tell(&mut rig, link, FIRST, 5);
    tell(&mut rig, link, FIRST, 8);
    assert_eq!(replica(&mut rig), Some(ReplicaId(6)), "a reply takes effect once");
    rig.restart();
    assert_eq!(replica(&mut rig), Some(ReplicaId(6)));
    assert!(rig.join_group(1, 3).is_err(), "the old replica is permanently removed");
}

/// Another leader has overwritten the membership change that added the new replica, so the committed configuration
/// still contains its predecessor.
#[test]
fn a_replacement_keeps_asking_while_its_predecessor_is_a_member() {
    let mut rig = Rig::new(config());
    let link = introduced(&mut rig, Purpose::Messages);
    rig.join_group(1, 5).expect("a new replica");
    let mut leader = Leader::new(&mut rig);
    leader.to = ReplicaId(5);
    leader.send(&mut rig);
    rig.pass(Duration::from_secs(1));
    assert_eq!(rig.status(1).expect("there").configuration.members()[0].replica, ReplicaId(1));
    tell(&mut rig, link, FIRST, 7);
    assert_eq!(replica(&mut rig), Some(ReplicaId(8)));
}

/// If the replacement were removed, the member could never be restored, because the configuration still names the lost
/// predecessor.
#[test]
fn a_replacement_cannot_be_removed_before_it_becomes_a_member() {
    let mut rig = Rig::new(config());
    rig.join_group(1, 5).expect("a new replica");
    let mut leader = Leader::new(&mut rig);
    leader.to = ReplicaId(5);
    leader.send(&mut rig);
    rig.pass(Duration::from_secs(1));
    let removed = rig.remove(1);
    rig.settle();
    let refused = RemoveError::Member { group: GroupId(1), replica: ReplicaId(5) };
    assert_eq!(removed.try_recv().expect("answered"), Err(refused));
}

#[test]
fn a_crash_leaves_the_old_replica_or_the_new_one() {
    let mut rig = Rig::new(config());
    let link = introduced(&mut rig, Purpose::Messages);
    rig.join_group(1, 3).expect("a new replica");
    rig.hold_disk = true;
    tell(&mut rig, link, FIRST, 5);
    assert_eq!(replica(&mut rig), None, "neither is there before that is durable");
    rig.hold_disk = false;
    rig.restart();
    assert!(matches!(replica(&mut rig), Some(ReplicaId(3 | 6))));
}
