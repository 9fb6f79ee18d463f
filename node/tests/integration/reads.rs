//! Stale reads on a replica that has lost contact with its group.

use crate::cluster::{Cluster, eventually};
use raftyard::{NodeId, ReadError, ReadMode};
use std::time::Duration;

#[test]
fn isolated_replica_serves_stale_reads() {
    let mut cluster = Cluster::new(3, false);
    cluster.create(3);
    let leader = cluster.leader();
    let alone = leader % 3 + 1;
    let group = cluster.group(alone);
    let ask = || group.read_stale(Duration::from_secs(3600), "").wait();
    let before = eventually("a leader that answers", || ask().ok());
    for node in (1..=3).filter(|node| *node != alone) {
        cluster.nodes.remove(&NodeId(node)).expect("it runs").shutdown().expect("no core was lost");
    }
    eventually("the loss of the leader", || group.status().wait().ok()?.leader.is_none().then_some(()));
    assert_eq!(group.read(ReadMode::Follower, "").wait(), Err(ReadError::NotLeader { leader: None }));
    assert!(ask().expect("an hour has not passed").index >= before.index);
    assert_eq!(group.read_stale(Duration::ZERO, "").wait(), Err(ReadError::NotLeader { leader: None }));
}
