//! Exposes a replica's heap allocations for prefetching. A caller with many replicas loads them into the CPU caches before it
//! feeds inputs to a batch of replicas. This crate cannot issue prefetches, and does not know when they would help.

use crate::raft::{Raft, State};

/// Receives references to parts of a replica, so that the caller can prefetch them into the CPU cache. Only their addresses
/// matter, not their contents.
pub trait Viewer {
    /// Visits one part. An empty part marks the start of an unused buffer.
    fn view<T: ?Sized>(&self, part: &T);
}

impl Raft {
    /// Visits the replica's most frequently used heap allocations. This method reads the replica, so the replica itself
    /// should already be in the CPU cache.
    pub fn visit_allocations(&self, viewer: &impl Viewer) {
        if let State::Leader(leadership) = &self.state {
            viewer.view(&**leadership);
        }
        if let Some(oldest) = self.log.oldest() {
            viewer.view(oldest);
        } else if let Some(buffer) = self.log.empty_buffer() {
            viewer.view(buffer);
        }
    }

    /// Visits the allocations that are reached through the parts from `visit_allocations`: the progress of each peer, and the data
    /// of the oldest entry in memory.
    pub fn visit_peers(&self, viewer: &impl Viewer) {
        self.visit_progress(viewer);
        // This entry is usually the next to be applied. The hardware prefetcher loads the rest of its data.
        if let Some(first) = self.log.oldest().and_then(|oldest| oldest.data.first()) {
            viewer.view(first);
        }
    }

    /// Like `visit_peers`, for a caller that does not read the data of committed entries. It visits the place of the next entry instead.
    pub fn visit_peers_and_log_end(&self, viewer: &impl Viewer) {
        self.visit_progress(viewer);
        if self.log.oldest().is_some() {
            viewer.view(self.log.end_of_entries());
        }
    }

    #[inline(always)]
    fn visit_progress(&self, viewer: &impl Viewer) {
        if let State::Leader(leadership) = &self.state {
            match leadership.peers.as_array::<2>() {
                // A part of constant size needs no loop.
                Some(both) => viewer.view(both),
                None => leadership.peers.iter().for_each(|peer| viewer.view(peer)),
            }
        }
    }
}
