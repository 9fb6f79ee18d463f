//! The identity of a group survives moves and upgrades, and keeps a leftover replica out of a new group.

use crate::house::House;
use raftyard_raft::{Configuration, GroupId, LogIndex, Member, NodeId, ReplicaId};
use raftyard_runtime::consistency::ChecksumOutcome;
use raftyard_runtime::core::core_of;
use raftyard_runtime::core::port::{CoreId, Input};
use raftyard_runtime::group::GroupConfig;
use raftyard_runtime::mail::Mail;
use std::sync::atomic::Ordering;
use std::time::Duration;

const GROUP: GroupId = GroupId(1);
const SECOND: Duration = Duration::from_secs(1);

fn ask<T>(house: &mut House, node: u64, mail: impl FnOnce(oneshot::Sender<T>) -> Mail) -> T {
    let (reply, answer) = oneshot::channel();
    house.input(house.place_of(NodeId(node), GROUP), Input::Mail(mail(reply)));
    house.pass(Duration::from_millis(20));
    answer.try_recv().expect("answered")
}

/// Creates the group on a node, with these replicas on nodes 1 to 3. Node 1 is the preferred leader.
fn create(house: &mut House, node: u64, replicas: [u64; 3]) {
    let members = (1..).zip(replicas).map(|(node, id)| Member { replica: ReplicaId(id), node: NodeId(node) });
    let configuration = Configuration::new(members.collect()).expect("distinct members");
    let config = GroupConfig { group: GROUP, configuration, preferred_leader: Some(NodeId(1)) };
    ask(house, node, |reply| Mail::CreateGroup { config, reply }).expect("it is new");
}

fn write(house: &mut House, commands: usize) -> LogIndex {
    house.pass(SECOND);
    let (leader, _) = house.leader(GROUP).expect("a leader");
    let proposed: Vec<_> = (0..commands).map(|_| house.propose(leader, GROUP)).collect();
    house.pass(Duration::from_millis(100));
    proposed.last().expect("a command").try_recv().expect("answered").expect("applied").index
}

fn failure(house: &House, node: u64) -> Option<String> {
    let cores = house.cores.iter().filter(|((of, _), _)| of.0 == node);
    cores.flat_map(|(_, (core, _))| core.failures()).map(|(_, reason)| reason).next()
}

fn applied(house: &House, node: u64) -> LogIndex {
    house.cores[&house.place_of(NodeId(node), GROUP)].0.replica(GROUP).expect("it runs").applied()
}

fn restart(house: &mut House, node: u64, wire_version: u8) {
    house.kill(NodeId(node));
    house.start(NodeId(node));
    let cores = house.cores.iter_mut().filter(|((of, _), _)| of.0 == node);
    cores.for_each(|(_, (core, _))| core.limit_wire_version(wire_version));
}

/// Replaces the group on nodes 1 and 2 while node 3 is down, and expects that node 3 stays out of the new group.
fn assert_leftover_is_stopped(house: &mut House, compacts: bool) {
    house.kill(NodeId(3));
    for node in [1, 2] {
        ask(house, node, |reply| Mail::RemoveGroup { group: GROUP, anyway: true, reply }).expect("it has the group");
    }
    [2, 1].into_iter().for_each(|node| create(house, node, [11, 12, 3]));
    let index = write(house, 20);
    for node in [1, 2].into_iter().filter(|_| compacts) {
        ask(house, node, |reply| Mail::Compact { group: GROUP, index, reply }).expect("it is applied");
    }
    house.start(NodeId(3));
    house.pass(SECOND * 2);
    let reason = failure(house, 3).expect("the leftover replica is stopped");
    assert!(reason.contains("belongs to another history"), "{reason}");
    assert_eq!([1, 2].map(|node| failure(house, node)), [None, None]);
    assert!(house.cores.values().all(|(core, _)| core.counters().snapshots_installed == 0));
}

#[test]
fn a_leftover_replica_accepts_no_entries_or_snapshots_even_after_a_move() {
    for compacts in [false, true] {
        let mut house = House::new(3, 0);
        house.pictures.bytes.store(100, Ordering::Relaxed);
        (1..=3).rev().for_each(|node| create(&mut house, node, [1, 2, 3]));
        write(&mut house, 5);
        house.move_group(NodeId(3), GROUP, CoreId(1 - core_of(GROUP, 2).0));
        assert_leftover_is_stopped(&mut house, compacts);
    }
}

#[test]
fn nodes_of_the_previous_release_work_in_a_new_group_and_are_not_asked_for_checksums() {
    for older in [1, 3] {
        let mut house = House::new(3, 0);
        restart(&mut house, older, 6);
        (1..=3).rev().for_each(|node| create(&mut house, node, [1, 2, 3]));
        let index = write(&mut house, 5);
        assert_eq!([1, 2, 3].map(|node| applied(&house, node)), [index; 3]);
        let (leader, _) = house.leader(GROUP).expect("a leader");
        let verify = |reply| Mail::Verify { group: GROUP, timeout: SECOND, reply };
        let report = ask(&mut house, leader.0, verify).expect("it leads");
        assert!(report.replicas.iter().any(|replica| replica.outcome == ChecksumOutcome::OlderRelease), "{report:?}");

        restart(&mut house, older, 7);
        let index = write(&mut house, 5);
        house.pass(SECOND);
        assert_eq!([1, 2, 3].map(|node| applied(&house, node)), [index; 3]);
    }
}

#[test]
fn a_removed_learner_is_notified_without_waiting_for_a_timeout() {
    use raftyard_raft::MemberChange;
    let mut house = House::new(3, 0);
    (1..=3).rev().for_each(|node| create(&mut house, node, [1, 2, 3]));
    write(&mut house, 1);
    for change in [MemberChange::Demote(ReplicaId(3)), MemberChange::Remove(ReplicaId(3))] {
        let (changes, context) = (vec![change], bytes::Bytes::new());
        ask(&mut house, 1, |reply| Mail::ChangeMembership { group: GROUP, changes, context, reply }).expect("it leads");
    }
    let status = ask(&mut house, 3, |reply| Mail::Status { group: GROUP, reply }).expect("it has the group");
    assert_eq!((status.leader, status.configuration.node_of(ReplicaId(3))), (None, None));
}

#[test]
fn replicas_excluded_by_a_forced_membership_cannot_override_the_survivor() {
    let mut house = House::new(3, 0);
    (1..=3).rev().for_each(|node| create(&mut house, node, [1, 2, 3]));
    write(&mut house, 5);
    [1, 2].into_iter().for_each(|node| house.kill(NodeId(node)));
    house.pass(SECOND);
    ask(&mut house, 3, |reply| Mail::ForceMembership { group: GROUP, learners: Vec::new(), reply }).expect("forced");
    // The old majority returns behind a partition, and reaches a higher term than the survivor.
    house.deaf = Some(house.place_of(NodeId(3), GROUP));
    for _ in 0..3 {
        [1, 2].into_iter().for_each(|node| house.start(NodeId(node)));
        house.pass(SECOND);
        [1, 2].into_iter().for_each(|node| house.kill(NodeId(node)));
    }
    [1, 2].into_iter().for_each(|node| house.start(NodeId(node)));
    house.pass(SECOND);
    let status = |house: &mut House| ask(house, 3, |reply| Mail::Status { group: GROUP, reply }).expect("it is there");
    let before = status(&mut house);
    assert!(house.leader(GROUP).is_some_and(|(node, term)| node != NodeId(3) && term > before.term));
    house.deaf = None;
    house.reset();
    house.pass(SECOND * 2);
    assert_eq!(status(&mut house), before);
}
