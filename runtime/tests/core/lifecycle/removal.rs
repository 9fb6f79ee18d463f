//! The removal of replicas, including replicas that were down when their group removed them.

use crate::harness::{SingleCore, change_members, config, three_replicas, try_response};
use asyncband::oneshot;
use raftyard_raft::{GroupId, LogIndex, MemberChange, NodeId, ReplicaId};
use raftyard_runtime::core::core_of;
use raftyard_runtime::core::port::Input;
use raftyard_runtime::request::{CreateGroupError, Request};
use std::time::Duration;

#[test]
fn a_removed_replica_never_returns_and_its_successor_starts_empty() {
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("a new group");
    let written = sim.propose(1, b"old");
    sim.settle();
    assert!(try_response(&written).expect("the request has completed").is_ok());
    let removed = sim.force_remove(1);
    sim.settle();
    assert_eq!(removed.try_recv(), Ok(Ok(())));
    for _ in 0..2 {
        let rejected = CreateGroupError::Removed { group: GroupId(1), replica: ReplicaId(1) };
        assert_eq!(sim.create_group(1, 1), Err(rejected));
        assert_eq!(sim.status(1), None);
        sim.restart();
    }
    sim.join_group(1, 2).expect("another replica");
    assert_eq!(sim.status(1).expect("the group exists").last_index, LogIndex(0));
}

/// Each group writes enough data to fill two log segments.
#[test]
fn removed_groups_free_their_disk_space() {
    let mut sim = SingleCore::new(config());
    for group in 1..=12 {
        sim.create_group(group, 1).expect("a new group");
        for _ in 0..125 {
            let written: Vec<_> = (0..4).map(|_| sim.propose(group, &[7; 4_000])).collect();
            sim.settle();
            assert!(written.iter().all(|response| try_response(response).expect("the request has completed").is_ok()));
        }
        let removed = sim.force_remove(group);
        sim.settle();
        assert_eq!(removed.try_recv(), Ok(Ok(())));
    }
    let used = sim.disk().used();
    assert!(used < 12 << 20, "the removed groups wrote 24 MB, and {used} bytes are still in use");
}

/// A member is removed while its node is down, so no leader contacts it again. It must learn of its removal within
/// `deadline`.
fn assert_learns_of_missed_removal(demoted: &[NodeId], deadline: Duration) {
    let (mut cluster, group, [leader, absent, _]) = three_replicas();
    for node in demoted {
        change_members(&mut cluster, leader, group, vec![MemberChange::Demote(ReplicaId(node.0))])
            .expect("all nodes are running");
    }
    cluster.kill(absent);
    let removal = vec![MemberChange::Remove(ReplicaId(absent.0))];
    change_members(&mut cluster, leader, group, removal).expect("two of three nodes are up");
    cluster.start(absent);
    cluster.advance(deadline);
    let (reply, removed) = oneshot::channel();
    cluster.input((absent, core_of(group, 2)), Input::Mail(Request::RemoveGroup { group, anyway: false, reply }));
    cluster.advance(Duration::from_millis(10));
    assert_eq!(removed.try_recv().expect("the request has completed"), Ok(()));
}

#[test]
pub(crate) fn a_replica_that_missed_its_removal_can_be_removed() {
    assert_learns_of_missed_removal(&[], Duration::from_secs(1));
}

/// A learner never campaigns, so it has no other reason to contact the members.
#[test]
pub(crate) fn a_learner_that_missed_its_removal_can_be_removed() {
    let (_, _, [_, absent, other]) = three_replicas();
    // After a restart, only a later change proves that the learner's own demotion is committed. Without that proof, it
    // would campaign.
    assert_learns_of_missed_removal(&[absent, other], Duration::from_secs(5));
}
