//! Takes snapshots from state machines, and limits how many engines produce a snapshot at a time.

use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::group::replica::Snapshot;
use crate::core::ids::Row;
use crate::core::machine::MachineFailed;
use raftyard_raft::{Base, Instant};

/// Takes a snapshot of a group's state machine. See `Replica::snapshot`. At most
/// `snapshots_max` engines produce a snapshot at a time, because each snapshot may be a full copy of an engine's data.
pub(super) fn request_snapshot(
    cx: &Context,
    replicas: &mut ReplicaTable,
    row: Row,
    base: Base,
) -> Result<Snapshot, MachineFailed> {
    let asked = replicas.snapshots.contains(&row);
    if replicas[row].has_engine() && !asked && replicas.snapshots.len() >= cx.config.snapshots_max {
        return Ok(Snapshot::Later { begins: false });
    }
    let snapshot = replicas[row].snapshot(base)?;
    match &snapshot {
        Snapshot::Later { begins: true } => replicas.snapshots.push(row),
        Snapshot::Later { .. } | Snapshot::OnCore(..) => {}
        Snapshot::None | Snapshot::OfEngine(..) => replicas.snapshots.retain(|of| *of != row),
    }
    Ok(snapshot)
}

/// Drops engine snapshots that their requesters did not collect in time, and the snapshot requests of stopped replicas.
pub(in crate::core) fn drop_forgotten_snapshots(cx: &Context, replicas: &mut ReplicaTable, now: Instant) {
    let timeout = cx.config.snapshot_timeout;

    for row in std::mem::take(&mut replicas.snapshots) {
        let replica = &mut replicas[row];
        if replica.runs() && replica.engine().is_some_and(|engine| engine.keeps_snapshot(now, timeout)) {
            replicas.snapshots.push(row);
        } else {
            replica.drop_engine_snapshot(&cx.jobs);
        }
    }
}
