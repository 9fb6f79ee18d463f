//! Applies the entries of several groups to their shared store in one call.

use super::MachineFailed;
use super::engine::{EngineCell, EngineResult, EngineWork};
use crate::store::SharedStore;
use raftyard_raft::GroupId;
use std::io;
use std::sync::Arc;

/// The input of a job that has entries for a store.
pub(in crate::core) struct StoreWork {
    pub(in crate::core) store: Arc<SharedStore>,
    pub(in crate::core) group: GroupId,
    pub(in crate::core) cell: EngineCell,
    pub(in crate::core) work: EngineWork,
}

/// Applies all entries, and then does the rest of each group's work.
pub(in crate::core) fn apply_together(parts: Vec<StoreWork>) -> Vec<(EngineCell, Result<EngineResult, MachineFailed>)> {
    let Some(first) = parts.first() else { return Vec::new() };
    // An engine is closed after an earlier job has failed. That job's entries may be missing, so later entries must be skipped.
    let entries = parts.iter().map(|part| {
        let is_open = part.cell.open().is_some();
        (part.group, if is_open { &part.work.entries[..] } else { &[] })
    });
    let applied = first.store.apply(entries.collect());
    let finish = |(StoreWork { cell, work, .. }, responses): (_, io::Result<_>)| {
        let at = work.entries.first().map(|entry| entry.index);
        let responses = responses.map_err(|error| MachineFailed { reason: error.to_string(), at });
        let result = cell.call(|engine| work.finish(engine, Some(responses?)));
        (cell, result)
    };
    parts.into_iter().zip(applied).map(finish).collect()
}
