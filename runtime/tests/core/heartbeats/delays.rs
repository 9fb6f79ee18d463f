//! Delayed messages and paused threads. A leader must never count a follower that follows another leader, and no
//! request may be repeated forever.

use crate::harness::{CoreAddr, SimCluster, Traffic, groups_on_core, set_timing};
use asyncband::oneshot;
use raftyard_raft::{GroupId, Instant, NodeId, Term};
use raftyard_runtime::core::port::{CoreId, Input};
use raftyard_runtime::request::{ControlError, ReadMode, Request};
use raftyard_runtime::wire::FrameKind;
use std::time::Duration;

/// The successor needs the follower's vote to replace the leader.
const LEADER: NodeId = NodeId(1);
const SUCCESSOR: NodeId = NodeId(2);
const FOLLOWER: NodeId = NodeId(3);
const TIMEOUT: Duration = Duration::from_secs(1);

fn addr(node: NodeId, core: u16) -> CoreAddr {
    (node, CoreId(core))
}

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Three idle nodes. The first node leads the last group.
fn idle_cluster(groups: &[GroupId]) -> (SimCluster, GroupId) {
    make_idle(new_cluster(), groups)
}

/// Like `idle_cluster`, but without commit notices. A write is then followed by a coalescing request.
fn idle_cluster_without_notices(groups: &[GroupId]) -> (SimCluster, GroupId) {
    let mut cluster = new_cluster();
    cluster.cores.values_mut().for_each(|core| core.force_fallbacks());
    make_idle(cluster, groups)
}

fn new_cluster() -> SimCluster {
    SimCluster::with_config(3, |config| set_timing(config, ms(100), TIMEOUT))
}

fn make_idle(mut cluster: SimCluster, groups: &[GroupId]) -> (SimCluster, GroupId) {
    groups.iter().for_each(|&group| cluster.create_group(group));
    cluster.advance(ms(3_000));
    let group = *groups.last().expect("some groups");
    make_leader(&mut cluster, group, LEADER);
    cluster.advance(ms(3_000));
    (cluster, group)
}

fn make_leader(cluster: &mut SimCluster, group: GroupId, node: NodeId) {
    while cluster.leader(group).is_none_or(|(leader, _)| leader != node) {
        if let Some((leader, _)) = cluster.leader(group) {
            let _ = cluster.transfer(leader, group, node);
        }
        cluster.advance(ms(50));
    }
}

/// Writes a command and returns its index.
fn write(cluster: &mut SimCluster, node: NodeId, group: GroupId) -> u64 {
    let written = cluster.propose(node, group);
    cluster.advance(ms(3));
    written.try_recv().expect("the request has completed").expect("committed by a majority").index.0
}

fn advance_until(cluster: &mut SimCluster, failure: &str, done: impl Fn(&SimCluster) -> bool) {
    let start = cluster.now;
    while !done(cluster) {
        cluster.advance(ms(1));
        assert!(cluster.now.since(start) < TIMEOUT, "{failure}");
    }
}

/// Another node becomes the leader with the third node's vote, and acknowledges a write. None of their messages reaches
/// the old leader. The old leader must not serve a read from its stale state.
fn assert_old_leader_serves_no_stale_read(cluster: &mut SimCluster, group: GroupId) {
    let old = cluster.core_hosting(LEADER, group);
    for node in [SUCCESSOR, FOLLOWER] {
        let sender = cluster.core_hosting(node, group);
        cluster.delays.start(sender, old, Traffic::Messages);
    }
    let _ = cluster.transfer(LEADER, group, SUCCESSOR);
    cluster.advance(ms(5));
    assert_eq!(cluster.leader(group).map(|(node, _)| node), Some(SUCCESSOR));
    let written = write(cluster, SUCCESSOR, group);
    let read = cluster.read(LEADER, group, ReadMode::Index);
    cluster.advance(ms(350));
    if let Ok(Ok(response)) = read.try_recv() {
        let served = response.index.0;
        assert!(served >= written, "index {written} was acknowledged, but a later read was served at {served}");
    }
}

/// A follower's core agrees to coalesce a group's heartbeats, but its reply is delayed. Meanwhile the group moves away
/// from the leader's core and back, which ends the coalescing, and the leader requests it again.
#[test]
pub(crate) fn a_coalescing_agreement_from_before_a_move_is_ignored() {
    let (mut cluster, group) = idle_cluster_without_notices(&groups_on_core(0, 1));
    write(&mut cluster, LEADER, group);
    cluster.delays.start(addr(FOLLOWER, 0), addr(LEADER, 0), Traffic::Messages);
    advance_until(&mut cluster, "no coalescing request was sent", |cluster| {
        cluster.delays.holds_frame(addr(FOLLOWER, 0), addr(LEADER, 0), FrameKind::CoalesceAnswer)
    });
    cluster.move_group(LEADER, group, CoreId(1));
    cluster.move_group(LEADER, group, CoreId(0));
    cluster.delays.start(addr(LEADER, 0), addr(FOLLOWER, 0), Traffic::Messages);
    advance_until(&mut cluster, "the coalescing request was not repeated", |cluster| {
        cluster.delays.holds_frame(addr(LEADER, 0), addr(FOLLOWER, 0), FrameKind::CoalesceRequest)
    });
    cluster.advance(ms(5));
    cluster.deliver_delayed(addr(FOLLOWER, 0), addr(LEADER, 0), Traffic::Messages);
    assert_old_leader_serves_no_stale_read(&mut cluster, group);
}

/// A leader moves back to its default core. A request that it sent from the other core arrives late, so the follower's
/// core assumes that the leader is still on that other core.
#[test]
pub(crate) fn a_follower_that_coalesces_with_another_core_notifies_the_previous_core() {
    let (mut cluster, group) = idle_cluster_without_notices(&groups_on_core(0, 1));
    cluster.move_group(LEADER, group, CoreId(1));
    cluster.advance(ms(3_000));
    write(&mut cluster, LEADER, group);
    cluster.delays.start(addr(LEADER, 1), addr(FOLLOWER, 0), Traffic::Messages);
    let _ = cluster.read(LEADER, group, ReadMode::Index);
    advance_until(&mut cluster, "no coalescing request was sent", |cluster| {
        cluster.delays.holds_frame(addr(LEADER, 1), addr(FOLLOWER, 0), FrameKind::CoalesceRequest)
    });
    // Also delay the heartbeat that ends this coalescing.
    cluster.delays.start(addr(LEADER, 0), addr(FOLLOWER, 0), Traffic::Heartbeats);
    cluster.move_group(LEADER, group, CoreId(0));
    let covered = |cluster: &SimCluster| cluster.cores[&addr(LEADER, 0)].counters().groups_covered;
    let before = covered(&cluster);
    let _ = cluster.read(LEADER, group, ReadMode::Index);
    advance_until(&mut cluster, "the cores did not agree to coalesce", |cluster| covered(cluster) >= before + 2);
    cluster.deliver_delayed(addr(LEADER, 1), addr(FOLLOWER, 0), Traffic::Messages);
    cluster.advance(ms(1));
    cluster.deliver_delayed(addr(LEADER, 0), addr(FOLLOWER, 0), Traffic::Heartbeats);
    cluster.advance(ms(1));
    assert_old_leader_serves_no_stale_read(&mut cluster, group);
}

/// A leader on a first core starts a read that no follower confirms: one follower's messages are delayed, and the other
/// follower's core is paused. The second follower's host then loses power and restarts with only its first core, which
/// has acknowledged heartbeats for other groups.
#[test]
pub(crate) fn a_node_that_restarts_with_fewer_cores_does_not_confirm_an_earlier_read() {
    // The read relies on heartbeats only after its check has been slow for up to two intervals. The leader may then learn
    // the new number of cores before or after the first core's heartbeats resume.
    for crash_after in [400, 550] {
        for noticed_after in [1, 150] {
            restart_with_fewer_cores_during_a_read(ms(crash_after), ms(noticed_after));
        }
    }
}

fn restart_with_fewer_cores_during_a_read(crash_after: Duration, noticed_after: Duration) {
    let (mut cluster, group) = idle_cluster(&groups_on_core(1, 1));
    cluster.move_group(LEADER, group, CoreId(0));
    cluster.advance(ms(3_000));
    for (core, traffic) in [(0, Traffic::Heartbeats), (0, Traffic::Messages), (1, Traffic::Messages)] {
        cluster.delays.start(addr(SUCCESSOR, core), addr(LEADER, 0), traffic);
    }
    cluster.pause_core(addr(FOLLOWER, 1));
    cluster.advance(ms(50));
    let read = cluster.read(LEADER, group, ReadMode::Index);
    cluster.advance(crash_after);
    let lost = cluster.kill_silently(FOLLOWER);
    assert_eq!(cluster.start_with_cores(FOLLOWER, 1), []);
    cluster.advance(noticed_after);
    // The leader's node notices that its heartbeat connection is down, and learns the peer's new number of cores.
    let heartbeats =
        lost.into_iter().find(|(local, other)| other.0 == addr(LEADER, 0) && cluster.delays.carries_heartbeats(*local));
    let (_, (addr, link)) = heartbeats.expect("the node had a heartbeat connection");
    cluster.input(addr, Input::LinkDown(link));
    cluster.advance(ms(100));
    let _ = cluster.read(LEADER, group, ReadMode::Index);
    cluster.advance(ms(10));
    assert!(!matches!(read.try_recv(), Ok(Ok(_))), "a read was served without confirmation");
}

/// The thread of a follower's core reads the clock, pauses, and then handles the heartbeats that the first core has
/// queued for it. The promise in its reply must be timed from no earlier than when the heartbeat was sent.
#[test]
pub(crate) fn a_promise_is_timed_from_the_arrival_of_the_heartbeat() {
    let (mut cluster, group) = idle_cluster(&groups_on_core(1, 1));
    cluster.pause_core(addr(FOLLOWER, 1));
    cluster.advance(ms(850));
    cluster.resume_core();
    for core in [0, 1] {
        cluster.delays.start(addr(LEADER, core), addr(FOLLOWER, core), Traffic::Heartbeats);
        cluster.delays.start(addr(LEADER, core), addr(FOLLOWER, core), Traffic::Messages);
    }
    cluster.advance(ms(110));
    // A lease read makes the core update the replica with the results of coalesced heartbeats.
    let _ = cluster.read(LEADER, group, ReadMode::Lease);
    let leader = cluster.cores[&addr(LEADER, 1)].replica(group).expect("the node is the leader");
    let acked = leader.peers().find(|peer| peer.member.node == FOLLOWER).expect("a follower").acked;
    let (reply, response) = oneshot::channel();
    cluster.input(addr(FOLLOWER, 1), Input::Mail(Request::Campaign { group, reply }));
    cluster.advance(ms(1));
    let promised = match response.try_recv().expect("the request has completed") {
        Err(ControlError::Promised { until }) => until,
        other => panic!("the follower made no promise: {other:?}"),
    };
    assert!(
        acked > Instant(0) && promised >= acked.after(TIMEOUT - ms(1)),
        "{promised:?} for a heartbeat of {acked:?}"
    );
}

/// One core of a node redirects to the other core, because the replica moved there. The replica has since been removed,
/// so that core redirects back to the group's default core.
#[test]
pub(crate) fn redirects_for_a_removed_replica_do_not_loop() {
    let (mut cluster, group) = idle_cluster(&groups_on_core(0, 1));
    cluster.move_group(FOLLOWER, group, CoreId(1));
    cluster.advance(ms(1_000));
    let request = Request::RemoveGroup { group, anyway: true, reply: oneshot::channel().0 };
    cluster.input(addr(FOLLOWER, 1), Input::Mail(request));
    cluster.advance(ms(1));
    write(&mut cluster, LEADER, group);
    cluster.network.buffers_sent.clear();
    cluster.advance(ms(100));
    let sent: u64 =
        cluster.network.buffers_sent.iter().filter(|((addr, _), _)| addr.0 == FOLLOWER).map(|(_, frames)| frames).sum();
    assert!(sent < 20, "the follower's node sent {sent} frames within one heartbeat interval");
}

/// While the first core is paused, the other cores send the heartbeats for their groups themselves.
#[test]
fn a_paused_first_core_does_not_depose_the_leaders_on_other_cores() {
    for pause_ms in [600, 1_100, 2_000] {
        let groups = groups_on_core(1, 20);
        let (mut cluster, _) = idle_cluster(&groups);
        let leaders = |cluster: &SimCluster| {
            groups.iter().map(|&group| cluster.leader(group)).collect::<Vec<Option<(NodeId, Term)>>>()
        };
        let before = leaders(&cluster);
        cluster.pause_core(addr(LEADER, 0));
        cluster.advance(ms(pause_ms));
        cluster.resume_core();
        cluster.advance(ms(3_000));
        assert_eq!(leaders(&cluster), before, "after {pause_ms} ms");
    }
}
