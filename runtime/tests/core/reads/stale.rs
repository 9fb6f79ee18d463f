//! Stale reads, which may return old state within their staleness bound but never beyond it.

use crate::harness::{PendingRead, SimCluster, Traffic};
use asyncband::oneshot;
use bytes::Bytes;
use raftyard_raft::{GroupId, LogIndex, NodeId};
use raftyard_runtime::core::port::Input;
use raftyard_runtime::request::{ReadError, Request};
use std::time::Duration;

const GROUP: GroupId = GroupId(1);
const BOUND: Duration = Duration::from_secs(2);

fn start_read(cluster: &mut SimCluster, node: NodeId) -> PendingRead {
    start_read_within(cluster, node, BOUND)
}

fn start_read_within(cluster: &mut SimCluster, node: NodeId, staleness_max: Duration) -> PendingRead {
    let (reply, response) = oneshot::channel();
    let request = Request::ReadStale { group: GROUP, staleness_max, query: Bytes::new(), reply };
    cluster.input(cluster.core_hosting(node, GROUP), Input::Mail(request));
    response
}

/// Returns the index of a read that is served without contacting another node.
fn read_locally(cluster: &mut SimCluster, node: NodeId) -> Result<LogIndex, ReadError> {
    let response = start_read(cluster, node);
    cluster.advance(Duration::from_millis(1));
    response.try_recv().expect("answered at once").map(|response| response.index)
}

/// Three nodes with a leader, and a follower that has just confirmed that it is up to date.
fn with_fresh_follower() -> (SimCluster, NodeId, NodeId, LogIndex) {
    let mut cluster = SimCluster::new(3);
    cluster.create_group(GROUP);
    cluster.advance(Duration::from_secs(1));
    let (leader, _) = cluster.leader(GROUP).expect("the group has a leader");
    let follower = NodeId(leader.0 % 3 + 1);
    let written = cluster.propose(leader, GROUP);
    cluster.advance(Duration::from_millis(20));
    let written = written.try_recv().expect("the request has completed").expect("the request succeeds").index;
    let first = start_read(&mut cluster, follower);
    cluster.advance(Duration::from_millis(20));
    assert_eq!(first.try_recv().expect("the leader answered").expect("the read succeeds").index, written);
    (cluster, leader, follower, written)
}

#[test]
fn a_replica_without_a_leader_serves_reads_until_the_bound_is_reached() {
    let (mut cluster, _, follower, written) = with_fresh_follower();
    (1..=3).map(NodeId).filter(|node| *node != follower).for_each(|node| cluster.kill(node));
    cluster.advance(BOUND - Duration::from_millis(100));
    assert_eq!(read_locally(&mut cluster, follower), Ok(written));
    cluster.advance(Duration::from_millis(200));
    assert_eq!(read_locally(&mut cluster, follower), Err(ReadError::NotLeader { leader: None }));
}

/// Heartbeats use a separate connection, so they arrive although the entries do not.
#[test]
fn heartbeats_without_entries_do_not_make_a_replica_fresh() {
    let (mut cluster, leader, follower, written) = with_fresh_follower();
    cluster.network.blocked_receiver = Some(cluster.core_hosting(follower, GROUP));
    let later = cluster.propose(leader, GROUP);
    cluster.advance(Duration::from_millis(20));
    assert!(later.try_recv().expect("the request has completed").is_ok(), "the others are a majority");
    assert_eq!(read_locally(&mut cluster, follower), Ok(written), "the state is within the bound");
    cluster.advance(BOUND);
    let late = start_read(&mut cluster, follower);
    cluster.advance(Duration::from_secs(2));
    assert!(
        late.try_recv().expect("the request has completed").is_err(),
        "the replica lacks entries older than the bound"
    );
}

#[test]
fn continuous_reads_refresh_the_confirmation_before_any_read_must_wait() {
    let (mut cluster, leader, follower, mut written) = with_fresh_follower();
    for _ in 0..50 {
        let proposed = cluster.propose(leader, GROUP);
        cluster.advance(Duration::from_millis(200));
        let index = read_locally(&mut cluster, follower).expect("served at once");
        assert!(index >= written, "{index} lacks {written}");
        written = proposed.try_recv().expect("the request has completed").expect("the request succeeds").index;
    }
}

/// The leader reports a commit index whose entries the follower has not applied, because its disk is stalled or the
/// leader stops at that moment. The missing entries are more recent than the bound.
#[test]
fn a_read_does_not_wait_for_entries_newer_than_its_bound() {
    let (mut cluster, leader, follower, written) = with_fresh_follower();
    cluster.stalled_disk = Some(cluster.core_hosting(follower, GROUP));
    let later = cluster.propose(leader, GROUP);
    cluster.advance(BOUND * 3 / 4);
    assert!(later.try_recv().expect("the request has completed").is_ok(), "the others are a majority");
    for _ in 0..3 {
        assert_eq!(read_locally(&mut cluster, follower), Ok(written));
        cluster.advance(Duration::from_millis(50));
    }
    cluster.advance(BOUND / 4);
    let late = start_read(&mut cluster, follower);
    cluster.advance(Duration::from_millis(10));
    assert!(late.try_recv().is_err(), "the missing entry is now older than the bound");
    cluster.resume_disk();
    cluster.advance(Duration::from_millis(10));
    assert!(late.try_recv().expect("the request has completed").expect("the read succeeds").index > written);
}

/// Some readers accept no staleness, and constantly ask the leader for confirmation. The leader's replies must also
/// benefit the other readers.
#[test]
fn readers_with_a_zero_bound_do_not_starve_other_readers_of_confirmations() {
    let (mut cluster, leader, follower, written) = with_fresh_follower();
    cluster.advance(BOUND);
    let (from, to) = (cluster.core_hosting(leader, GROUP), cluster.core_hosting(follower, GROUP));
    for _ in 0..50 {
        // The reply to the previous read is still in flight.
        let _answer = start_read_within(&mut cluster, follower, Duration::ZERO);
        cluster.deliver_delayed(from, to, Traffic::Messages);
        cluster.delays.start(from, to, Traffic::Messages);
        cluster.advance(Duration::from_millis(1));
    }
    (1..=3).map(NodeId).filter(|node| *node != follower).for_each(|node| cluster.kill(node));
    cluster.advance(BOUND / 2);
    assert_eq!(read_locally(&mut cluster, follower), Ok(written));
}
