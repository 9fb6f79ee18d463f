//! The replacement of lost replicas, as seen from one node. The test acts as the other member, on node 2.

use crate::harness::{ScriptedLeader, SingleCore, config, frames, member};
use asyncband::oneshot;
use bytes::Bytes;
use raftyard_raft::{GroupId, MemberChange, ReplicaId};
use raftyard_runtime::core::port::Input;
use raftyard_runtime::group::RoleName;
use raftyard_runtime::request::{ControlError, Request, Unavailable};
use raftyard_runtime::wire::{FrameKind, Purpose, ReplacementRequest};
use raftyard_storage::io::{Directory, WalId};
use raftyard_storage::sim::SimDisk;
use std::time::Duration;

/// The token of the first request from a core that was started with boot id 0.
const FIRST_TOKEN: u64 = 1;

fn replica(sim: &mut SingleCore) -> Option<ReplicaId> {
    sim.status(1).map(|status| status.replica)
}

#[test]
fn an_unsolicited_replacement_reply_creates_no_replica() {
    let mut sim = SingleCore::new(config());
    let link = sim.connect_peer(Purpose::Messages);
    (0..4).for_each(|token| sim.receive(link, &frames::replacement_reply(token, 7)));
    assert_eq!(replica(&mut sim), None, "the node never had a replica");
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
    let rejected = ControlError::StillMember { group: GroupId(1), replica: ReplicaId(5) };
    assert_eq!(removed.try_recv().expect("the request has completed"), Err(rejected));
}

#[test]
fn a_replica_that_is_removed_soon_after_it_has_joined_is_not_replaced() {
    let mut sim = SingleCore::new(config());
    let link = sim.connect_peer(Purpose::Messages);
    sim.join_group(1, 3).expect("a new replica");
    let removed = sim.force_remove(1);
    sim.settle();
    assert_eq!(removed.try_recv().expect("the request has completed"), Ok(()));
    sim.receive(link, &frames::replacement_reply(FIRST_TOKEN, 3));
    assert_eq!(replica(&mut sim), None);
}

#[test]
fn a_removal_during_a_replacement_does_not_report_that_the_group_is_absent() {
    let mut sim = SingleCore::new(config());
    let link = sim.connect_peer(Purpose::Messages);
    sim.join_group(1, 3).expect("a new replica");
    sim.hold_disk = true;
    sim.receive(link, &frames::replacement_reply(FIRST_TOKEN, 5));
    for expected in [Err(ControlError::RemovalDelayed), Ok(()), Err(Unavailable::NoSuchGroup.into())] {
        let removed = sim.force_remove(1);
        sim.hold_disk = false;
        sim.settle();
        assert_eq!(removed.try_recv().expect("the request has completed"), expected);
    }
}

#[test]
fn a_crash_leaves_the_old_replica_or_the_new_one() {
    let mut sim = SingleCore::new(config());
    let link = sim.connect_peer(Purpose::Messages);
    sim.join_group(1, 3).expect("a new replica");
    sim.hold_disk = true;
    sim.receive(link, &frames::replacement_reply(FIRST_TOKEN, 5));
    assert_eq!(replica(&mut sim), None, "neither replica runs before the replacement is durable");
    sim.hold_disk = false;
    sim.restart();
    assert!(matches!(replica(&mut sim), Some(ReplicaId(3 | 6))));
}

/// The group has had replicas 1 to 3. This node's replica was lost, and replica 4 was created to replace it. The disk
/// then also loses replica 4, before the group has learned of it.
#[test]
pub(crate) fn a_lost_replacement_is_replaced_under_a_new_id() {
    let mut sim = SingleCore::new(config());
    let content = |disk: &SimDisk| {
        let files = disk.paths(Directory::Wal(WalId(0))).into_iter();
        files.map(|file| (file, disk.content(file).unwrap_or_default().to_vec())).collect::<Vec<_>>()
    };
    // The next segment must be prepared first, or its header would be lost too.
    sim.settle();
    let before = content(sim.disk());
    sim.join_group(1, 4).expect("a new replica");
    let after = content(sim.disk());
    sim.create_group(2, 1).expect("another group");
    sim.advance(Duration::from_millis(500));
    for (file, after) in after {
        let before = before.iter().find(|(known, _)| *known == file).map_or(&[][..], |(_, before)| before);
        let written = |at: &usize| before.get(*at).copied().unwrap_or_default() != after[*at];
        let lost: Vec<usize> = (0..after.len()).filter(written).collect();
        if !lost.is_empty() {
            sim.disk().damage(file, |bytes| lost.iter().for_each(|&at| bytes[at] = 0));
        }
    }
    sim.restart();
    assert_eq!(
        sim.status(1).expect("the group exists").replica,
        ReplicaId(4),
        "the log still has a record of the replica"
    );
    let link = sim.connect_peer(Purpose::Messages);
    sim.advance(Duration::from_millis(300));
    sim.reply_to_replacement_requests(link, 3);
    assert_eq!(sim.status(1).expect("the group exists").replica, ReplicaId(5));
}

/// A state machine locks its files for as long as it is open.
#[test]
pub(crate) fn a_state_machine_is_closed_before_its_replacement_opens() {
    let mut sim = SingleCore::new(config());
    sim.machines.lock_files();
    let link = sim.connect_peer(Purpose::Messages);
    sim.join_group(1, 3).expect("a new replica");
    sim.reply_to_replacement_requests(link, 5);
    assert_eq!(sim.status(1).expect("the group exists").replica, ReplicaId(6));
    let removed = sim.force_remove(1);
    sim.settle();
    assert_eq!(removed.try_recv().expect("the request has completed"), Ok(()));
    sim.join_group(1, 7).expect("a new replica can use the same files");
}

/// The state machine of a replacement replica reports an impossible log position.
#[test]
fn a_corrupt_state_machine_fails_only_the_replacement_replica() {
    let mut sim = SingleCore::new(config());
    let link = sim.connect_peer(Purpose::Messages);
    sim.join_group(1, 3).expect("a new replica");
    sim.machines.claim_index(u64::MAX);
    sim.reply_to_replacement_requests(link, 5);
    assert_eq!(sim.status(1).expect("the group exists").role, RoleName::Failed);
}

#[test]
fn leader_counts_each_replaced_replica_once() {
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("the group is new");
    let (group, context, reply) = (GroupId(1), Bytes::new(), oneshot::channel().0);
    let changes = vec![MemberChange::AddLearner(member(2))];
    sim.input(Input::Mail(Request::ChangeMembership { group, changes, context, reply }));
    sim.settle();
    let link = sim.connect_peer(Purpose::Messages);
    let request = ReplacementRequest { group, token: 1, newcomer: ReplicaId(3) };
    for _ in 0..2 {
        sim.receive(link, &frames::encode(FrameKind::ReplacementRequest, &[], |body| body.extend(request.encode())));
        assert_eq!(sim.core().counters().replicas_replaced, 1);
    }
}
