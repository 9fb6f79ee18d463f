//! The limit on concurrent transfers, and the reservation of a receiver's berths.

use super::cluster::{SnapshotCluster, TIMEOUT};
use super::{KIB, MIB, SECOND, has_caught_up, one_berth, snapshots, written};
use crate::snapshots::import::begin_step_on;
use raftyard_raft::{GroupId, NodeId, ReplicaId};
use raftyard_runtime::group::Joining;
use raftyard_runtime::request::{ControlError, Request};

#[test]
fn no_snapshot_is_taken_for_a_busy_receiver() {
    let mut cluster = one_berth(3);
    (1..=10).for_each(|group| cluster.prepare_transfer(group, 1 + group % 2, 3, 600 * KIB));
    cluster.limit_rate(3, MIB as u64);
    cluster.reconnect_all();
    cluster.advance_until(SECOND * 4, |cluster| cluster.installed(3) == 4);
    assert_eq!([1, 2].map(|node| cluster.core(node).counters().snapshots_sent), [2, 2], "the senders take turns");
    cluster.advance_until(SECOND * 4, |cluster| cluster.installed(3) == 10);
    assert!((1..=10).all(|group| snapshots(&cluster, 1 + group % 2, group) == 1));
}

#[test]
fn no_snapshot_is_taken_for_a_replica_that_does_not_exist() {
    let mut cluster = SnapshotCluster::new(2, |_, _| ());
    cluster.create_compacted(1, 1, 2, KIB);
    cluster.advance(SECOND * 2);
    assert_eq!(snapshots(&cluster, 1, 1), 0);
    cluster.create(2, 1, &[1], &[2]);
    cluster.advance_until(SECOND * 4, |cluster| has_caught_up(cluster, 1, 1, 2));
}

#[test]
fn a_request_that_waits_for_a_busy_receiver_does_not_delay_other_receivers() {
    let mut cluster = one_berth(4);
    cluster.prepare_transfer(1, 2, 3, 64 * MIB);
    cluster.limit_rate(3, 1_000);
    cluster.reconnect_all();
    cluster.advance_until(SECOND * 2, |cluster| written(cluster, 3, 1) > 0);
    for (group, to) in [(2, 3), (3, 4)] {
        cluster.create_compacted(group, 1, to, KIB);
        cluster.create(to, group, &[1], &[to]);
        cluster.advance(SECOND / 2);
    }
    assert_eq!((cluster.installed(4), snapshots(&cluster, 1, 2)), (1, 0));
}

#[test]
fn a_sender_without_a_free_berth_returns_its_reservation_and_asks_again() {
    let mut cluster = one_berth(4);
    [2, 3].into_iter().for_each(|node| cluster.limit_rate(node, 1_000));
    // Node 1 waits for node 2, which is busy, and meanwhile uses its only berth for node 3.
    for (group, from, to) in [(1, 4, 2), (2, 1, 2), (3, 1, 3), (4, 4, 2)] {
        cluster.create_compacted(group, from, to, MIB);
        cluster.create(to, group, &[from], &[to]);
        cluster.advance(SECOND / 2);
    }
    cluster.limit_rate(2, u64::MAX);
    cluster.advance_until(TIMEOUT / 2, |cluster| has_caught_up(cluster, 4, 4, 2));
    assert_eq!(snapshots(&cluster, 1, 2), 0);
    cluster.limit_rate(3, u64::MAX);
    cluster.advance_until(TIMEOUT / 2, |cluster| has_caught_up(cluster, 2, 1, 2));
    assert_eq!(snapshots(&cluster, 1, 2), 1);
}

#[test]
fn the_reservation_of_a_silent_sender_expires() {
    let mut cluster = one_berth(3);
    cluster.prepare_transfer(1, 1, 3, KIB);
    cluster.engine(1, 1).get().hung = true;
    cluster.reconnect_all();
    cluster.advance_until(SECOND * 2, |cluster| cluster.raft(3, 1).leader().is_some());
    cluster.advance(TIMEOUT / 5);
    cluster.sim.frozen.insert(NodeId(1));
    cluster.create_compacted(2, 2, 3, KIB);
    cluster.create(3, 2, &[2], &[3]);
    let took = cluster.advance_until(TIMEOUT * 3 / 2, |cluster| cluster.installed(3) == 1);
    assert!(took > TIMEOUT / 2, "the berth was never reserved: {took:?}");
}

#[test]
fn an_import_is_not_starved_by_reservations() {
    let mut cluster = SnapshotCluster::new(3, |node, setup| setup.config.snapshots_max = if node == 3 { 1 } else { 4 });
    (1..=30).for_each(|group| cluster.prepare_transfer(group, 1, 3, 300 * KIB));
    cluster.limit_rate(3, MIB as u64);
    cluster.reconnect_all();
    cluster.advance_until(SECOND * 2, |cluster| cluster.installed(3) > 0);

    let group = GroupId(31);
    let joining = Joining { group, replica: ReplicaId(1) };
    let joined = cluster.request(3, |reply| Request::JoinGroup { joining, reply });
    cluster.wait(&joined, SECOND).expect("the group is new");

    for number in 1.. {
        let begun = cluster.request(3, |reply| Request::Import { group, number, step: begin_step_on(3), reply });
        match cluster.wait(&begun, SECOND) {
            Err(ControlError::TooManySnapshots) => cluster.advance(SECOND / 20),
            result => {
                assert_eq!(result, Ok(false));
                break;
            }
        }
    }
    assert!(cluster.installed(3) < 20);
}
