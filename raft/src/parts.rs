//! Exposes a replica's heap allocations for prefetching. A caller with many replicas loads them into the CPU caches before it
//! feeds inputs to a batch of replicas. This crate cannot issue prefetches, and does not know when they would help.

use crate::raft::{Raft, State};

/// Maximum number of bytes of an entry to prefetch. The hardware prefetcher loads the rest.
const DATA_BYTES_MAX: usize = 128;

/// Receives references to parts of a replica. Only their addresses matter, not their contents.
pub trait Viewer {
    /// Visits one part.
    fn view<T: ?Sized>(&self, part: &T);
}

impl Raft {
    /// Visits the allocations that the replica points to and that most inputs need. This reads the replica, so the replica itself
    /// should already be cached.
    pub fn show_parts(&self, viewer: &impl Viewer) {
        if let State::Leader(leadership) = &self.state {
            viewer.view(&**leadership);
        }
        if let Some(newest) = self.log.newest() {
            viewer.view(newest);
        }
    }

    /// Visits the allocations that those parts point to.
    pub fn show_peers(&self, viewer: &impl Viewer) {
        if let State::Leader(leadership) = &self.state {
            viewer.view(&*leadership.peers);
        }
        if let Some(newest) = self.log.newest() {
            // This entry is usually the next to be applied.
            viewer.view(&newest.data[..newest.data.len().min(DATA_BYTES_MAX)]);
        }
    }
}
