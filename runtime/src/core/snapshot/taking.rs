//! Takes snapshots from state machines, and limits how many engines produce a snapshot at a time.

use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::group::replica::Snapshot;
use crate::core::ids::Slot;
use crate::core::machine::MachineFailed;
use raftyard_raft::{Base, Instant};

/// Takes a snapshot of a group's state machine. See `Replica::snapshot`. At most
/// `snapshots_max` engines produce a snapshot at a time, because each snapshot may be a full copy of an engine's data.
pub(super) fn request_snapshot(
    cx: &Context,
    replicas: &mut ReplicaTable,
    slot: Slot,
    base: Base,
) -> Result<Snapshot, MachineFailed> {
    let asked = replicas.snapshots.contains(&slot);
    if replicas[slot].has_engine() && !asked && replicas.snapshots.len() >= cx.config.snapshots_max {
        return Ok(Snapshot::Later { begins: false });
    }
    let snapshot = replicas[slot].snapshot(base)?;
    match &snapshot {
        Snapshot::Later { begins: true } => replicas.snapshots.push(slot),
        Snapshot::Later { .. } | Snapshot::OnCore(..) => {}
        Snapshot::None | Snapshot::OfEngine(..) => replicas.snapshots.retain(|of| *of != slot),
    }
    Ok(snapshot)
}

/// Drops engine snapshots that their requesters did not collect in time, and the snapshot requests of stopped replicas.
pub(in crate::core) fn drop_forgotten_snapshots(cx: &Context, replicas: &mut ReplicaTable, now: Instant) {
    let timeout = cx.config.snapshot_timeout;

    for slot in std::mem::take(&mut replicas.snapshots) {
        let replica = &mut replicas[slot];
        if replica.runs() && replica.engine().is_some_and(|engine| engine.keeps_snapshot(now, timeout)) {
            replicas.snapshots.push(slot);
        } else {
            replica.drop_engine_snapshot(&cx.jobs);
        }
    }
}
