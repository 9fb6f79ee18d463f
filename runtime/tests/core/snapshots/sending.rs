//! A leader keeps offering a snapshot until the follower has it.

use crate::harness::{
    SNAPSHOT_BYTES, SimCluster, fail_replica, groups_on_core, make_follower_lag, three_replicas, three_replicas_on,
    with_lagging_follower, write_commands,
};
use raftyard_raft::NodeId;
use raftyard_runtime::CoreConfig;
use raftyard_runtime::core::core_of;
use raftyard_runtime::wire::Purpose;
use std::time::Duration;

/// Two of three nodes are up and connected, and one of them needs a snapshot that takes ten election timeouts. If the
/// leader stepped down because it commits nothing, the transfer would have to start again.
#[test]
pub(crate) fn a_leader_does_not_step_down_while_its_majority_waits_for_a_snapshot() {
    let (mut cluster, group, [_, absent, third]) = with_lagging_follower(2_000);
    cluster.start(absent);
    cluster.advance(Duration::from_millis(40));
    cluster.kill(third);
    let (start, leader) = (cluster.now, cluster.leader(group));
    while write_commands(&mut cluster, group, 10) == 0 {
        assert!(
            cluster.now.since(start) < Duration::from_secs(6),
            "nothing is committed, in term {:?}",
            cluster.leader(group)
        );
    }
    assert_eq!(cluster.leader(group), leader, "the leader has not changed");
}

/// Starts a lagging node, which grants the leader's request to send a snapshot. For the next half second, the node
/// receives from the leader but cannot reply.
fn lose_reports_of_first_snapshot(cluster: &mut SimCluster, leader: NodeId, absent: NodeId) {
    cluster.network.saturated = Some((leader, absent, Purpose::Snapshots));
    cluster.start(absent);
    cluster.advance(Duration::from_millis(300));
    assert!(cluster.network.has_unsent(), "the leader has not asked to send a snapshot");

    cluster.complete_one_send();
    cluster.advance(Duration::from_millis(10));

    cluster.block_direction(absent, leader);
    cluster.end_saturation();
    cluster.advance(Duration::from_millis(500));
    cluster.network.blocked_dial = None;
}

#[test]
pub(crate) fn snapshot_progress_is_reported_again_when_the_leader_becomes_reachable() {
    // The first cores of two nodes connect before the other cores do.
    for core in [0, 1] {
        let (mut cluster, group, [leader, absent, _]) = make_follower_lag(three_replicas_on(core), 0);
        // The snapshot is larger than the window of unacknowledged data.
        cluster.echo.settings().snapshot_bytes = 100_000;
        lose_reports_of_first_snapshot(&mut cluster, leader, absent);
        cluster.advance(Duration::from_secs(2));
        assert_eq!(
            cluster.last_index(absent, group),
            cluster.last_index(leader, group),
            "the follower did not catch up, on core {core}"
        );
    }
}

/// A core sends the snapshots of two groups one at a time. The final report on the first snapshot is lost, and the
/// second snapshot waits for that report.
#[test]
fn a_lost_report_of_completion_does_not_delay_the_next_snapshot() {
    let configure = |config: &mut CoreConfig| (config.retain_entries, config.snapshots_max) = (100, 1);
    let mut cluster = SimCluster::with_config(3, configure);
    cluster.echo.settings().snapshot_bytes = SNAPSHOT_BYTES;
    // The first cores of two nodes connect before the other cores do.
    let groups = [1, 2].map(|nth| groups_on_core(1, 3)[nth]);
    groups.into_iter().for_each(|group| cluster.create_group(group));
    cluster.advance(Duration::from_millis(500));
    let (leader, absent) = (NodeId(1), NodeId(2));
    for group in groups {
        let (first, _) = cluster.leader(group).expect("the group has a leader");
        cluster.transfer(first, group, leader);
    }
    cluster.advance(Duration::from_millis(200));
    cluster.kill(absent);
    for group in groups {
        assert!(write_commands(&mut cluster, group, 400) > 390);
    }
    lose_reports_of_first_snapshot(&mut cluster, leader, absent);
    cluster.advance(Duration::from_secs(2));
    for group in groups {
        assert_eq!(cluster.leader(group).map(|(node, _)| node), Some(leader));
        assert_eq!(cluster.last_index(absent, group), cluster.last_index(leader, group), "group {group} waits");
    }
}

/// The state machine returns no snapshot when a peer needs one, and again when its log has grown too long.
#[test]
pub(crate) fn a_state_machine_that_returned_no_snapshot_is_asked_again() {
    let (mut cluster, group, [leader, absent, _]) = with_lagging_follower(0);
    cluster.echo.settings().snapshots_to_reject = 1;
    cluster.start(absent);
    cluster.advance(Duration::from_secs(2));
    assert_eq!(cluster.echo.settings().snapshots_to_reject, 0);
    assert_eq!(
        cluster.last_index(absent, group),
        cluster.last_index(leader, group),
        "the follower received no later snapshot"
    );
    cluster.echo.settings().snapshots_to_reject = 3;
    write_commands(&mut cluster, group, 1_500);
    let (base, leader_last) = (
        cluster.raft(leader, group).expect("the node is the leader").base().position.index.0,
        cluster.last_index(leader, group),
    );
    assert!(base + 700 > leader_last, "the log is never compacted: it starts at {base} of {leader_last}");
}

/// A replica rejects every snapshot, so the leader backs off between its attempts.
#[test]
pub(crate) fn a_leader_backs_off_when_a_peer_rejects_snapshots() {
    let (mut cluster, group, [leader, other, _]) = three_replicas();
    fail_replica(&mut cluster, other, group);
    assert!(write_commands(&mut cluster, group, 400) > 390);
    cluster.advance(Duration::from_secs(1));
    let failed = |cluster: &SimCluster| cluster.cores[&(leader, core_of(group, 2))].counters().snapshots_failed;
    let before = failed(&cluster);
    cluster.advance(Duration::from_secs(10));
    let attempts = failed(&cluster) - before;
    assert!((1..8).contains(&attempts), "{attempts} attempts in ten seconds in which nothing was written");
}
