//! Prefetches groups into the CPU caches shortly before they are processed. This affects only performance. With many thousands of
//! groups, most are not cached, and prefetching overlaps their cache misses instead of stalling on each in turn.

use super::ReplicaTable;
use super::replica::Replica;
use crate::core::ids::Slot;
use raftyard_raft::{GroupId, Viewer};
use raftyard_storage::prefetch::{prefetch, prefetch_start};

/// Maximum number of groups per prefetch. More groups would evict each other from the cache.
pub(in crate::core) const PREFETCH_MAX: usize = 32;
/// A core with at most this many groups keeps them all in its cache, and does not prefetch.
const CACHED_GROUPS: Slot = 128;

/// A visitor that prefetches each part that it visits.
pub(in crate::core) struct Prefetcher;

impl Viewer for Prefetcher {
    #[inline]
    fn view<T: ?Sized>(&self, part: &T) {
        if size_of_val(part) == 0 { prefetch_start(part) } else { prefetch(part) }
    }
}

impl ReplicaTable {
    pub(in crate::core) fn prefetches(&self) -> bool {
        self.count() > CACHED_GROUPS
    }

    pub(in crate::core) fn prefetch_groups(&self, groups: impl Iterator<Item = GroupId>) {
        self.prefetch(groups.take(PREFETCH_MAX).filter_map(|group| self.index.get(&group).copied()));
    }

    /// Prefetches replicas that were last used together with `used` others, if so many no longer fit into the cache.
    pub(in crate::core) fn prefetch_again(&self, slots: impl Iterator<Item = Slot>, used: usize) {
        if used > CACHED_GROUPS as usize {
            self.prefetch(slots);
        }
    }

    /// Prefetches in three rounds. Each round follows pointers that the previous one has brought into the cache.
    pub(in crate::core) fn prefetch(&self, slots: impl Iterator<Item = Slot>) {
        if !self.prefetches() {
            return;
        }
        let mut seen = [&self[0]; PREFETCH_MAX];
        let mut count = 0;
        for (element, slot) in seen.iter_mut().zip(slots) {
            *element = &self[slot];
            count += 1;
        }
        let groups = || seen[..count].iter().copied();
        // `slots` may read a hash table. Those cache misses overlap only if no prefetches are issued between them.
        groups().for_each(prefetch);
        groups().for_each(Replica::prefetch_parts);
        groups().for_each(|group| group.raft.visit_peers(&Prefetcher));
    }
}
