//! Applies the entries of several groups to their shared store in one call.

use super::engine::{EngineWork, OtherWork};
use crate::store::{GroupBatch, Isolation, SharedStore};
use raftyard_raft::{Entry, EntryKind};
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

/// Whether the store's [`Isolation`] keeps this work out of the batches.
#[inline]
pub(in crate::core) fn runs_alone(store: &SharedStore, work: &EngineWork) -> bool {
    let Some(isolation) = &store.isolation else { return false };
    let is_long = |entry: &Entry| match entry.kind {
        EntryKind::Command => (isolation.is_long_command)(&entry.data),
        kind => kind == EntryKind::Configuration,
    };

    isolation.resident == Some(work.group)
        || work.other.as_ref().is_some_and(|other| has_long_call(isolation, other))
        || (store.accepts_concurrent_batches() && work.entries.iter().any(is_long))
}

fn has_long_call(isolation: &Isolation, other: &OtherWork) -> bool {
    let claimed = other.claimed_queries.iter().filter_map(|(_, query)| query.as_ref());
    let has_long_query = other.queries.iter().chain(claimed).any(|query| (isolation.is_long_query)(query));

    other.syncs || other.makes_snapshot || has_long_query
}
