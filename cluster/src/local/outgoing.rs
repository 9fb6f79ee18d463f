//! The store's snapshots that this node is sending to other replicas.
//!
//! A transfer holds only the id of its snapshot, so that the node can close a snapshot whose receiver has stalled.

use crate::erased::OrderedMap;
use crate::lock::lock;
use raftyard_node::machine::SnapshotSource;
use std::sync::Mutex;

type Source = Box<dyn SnapshotSource + Send>;

/// No method calls or drops a source while it holds the lock, because both may block.
#[derive(Default)]
pub(super) struct OutgoingSnapshots(Mutex<State>);

#[derive(Default)]
struct State {
    /// A source is `None` while it is in use.
    sources: OrderedMap<OutgoingId, Option<Source>>,
    last_id: OutgoingId,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct OutgoingId(u64);

impl OutgoingSnapshots {
    pub(super) fn add(&self, source: Source) -> OutgoingId {
        let State { sources, last_id } = &mut *lock(&self.0);
        last_id.0 += 1;
        sources.insert(*last_id, Some(source));
        *last_id
    }

    /// Returns `None` if the snapshot has been closed.
    pub(super) fn with<T>(&self, id: OutgoingId, call: impl FnOnce(&mut Source) -> T) -> Option<T> {
        let mut source = lock(&self.0).sources.get_mut(&id)?.take()?;
        let result = call(&mut source);

        let mut state = lock(&self.0);
        if let Some(slot) = state.sources.get_mut(&id) {
            *slot = Some(source);
        }
        drop(state);
        Some(result)
    }

    pub(super) fn close(&self, id: OutgoingId) {
        let closed = lock(&self.0).sources.remove(&id);
        drop(closed);
    }

    /// Returns the number of snapshots. A snapshot that is in use is closed when that call returns.
    pub(super) fn close_all(&self) -> usize {
        let closed = std::mem::take(&mut lock(&self.0).sources);
        closed.len()
    }
}
