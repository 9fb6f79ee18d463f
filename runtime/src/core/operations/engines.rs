//! Resumes and closes the engines of replicas.

use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::ids::Row;
use crate::core::liveness::replicas::Replicas;
use crate::core::transport::Links;

/// Lets an engine take new work again after it was quiesced for a move.
pub(in crate::core) fn resume_engine(cx: &mut Context, replicas: &mut Replicas, links: &Links, row: Row) {
    if replicas[row].resume_engine() {
        replicas.poll_again(cx, links, row);
    }
}

/// Closes the engine of a replica, if it has one.
pub(in crate::core) fn close_engine(cx: &Context, replicas: &ReplicaTable, row: Row) {
    if let Some(engine) = replicas[row].engine() {
        cx.jobs.close_engine(replicas[row].raft.group(), engine.cell.clone());
    }
}

/// Closes all engines, because the core stops.
pub(in crate::core) fn close_engines(cx: &Context, replicas: &ReplicaTable) {
    replicas.rows().for_each(|row| close_engine(cx, replicas, row));
}

/// Closes the engines that were opened after [`close_engines`]. No job may be running, because the core would
/// have to wait for its engine.
pub(in crate::core) fn close_remaining_engines(cx: &Context, replicas: &ReplicaTable) {
    let is_open = |&row: &Row| replicas[row].engine().is_some_and(|held| held.cell.open().is_some());
    let open: Vec<Row> = replicas.rows().filter(is_open).collect();
    open.into_iter().for_each(|row| close_engine(cx, replicas, row));
}
