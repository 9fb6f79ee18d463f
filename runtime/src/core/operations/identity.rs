//! Records a replica's group identity, and attaches the identity to frames.

use crate::core::group::ReplicaTable;
use crate::core::ids::Row;
use crate::identity::GroupIdentity;
use raftyard_raft::GroupId;
use raftyard_storage::wal::{StateChange, Wal};

/// Records a new identity of a replica. The record precedes all entries and snapshots that the replica accepts under
/// that identity. Returns false, and changes nothing, if the record cannot be written now.
pub(in crate::core) fn set_identity(
    replicas: &mut ReplicaTable,
    wal: &mut Wal,
    row: Row,
    identity: GroupIdentity,
    imports: bool,
) -> bool {
    let replica = &mut replicas[row];
    // The log of the destination core already has the old identity of a replica that is moving.
    if replica.is_departing() || !wal.has_room_for(0) {
        return false;
    }
    replica.adopt_identity(identity, imports);
    let change = StateChange { identity: Some(identity.stored(imports)), ..StateChange::default() };
    let seq = wal.record_state(replica.raft.group(), replica.raft.replica(), change);
    replicas.note_recorded(row, seq, 0);
    true
}

/// The payload that carries a group's identity in a frame other than a batch of messages. It is empty if the identity is unknown.
pub(in crate::core) fn identity_payload(replicas: &ReplicaTable, group: GroupId) -> Vec<u8> {
    let identity = replicas.index.get(&group).map(|&row| replicas[row].identity());
    let identity = identity.filter(|identity| identity.is_known());
    identity.map_or_else(Vec::new, |identity| identity.to_bytes().into())
}
