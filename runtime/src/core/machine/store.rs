//! Applies the entries of several groups to their shared store in one call.

use super::engine::EngineWork;
use crate::store::GroupBatch;
use raftyard_storage::prefetch::prefetch;
use std::sync::Arc;

/// Applies all entries, and then does the rest of each group's work.
pub(in crate::core) fn apply_together(works: &mut [Box<EngineWork>]) {
    let Some(store) = works.first().and_then(|work| work.store.as_ref()).map(Arc::clone) else { return };
    works.iter().for_each(|work| prefetch(&**work));
    works.iter().for_each(|work| prefetch(&work.entries[..]));
    let parts = works.iter_mut().filter_map(|work| {
        let EngineWork { group, cell, entries, needs_responses, calls_engine, responses, .. } = &mut **work;
        // An engine is closed after an earlier job has failed. That job's entries may be missing, so later entries must be skipped.
        let is_closed = *calls_engine && cell.as_ref()?.open().is_none();
        (!is_closed).then(|| GroupBatch::new(*group, entries, *needs_responses, responses))
    });
    store.apply(&mut parts.collect::<Vec<_>>());
    works.iter_mut().for_each(|work| work.finish());
}
