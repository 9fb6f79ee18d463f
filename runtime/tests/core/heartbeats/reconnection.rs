//! Two cores that share groups and briefly lose their connections.

use crate::harness::{SimCluster, groups_on_core, set_timing};
use asyncband::oneshot;
use bytes::Bytes;
use raftyard_raft::{GroupId, NodeId};
use raftyard_runtime::core::port::{CoreId, Input};
use raftyard_runtime::request::{ReadMode, Request};
use std::time::Duration;

/// A cluster with `count` idle groups on the second core of each node.
fn idle_cluster(count: usize) -> (SimCluster, Vec<GroupId>) {
    let groups = groups_on_core(1, count);
    let mut cluster =
        SimCluster::with_config(2, |config| set_timing(config, Duration::from_millis(100), Duration::from_secs(1)));
    cluster.create_groups(CoreId(1), &groups);
    while coalesced_groups(&cluster) < count as u64 {
        cluster.advance(Duration::from_millis(20));
    }
    cluster.advance(Duration::from_secs(3));
    (cluster, groups)
}

fn coalesced_groups(cluster: &SimCluster) -> u64 {
    [1, 2].map(|node| cluster.cores[&(NodeId(node), CoreId(1))].counters().groups_covered).iter().sum()
}

/// Handling each group individually would cost a heartbeat, a response, a coalescing request and a reply per group. The
/// test prints the actual cost. `RAFTYARD_GROUPS` sets the number of groups.
#[test]
fn unchanged_groups_are_coalesced_again_with_a_few_frames() {
    let count: usize = std::env::var("RAFTYARD_GROUPS").map_or(1_000, |count| count.parse().expect("a number"));
    let (mut cluster, _) = idle_cluster(count);
    let (before, bytes) = (coalesced_groups(&cluster), cluster.network.bytes_sent);
    cluster.reset_second_core_connections();
    let (start, mut elapsed_ms) = (std::time::Instant::now(), 0);
    while coalesced_groups(&cluster) < before + count as u64 {
        cluster.advance(Duration::from_millis(5));
        elapsed_ms += 5;
    }
    let bytes = cluster.network.bytes_sent - bytes;
    println!(
        "{count} groups: coalesced again after {elapsed_ms} ms with {bytes} B, in {:?} of CPU time",
        start.elapsed()
    );
    assert!(bytes < 5_000 + count, "{bytes} B: the groups must not be handled individually");
}

/// An agreement to coalesce a group's heartbeats is not a lease promise, and neither are earlier heartbeat responses.
#[test]
pub(crate) fn only_heartbeats_sent_after_a_coalescing_agreement_count() {
    let (mut cluster, groups) = idle_cluster(1);
    let (leader, _) = cluster.leader(groups[0]).expect("the group has a leader");
    let (addr, before) = ((leader, CoreId(1)), coalesced_groups(&cluster));
    cluster.reset_second_core_connections();
    let reset = cluster.now;
    while coalesced_groups(&cluster) == before {
        cluster.advance(Duration::from_millis(1));
    }
    let agreed = cluster.now;
    let mut acked = reset;
    for _ in 0..400 {
        // A request makes the core update the replica with the results of coalesced heartbeats.
        let (mode, query, reply) = (ReadMode::Lease, Bytes::new(), oneshot::channel().0);
        cluster.input(addr, Input::Mail(Request::Read { group: groups[0], mode, query, reply }));
        cluster.advance(Duration::from_millis(1));
        let raft = cluster.cores[&addr].replica(groups[0]).expect("the node is the leader");
        acked = raft.peers().next().expect("one follower").acked;
        assert!(
            acked <= reset || acked >= agreed,
            "a heartbeat of {acked:?} counted before the agreement at {agreed:?}"
        );
    }
    assert!(acked > agreed, "later heartbeats count");
}
