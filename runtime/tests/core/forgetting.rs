//! Nodes that lose data which they have acknowledged: a whole data directory, or a snapshot that never reached the
//! disk.

use crate::house::{House, Place};
use crate::standing::{a_group, lag, write};
use raftyard_raft::{LogIndex, NodeId};
use raftyard_runtime::core::port::Input;
use std::time::Duration;

/// Two of three nodes have the acknowledged writes. One of them loses its disk and the other stops. The third node,
/// which missed the writes, must not form a majority with the emptied node. As in wire version 5, these nodes do not
/// number their startups, so only the directory's id reveals the empty disk.
fn an_empty_disk_elects_nobody() {
    let (mut house, group, [leader, emptied, away]) = a_group(0);
    house.kill(away);
    assert!(write(&mut house, group, 20) > 10, "two of three nodes are up");
    house.kill(emptied);
    house.replace_disks(emptied);
    house.kill(leader);
    house.start(emptied);
    house.create(group);
    house.start(away);
    house.pass(Duration::from_secs(3));
    assert_eq!(house.leader(group), None, "a leader was elected without the acknowledged writes");
    house.start(leader);
    house.pass(Duration::from_secs(3));
    assert_eq!(house.leader(group).map(|(node, _)| node), Some(leader), "it has everything");
}

/// The number of snapshots that a core has installed.
fn installed(house: &House, place: Place) -> u64 {
    house.cores[&place].0.counters().snapshots_installed
}

/// Advances time until a core has installed a snapshot, and then stalls that core's disk.
fn install_and_stall(house: &mut House, there: Place) {
    for _ in 0..1_000 {
        let places: Vec<Place> = house.cores.keys().copied().collect();
        places.iter().for_each(|&place| house.input(place, Input::Deadline));
        for _ in 0..50 {
            for &place in &places {
                house.stalled = (place == there).then_some(there);
                house.turn(place);
                if installed(house, there) > 0 {
                    return house.stalled = Some(there);
                }
                if place == there {
                    house.go_on();
                }
            }
        }
        house.now = house.now.after(Duration::from_millis(1));
    }
    panic!("it gets no snapshot");
}

/// A follower acknowledges a snapshot, and loses power before the snapshot is durable. There are no further writes and
/// no leader change, so the leader must detect the loss unprompted.
fn a_snapshot_that_its_receiver_lost_is_sent_again() {
    let (mut house, group, [leader, away, _]) = lag(a_group(0), 0);
    house.start(away);
    let there = house.place_of(away, group);
    install_and_stall(&mut house, there);
    house.pass(Duration::from_millis(5));
    let sent = |house: &House| house.cores[&house.place_of(leader, group)].0.counters().snapshots_sent;
    assert_eq!(sent(&house), 1, "the leader considers the snapshot sent");
    house.kill(away);
    house.stalled = None;
    house.start(away);
    let has = |house: &House, node: NodeId| {
        house.cores[&house.place_of(node, group)].0.replica(group).map_or(LogIndex(0), |raft| raft.last().index)
    };
    assert!(has(&house, away) < has(&house, leader), "the snapshot was not durable");
    house.pass(Duration::from_secs(20));
    assert_eq!(house.leader(group).map(|(node, _)| node), Some(leader));
    assert_eq!(has(&house, away), has(&house, leader), "it is sent nothing more");
}

#[test]
fn a_node_with_an_emptied_disk_cannot_vote() {
    an_empty_disk_elects_nobody();
}

#[test]
fn a_lost_snapshot_is_sent_again() {
    a_snapshot_that_its_receiver_lost_is_sent_again();
}

#[cfg(raftyard_planted)]
#[test]
fn planted_bugs_of_cores_are_found_when_nodes_forget() {
    use raftyard_raft::planted::{Bug, plant};
    let schedules: [(Bug, fn()); 2] = [
        (Bug::StoreNotCompared, an_empty_disk_elects_nobody),
        (Bug::SnapshotForgotten, a_snapshot_that_its_receiver_lost_is_sent_again),
    ];
    for (bug, schedule) in schedules {
        plant(Some(bug));
        let found = std::panic::catch_unwind(schedule).is_err();
        plant(None);
        println!("{bug:?} {}", if found { "is found" } else { "is not found" });
        assert!(found, "{bug:?} is not found");
    }
}
