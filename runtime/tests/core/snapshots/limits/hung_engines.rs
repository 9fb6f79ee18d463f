//! Transfers, exports, saves and imports whose engine hangs.

use super::cluster::{Call, SnapshotCluster, TIMEOUT};
use super::{KIB, SECOND, one_berth, three_voters};
use asyncband::oneshot;
use raftyard_raft::{Base, Configuration, GroupId, LogIndex, LogPosition, Member, NodeId, ReplicaId, Role, Term};
use raftyard_runtime::group::Joining;
use raftyard_runtime::request::{CompactError, ControlError, Exported, ImportStep, Request};
use std::sync::Arc;

type PendingExport = oneshot::Receiver<Result<Exported, ControlError>>;

fn export(cluster: &mut SnapshotCluster, node: u64, group: u64, number: u64) -> PendingExport {
    cluster.request(node, |reply| Request::Export { group: GroupId(group), number, reply })
}

/// Two groups on one node with one berth. Their engines are in memory, and the first engine hangs.
fn hung_and_healthy(after: Option<Call>) -> SnapshotCluster {
    let mut cluster = one_berth(1);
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
fn an_export_from_a_hung_engine_fails_and_frees_its_berth() {
    for after in [None, Some(Call::Snapshot)] {
        let mut cluster = hung_and_healthy(after);
        // An engine may take ten timeouts to return the snapshot, but only one for each chunk.
        let timeouts = if after.is_none() { 10 } else { 1 };
        for (number, limit) in [(0, TIMEOUT * timeouts + TIMEOUT / 10), (Exported::RESTART, TIMEOUT / 10)] {
            let hung = export(&mut cluster, 1, 1, number);
            assert_eq!(cluster.wait(&hung, limit), Err(ControlError::SnapshotInterrupted));
        }
        let healthy = export(&mut cluster, 1, 2, 0);
        cluster.wait(&healthy, TIMEOUT / 10).expect("the berth is free");
    }
}

#[test]
fn a_save_from_a_hung_engine_fails_and_frees_its_berth() {
    for after in [None, Some(Call::Snapshot)] {
        let mut cluster = hung_and_healthy(after);
        let compact = |cluster: &mut SnapshotCluster, group| {
            cluster.request(1, |reply| Request::Compact { group: GroupId(group), index: LogIndex(2), reply })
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
    for (after, error) in
        [(Call::Restore, ControlError::SnapshotRejected), (Call::Write, ControlError::SnapshotInterrupted)]
    {
        let (mut cluster, group) = (one_berth(1), GroupId(1));
        let joined =
            cluster.request(1, |reply| Request::JoinGroup { joining: Joining { group, replica: ReplicaId(1) }, reply });
        cluster.wait(&joined, SECOND).expect("the group is new");
        cluster.engine(1, 1).get().hangs_after = Some(after);
        let members = Configuration::new(vec![Member { replica: ReplicaId(1), node: NodeId(1) }]).expect("one member");
        let position = LogPosition { index: LogIndex(5), term: Term(2) };
        let base = Base { position, configuration: Arc::new(members), configuration_index: position.index };
        let steps = [ImportStep::Begin(base), ImportStep::Piece("state".into()), ImportStep::End];
        let failed = steps.into_iter().find_map(|step| {
            let taken = cluster.request(1, |reply| Request::Import { group, number: 1, step, reply });
            cluster.wait(&taken, TIMEOUT * 11).err()
        });
        assert_eq!(failed, Some(error));
    }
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
