//! The limit on the transfer rate, and the log that a slow transfer holds.

use super::cluster::{Call, SnapshotCluster, TIMEOUT};
use super::{KIB, MIB, SECOND, has_caught_up, one_berth, snapshots, written};

/// The window of a transfer, and the chunk that may exceed it.
const WINDOW: usize = 320 * KIB;

#[test]
fn either_end_limits_the_rate_and_transfers_share_it_equally() {
    for (limited, slack) in [(1, 110 * KIB), (2, 110 * KIB + 2 * WINDOW)] {
        let mut cluster = SnapshotCluster::new(2, |_, _| ());
        (1..=2).for_each(|group| cluster.prepare_transfer(group, 1, 2, 64 * MIB));
        cluster.limit_rate(limited, MIB as u64);
        cluster.reconnect_all();
        cluster.advance_until(SECOND * 2, |cluster| written(cluster, 2, 1) > 0);
        cluster.advance(SECOND * 3);
        let (first, second) = (written(&cluster, 2, 1), written(&cluster, 2, 2));
        assert!((3 * MIB..=3 * MIB + slack).contains(&(first + second)), "{first} + {second}, limit on {limited}");
        assert!(first.abs_diff(second) <= 110 * KIB, "{first} and {second}, limit on {limited}");
    }
}

#[test]
fn a_tiny_limit_causes_no_timeout_and_can_be_raised() {
    for limited in [1, 2] {
        let mut cluster = SnapshotCluster::new(2, |_, _| ());
        (1..=2).for_each(|group| cluster.prepare_transfer(group, 1, 2, MIB));
        cluster.limit_rate(limited, 1);
        cluster.reconnect_all();
        cluster.advance(TIMEOUT * 6);
        assert!(written(&cluster, 2, 1) + written(&cluster, 2, 2) <= 65 * KIB + 2 * WINDOW);
        cluster.limit_rate(limited, u64::MAX);
        cluster.advance_until(SECOND / 10, |cluster| cluster.installed(2) == 2);
        assert_eq!([1, 2].map(|group| snapshots(&cluster, 1, group)), [1, 1], "limit on {limited}");
    }
}

#[test]
fn a_lowered_limit_applies_to_transfers_in_progress() {
    let mut cluster = SnapshotCluster::new(2, |_, _| ());
    cluster.prepare_transfer(1, 1, 2, 64 * MIB);
    cluster.limit_rate(1, 10 * MIB as u64);
    cluster.reconnect_all();
    cluster.advance_until(SECOND * 2, |cluster| written(cluster, 2, 1) > MIB);
    cluster.limit_rate(1, 10_000);
    let before = written(&cluster, 2, 1);
    cluster.advance(SECOND * 2);
    assert!((15_000..=21_000 + 64 * KIB).contains(&(written(&cluster, 2, 1) - before)));
}

#[test]
fn the_receivers_limit_applies_to_snapshots_that_are_smaller_than_the_window() {
    let mut cluster = SnapshotCluster::new(2, |_, _| ());
    (1..=20).for_each(|group| cluster.prepare_transfer(group, 1, 2, 100 * KIB));
    cluster.limit_rate(2, 500 * KIB as u64);
    cluster.reconnect_all();
    cluster.advance_until(SECOND * 2, |cluster| cluster.installed(2) > 0);
    let took = cluster.advance_until(SECOND * 5, |cluster| cluster.installed(2) == 20);
    assert!(took > SECOND * 3, "{took:?}");
}

#[test]
fn a_slow_transfer_holds_a_bounded_log_and_the_peer_catches_up_later() {
    let mut cluster = SnapshotCluster::new(2, move |_, setup| setup.config.retain_bytes = MIB as u64);
    cluster.prepare_transfer(1, 1, 2, 2 * MIB);
    cluster.limit_rate(2, 20_000);
    cluster.reconnect_all();
    cluster.advance_until(SECOND * 2, |cluster| written(cluster, 2, 1) > 0);
    for _ in 0..800 {
        cluster.write(1, 1, 50 * KIB);
        let raft = cluster.raft(1, 1);
        let bytes = (raft.last().index.0 - raft.base().position.index.0) as usize * 50 * KIB;
        assert!(bytes <= 3 * MIB + 100 * KIB, "the log holds {bytes} bytes");
    }
    assert!(snapshots(&cluster, 1, 1) <= 5, "{} snapshots", snapshots(&cluster, 1, 1));
    cluster.limit_rate(2, u64::MAX);
    cluster.advance_until(SECOND * 15, |cluster| has_caught_up(cluster, 1, 1, 2));
}

#[test]
fn a_peer_catches_up_although_writes_are_faster_than_its_snapshot() {
    let mut cluster = SnapshotCluster::new(2, move |_, setup| setup.config.retain_bytes = 100 * KIB as u64);
    cluster.prepare_transfer(1, 1, 2, 2 * MIB);
    // 2 MB per second are written.
    cluster.limit_rate(1, 700_000);
    cluster.reconnect_all();
    let end = cluster.sim.now.after(SECOND * 10);
    while !has_caught_up(&cluster, 1, 1, 2) && cluster.raft(2, 1).last() != cluster.raft(1, 1).last() {
        assert!(cluster.sim.now < end, "{} snapshots were not enough", snapshots(&cluster, 1, 1));
        cluster.write(1, 1, 10_000);
    }
    assert_eq!(snapshots(&cluster, 1, 1), 3);
}

#[test]
fn a_hung_engine_at_either_end_frees_its_berths_until_it_responds() {
    for (node, after) in
        [(1, None), (1, Some(Call::Snapshot)), (2, None), (2, Some(Call::Restore)), (2, Some(Call::Write))]
    {
        let mut cluster = one_berth(2);
        cluster.prepare_transfer(1, 1, 2, MIB);
        let engine = cluster.engine(node, 1);
        engine.get().hung = after.is_none();
        engine.get().hangs_after = after;
        cluster.reconnect_all();
        cluster.advance_until(SECOND * 2, |cluster| cluster.raft(2, 1).leader().is_some());
        cluster.advance(TIMEOUT / 5);
        for (group, limit) in [(2, TIMEOUT * 5 / 2), (3, TIMEOUT / 2), (4, TIMEOUT / 2)] {
            cluster.create_compacted(group, 1, 2, KIB);
            cluster.create(2, group, &[1], &[2]);
            cluster.advance_until(limit, |cluster| has_caught_up(cluster, group, 1, 2));
            cluster.advance(TIMEOUT * 3 / 2);
        }
        assert!(snapshots(&cluster, 1, 1) <= 1, "node {node} hangs after {after:?}");
        engine.get().hung = false;
        cluster.advance_until(SECOND * 3, |cluster| has_caught_up(cluster, 1, 1, 2));
        assert!(cluster.engine(2, 1).get().restores <= 2, "retries queued up behind the hung call");
    }
}
