//! The health report of a core.

use crate::house::House;
use crate::rig::{Rig, config};
use crate::standing::{a_group, lag};
use raftyard_raft::GroupId;
use raftyard_runtime::core::port::Input;
use raftyard_runtime::health::{CoreHealth, GroupProblem, UnhealthyGroup, WriteLatency};
use raftyard_runtime::mail::Mail;
use std::time::Duration;

fn health(rig: &mut Rig) -> CoreHealth {
    let (reply, answer) = oneshot::channel();
    rig.input(Input::Mail(Mail::Health { reply }));
    rig.settle();
    answer.try_recv().expect("answered").expect("told").remove(0)
}

#[test]
fn health_counts_all_groups_and_lists_the_worst_first() {
    let mut rig = Rig::new(config());
    // The other voter of these groups never starts.
    (1..=30).for_each(|group| rig.create_group_with(group, &[1, 2]).expect("a new group"));
    (31..=35).for_each(|group| rig.create_group(group, 1).expect("a new group"));
    drop((rig.propose(34, b"panic"), rig.remove_anyway(35)));
    rig.settle();
    let CoreHealth { groups, unhealthy, .. } = health(&mut rig);
    assert_eq!((groups.led, groups.followed, groups.leaderless, groups.failed), (3, 0, 30, 1));
    assert_eq!(unhealthy.len(), UnhealthyGroup::NAMED_MAX);
    assert_eq!((unhealthy[0].group, unhealthy[0].problem), (GroupId(34), GroupProblem::Failed));
}

#[test]
fn a_hanging_write_is_reported_while_pending_and_counted_on_completion() {
    const HANGS: Duration = Duration::from_millis(700);
    let mut rig = Rig::new(config());
    rig.create_group(1, 1).expect("a new group");
    rig.pass(Duration::from_secs(1));
    let before = health(&mut rig).disk;
    rig.hold_disk = true;
    drop(rig.propose(1, b"slow"));
    rig.settle();
    rig.pass(HANGS);
    assert_eq!(health(&mut rig).disk.pending_for, HANGS);
    rig.hold_disk = false;
    rig.settle();
    let after = health(&mut rig).disk;
    assert_eq!((after.pending_for, after.writes.sum - before.writes.sum), (Duration::ZERO, HANGS));
    let within_a_second = WriteLatency::BOUNDS_MICROS.binary_search(&1_000_000).expect("a bound");
    assert_eq!((after.writes.counts[within_a_second], after.appended_entries - before.appended_entries), (1, 1));
}

#[test]
fn a_follower_is_reported_down_then_lagging_then_healthy() {
    let (mut house, group, [leader, away, _]) = lag(a_group(0), 1_000);
    let after = |house: &mut House, millis| {
        house.pass(Duration::from_millis(millis));
        let (reply, answer) = oneshot::channel();
        house.input(house.place_of(leader, group), Input::Mail(Mail::Health { reply }));
        house.pass(Duration::from_millis(1));
        let health = answer.try_recv().expect("answered").expect("told").remove(0);
        let peer = health.peers.iter().find(|peer| peer.node == away).expect("a peer");
        (peer.connected, peer.replicas_down, peer.replicas_lagging, health.unhealthy.first().map(|group| group.problem))
    };
    assert_eq!(after(&mut house, 1), (false, 1, 0, Some(GroupProblem::ReplicaDown(away))));
    house.start(away);
    assert_eq!(after(&mut house, 500), (true, 0, 1, Some(GroupProblem::ReplicaLagging(away))));
    assert_eq!(after(&mut house, 2_000), (true, 0, 0, None));
}
