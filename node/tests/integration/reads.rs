//! Linearizable reads, leases and stale reads.

use crate::support::single_group::{GROUP, counters, create_group, read};
use raftyard::errors::{ReadError, Unavailable};
use raftyard::{GroupId, NodeId, ReadMode};
use raftyard_testkit::eventually;
use std::time::{Duration, Instant};

#[test]
fn reads_see_all_previously_acknowledged_writes() {
    let cluster = counters(3).with_config(|config| config.leases = true).with_stable_leaders().started();
    create_group(&cluster, 3);
    let leader = cluster.leader(GROUP);
    let follower = if leader == 1 { 2 } else { 1 };
    let mut written = read(&cluster.group(leader, GROUP), ReadMode::Index);
    for _ in 0..50 {
        cluster.group(leader, GROUP).propose("x").wait().expect("applied");
        written += 1;
        for mode in [ReadMode::Index, ReadMode::Lease, ReadMode::Follower] {
            assert_eq!(read(&cluster.group(leader, GROUP), mode), written, "{mode:?} on the leader");
        }
        assert_eq!(read(&cluster.group(follower, GROUP), ReadMode::Follower), written, "on a follower");
    }
    for mode in [ReadMode::Index, ReadMode::Lease] {
        let rejected =
            cluster.group(follower, GROUP).read(mode, "").wait().expect_err("only the leader serves this read");
        assert_eq!(rejected, ReadError::NotLeader { leader: Some(NodeId(leader)) });
    }
    let unknown = cluster.node(1).group(GroupId(99)).read(ReadMode::Index, "").wait();
    assert_eq!(unknown, Err(Unavailable::NoSuchGroup.into()));
}

#[test]
fn voters_honour_a_lease_across_a_restart() {
    let mut cluster = counters(3).with_config(|config| config.leases = true).started();
    create_group(&cluster, 3);
    let leader = cluster.leader(GROUP);
    read(&cluster.group(leader, GROUP), ReadMode::Lease);
    cluster.stop_all();
    let down = Instant::now();
    cluster.start_all();
    cluster.leader(GROUP);
    assert!(down.elapsed() >= Duration::from_millis(400), "a leader was elected while the lease was valid");
}

#[test]
fn lease_reads_fail_unless_leases_are_enabled() {
    let cluster = counters(1).started();
    create_group(&cluster, 1);
    let leader = cluster.leader(GROUP);
    assert_eq!(cluster.group(leader, GROUP).read(ReadMode::Lease, "").wait(), Err(ReadError::LeasesOff));
}

#[test]
fn isolated_replica_serves_stale_reads() {
    let mut cluster = counters(3).started();
    create_group(&cluster, 3);
    let leader = cluster.leader(GROUP);
    let isolated = leader % 3 + 1;
    let group = cluster.group(isolated, GROUP);
    let read_stale = || group.read_stale(Duration::from_secs(3600), "").wait();
    let before = eventually("a stale read", || read_stale().ok());
    for node in (1..=3).filter(|node| *node != isolated) {
        cluster.stop(node);
    }
    eventually("the loss of the leader", || group.status().wait().ok()?.leader.is_none().then_some(()));
    assert_eq!(group.read(ReadMode::Follower, "").wait(), Err(ReadError::NotLeader { leader: None }));
    assert!(read_stale().expect("an hour has not passed").index >= before.index);
    assert_eq!(group.read_stale(Duration::ZERO, "").wait(), Err(ReadError::NotLeader { leader: None }));
}
