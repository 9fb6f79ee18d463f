//! The health report of a core.

use crate::harness::{SimCluster, SingleCore, config, with_lagging_follower};
use asyncband::oneshot;
use raftyard_raft::GroupId;
use raftyard_runtime::core::port::Input;
use raftyard_runtime::health::{CoreHealth, GroupProblem, UnhealthyGroup, WriteLatency};
use raftyard_runtime::request::Request;
use std::time::Duration;

fn health(sim: &mut SingleCore) -> CoreHealth {
    let (reply, response) = oneshot::channel();
    sim.input(Input::Mail(Request::Health { reply }));
    sim.settle();
    response.try_recv().expect("the request has completed").expect("the core is running").remove(0)
}

#[test]
fn health_counts_all_groups_and_lists_the_worst_first() {
    let mut sim = SingleCore::new(config());
    // The other voter of these groups never starts.
    (1..=30).for_each(|group| sim.create_group_with(group, &[1, 2]).expect("a new group"));
    (31..=35).for_each(|group| sim.create_group(group, 1).expect("a new group"));
    drop((sim.propose(34, b"panic"), sim.force_remove(35)));
    sim.settle();
    let CoreHealth { groups, unhealthy, .. } = health(&mut sim);
    assert_eq!((groups.led, groups.followed, groups.leaderless, groups.failed), (3, 0, 30, 1));
    assert_eq!(unhealthy.len(), UnhealthyGroup::NAMED_MAX);
    assert_eq!((unhealthy[0].group, unhealthy[0].problem), (GroupId(34), GroupProblem::Failed));
}

#[test]
fn a_hanging_write_is_reported_while_pending_and_counted_on_completion() {
    const HANGS: Duration = Duration::from_millis(700);
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("a new group");
    sim.advance(Duration::from_secs(1));
    let before = health(&mut sim).disk;
    sim.hold_disk = true;
    drop(sim.propose(1, b"slow"));
    sim.settle();
    sim.advance(HANGS);
    assert_eq!(health(&mut sim).disk.pending_for, HANGS);
    sim.hold_disk = false;
    sim.settle();
    let after = health(&mut sim).disk;
    assert_eq!((after.pending_for, after.writes.sum - before.writes.sum), (Duration::ZERO, HANGS));
    let within_a_second = WriteLatency::BOUNDS_MICROS.binary_search(&1_000_000).expect("a bound");
    assert_eq!((after.writes.counts[within_a_second], after.appended_entries - before.appended_entries), (1, 1));
}

#[test]
fn a_follower_is_reported_down_then_lagging_then_healthy() {
    let (mut cluster, group, [leader, absent, _]) = with_lagging_follower(1_000);
    let after = |cluster: &mut SimCluster, millis| {
        cluster.advance(Duration::from_millis(millis));
        let (reply, response) = oneshot::channel();
        cluster.input(cluster.core_hosting(leader, group), Input::Mail(Request::Health { reply }));
        cluster.advance(Duration::from_millis(1));
        let health = response.try_recv().expect("the request has completed").expect("the core is running").remove(0);
        let peer = health.peers.iter().find(|peer| peer.node == absent).expect("a peer");
        (peer.connected, peer.replicas_down, peer.replicas_lagging, health.unhealthy.first().map(|group| group.problem))
    };
    assert_eq!(after(&mut cluster, 1), (false, 1, 0, Some(GroupProblem::ReplicaDown(absent))));
    cluster.start(absent);
    assert_eq!(after(&mut cluster, 500), (true, 0, 1, Some(GroupProblem::ReplicaLagging(absent))));
    assert_eq!(after(&mut cluster, 2_000), (true, 0, 0, None));
}
