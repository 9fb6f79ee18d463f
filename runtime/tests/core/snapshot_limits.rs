//! The limits on snapshots: their rate, their slots, the log that they hold, and the time that they wait for an engine.

mod budget;
mod cluster;

use cluster::{Call, SnapshotCluster, TIMEOUT};
use raftyard_raft::{Base, Configuration, GroupId, LogIndex, LogPosition, Member, NodeId, ReplicaId, Role, Term};
use raftyard_runtime::core::Permits;
use raftyard_runtime::group::Joining;
use raftyard_runtime::mail::{CompactError, Exported, ImportStep, Mail, SnapshotError};
use std::sync::Arc;
use std::time::Duration;

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
const SECOND: Duration = Duration::from_secs(1);
/// The window of a transfer, and the chunk that may exceed it.
const WINDOW: usize = 320 * KIB;

type PendingExport = oneshot::Receiver<Result<Exported, SnapshotError>>;

fn written(cluster: &SnapshotCluster, node: u64, group: u64) -> usize {
    cluster.engine(node, group).get().written
}

fn snapshots(cluster: &SnapshotCluster, node: u64, group: u64) -> usize {
    cluster.engine(node, group).get().snapshots
}

fn has_caught_up(cluster: &SnapshotCluster, group: u64, leader: u64, follower: u64) -> bool {
    cluster.raft(follower, group).applied() == cluster.raft(leader, group).last().index
}

fn export(cluster: &mut SnapshotCluster, node: u64, group: u64, number: u64) -> PendingExport {
    cluster.request(node, |reply| Mail::Export { group: GroupId(group), number, reply })
}

/// A cluster in which each core has one slot, and each node one permit, per direction.
fn one_slot(nodes: u64) -> SnapshotCluster {
    SnapshotCluster::new(nodes, |_, setup| {
        let config = &mut setup.config;
        (config.snapshots_max, config.snapshots_out, config.snapshots_in) = (1, Permits::new(1), Permits::new(1));
    })
}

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
    for (limited, old) in [(1, 0), (2, 0), (1, 2), (2, 1)] {
        let mut cluster =
            SnapshotCluster::new(2, move |node, setup| setup.wire_version = if node == old { 6 } else { 7 });
        (1..=2).for_each(|group| cluster.prepare_transfer(group, 1, 2, MIB));
        cluster.limit_rate(limited, 1);
        cluster.reconnect_all();
        cluster.advance(TIMEOUT * 6);
        assert!(written(&cluster, 2, 1) + written(&cluster, 2, 2) <= 65 * KIB + 2 * WINDOW);
        cluster.limit_rate(limited, u64::MAX);
        cluster.advance_until(SECOND / 10, |cluster| cluster.installed(2) == 2);
        assert_eq!([1, 2].map(|group| snapshots(&cluster, 1, group)), [1, 1], "limit on {limited}, {old} is old");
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
fn no_snapshot_is_taken_for_a_busy_receiver() {
    let mut cluster = one_slot(3);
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
    let mut cluster = one_slot(4);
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
fn a_sender_without_a_free_slot_returns_its_reservation_and_asks_again() {
    let mut cluster = one_slot(4);
    [2, 3].into_iter().for_each(|node| cluster.limit_rate(node, 1_000));
    // Node 1 waits for node 2, which is busy, and meanwhile uses its only slot for node 3.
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
    let mut cluster = one_slot(3);
    cluster.prepare_transfer(1, 1, 3, KIB);
    cluster.engine(1, 1).get().hung = true;
    cluster.reconnect_all();
    cluster.advance_until(SECOND * 2, |cluster| cluster.raft(3, 1).leader().is_some());
    cluster.advance(TIMEOUT / 5);
    cluster.sim.frozen.insert(NodeId(1));
    cluster.create_compacted(2, 2, 3, KIB);
    cluster.create(3, 2, &[2], &[3]);
    let took = cluster.advance_until(TIMEOUT * 3 / 2, |cluster| cluster.installed(3) == 1);
    assert!(took > TIMEOUT / 2, "the slot was never reserved: {took:?}");
}

#[test]
fn a_sender_on_wire_version_6_is_not_starved_by_reservations() {
    let mut cluster = SnapshotCluster::new(3, move |node, setup| {
        setup.config.snapshots_max = if node == 3 { 1 } else { 4 };
        setup.wire_version = if node == 2 { 6 } else { 7 };
    });
    (1..=30).for_each(|group| cluster.prepare_transfer(group, 1, 3, 300 * KIB));
    cluster.limit_rate(3, MIB as u64);
    cluster.reconnect_all();
    cluster.advance_until(SECOND * 2, |cluster| cluster.installed(3) > 0);
    cluster.create_compacted(31, 2, 3, KIB);
    cluster.create(3, 31, &[2], &[3]);
    cluster.advance_until(SECOND * 5, |cluster| has_caught_up(cluster, 31, 2, 3));
    assert!(cluster.installed(3) < 20);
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
fn a_hung_engine_at_either_end_releases_its_slots_until_it_responds() {
    for (node, after) in
        [(1, None), (1, Some(Call::Snapshot)), (2, None), (2, Some(Call::Restore)), (2, Some(Call::Write))]
    {
        let mut cluster = one_slot(2);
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

/// Two groups on one node with one slot. Their engines are in memory, and the first engine hangs.
fn hung_and_healthy(after: Option<Call>) -> SnapshotCluster {
    let mut cluster = one_slot(1);
    for group in 1..=2 {
        let engine = cluster.engine(1, group);
        engine.get().in_memory = true;
        engine.get().snapshot_bytes = KIB;
        cluster.create(1, group, &[1], &[]);
        cluster.advance_until(SECOND, |cluster| cluster.raft(1, group).role() == Role::Leader);
        cluster.write(1, group, 1);
    }
    cluster.engine(1, 1).get().hung = after.is_none();
    cluster.engine(1, 1).get().hangs_after = after;
    cluster
}

#[test]
fn an_export_from_a_hung_engine_fails_and_frees_its_slot() {
    for after in [None, Some(Call::Snapshot)] {
        let mut cluster = hung_and_healthy(after);
        // An engine may take ten timeouts to return the snapshot, but only one for each chunk.
        let timeouts = if after.is_none() { 10 } else { 1 };
        for (number, limit) in [(0, TIMEOUT * timeouts + TIMEOUT / 10), (Exported::RESTART, TIMEOUT / 10)] {
            let hung = export(&mut cluster, 1, 1, number);
            assert_eq!(cluster.wait(&hung, limit), Err(SnapshotError::Interrupted));
        }
        let healthy = export(&mut cluster, 1, 2, 0);
        cluster.wait(&healthy, TIMEOUT / 10).expect("the slot is free");
    }
}

#[test]
fn a_save_from_a_hung_engine_fails_and_frees_its_slot() {
    for after in [None, Some(Call::Snapshot)] {
        let mut cluster = hung_and_healthy(after);
        let compact = |cluster: &mut SnapshotCluster, group| {
            cluster.request(1, |reply| Mail::Compact { group: GroupId(group), index: LogIndex(2), reply })
        };
        let hung = compact(&mut cluster, 1);
        cluster.advance(TIMEOUT / 10);
        let healthy = compact(&mut cluster, 2);
        assert_eq!(cluster.wait(&hung, TIMEOUT), Err(CompactError::NoSnapshot));
        assert_eq!(cluster.wait(&healthy, TIMEOUT / 10), Ok(()));
        cluster.engine(1, 1).get().hung = false;
        cluster.advance(TIMEOUT / 10);
        let recovered = compact(&mut cluster, 1);
        assert_eq!(cluster.wait(&recovered, TIMEOUT / 10), Ok(()));
    }
}

#[test]
fn an_import_into_a_hung_engine_fails() {
    for (after, error) in [(Call::Restore, SnapshotError::Refused), (Call::Write, SnapshotError::Interrupted)] {
        let (mut cluster, group) = (one_slot(1), GroupId(1));
        let joined =
            cluster.request(1, |reply| Mail::JoinGroup { joining: Joining { group, replica: ReplicaId(1) }, reply });
        cluster.wait(&joined, SECOND).expect("the group is new");
        cluster.engine(1, 1).get().hangs_after = Some(after);
        let members = Configuration::new(vec![Member { replica: ReplicaId(1), node: NodeId(1) }]).expect("one member");
        let position = LogPosition { index: LogIndex(5), term: Term(2) };
        let base = Base { position, configuration: Arc::new(members), configuration_index: position.index };
        let steps = [ImportStep::Begin(base), ImportStep::Piece("state".into()), ImportStep::End];
        let failed = steps.into_iter().find_map(|step| {
            let taken = cluster.request(1, |reply| Mail::Import { group, number: 1, step, reply });
            cluster.wait(&taken, TIMEOUT * 11).err()
        });
        assert_eq!(failed, Some(error));
    }
}

/// A group with three voters that node 1 leads.
fn three_voters(mut cluster: SnapshotCluster) -> SnapshotCluster {
    (1..=3).rev().for_each(|node| cluster.create(node, 1, &[1, 2, 3], &[]));
    cluster.advance_until(SECOND, |cluster| cluster.raft(1, 1).role() == Role::Leader);
    cluster
}

#[test]
fn an_export_from_a_new_leader_includes_all_acknowledged_writes() {
    let mut cluster = three_voters(SnapshotCluster::new(3, move |_, setup| setup.config.apply_bytes_max = 1));
    cluster.write(1, 1, 1);
    cluster.engine(2, 1).get().hung = true;
    (0..10).for_each(|_| cluster.write(1, 1, 1));
    // Node 3 misses the last write, so only node 2 can win the election.
    cluster.isolate(3);
    cluster.write(1, 1, 1);
    let acknowledged = cluster.raft(1, 1).applied();
    cluster.isolate(1);
    cluster.reconnect(3);
    cluster.advance_until(SECOND * 3, |cluster| cluster.raft(2, 1).role() == Role::Leader);
    let exported = export(&mut cluster, 2, 1, 0);
    cluster.advance(TIMEOUT / 50);
    cluster.engine(2, 1).get().hung = false;
    assert!(cluster.wait(&exported, TIMEOUT).expect("the engine has caught up").position.index >= acknowledged);
}

/// Node 3 is the witness, and logs retain ten entries.
fn with_witness(leader_version: u8) -> SnapshotCluster {
    three_voters(SnapshotCluster::new(3, move |node, setup| {
        (setup.witness, setup.config.retain_entries) = (node == 3, 10);
        setup.wire_version = if node == 1 { leader_version } else { 7 };
    }))
}

fn log_length(cluster: &SnapshotCluster, node: u64) -> u64 {
    cluster.raft(node, 1).last().index.0 - cluster.raft(node, 1).base().position.index.0
}

#[test]
fn a_witness_keeps_the_entries_that_a_lagging_voter_needs() {
    let mut cluster = with_witness(7);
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
    let mut cluster = with_witness(7);
    cluster.isolate(2);
    (0..100).for_each(|_| cluster.write(1, 1, 1));
    cluster.advance(SECOND * 2);
    assert!(log_length(&cluster, 3) >= 100);
    cluster.reconnect_all();
    cluster.advance_until(SECOND * 4, |cluster| log_length(cluster, 3) <= 30);
}

#[test]
fn a_witness_compacts_its_log_when_its_disk_is_full() {
    let mut cluster = with_witness(7);
    let disk = cluster.disk(3);
    disk.set_capacity(disk.used() + 4 * MIB as u64);
    cluster.isolate(2);
    // Each write needs the witness for its majority.
    (0..300).for_each(|_| cluster.write(1, 1, 50 * KIB));
    assert!(log_length(&cluster, 3) < 200);
}

#[test]
fn a_witness_compacts_its_log_under_a_leader_on_wire_version_6() {
    let mut cluster = with_witness(6);
    (0..100).for_each(|_| cluster.write(1, 1, 1));
    assert!(log_length(&cluster, 3) <= 30);
}
