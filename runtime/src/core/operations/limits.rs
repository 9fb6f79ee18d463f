//! Checks whether a core can accept another entry for a group.

use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::ids::Row;
use crate::request::{Limit, NotProposed};
use raftyard_raft::{GroupId, Raft, Role};
use raftyard_storage::wal::Wal;

/// Finds the group for a proposal of `bytes`, and checks that the core can take it.
#[inline(always)]
pub(in crate::core) fn row_for_proposal(
    cx: &Context,
    replicas: &ReplicaTable,
    wal: &Wal,
    group: GroupId,
    bytes: usize,
) -> Result<Row, NotProposed> {
    let row = replicas.available(cx, group)?;
    let bytes_max = cx.config.entry_bytes_max;
    if bytes > bytes_max {
        return Err(NotProposed::TooLarge { bytes, bytes_max });
    }
    if replicas.log_bytes > cx.config.log_bytes_max {
        return Err(NotProposed::Overloaded(cx.overload(Limit::LogMemory)));
    }
    // A follower redirects to the leader instead, and a leader that is transferring leadership will soon do the same.
    let keeps_group = |raft: &Raft| raft.is_alone() || raft.role() == Role::Leader && raft.transferee().is_none();
    if wal.is_full() && keeps_group(&replicas[row].raft) {
        return Err(NotProposed::DiskFull);
    }
    Ok(row)
}
