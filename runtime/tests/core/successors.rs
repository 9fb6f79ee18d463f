//! How a draining node chooses a successor when the other members differ.

use crate::house::House;
use raftyard_raft::{GroupId, NodeId};
use raftyard_runtime::core::port::Input;
use raftyard_runtime::mail::Mail;
use std::time::Duration;

const GROUP: GroupId = GroupId(1);
const MOMENT: Duration = Duration::from_millis(2);
const SECOND: Duration = Duration::from_secs(1);

/// Three nodes with one group, its leader and its followers.
fn cluster() -> (House, NodeId, Vec<NodeId>) {
    let mut house = House::new(3, 1000);
    house.create(GROUP);
    house.pass(SECOND);
    let (leader, _) = house.leader(GROUP).expect("somebody leads");
    (house, leader, (1..=3).map(NodeId).filter(|node| *node != leader).collect())
}

fn drain(house: &mut House, node: NodeId) {
    house.input(house.place_of(node, GROUP), Input::Mail(Mail::Drain { draining: true }));
}

#[test]
fn an_up_to_date_member_is_preferred_to_a_lagging_member() {
    for slow in 0..2 {
        let (mut house, leader, followers) = cluster();
        house.stalled = Some(house.place_of(followers[slow], GROUP));
        for _ in 0..20 {
            house.propose(leader, GROUP);
            house.pass(MOMENT);
        }
        drain(&mut house, leader);
        let waited = (0..1000).position(|_| {
            house.pass(Duration::from_millis(1));
            house.leader(GROUP).is_some_and(|(node, _)| node == followers[1 - slow])
        });
        assert!(waited.is_some_and(|waited| waited < 10), "proposals waited for {waited:?} ms");
    }
}

#[test]
fn a_group_does_not_bounce_between_a_draining_node_and_a_witness() {
    let (mut house, leader, followers) = cluster();
    house.kill(followers[0]);
    house.options.entry(followers[0]).or_default().witness = true;
    house.start(followers[0]);
    house.pass(SECOND);
    house.kill(followers[1]);
    drain(&mut house, leader);
    house.transfer(leader, GROUP, followers[0]);
    house.pass(SECOND);
    let before = house.leader(GROUP);
    house.pass(SECOND * 3);
    assert_eq!((house.leader(GROUP), before.map(|(node, _)| node)), (before, Some(leader)));
}

#[test]
fn a_draining_node_with_the_longest_log_does_not_delay_an_election() {
    let (mut house, leader, followers) = cluster();
    drain(&mut house, followers[0]);
    house.deaf = Some(house.place_of(followers[1], GROUP));
    house.propose(leader, GROUP);
    house.pass(MOMENT);
    house.kill(leader);
    house.deaf = None;
    let waited = (0..2000).position(|_| {
        house.pass(Duration::from_millis(1));
        house.leader(GROUP).is_some()
    });
    assert!(waited.is_some_and(|waited| waited <= 400), "no leader for {waited:?} ms");
}
