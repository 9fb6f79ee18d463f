//! Prefetches the parts of a replica into the processor's caches.

use raftyard_raft::Viewer;
use raftyard_storage::prefetch::prefetch;

/// A visitor that prefetches each part that it visits.
pub(in crate::core) struct Prefetcher;

impl Viewer for Prefetcher {
    #[inline]
    fn view<T: ?Sized>(&self, part: &T) {
        prefetch(part);
    }
}
