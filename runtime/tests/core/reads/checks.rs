//! Reads that are confirmed by one frame for all groups of a pair of cores.

use crate::harness::{
    PendingRead, SimCluster, Traffic, change_members, groups_on_core, set_timing, three_replicas_in, write_commands,
};
use raftyard_raft::{GroupId, MemberChange, NodeId, ReplicaId};
use raftyard_runtime::core::port::CoreId;
use raftyard_runtime::request::ReadMode;
use raftyard_runtime::wire::FrameKind;
use std::time::Duration;

const TICK: Duration = Duration::from_millis(1);
const INTERVAL: Duration = Duration::from_millis(20);
const CORE: CoreId = CoreId(0);

fn cluster_of(nodes: u64) -> SimCluster {
    SimCluster::with_config(nodes, |config| set_timing(config, INTERVAL, 5 * INTERVAL))
}

/// Returns a group with a voter on each node, its leader and two followers.
fn voters(nodes: u64) -> (SimCluster, GroupId, [NodeId; 3]) {
    three_replicas_in(cluster_of(nodes), CORE.0)
}

fn delay(cluster: &mut SimCluster, from: NodeId, to: NodeId) {
    cluster.delays.start((from, CORE), (to, CORE), Traffic::Messages);
}

fn deliver(cluster: &mut SimCluster, from: NodeId, to: NodeId) {
    cluster.deliver_delayed((from, CORE), (to, CORE), Traffic::Messages);
}

/// Starts a read, and lets the cores run until they are idle.
fn read(cluster: &mut SimCluster, node: NodeId, group: GroupId) -> PendingRead {
    let read = cluster.read(node, group, ReadMode::Follower);
    cluster.advance(TICK);
    read
}

/// The index of a read that has succeeded.
fn served(read: &PendingRead) -> Option<u64> {
    Some(read.try_recv().ok()?.ok()?.index.0)
}

#[test]
fn the_reads_of_many_groups_need_no_message_of_any_group() {
    let mut cluster = cluster_of(2);
    let groups = groups_on_core(CORE.0, 50);
    cluster.create_groups(CORE, &groups);
    cluster.advance(Duration::from_secs(1));

    for [from, to] in [[1, 2], [2, 1]].map(|ids| ids.map(NodeId)) {
        delay(&mut cluster, from, to);
        let reads: Vec<_> = groups.iter().map(|group| cluster.read(from, *group, ReadMode::Follower)).collect();
        cluster.advance(TICK);
        assert!(!cluster.delays.holds_frame((from, CORE), (to, CORE), FrameKind::Messages));
        assert!(reads.iter().all(|read| served(read).is_none()));

        deliver(&mut cluster, from, to);
        cluster.advance(TICK);
        assert!(reads.iter().all(|read| served(read).is_some()));
    }
}

#[test]
fn a_follower_sees_the_last_write_after_one_round_trip() {
    let (mut cluster, group, [leader, follower, other]) = voters(3);
    write_commands(&mut cluster, group, 50);
    delay(&mut cluster, leader, other);
    delay(&mut cluster, leader, follower);

    let read = read(&mut cluster, follower, group);
    delay(&mut cluster, follower, leader);
    deliver(&mut cluster, leader, follower);
    cluster.advance(TICK);
    assert_eq!(served(&read), Some(cluster.last_index(leader, group)));
}

#[test]
fn a_read_on_the_leader_announces_the_commit_index() {
    let (mut cluster, group, [leader, follower, _]) = voters(3);
    write_commands(&mut cluster, group, 50);
    let commit = |cluster: &SimCluster| cluster.raft(follower, group).expect("the replica runs").commit().0;
    assert!(commit(&cluster) < cluster.last_index(leader, group));

    let read = read(&mut cluster, leader, group);
    assert_eq!(served(&read), Some(commit(&cluster)));
}

#[test]
fn an_answer_does_not_confirm_a_read_that_arrived_after_its_question() {
    let (mut cluster, group, [leader, follower, _]) = voters(3);
    delay(&mut cluster, leader, follower);
    let early = read(&mut cluster, follower, group);

    delay(&mut cluster, follower, leader);
    let late = read(&mut cluster, follower, group);
    deliver(&mut cluster, leader, follower);
    cluster.advance(TICK);
    assert_eq!([early, late].map(|read| served(&read).is_some()), [true, false]);
}

#[test]
fn a_leader_and_one_follower_are_not_a_majority_of_five() {
    let (mut cluster, group, [leader, follower, third]) = voters(5);
    for other in cluster.nodes().filter(|node| ![leader, follower].contains(node)) {
        delay(&mut cluster, other, leader);
        delay(&mut cluster, other, follower);
    }

    let reads = [follower, leader].map(|node| (node, read(&mut cluster, node, group)));
    for (node, read) in reads {
        assert_eq!(served(&read), None);
        deliver(&mut cluster, third, node);
        cluster.advance(TICK);
        assert!(served(&read).is_some());
    }
}

#[test]
fn a_deposed_leader_confirms_no_read() {
    let (mut cluster, group, [old, new, other]) = voters(3);
    delay(&mut cluster, new, old);
    let _transfer = cluster.transfer(old, group, new);
    cluster.advance(2 * TICK);

    let write = cluster.propose(new, group);
    cluster.advance(TICK);
    assert!(write.try_recv().expect("the write has completed").is_ok());

    let term = |node| cluster.raft(node, group).expect("the replica runs").term();
    assert!(term(old) < term(other));
    assert_eq!(served(&read(&mut cluster, old, group)), None);
}

#[test]
fn a_follower_that_has_missed_its_removal_does_not_count_itself() {
    let (mut cluster, group, [leader, removed, _]) = voters(3);
    let (term, known) = cluster.raft(removed, group).map(|raft| (raft.term(), raft.configuration_index())).unwrap();
    let answer = |cluster: &SimCluster| cluster.raft(leader, group).unwrap().answer_read_check(term, known);
    assert!(answer(&cluster).is_some());

    change_members(&mut cluster, leader, group, vec![MemberChange::Remove(ReplicaId(removed.0))]).unwrap();
    assert_eq!(cluster.leader(group), Some((leader, term)));
    assert_eq!(answer(&cluster), None);
}

#[test]
fn heartbeats_confirm_a_read_whose_check_is_lost() {
    let (mut cluster, group, [leader, follower, _]) = voters(3);
    delay(&mut cluster, follower, leader);
    let read = read(&mut cluster, follower, group);

    cluster.lose_delayed((follower, CORE), (leader, CORE), Traffic::Messages);
    cluster.advance(2 * INTERVAL);
    assert!(served(&read).is_some());
}

#[test]
fn a_read_follows_its_group_to_another_core() {
    let (mut cluster, group, [leader, follower, _]) = voters(3);
    delay(&mut cluster, leader, follower);
    let read = read(&mut cluster, follower, group);

    cluster.move_group(follower, group, CoreId(1));
    deliver(&mut cluster, leader, follower);
    cluster.advance(4 * INTERVAL);
    assert!(served(&read).is_some());
}
