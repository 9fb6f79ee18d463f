//! Two cores that share groups and briefly lose their connections.

use crate::house::House;
use raftyard_raft::{GroupId, NodeId};
use raftyard_runtime::core::core_of;
use raftyard_runtime::core::port::{CoreId, Input};
use raftyard_runtime::mail::{Mail, ReadMode};
use std::time::{Duration, Instant};

/// A cluster with `count` idle groups on the second core of each node.
fn at_rest(count: usize) -> (House, Vec<GroupId>) {
    let groups: Vec<GroupId> = (1..).map(GroupId).filter(|&group| core_of(group, 2) == CoreId(1)).take(count).collect();
    let mut house = House::beating(2, 0, Duration::from_millis(100), Duration::from_secs(1));
    house.create_many(&groups);
    while covered(&house) < count as u64 {
        house.pass(Duration::from_millis(20));
    }
    house.pass(Duration::from_secs(3));
    (house, groups)
}

fn covered(house: &House) -> u64 {
    [1, 2].map(|node| house.cores[&(NodeId(node), CoreId(1))].0.counters().groups_covered).iter().sum()
}

/// Handling each group individually would cost a heartbeat, a response, a coalescing request and a reply per group. The
/// test prints the actual cost. `RAFTYARD_GROUPS` sets the number of groups.
#[test]
fn unchanged_groups_are_coalesced_again_with_a_few_frames() {
    let count: usize = std::env::var("RAFTYARD_GROUPS").map_or(1_000, |count| count.parse().expect("a number"));
    let (mut house, _) = at_rest(count);
    let (before, bytes) = (covered(&house), house.bytes);
    house.reset();
    let (began, mut passed) = (Instant::now(), 0);
    while covered(&house) < before + count as u64 {
        house.pass(Duration::from_millis(5));
        passed += 5;
    }
    let bytes = house.bytes - bytes;
    println!("{count} groups: covered again after {passed} ms with {bytes} B, in {:?} of CPU time", began.elapsed());
    assert!(bytes < 5_000 + count, "{bytes} B: not one by one");
}

/// An agreement to coalesce a group's heartbeats is not a lease promise, and neither are earlier heartbeat responses.
fn agree_again() {
    let (mut house, groups) = at_rest(1);
    let (leader, _) = house.leader(groups[0]).expect("somebody leads");
    let (place, before) = ((leader, CoreId(1)), covered(&house));
    house.reset();
    let reset = house.now;
    while covered(&house) == before {
        house.pass(Duration::from_millis(1));
    }
    let agreed = house.now;
    let mut acked = reset;
    for _ in 0..400 {
        // A request makes the core update the replica with the results of coalesced heartbeats.
        let (mode, query, reply) = (ReadMode::Lease, bytes::Bytes::new(), oneshot::channel().0);
        house.input(place, Input::Mail(Mail::Read { group: groups[0], mode, query, reply }));
        house.pass(Duration::from_millis(1));
        let raft = house.cores[&place].0.replica(groups[0]).expect("it leads");
        acked = raft.peers().next().expect("one follower").acked;
        assert!(acked <= reset || acked >= agreed, "{acked:?} counts, and the agreement came at {agreed:?}");
    }
    assert!(acked > agreed, "later heartbeats count");
}

#[test]
fn only_heartbeats_sent_after_a_coalescing_agreement_count() {
    agree_again();
}

#[cfg(raftyard_planted)]
#[test]
fn planted_bugs_of_cores_are_found_at_a_return() {
    use raftyard_raft::planted::{Bug, plant};
    const BUGS: &[Bug] = &[Bug::AnswerBeforeCover, Bug::DigestAcknowledges];
    for bug in BUGS {
        plant(Some(*bug));
        let found = std::panic::catch_unwind(agree_again).is_err();
        plant(None);
        assert!(found, "{bug:?} is not found");
        println!("{bug:?} is found");
    }
}
