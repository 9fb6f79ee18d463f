//! The heartbeat traffic of idle nodes, and the routes that it takes.

use crate::harness::{SimCluster, Traffic, group_on_core};
use asyncband::oneshot;
use bytes::Bytes;
use raftyard_raft::{GroupId, NodeId};
use raftyard_runtime::core::port::{CoreId, Input, Notice};
use raftyard_runtime::request::{ReadMode, Request};
use raftyard_runtime::wire::FrameKind;
use std::time::Duration;

#[test]
fn an_idle_node_sends_one_frame_per_heartbeat() {
    let mut cluster = SimCluster::new(2);
    cluster.create_group(group_on_core(0));
    cluster.create_group(group_on_core(1));
    cluster.advance(Duration::from_secs(1));
    assert!(cluster.leader(group_on_core(0)).is_some() && cluster.leader(group_on_core(1)).is_some());
    cluster.network.buffers_sent.clear();
    cluster.advance(Duration::from_secs(1));
    // Each connection also has one keepalive per second in each direction.
    let sent = cluster.network.buffers_sent.iter().filter(|(_, frames)| **frames != 1);
    let senders: Vec<_> = sent.map(|(((node, core), _), frames)| (node.0, core.0, *frames)).collect();
    assert_eq!(senders, [(1, 0, 51), (2, 0, 51)], "one second has fifty heartbeats of 20 ms, and one keepalive");
}

#[test]
fn the_traffic_of_an_idle_node_does_not_grow_with_its_groups() {
    let [few, many] = [20, 1_000].map(|groups| {
        let mut cluster = SimCluster::new(2);
        (1..=groups).map(GroupId).for_each(|group| cluster.create_group(group));
        cluster.advance(Duration::from_secs(1));
        assert!((1..=groups).all(|group| cluster.leader(GroupId(group)).is_some()));
        cluster.network.bytes_sent = 0;
        cluster.advance(Duration::from_secs(1));
        cluster.network.bytes_sent
    });
    assert!(few > 0);
    assert_eq!(many, few);
}

#[test]
fn heartbeats_use_a_separate_connection() {
    // The first core sends the heartbeats, too.
    let (mut cluster, group) = (SimCluster::new(2), group_on_core(0));
    cluster.create_group(group);
    cluster.advance(Duration::from_secs(1));
    let (leader, _) = cluster.leader(group).expect("the group has a leader");
    let (from, to) = ((leader, CoreId(0)), (NodeId(3 - leader.0), CoreId(0)));
    cluster.delays.start(from, to, Traffic::Messages);
    let written = cluster.propose(leader, group);
    cluster.advance(Duration::from_millis(60));
    assert!(written.try_recv().is_err(), "the append is held up");
    assert!(!cluster.delays.holds_frame(from, to, FrameKind::Heartbeats), "heartbeats wait behind the append");
    cluster.delays.start(from, to, Traffic::Heartbeats);
    cluster.advance(Duration::from_millis(20));
    assert!(cluster.delays.holds_frame(from, to, FrameKind::Heartbeats), "this route carries heartbeats");
}

#[test]
fn a_core_whose_log_failed_still_relays_the_heartbeats_of_other_cores() {
    let mut cluster = SimCluster::new(2);
    cluster.create_group(group_on_core(1));
    cluster.advance(Duration::from_secs(1));
    let before = cluster.leader(group_on_core(1));
    let (node, _) = before.expect("the group has a leader");
    cluster.fail_disk((node, CoreId(0)));
    // Its next write fails.
    cluster.create_group(group_on_core(0));
    cluster.advance(Duration::from_secs(2));
    assert!(
        matches!(cluster.notices[..], [(failed, Notice::WalFailed { .. })] if failed == node),
        "{:?}",
        cluster.notices
    );
    assert_eq!(cluster.leader(group_on_core(1)), before, "the other core's groups have not noticed");
}

#[test]
fn a_restarted_follower_finds_its_leader_without_any_writes() {
    let mut cluster = SimCluster::new(2);
    let group = group_on_core(0);
    cluster.create_group(group);
    cluster.advance(Duration::from_secs(1));
    let before = cluster.leader(group);
    let (leader, _) = before.expect("the group has a leader");
    let follower = NodeId(3 - leader.0);
    cluster.echo.settings().panic_on_read.insert(follower);
    let (mode, query, reply) = (ReadMode::Follower, Bytes::new(), oneshot::channel().0);
    cluster.input((follower, CoreId(0)), Input::Mail(Request::Read { group, mode, query, reply }));
    cluster.advance(Duration::from_millis(60));
    assert!(cluster.cores[&(follower, CoreId(0))].replica(group).is_none(), "the replica must have failed");
    let request = Request::Restart { group, reply: oneshot::channel().0 };
    cluster.input((follower, CoreId(0)), Input::Mail(request));
    cluster.advance(Duration::from_secs(1));
    let replica = cluster.cores[&(follower, CoreId(0))].replica(group).expect("the replica was restarted");
    assert_eq!(replica.leader().map(|member| member.node), Some(leader));
    assert_eq!(cluster.leader(group), before);
}
