//! Starting points and steps for tests of one group with three replicas.

use super::cluster::SimCluster;
use super::requests::group_on_core;
use bytes::Bytes;
use raftyard_raft::{GroupId, LogIndex, MemberChange, NodeId};
use raftyard_runtime::request::{ChangeError, Changed, ReadMode, Request};
use std::time::Duration;

/// A cluster, its only group, and its nodes. The first node is the leader.
type Scenario = (SimCluster, GroupId, [NodeId; 3]);

/// The size of each snapshot in these scenarios.
pub(crate) const SNAPSHOT_BYTES: usize = 4_000;

/// Creates a group on the first core of three nodes, whose logs retain 100 entries.
pub(crate) fn three_replicas() -> Scenario {
    three_replicas_on(0)
}

pub(crate) fn three_replicas_on(core: u16) -> Scenario {
    three_replicas_in(SimCluster::with_config(3, |config| config.retain_entries = 100), core)
}

pub(crate) fn three_replicas_in(mut cluster: SimCluster, core: u16) -> Scenario {
    cluster.echo.settings().snapshot_bytes = SNAPSHOT_BYTES;
    let group = group_on_core(core);
    cluster.create_group(group);
    cluster.advance(Duration::from_millis(500));
    let (leader, _) = cluster.leader(group).expect("the group has a leader");
    let followers: Vec<NodeId> = cluster.nodes().filter(|node| *node != leader).collect();
    (cluster, group, [leader, followers[0], followers[1]])
}

/// Combines [`three_replicas`] and [`make_follower_lag`].
pub(crate) fn with_lagging_follower(snapshot_millis: usize) -> Scenario {
    make_follower_lag(three_replicas(), snapshot_millis)
}

/// Kills the second node, and writes until the other nodes have compacted the entries that it needs. From now on, each snapshot
/// takes `snapshot_millis` milliseconds.
pub(crate) fn make_follower_lag((mut cluster, group, nodes): Scenario, snapshot_millis: usize) -> Scenario {
    cluster.kill(nodes[1]);
    assert!(write_commands(&mut cluster, group, 400) > 390);
    cluster.advance(Duration::from_millis(100));
    assert!(cluster.raft(nodes[0], group).expect("the leader is running").base().position.index > LogIndex(100));
    cluster.echo.settings().snapshot_bytes_per_ms = SNAPSHOT_BYTES.checked_div(snapshot_millis).unwrap_or_default();
    (cluster, group, nodes)
}

/// Writes one command per millisecond to a group, and returns how many were applied.
pub(crate) fn write_commands(cluster: &mut SimCluster, group: GroupId, count: usize) -> usize {
    let mut responses = Vec::new();
    for _ in 0..count {
        if let Some((leader, _)) = cluster.leader(group) {
            responses.push(cluster.propose(leader, group));
        }
        cluster.advance(Duration::from_millis(1));
    }
    responses.iter().filter(|response| matches!(response.try_recv(), Ok(Ok(_)))).count()
}

/// Proposes a membership change, and waits for longer than the proposal timeout.
pub(crate) fn change_members(
    cluster: &mut SimCluster,
    leader: NodeId,
    group: GroupId,
    changes: Vec<MemberChange>,
) -> Result<Changed, ChangeError> {
    let addr = cluster.core_hosting(leader, group);
    let response =
        cluster.request(addr, |reply| Request::ChangeMembership { group, changes, context: Bytes::new(), reply });
    cluster.advance(Duration::from_millis(1_200));
    response.try_recv().expect("the change has completed")
}

/// Makes the group's state machine panic on a node.
pub(crate) fn fail_replica(cluster: &mut SimCluster, node: NodeId, group: GroupId) {
    cluster.echo.settings().panic_on_read.insert(node);
    drop(cluster.read(node, group, ReadMode::Follower));
    cluster.advance(Duration::from_millis(100));
    assert!(cluster.raft(node, group).is_none(), "the replica must have failed");
}
