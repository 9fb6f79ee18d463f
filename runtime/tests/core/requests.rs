//! The replies that callers get during membership changes and group removals, and the isolation of reads between
//! groups.

use crate::harness::{SimCluster, SingleCore, config, groups_on_core, try_response};
use bytes::Bytes;
use raftyard_raft::{GroupId, LogIndex, Member, MemberChange, NodeId, ReplicaId};
use raftyard_runtime::core::port::Input;
use raftyard_runtime::mail::{
    ChangeError, Changed, CreateGroupError, Mail, NotChanged, ProposeError, ReadMode, Unavailable, Unknown,
};
use std::time::Duration;

const LEARNER: Member = Member { replica: ReplicaId(2), node: NodeId(2) };

fn change(sim: &mut SingleCore, change: MemberChange) -> oneshot::Receiver<Result<Changed, ChangeError>> {
    let (reply, response) = oneshot::channel();
    let (group, changes, context) = (GroupId(1), vec![change], Bytes::new());
    sim.input(Input::Mail(Mail::ChangeMembership { group, changes, context, reply }));
    sim.settle();
    response
}

/// The second change would be valid if the first change had completed.
#[test]
fn a_membership_change_is_rejected_while_another_is_in_progress() {
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("a new group");
    sim.settle();
    sim.hold_disk = true;
    let first = change(&mut sim, MemberChange::AddLearner(LEARNER));
    let index = sim.status(1).expect("the group exists").configuration_index;
    let second = change(&mut sim, MemberChange::Remove(LEARNER.replica));
    assert_eq!(second.try_recv(), Ok(Err(ChangeError::NotChanged(NotChanged::Pending { index }))));
    assert!(first.try_recv().is_err(), "it is not durable yet");
    sim.hold_disk = false;
    sim.settle();
    assert_eq!(first.try_recv(), Ok(Ok(Changed { index })));
    assert!(sim.status(1).expect("the group exists").configuration.is_learner(LEARNER.replica));
}

#[test]
fn pending_requests_fail_when_their_group_is_removed() {
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("a new group");
    sim.settle();
    sim.hold_disk = true;
    let proposed = sim.propose(1, b"x");
    let changed = change(&mut sim, MemberChange::AddLearner(LEARNER));
    assert!(try_response(&proposed).is_none() && changed.try_recv().is_err(), "neither is durable");
    let removed = sim.force_remove(1);
    sim.hold_disk = false;
    sim.settle();
    assert_eq!(removed.try_recv(), Ok(Ok(())));
    assert_eq!(try_response(&proposed), Some(Err(ProposeError::Unknown(Unknown::GroupRemoved))));
    assert_eq!(changed.try_recv(), Ok(Err(ChangeError::Unknown(Unknown::GroupRemoved))));
    let again = sim.remove(1);
    sim.settle();
    assert_eq!(again.try_recv(), Ok(Err(Unavailable::NoSuchGroup.into())));
}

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

/// The same cores have both groups, and the same heartbeats confirm their reads.
#[test]
fn a_read_does_not_advance_the_indexes_of_another_group() {
    let mut cluster = SimCluster::new(3);
    let [long, short] = [0, 1].map(|nth| groups_on_core(0, 2)[nth]);
    [long, short].into_iter().for_each(|group| cluster.create_group(group));
    cluster.advance(Duration::from_millis(500));
    let (leader, _) = cluster.leader(long).expect("the group has a leader");
    let written: Vec<_> = (0..50).map(|_| cluster.propose(leader, long)).collect();
    cluster.advance(Duration::from_millis(200));
    assert!(written.iter().all(|response| response.try_recv().expect("the request has completed").is_ok()));

    let indexes = |cluster: &SimCluster, group| -> Vec<_> {
        let replicas = cluster.cores.values().filter_map(|core| core.replica(group));
        replicas.map(|raft| (raft.commit(), raft.applied())).collect()
    };
    assert_eq!(indexes(&cluster, short), [(LogIndex(1), LogIndex(1)); 3]);
    for node in [1, 2, 3].map(NodeId) {
        let reads = [long, short].map(|group| cluster.read(node, group, ReadMode::Follower));
        cluster.advance(Duration::from_millis(50));
        let seen = reads.map(|read| read.try_recv().expect("the request has completed").expect("served").index);
        assert_eq!(seen, [LogIndex(51), LogIndex(1)], "on node {node}");
    }
    assert_eq!(indexes(&cluster, short), [(LogIndex(1), LogIndex(1)); 3]);
}
