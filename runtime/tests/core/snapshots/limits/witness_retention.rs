//! The entries that a witness retains for lagging voters.

use super::cluster::SnapshotCluster;
use super::{KIB, MIB, SECOND, log_length, three_voters};
use raftyard_raft::{GroupId, Role};
use raftyard_runtime::request::Request;

/// Node 3 is the witness, and logs retain ten entries.
fn with_witness() -> SnapshotCluster {
    three_voters(SnapshotCluster::new(3, move |node, setup| {
        (setup.witness, setup.config.retain_entries) = (node == 3, 10);
    }))
}

#[test]
fn a_witness_keeps_the_entries_that_a_lagging_voter_needs() {
    let mut cluster = with_witness();
    (0..100).for_each(|_| cluster.write(1, 1, 1));
    assert!(log_length(&cluster, 3) <= 30, "the log is compacted while no voter lags");
    cluster.isolate(2);
    (0..100).for_each(|_| cluster.write(1, 1, 1));
    assert!(log_length(&cluster, 1) <= 30 && log_length(&cluster, 3) >= 100);
    cluster.isolate(1);
    cluster.reconnect(2);
    cluster.advance_until(SECOND * 3, |cluster| cluster.raft(2, 1).role() == Role::Leader);
    cluster.write(2, 1, 1);
}

#[test]
fn a_witness_compacts_its_log_when_the_voter_has_caught_up() {
    let mut cluster = with_witness();
    cluster.isolate(2);
    (0..100).for_each(|_| cluster.write(1, 1, 1));
    cluster.advance(SECOND * 2);
    assert!(log_length(&cluster, 3) >= 100);
    cluster.reconnect_all();
    cluster.advance_until(SECOND * 4, |cluster| log_length(cluster, 3) <= 30);
}

#[test]
fn a_witness_with_a_full_disk_keeps_its_entries_until_the_voter_has_caught_up() {
    let mut cluster = with_witness();
    let disk = cluster.disk(3);
    disk.set_capacity(disk.used() + 4 * MIB as u64);
    cluster.isolate(2);

    // Each write needs the witness for its majority.
    for _ in 0..300 {
        let data = vec![0; 50 * KIB].into();
        let _response = cluster.request(1, |reply| Request::Propose { group: GroupId(1), data, reply });
        cluster.advance(SECOND / 100);
    }
    assert!(cluster.raft(3, 1).base().position.index <= cluster.raft(2, 1).last().index);
    assert!((50..300).contains(&log_length(&cluster, 3)));

    cluster.reconnect_all();
    cluster.advance_until(SECOND * 20, |cluster| log_length(cluster, 3) <= 30);
}
