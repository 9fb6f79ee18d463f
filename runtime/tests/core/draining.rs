//! Nodes that transfer leadership of their groups, because they are draining or their disks are full.

use crate::house::House;
use raftyard_raft::{GroupId, NodeId};
use raftyard_runtime::core::port::{CoreId, Input};
use raftyard_runtime::mail::{Mail, NotProposed, ProposeError, ReadMode};
use std::time::Duration;

const ONE: NodeId = NodeId(1);
const GROUPS: u64 = 30;
const MOMENT: Duration = Duration::from_millis(2);
const LONG: Duration = Duration::from_secs(3);

fn groups() -> impl Iterator<Item = GroupId> {
    (1..=GROUPS).map(GroupId)
}

fn cluster() -> House {
    let mut house = House::new(3, 1000);
    groups().for_each(|group| house.create(group));
    house.pass(Duration::from_millis(500));
    assert_ne!(led_by(&house, ONE), []);
    house
}

fn led_by(house: &House, node: NodeId) -> Vec<GroupId> {
    groups().filter(|group| house.leader(*group).expect("every group has a leader").0 == node).collect()
}

fn drain(house: &mut House, node: NodeId, draining: bool) {
    (0..2).for_each(|core| house.input((node, CoreId(core)), Input::Mail(Mail::Drain { draining })));
}

fn assert_no_election(house: &mut House) {
    let before: Vec<_> = groups().map(|group| house.leader(group)).collect();
    house.pass(LONG);
    assert!(groups().map(|group| house.leader(group)).eq(before));
}

/// Writes to a group that node 1 leads until its disk is full.
fn fill_disk(house: &mut House, group: GroupId) {
    let place = house.place_of(ONE, group);
    let disk = &mut house.cores.get_mut(&place).expect("it is up").1;
    disk.set_capacity(disk.used());
    let is_refused = (0..5000).any(|_| {
        let answer = house.propose(ONE, group);
        house.pass(MOMENT);
        matches!(answer.try_recv(), Ok(Err(_)))
    });
    assert!(is_refused);
    house.pass(Duration::from_millis(100));
}

#[test]
fn a_draining_node_transfers_busy_groups_and_regains_them_only_after_the_drain() {
    let mut house = cluster();
    let led = led_by(&house, ONE);
    let answers: Vec<_> = led.iter().map(|group| house.propose(ONE, *group)).collect();
    drain(&mut house, ONE, true);
    house.pass(MOMENT);
    assert_eq!(led_by(&house, ONE), []);
    assert!(answers.iter().all(|answer| matches!(answer.try_recv(), Ok(Ok(_)))));
    assert_no_election(&mut house);
    drain(&mut house, ONE, false);
    house.pass(LONG);
    assert_eq!(led_by(&house, ONE), led);
}

#[test]
fn leadership_transferred_to_a_draining_node_is_passed_on() {
    let mut house = cluster();
    drain(&mut house, ONE, true);
    house.pass(MOMENT);
    let answer = house.transfer(NodeId(2), led_by(&house, NodeId(2))[0], ONE);
    house.pass(Duration::from_millis(50));
    assert_eq!(answer.try_recv(), Ok(Ok(())));
    assert_eq!(led_by(&house, ONE), []);
}

#[test]
fn a_draining_node_leaves_elections_to_the_others() {
    let mut house = cluster();
    drain(&mut house, ONE, true);
    house.pass(Duration::from_millis(100));
    house.kill(NodeId(2));
    for _ in 0..500 {
        house.pass(MOMENT);
        assert!(groups().filter_map(|group| house.leader(group)).all(|(node, _)| node != ONE));
    }
    assert_eq!(led_by(&house, NodeId(3)).len() as u64, GROUPS);
}

#[test]
fn groups_have_steady_leaders_when_all_nodes_are_draining() {
    let mut house = cluster();
    (1..=3).for_each(|node| drain(&mut house, NodeId(node), true));
    house.pass(Duration::from_millis(100));
    house.kill(NodeId(2));
    house.pass(LONG);
    assert_eq!(led_by(&house, NodeId(2)), []);
    assert_no_election(&mut house);
}

#[test]
fn a_core_with_a_full_disk_hands_over_and_names_the_new_leader() {
    let mut house = cluster();
    let group = led_by(&house, ONE)[0];
    fill_disk(&mut house, group);
    let (leader, _) = house.leader(group).expect("another leads");
    let [here, there] = [ONE, leader].map(|node| house.propose(node, group));
    house.pass(MOMENT);
    assert_eq!(here.try_recv(), Ok(Err(ProposeError::NotProposed(NotProposed::NotLeader { leader: Some(leader) }))));
    assert!(matches!(there.try_recv(), Ok(Ok(_))));
    assert_no_election(&mut house);
}

#[test]
fn a_leader_with_a_full_disk_keeps_serving_reads_if_the_others_lack_a_majority() {
    let mut house = cluster();
    let group = led_by(&house, ONE)[0];
    house.kill(NodeId(3));
    fill_disk(&mut house, group);
    let answer = house.read(ONE, group, ReadMode::Index);
    house.pass(Duration::from_millis(50));
    assert!(matches!(answer.try_recv(), Ok(Ok(_))));
}
