//! Nodes that transfer leadership of their groups, because they are draining or their disks are full.

use crate::harness::SimCluster;
use raftyard_raft::{GroupId, NodeId};
use raftyard_runtime::core::port::{CoreId, Input};
use raftyard_runtime::request::{NotProposed, ProposeError, ReadMode, Request};
use std::time::Duration;

const ONE: NodeId = NodeId(1);
const GROUPS: u64 = 30;
const MOMENT: Duration = Duration::from_millis(2);
const LONG: Duration = Duration::from_secs(3);

fn groups() -> impl Iterator<Item = GroupId> {
    (1..=GROUPS).map(GroupId)
}

fn cluster_with_groups() -> SimCluster {
    let mut cluster = SimCluster::with_balancing(3, 1000);
    groups().for_each(|group| cluster.create_group(group));
    cluster.advance(Duration::from_millis(500));
    assert_ne!(led_by(&cluster, ONE), []);
    cluster
}

fn led_by(cluster: &SimCluster, node: NodeId) -> Vec<GroupId> {
    groups().filter(|group| cluster.leader(*group).expect("every group has a leader").0 == node).collect()
}

fn drain(cluster: &mut SimCluster, node: NodeId, draining: bool) {
    (0..2).for_each(|core| cluster.input((node, CoreId(core)), Input::Mail(Request::Drain { draining })));
}

fn assert_no_election(cluster: &mut SimCluster) {
    let before: Vec<_> = groups().map(|group| cluster.leader(group)).collect();
    cluster.advance(LONG);
    assert!(groups().map(|group| cluster.leader(group)).eq(before));
}

/// Writes to a group that node 1 leads until its disk is full.
fn fill_disk(cluster: &mut SimCluster, group: GroupId) {
    let addr = cluster.core_hosting(ONE, group);
    let disk = cluster.disk(addr);
    disk.set_capacity(disk.used());
    let is_rejected = (0..5000).any(|_| {
        let response = cluster.propose(ONE, group);
        cluster.advance(MOMENT);
        matches!(response.try_recv(), Ok(Err(_)))
    });
    assert!(is_rejected);
    cluster.advance(Duration::from_millis(100));
}

#[test]
fn a_draining_node_transfers_busy_groups_and_regains_them_only_after_the_drain() {
    let mut cluster = cluster_with_groups();
    let led = led_by(&cluster, ONE);
    let responses: Vec<_> = led.iter().map(|group| cluster.propose(ONE, *group)).collect();
    drain(&mut cluster, ONE, true);
    cluster.advance(MOMENT);
    assert_eq!(led_by(&cluster, ONE), []);
    assert!(responses.iter().all(|response| matches!(response.try_recv(), Ok(Ok(_)))));
    assert_no_election(&mut cluster);
    drain(&mut cluster, ONE, false);
    cluster.advance(LONG);
    assert_eq!(led_by(&cluster, ONE), led);
}

#[test]
fn leadership_transferred_to_a_draining_node_is_passed_on() {
    let mut cluster = cluster_with_groups();
    drain(&mut cluster, ONE, true);
    cluster.advance(MOMENT);
    let response = cluster.transfer(NodeId(2), led_by(&cluster, NodeId(2))[0], ONE);
    cluster.advance(Duration::from_millis(50));
    assert_eq!(response.try_recv(), Ok(Ok(())));
    assert_eq!(led_by(&cluster, ONE), []);
}

#[test]
fn a_draining_node_leaves_elections_to_the_others() {
    let mut cluster = cluster_with_groups();
    drain(&mut cluster, ONE, true);
    cluster.advance(Duration::from_millis(100));
    cluster.kill(NodeId(2));
    for _ in 0..500 {
        cluster.advance(MOMENT);
        assert!(groups().filter_map(|group| cluster.leader(group)).all(|(node, _)| node != ONE));
    }
    assert_eq!(led_by(&cluster, NodeId(3)).len() as u64, GROUPS);
}

#[test]
fn groups_have_steady_leaders_when_all_nodes_are_draining() {
    let mut cluster = cluster_with_groups();
    (1..=3).for_each(|node| drain(&mut cluster, NodeId(node), true));
    cluster.advance(Duration::from_millis(100));
    cluster.kill(NodeId(2));
    cluster.advance(LONG);
    assert_eq!(led_by(&cluster, NodeId(2)), []);
    assert_no_election(&mut cluster);
}

#[test]
fn a_core_with_a_full_disk_hands_over_and_names_the_new_leader() {
    let mut cluster = cluster_with_groups();
    let group = led_by(&cluster, ONE)[0];
    fill_disk(&mut cluster, group);
    let (leader, _) = cluster.leader(group).expect("another leads");
    let [here, there] = [ONE, leader].map(|node| cluster.propose(node, group));
    cluster.advance(MOMENT);
    assert_eq!(here.try_recv(), Ok(Err(ProposeError::NotProposed(NotProposed::NotLeader { leader: Some(leader) }))));
    assert!(matches!(there.try_recv(), Ok(Ok(_))));
    assert_no_election(&mut cluster);
}

#[test]
fn a_leader_with_a_full_disk_keeps_serving_reads_if_the_others_lack_a_majority() {
    let mut cluster = cluster_with_groups();
    let group = led_by(&cluster, ONE)[0];
    cluster.kill(NodeId(3));
    fill_disk(&mut cluster, group);
    let response = cluster.read(ONE, group, ReadMode::Index);
    cluster.advance(Duration::from_millis(50));
    assert!(matches!(response.try_recv(), Ok(Ok(_))));
}
