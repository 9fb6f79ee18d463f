//! The replies that callers get during membership changes and group removals, and the isolation of reads between
//! groups.

use crate::house::House;
use crate::rig::{Rig, config};
use bytes::Bytes;
use raftyard_raft::{GroupId, LogIndex, Member, MemberChange, NodeId, ReplicaId};
use raftyard_runtime::core::core_of;
use raftyard_runtime::core::port::{CoreId, Input};
use raftyard_runtime::mail::{
    ChangeError, Changed, CreateGroupError, Mail, NotChanged, ProposeError, ReadMode, Unavailable, Unknown,
};
use std::time::Duration;

const LEARNER: Member = Member { replica: ReplicaId(2), node: NodeId(2) };

fn change(rig: &mut Rig, change: MemberChange) -> oneshot::Receiver<Result<Changed, ChangeError>> {
    let (reply, answer) = oneshot::channel();
    let (group, changes, context) = (GroupId(1), vec![change], Bytes::new());
    rig.input(Input::Mail(Mail::ChangeMembership { group, changes, context, reply }));
    rig.settle();
    answer
}

/// The second change would be valid if the first change had completed.
#[test]
fn a_membership_change_is_rejected_while_another_is_in_progress() {
    let mut rig = Rig::new(config());
    rig.create_group(1, 1).expect("a new group");
    rig.settle();
    rig.hold_disk = true;
    let first = change(&mut rig, MemberChange::AddLearner(LEARNER));
    let index = rig.status(1).expect("there").configuration_index;
    let second = change(&mut rig, MemberChange::Remove(LEARNER.replica));
    assert_eq!(second.try_recv(), Ok(Err(ChangeError::NotChanged(NotChanged::Pending { index }))));
    assert!(first.try_recv().is_err(), "it is not durable yet");
    rig.hold_disk = false;
    rig.settle();
    assert_eq!(first.try_recv(), Ok(Ok(Changed { index })));
    assert!(rig.status(1).expect("there").configuration.is_learner(LEARNER.replica));
}

#[test]
fn pending_requests_fail_when_their_group_is_removed() {
    let mut rig = Rig::new(config());
    rig.create_group(1, 1).expect("a new group");
    rig.settle();
    rig.hold_disk = true;
    let proposed = rig.propose(1, b"x");
    let changed = change(&mut rig, MemberChange::AddLearner(LEARNER));
    assert!(rig.answer(&proposed).is_none() && changed.try_recv().is_err(), "neither is durable");
    let removed = rig.remove_anyway(1);
    rig.hold_disk = false;
    rig.settle();
    assert_eq!(removed.try_recv(), Ok(Ok(())));
    assert_eq!(rig.answer(&proposed), Some(Err(ProposeError::Unknown(Unknown::GroupRemoved))));
    assert_eq!(changed.try_recv(), Ok(Err(ChangeError::Unknown(Unknown::GroupRemoved))));
    let again = rig.remove(1);
    rig.settle();
    assert_eq!(again.try_recv(), Ok(Err(Unavailable::NoSuchGroup.into())));
}

#[test]
fn a_removed_replica_never_returns_and_its_successor_starts_empty() {
    let mut rig = Rig::new(config());
    rig.create_group(1, 1).expect("a new group");
    let written = rig.propose(1, b"old");
    rig.settle();
    assert!(rig.answer(&written).expect("answered").is_ok());
    let removed = rig.remove_anyway(1);
    rig.settle();
    assert_eq!(removed.try_recv(), Ok(Ok(())));
    for _ in 0..2 {
        let refused = CreateGroupError::Removed { group: GroupId(1), replica: ReplicaId(1) };
        assert_eq!(rig.create_group(1, 1), Err(refused));
        assert_eq!(rig.status(1), None);
        rig.restart();
    }
    rig.join_group(1, 2).expect("another replica");
    assert_eq!(rig.status(1).expect("there").last_index, LogIndex(0));
}

/// Each group writes enough data to fill two log segments.
#[test]
fn removed_groups_free_their_disk_space() {
    let mut rig = Rig::new(config());
    for group in 1..=12 {
        rig.create_group(group, 1).expect("a new group");
        for _ in 0..125 {
            let written: Vec<_> = (0..4).map(|_| rig.propose(group, &[7; 4_000])).collect();
            rig.settle();
            assert!(written.iter().all(|answer| rig.answer(answer).expect("answered").is_ok()));
        }
        let removed = rig.remove_anyway(group);
        rig.settle();
        assert_eq!(removed.try_recv(), Ok(Ok(())));
    }
    let used = rig.disk.used();
    assert!(used < 12 << 20, "the removed groups wrote 24 MB, and {used} bytes are still in use");
}

/// The same cores have both groups, and the same heartbeats confirm their reads.
#[test]
fn a_read_does_not_advance_the_indexes_of_another_group() {
    let mut house = House::new(3, 0);
    let mut on_first_core = (1..).map(GroupId).filter(|&group| core_of(group, 2) == CoreId(0));
    let [long, short] = [(); 2].map(|()| on_first_core.next().expect("cores share the groups"));
    [long, short].into_iter().for_each(|group| house.create(group));
    house.pass(Duration::from_millis(500));
    let (leader, _) = house.leader(long).expect("somebody leads");
    let written: Vec<_> = (0..50).map(|_| house.propose(leader, long)).collect();
    house.pass(Duration::from_millis(200));
    assert!(written.iter().all(|answer| answer.try_recv().expect("answered").is_ok()));

    let indexes = |house: &House, group| -> Vec<_> {
        let replicas = house.cores.values().filter_map(|(core, _)| core.replica(group));
        replicas.map(|raft| (raft.commit(), raft.applied())).collect()
    };
    assert_eq!(indexes(&house, short), [(LogIndex(1), LogIndex(1)); 3]);
    for node in [1, 2, 3].map(NodeId) {
        let reads = [long, short].map(|group| house.read(node, group, ReadMode::Follower));
        house.pass(Duration::from_millis(50));
        let seen = reads.map(|read| read.try_recv().expect("answered").expect("served").index);
        assert_eq!(seen, [LogIndex(51), LogIndex(1)], "on node {node}");
    }
    assert_eq!(indexes(&house, short), [(LogIndex(1), LogIndex(1)); 3]);
}
