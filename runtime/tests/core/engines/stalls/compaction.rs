//! Compaction when an engine makes its state durable late.

use super::{ELECTION_MS, EngineCluster, GROUP, HEARTBEAT_MS, ONE};
use raftyard_raft::LogIndex;
use raftyard_runtime::request::{NotProposed, ProposeError, Request};
use std::sync::atomic::Ordering;

#[test]
fn a_long_log_is_compacted_after_a_late_sync_without_another_request() {
    let mut cluster = EngineCluster::without_group(1, |config| config.retain_entries = 10);
    cluster.create_with_voters(1);
    assert!((0..30).all(|_| cluster.write(ONE)));
    cluster.run(30 * HEARTBEAT_MS);
    assert_eq!(cluster.replica(ONE).base().position.index, LogIndex(0));
    cluster.storage.synced.store(u64::MAX, Ordering::Relaxed);
    cluster.run(12 * HEARTBEAT_MS);
    assert_eq!(cluster.replica(ONE).base().position.index, LogIndex(22));
}

#[test]
fn an_idle_engine_with_a_short_log_is_left_alone_until_a_compaction_is_requested() {
    let mut cluster = EngineCluster::new(1);
    let durable_calls = cluster.storage.durable_calls.load(Ordering::Relaxed);
    cluster.run(50 * HEARTBEAT_MS);
    assert_eq!(cluster.storage.durable_calls.load(Ordering::Relaxed), durable_calls);
    cluster.storage.synced.store(u64::MAX, Ordering::Relaxed);
    assert_eq!(cluster.call(ONE, |reply| Request::Compact { group: GROUP, index: LogIndex(2), reply }), Ok(()));
}

#[test]
fn a_full_disk_is_freed_after_a_late_sync_without_another_request() {
    let mut cluster = EngineCluster::new(1);
    let addr = cluster.core_hosting(ONE, GROUP);
    let disk = cluster.disk(addr);
    disk.set_capacity(disk.used() + (4 << 20));
    let mut write = || cluster.call(ONE, |reply| Request::Propose { group: GROUP, data: vec![7; 4000].into(), reply });
    assert!((0..5000).any(|_| write() == Err(ProposeError::NotProposed(NotProposed::DiskFull))));
    cluster.run(ELECTION_MS);
    cluster.storage.synced.store(u64::MAX, Ordering::Relaxed);
    cluster.run(2000);
    assert!(cluster.write(ONE));
}
