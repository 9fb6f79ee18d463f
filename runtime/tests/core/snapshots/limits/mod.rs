//! The limits on snapshots: their rate, their berths, the log that they hold, and the time that they wait for an engine.

mod berths;
mod budget;
mod cluster;
mod hung_engines;
mod rate;
mod witness_retention;

use cluster::SnapshotCluster;
use raftyard_raft::Role;
use raftyard_runtime::core::Permits;
use std::time::Duration;

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
const SECOND: Duration = Duration::from_secs(1);

fn written(cluster: &SnapshotCluster, node: u64, group: u64) -> usize {
    cluster.engine(node, group).get().written
}

fn snapshots(cluster: &SnapshotCluster, node: u64, group: u64) -> usize {
    cluster.engine(node, group).get().snapshots
}

fn has_caught_up(cluster: &SnapshotCluster, group: u64, leader: u64, follower: u64) -> bool {
    cluster.raft(follower, group).applied() == cluster.raft(leader, group).last().index
}

/// A cluster in which each core has one berth, and each node one permit, per direction.
fn one_berth(nodes: u64) -> SnapshotCluster {
    SnapshotCluster::new(nodes, |_, setup| {
        let config = &mut setup.config;
        (config.snapshots_max, config.snapshots_out, config.snapshots_in) = (1, Permits::new(1), Permits::new(1));
    })
}

/// A group with three voters that node 1 leads.
fn three_voters(mut cluster: SnapshotCluster) -> SnapshotCluster {
    (1..=3).rev().for_each(|node| cluster.create(node, 1, &[1, 2, 3], &[]));
    cluster.advance_until(SECOND, |cluster| cluster.raft(1, 1).role() == Role::Leader);
    cluster
}

fn log_length(cluster: &SnapshotCluster, node: u64) -> u64 {
    cluster.raft(node, 1).last().index.0 - cluster.raft(node, 1).base().position.index.0
}
