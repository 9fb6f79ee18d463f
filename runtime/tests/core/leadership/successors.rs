//! How a draining node chooses a successor when the other members differ.

use crate::harness::SimCluster;
use raftyard_raft::{GroupId, NodeId};
use raftyard_runtime::core::port::Input;
use raftyard_runtime::request::Request;
use std::time::Duration;

const GROUP: GroupId = GroupId(1);
const MOMENT: Duration = Duration::from_millis(2);
const SECOND: Duration = Duration::from_secs(1);

/// Three nodes with one group, its leader and its followers.
fn cluster_with_group() -> (SimCluster, NodeId, Vec<NodeId>) {
    let mut cluster = SimCluster::with_balancing(3, 1000);
    cluster.create_group(GROUP);
    cluster.advance(SECOND);
    let (leader, _) = cluster.leader(GROUP).expect("the group has a leader");
    (cluster, leader, (1..=3).map(NodeId).filter(|node| *node != leader).collect())
}

fn drain(cluster: &mut SimCluster, node: NodeId) {
    cluster.input(cluster.core_hosting(node, GROUP), Input::Mail(Request::Drain { draining: true }));
}

#[test]
fn an_up_to_date_member_is_preferred_to_a_lagging_member() {
    for slow in 0..2 {
        let (mut cluster, leader, followers) = cluster_with_group();
        cluster.stalled_disk = Some(cluster.core_hosting(followers[slow], GROUP));
        for _ in 0..20 {
            cluster.propose(leader, GROUP);
            cluster.advance(MOMENT);
        }
        drain(&mut cluster, leader);
        let waited = (0..1000).position(|_| {
            cluster.advance(Duration::from_millis(1));
            cluster.leader(GROUP).is_some_and(|(node, _)| node == followers[1 - slow])
        });
        assert!(waited.is_some_and(|waited| waited < 10), "proposals waited for {waited:?} ms");
    }
}

#[test]
fn a_group_does_not_bounce_between_a_draining_node_and_a_witness() {
    let (mut cluster, leader, followers) = cluster_with_group();
    cluster.kill(followers[0]);
    cluster.options.entry(followers[0]).or_default().witness = true;
    cluster.start(followers[0]);
    cluster.advance(SECOND);
    cluster.kill(followers[1]);
    drain(&mut cluster, leader);
    cluster.transfer(leader, GROUP, followers[0]);
    cluster.advance(SECOND);
    let before = cluster.leader(GROUP);
    cluster.advance(SECOND * 3);
    assert_eq!((cluster.leader(GROUP), before.map(|(node, _)| node)), (before, Some(leader)));
}

#[test]
fn a_draining_node_with_the_longest_log_does_not_delay_an_election() {
    let (mut cluster, leader, followers) = cluster_with_group();
    drain(&mut cluster, followers[0]);
    cluster.network.blocked_receiver = Some(cluster.core_hosting(followers[1], GROUP));
    cluster.propose(leader, GROUP);
    cluster.advance(MOMENT);
    cluster.kill(leader);
    cluster.network.blocked_receiver = None;
    let waited = (0..2000).position(|_| {
        cluster.advance(Duration::from_millis(1));
        cluster.leader(GROUP).is_some()
    });
    assert!(waited.is_some_and(|waited| waited <= 400), "no leader for {waited:?} ms");
}
