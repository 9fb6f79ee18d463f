//! Moves of a group whose engine is stalled or always busy.

use super::{ELECTION_MS, EngineCluster, GROUP, HANDOVER_MS, HEARTBEAT_MS, ONE, TWO};
use raftyard_runtime::core::core_of;
use raftyard_runtime::core::port::CoreId;
use raftyard_runtime::request::{ControlError, Request};

#[test]
fn a_replica_keeps_voting_while_its_move_waits_for_the_engine() {
    let mut cluster = EngineCluster::new(2);
    let to = CoreId(1 - core_of(GROUP, 2).0);
    cluster.hang(&[TWO]);
    cluster.run(2 * HEARTBEAT_MS);
    let failed = cluster.send(TWO, |reply| Request::MoveGroup { group: GROUP, to, reply });
    assert!((0..HANDOVER_MS / 5).all(|_| cluster.write(ONE)));
    assert_eq!(failed.try_recv(), Ok(Err(ControlError::Restless)));
    let moved = cluster.send(TWO, |reply| Request::MoveGroup { group: GROUP, to, reply });
    cluster.run(HEARTBEAT_MS);
    cluster.hung.clear();
    cluster.run(ELECTION_MS);
    assert_eq!(moved.try_recv(), Ok(Ok(())));
    assert_eq!(cluster.apply_status(TWO).applied_index, cluster.replica(ONE).commit());
}

#[test]
fn a_group_moves_although_its_engine_always_has_work() {
    let mut cluster = EngineCluster::new(1);
    cluster.slow.insert(ONE, 12);
    (0..10).for_each(|_| _ = cluster.write(ONE));
    let to = CoreId(1 - core_of(GROUP, 2).0);
    let moved = cluster.send(ONE, |reply| Request::MoveGroup { group: GROUP, to, reply });
    (0..10).for_each(|_| _ = cluster.write(ONE));
    assert_eq!(moved.try_recv(), Ok(Ok(())));
}
