//! Prefetches groups into the CPU caches shortly before they are processed. This affects only performance. With many thousands of
//! groups, most are not cached, and prefetching overlaps their cache misses instead of stalling on each in turn.

use super::group::prefetch::Prefetcher;
use super::group::replica::Replica;
use super::host::Host;
use super::ids::Slot;
use super::log::durable::Waiting;
use raftyard_raft::GroupId;
use raftyard_storage::prefetch::prefetch;

impl Host {
    /// Maximum number of groups per prefetch. More groups would evict each other from the cache.
    pub(super) const PREFETCH_MAX: usize = 32;

    /// A core with at most this many groups keeps them all in its cache, and does not prefetch.
    const CACHED_GROUPS: Slot = 128;

    pub(super) fn prefetches(&self) -> bool {
        self.groups.count() > Self::CACHED_GROUPS
    }

    pub(super) fn prefetch_groups(&self, groups: impl Iterator<Item = GroupId>) {
        self.prefetch(groups.take(Self::PREFETCH_MAX).filter_map(|group| self.groups.index.get(&group).copied()));
    }

    /// Prefetches the groups whose records have just become durable.
    pub(super) fn prefetch_released(&self) {
        let released = self.log.wal.released();
        let next = self.log.durable.iter().take(Self::PREFETCH_MAX).take_while(|(seq, _)| *seq <= released);
        self.prefetch(next.filter_map(|(_, waiting)| match waiting {
            Waiting::Receipt(slot, _) => Some(*slot),
            _ => None,
        }));
    }

    /// Prefetches in three rounds. Each round follows pointers that the previous one has brought into the cache.
    pub(super) fn prefetch(&self, slots: impl Iterator<Item = Slot>) {
        if !self.prefetches() {
            return;
        }
        let mut seen = [&self.groups[0]; Self::PREFETCH_MAX];
        let mut count = 0;
        for (place, slot) in seen.iter_mut().zip(slots) {
            *place = &self.groups[slot];
            count += 1;
            prefetch(*place);
        }
        let groups = || seen[..count].iter().copied();
        groups().for_each(Replica::prefetch_parts);
        groups().for_each(|group| group.raft.visit_peers(&Prefetcher));
    }
}
