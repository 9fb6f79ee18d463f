//! When groups elect a leader: at creation, on request, and after a fault on the leader's core.

use crate::harness::{CoreAddr, SimCluster, SingleCore, config, group_configs, group_on_core};
use asyncband::oneshot;
use raftyard_raft::{GroupId, NodeId, Raft, Role, Term};
use raftyard_runtime::core::core_of;
use raftyard_runtime::core::port::{CoreId, Input};
use raftyard_runtime::request::{ControlError, ProposeError, Request, Unknown};
use std::time::Duration;

/// The elections finish long before any timeout, because no replica campaigns before it can win.
#[test]
fn new_groups_elect_evenly_spread_leaders_immediately() {
    let mut cluster = SimCluster::new(2);
    (1..=900).map(GroupId).for_each(|group| cluster.create_group(group));
    cluster.advance(Duration::from_millis(50));
    let leaders: Vec<_> = (1..=900).filter_map(|group| cluster.leader(GroupId(group))).collect();
    assert_eq!(leaders.len(), 900);
    assert!(leaders.iter().all(|(_, term)| *term == Term(1)), "no group needed a second election");
    let first = leaders.iter().filter(|(node, _)| *node == NodeId(1)).count();
    assert!((300..600).contains(&first), "node 1 leads {first} of 900");
}

/// The follower's log is complete, so it could win an election. In the second round, the leader cannot connect to it at
/// first.
#[test]
fn a_returning_follower_does_not_depose_the_leader_of_an_idle_group() {
    let mut cluster = SimCluster::new(3);
    let group = group_on_core(0);
    cluster.create_group(group);
    cluster.advance(Duration::from_secs(1));
    let before = cluster.leader(group);
    let (leader, _) = before.expect("the group has a leader");
    let absent = NodeId(leader.0 % 3 + 1);
    for blocked_dial in [None, Some((leader, absent))] {
        cluster.kill(absent);
        cluster.advance(Duration::from_millis(500));
        cluster.network.blocked_dial = blocked_dial;
        cluster.start(absent);
        // Five times the longest election timeout.
        cluster.advance(Duration::from_secs(1));
        assert_eq!(cluster.leader(group), before, "blocked dial: {blocked_dial:?}");
        cluster.network.blocked_dial = None;
        cluster.advance(Duration::from_secs(2));
        let replica = cluster.cores[&(absent, CoreId(0))].replica(group).expect("the replica is running");
        assert_eq!(
            (replica.leader().map(|member| member.node), replica.term()),
            (Some(leader), before.expect("the group has a leader").1)
        );
    }
}

/// A requested campaign does not disturb a leader that is in contact, but succeeds once that leader is down.
#[test]
fn a_requested_campaign_succeeds_only_when_the_leader_is_down() {
    let mut cluster = SimCluster::new(3);
    let group = group_on_core(0);
    cluster.create_group(group);
    cluster.advance(Duration::from_secs(1));
    let before = cluster.leader(group);
    let (leader, _) = before.expect("the group has a leader");
    let next = NodeId(leader.0 % 3 + 1);
    let campaign = |cluster: &mut SimCluster, node: NodeId| {
        let (reply, response) = oneshot::channel();
        cluster.input((node, CoreId(0)), Input::Mail(Request::Campaign { group, reply }));
        cluster.advance(Duration::from_millis(2));
        response.try_recv().expect("the reply arrives in the same turn")
    };
    assert_eq!(campaign(&mut cluster, leader), Err(ControlError::AlreadyLeads));
    let rejected = campaign(&mut cluster, next);
    assert!(matches!(rejected, Err(ControlError::Promised { .. })), "{rejected:?}");
    cluster.advance(Duration::from_secs(1));
    assert_eq!(cluster.leader(group), before);

    cluster.kill(leader);
    // The replica's promise to its leader lasts for one election timeout.
    (0..100).find(|_| campaign(&mut cluster, next).is_ok()).expect("the promise has expired");
    cluster.advance(Duration::from_millis(5));
    assert_eq!(cluster.leader(group).map(|(node, _)| node), Some(next));
}

/// Continuous proposals show the followers that their leader is alive, but a faulty leader must still be replaced.
/// `inject` injects a fault into the second core of the first node, and `repair` removes the fault.
fn assert_only_leaders_on_the_faulty_core_change(
    inject: fn(&mut SimCluster, CoreAddr),
    duration: Duration,
    repair: fn(&mut SimCluster),
) {
    let mut cluster = SimCluster::new(3);
    let groups: Vec<GroupId> = (1..=24).map(GroupId).collect();
    groups.iter().for_each(|&group| cluster.create_group(group));
    cluster.advance(Duration::from_secs(1));
    let leaders = |cluster: &SimCluster| {
        groups.iter().map(|&group| cluster.leader(group).expect("the group has a leader")).collect::<Vec<_>>()
    };
    let before = leaders(&cluster);
    let addr = (NodeId(1), CoreId(1));
    let is_affected = |(group, (node, _)): (&GroupId, &(NodeId, Term))| (*node, core_of(*group, 2)) == addr;
    let affected: Vec<bool> = groups.iter().zip(&before).map(is_affected).collect();
    assert!(affected.contains(&true) && affected.contains(&false));

    inject(&mut cluster, addr);
    let mut responses = Vec::new();
    let until = cluster.now.after(duration);
    while cluster.now < until {
        responses.extend(groups.iter().zip(&before).map(|(&group, (node, _))| cluster.propose(*node, group)));
        cluster.advance(Duration::from_millis(10));
    }
    let during = leaders(&cluster);
    for ((before, during), affected) in before.iter().zip(&during).zip(&affected) {
        assert_eq!((before.0 != during.0, before.1 != during.1), (*affected, *affected), "{before:?} {during:?}");
    }
    for (response, affected) in responses.iter().zip(&affected) {
        let response = response.try_recv().expect("no proposal waits for long");
        assert_eq!(response.err(), affected.then_some(ProposeError::Unknown(Unknown::LeaderChanged)));
    }

    repair(&mut cluster);
    cluster.advance(Duration::from_secs(1));
    assert_eq!(leaders(&cluster), during, "the recovered core deposes no leader");
    for &group in &groups {
        let commits =
            [1, 2, 3].map(|n| cluster.cores[&(NodeId(n), core_of(group, 2))].replica(group).map(Raft::commit));
        assert_eq!(commits, [commits[0]; 3], "{group}");
    }
}

#[test]
fn a_stalled_disk_deposes_only_the_leaders_on_its_core() {
    // Twice the longest election timeout.
    let duration = Duration::from_millis(400);
    assert_only_leaders_on_the_faulty_core_change(
        |cluster, addr| cluster.stalled_disk = Some(addr),
        duration,
        SimCluster::resume_disk,
    );
}

/// The core's heartbeats still arrive through the first core. They must not hide that its messages are not arriving.
#[test]
fn a_core_that_receives_no_messages_loses_leadership() {
    // Three times the longest election timeout. A leader that commits nothing steps down after four.
    let duration = Duration::from_millis(600);
    assert_only_leaders_on_the_faulty_core_change(
        |cluster, addr| cluster.network.blocked_receiver = Some(addr),
        duration,
        SimCluster::unblock_receiver,
    );
}

/// The peer is down, so no campaign succeeds. This is the worst case.
#[test]
fn groups_without_leaders_campaign_a_few_at_a_time() {
    const CAMPAIGNS_MAX: usize = 1024;
    let mut sim = SingleCore::new(config());
    let response = sim.create_groups(group_configs(1..=4_000, &[1, 2]));
    sim.settle();
    assert_eq!(response.try_recv().expect("the request has completed"), Ok(Vec::new()));
    let campaigns = |sim: &SingleCore| sim.core().replicas().filter(|raft| raft.role() == Role::PreCandidate).count();
    let mut before = campaigns(&sim);
    assert_eq!(before, 0, "the preferred leader waits until it can win, or for its deadline");
    for _ in 0..200 {
        sim.advance(Duration::from_millis(10));
        let now = campaigns(&sim);
        assert!(now <= before + CAMPAIGNS_MAX, "{} more campaign at once", now - before);
        before = now;
    }
    assert_eq!(before, 4_000, "every group has campaigned");
}
