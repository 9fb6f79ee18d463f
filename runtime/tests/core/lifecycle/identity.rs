//! Replicas that no longer belong to their group must stay out of it. The identity of a group survives moves.

use crate::harness::SimCluster;
use asyncband::oneshot;
use bytes::Bytes;
use raftyard_raft::{Configuration, GroupId, LogIndex, Member, MemberChange, NodeId, ReplicaId};
use raftyard_runtime::core::core_of;
use raftyard_runtime::core::port::{CoreId, Input};
use raftyard_runtime::group::GroupConfig;
use raftyard_runtime::request::Request;
use std::time::Duration;

const GROUP: GroupId = GroupId(1);
const SECOND: Duration = Duration::from_secs(1);

fn call<T>(cluster: &mut SimCluster, node: u64, request: impl FnOnce(oneshot::Sender<T>) -> Request) -> T {
    let (reply, response) = oneshot::channel();
    cluster.input(cluster.core_hosting(NodeId(node), GROUP), Input::Mail(request(reply)));
    cluster.advance(Duration::from_millis(20));
    response.try_recv().expect("the request has completed")
}

/// Creates the group on a node, with these replicas on nodes 1 to 3. Node 1 is the preferred leader.
fn create(cluster: &mut SimCluster, node: u64, replicas: [u64; 3]) {
    let members = (1..).zip(replicas).map(|(node, id)| Member { replica: ReplicaId(id), node: NodeId(node) });
    let configuration = Configuration::new(members.collect()).expect("distinct members");
    let config = GroupConfig { group: GROUP, configuration, preferred_leader: Some(NodeId(1)) };
    call(cluster, node, |reply| Request::CreateGroup { config, reply }).expect("the group is new");
}

fn write(cluster: &mut SimCluster, commands: usize) -> LogIndex {
    cluster.advance(SECOND);
    let (leader, _) = cluster.leader(GROUP).expect("a leader");
    let proposed: Vec<_> = (0..commands).map(|_| cluster.propose(leader, GROUP)).collect();
    cluster.advance(Duration::from_millis(100));
    proposed
        .last()
        .expect("a command")
        .try_recv()
        .expect("the request has completed")
        .expect("the request succeeds")
        .index
}

fn failure(cluster: &SimCluster, node: u64) -> Option<String> {
    let cores = cluster.cores.iter().filter(|((of, _), _)| of.0 == node);
    cores.flat_map(|(_, core)| core.failures()).map(|(_, reason)| reason).next()
}

/// Replaces the group on nodes 1 and 2 while node 3 is down, and expects that node 3 stays out of the new group.
fn assert_leftover_is_stopped(cluster: &mut SimCluster, compacts: bool) {
    cluster.kill(NodeId(3));
    for node in [1, 2] {
        call(cluster, node, |reply| Request::RemoveGroup { group: GROUP, anyway: true, reply })
            .expect("the node has the group");
    }
    [2, 1].into_iter().for_each(|node| create(cluster, node, [11, 12, 3]));
    let index = write(cluster, 20);
    for node in [1, 2].into_iter().filter(|_| compacts) {
        call(cluster, node, |reply| Request::Compact { group: GROUP, index, reply }).expect("the index is applied");
    }
    cluster.start(NodeId(3));
    cluster.advance(SECOND * 2);
    let reason = failure(cluster, 3).expect("the leftover replica is stopped");
    assert!(reason.contains("belongs to another history"), "{reason}");
    assert_eq!([1, 2].map(|node| failure(cluster, node)), [None, None]);
    assert!(cluster.cores.values().all(|core| core.counters().snapshots_installed == 0));
}

#[test]
fn a_leftover_replica_accepts_no_entries_or_snapshots_even_after_a_move() {
    for compacts in [false, true] {
        let mut cluster = SimCluster::new(3);
        cluster.echo.settings().snapshot_bytes = 100;
        (1..=3).rev().for_each(|node| create(&mut cluster, node, [1, 2, 3]));
        write(&mut cluster, 5);
        cluster.move_group(NodeId(3), GROUP, CoreId(1 - core_of(GROUP, 2).0));
        assert_leftover_is_stopped(&mut cluster, compacts);
    }
}

#[test]
fn a_removed_learner_is_notified_without_waiting_for_a_timeout() {
    let mut cluster = SimCluster::new(3);
    (1..=3).rev().for_each(|node| create(&mut cluster, node, [1, 2, 3]));
    write(&mut cluster, 1);
    for change in [MemberChange::Demote(ReplicaId(3)), MemberChange::Remove(ReplicaId(3))] {
        let (changes, context) = (vec![change], Bytes::new());
        call(&mut cluster, 1, |reply| Request::ChangeMembership { group: GROUP, changes, context, reply })
            .expect("the node is the leader");
    }
    let status =
        call(&mut cluster, 3, |reply| Request::Status { group: GROUP, reply }).expect("the node has the group");
    assert_eq!((status.leader, status.configuration.node_of(ReplicaId(3))), (None, None));
}

#[test]
fn replicas_excluded_by_a_forced_membership_cannot_override_the_survivor() {
    let mut cluster = SimCluster::new(3);
    (1..=3).rev().for_each(|node| create(&mut cluster, node, [1, 2, 3]));
    write(&mut cluster, 5);
    [1, 2].into_iter().for_each(|node| cluster.kill(NodeId(node)));
    cluster.advance(SECOND);
    call(&mut cluster, 3, |reply| Request::ForceMembership { group: GROUP, learners: Vec::new(), reply })
        .expect("the membership is forced");
    // The old majority returns behind a partition, and reaches a higher term than the survivor.
    cluster.network.blocked_receiver = Some(cluster.core_hosting(NodeId(3), GROUP));
    for _ in 0..3 {
        [1, 2].into_iter().for_each(|node| cluster.start(NodeId(node)));
        cluster.advance(SECOND);
        [1, 2].into_iter().for_each(|node| cluster.kill(NodeId(node)));
    }
    [1, 2].into_iter().for_each(|node| cluster.start(NodeId(node)));
    cluster.advance(SECOND);
    let status = |cluster: &mut SimCluster| {
        call(cluster, 3, |reply| Request::Status { group: GROUP, reply }).expect("the group exists")
    };
    let before = status(&mut cluster);
    assert!(cluster.leader(GROUP).is_some_and(|(node, term)| node != NodeId(3) && term > before.term));
    cluster.network.blocked_receiver = None;
    cluster.reset_second_core_connections();
    cluster.advance(SECOND * 2);
    assert_eq!(status(&mut cluster), before);
}
