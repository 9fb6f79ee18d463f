//! Prefetches groups into the CPU caches shortly before they are processed. This affects only performance. With many thousands of
//! groups, most are not cached, and prefetching overlaps their cache misses instead of stalling on each in turn.

use super::ReplicaTable;
use super::replica::Replica;
use crate::core::ids::Row;
use raftyard_raft::{GroupId, Viewer};
use raftyard_storage::prefetch::{CACHED_GROUPS, prefetch, prefetch_start};

/// Maximum number of groups per prefetch. More groups would evict each other from the cache.
pub(in crate::core) const PREFETCH_MAX: usize = 32;

/// Stands for the row of a group that the core does not host.
const NO_ROW: Row = Row::MAX;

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
        self.count() as usize > CACHED_GROUPS
    }

    pub(in crate::core) fn prefetch_groups(&self, groups: impl Iterator<Item = GroupId>) {
        self.prefetch(groups.take(PREFETCH_MAX).filter_map(|group| self.index.get(&group).copied()));
    }

    /// Like [`prefetch_groups`](Self::prefetch_groups), for work that reads none of the replicas' allocations.
    pub(in crate::core) fn prefetch_inline_state(&self, groups: impl Iterator<Item = GroupId>) {
        if self.prefetches() {
            let mut cold = ColdReplicas::default();
            groups.take(PREFETCH_MAX).filter_map(|group| self.index.get(&group)).for_each(|row| cold.push(*row));
            cold.rows[..cold.count].iter().for_each(|row| prefetch(&self[*row]));
        }
    }

    /// Fills `rows` with the rows of the groups of the next messages, and prefetches those that are probably not
    /// cached. Returns the number of rows. A group
    /// that the core does not host gets a row beyond the table. The flag of each message is whether it acknowledges entries.
    #[inline]
    pub(in crate::core) fn find_and_prefetch(
        &self,
        mut messages: impl Iterator<Item = (GroupId, bool)>,
        rows: &mut [Row; PREFETCH_MAX],
    ) -> usize {
        // An acknowledgement follows a proposal, whose group is still in the cache unless many proposals are in flight.
        let is_busy = self.proposals > CACHED_GROUPS;
        let (mut count, mut cold) = (0, ColdReplicas::default());
        // The cache misses of these lookups overlap only if no prefetches are issued between them.
        messages.all(|(group, is_acceptance)| {
            let row = self.index.get(&group).copied().unwrap_or(NO_ROW);
            if is_busy || !is_acceptance {
                cold.push(row);
            }
            rows[count % PREFETCH_MAX] = row;
            count += 1;
            count < PREFETCH_MAX
        });
        self.prefetch_cold(&cold);
        count
    }

    /// Prefetches replicas that were last used together with `used` others, if so many no longer fit into the cache.
    pub(in crate::core) fn prefetch_again(&self, rows: impl Iterator<Item = Row>, used: usize) {
        if used > CACHED_GROUPS {
            self.prefetch(rows);
        }
    }

    pub(in crate::core) fn prefetch(&self, rows: impl Iterator<Item = Row>) {
        if self.prefetches() {
            let mut cold = ColdReplicas::default();
            rows.take(PREFETCH_MAX).for_each(|row| cold.push(row));
            self.prefetch_cold(&cold);
        }
    }

    /// Prefetches the replicas whose engines have completed jobs.
    pub(in crate::core) fn prefetch_for_results(&self, rows: impl Iterator<Item = Row> + Clone) {
        if self.prefetches() {
            rows.clone().for_each(|row| prefetch(&self[row]));
            rows.for_each(|row| self[row].prefetch_for_result());
        }
    }

    /// Prefetches in three rounds. Each round follows pointers that the previous one has brought into the cache.
    #[inline(never)]
    fn prefetch_cold(&self, cold: &ColdReplicas) {
        if !self.prefetches() || cold.count == 0 {
            return;
        }
        let mut found = [&self[0]; PREFETCH_MAX];
        for (element, &row) in found.iter_mut().zip(&cold.rows[..cold.count]) {
            *element = self.get(row).unwrap_or(element);
            prefetch(*element);
        }
        let groups = || found[..cold.count].iter().copied();
        groups().for_each(Replica::prefetch_parts);
        if found[0].engine.is_none() {
            return groups().for_each(|group| group.raft.visit_peers(&Prefetcher));
        }
        let engines = || groups().filter_map(|group| group.engine.as_deref());
        engines().for_each(prefetch_start);
        groups().for_each(|group| group.raft.visit_peers_and_log_end(&Prefetcher));
        engines().for_each(|engine| engine.cell.prefetch());
    }
}

/// The rows of up to [`PREFETCH_MAX`] replicas that are probably not in the cache.
#[derive(Default)]
struct ColdReplicas {
    rows: [Row; PREFETCH_MAX],
    count: usize,
}

impl ColdReplicas {
    #[inline(always)]
    fn push(&mut self, row: Row) {
        self.rows[self.count % PREFETCH_MAX] = row;
        self.count += 1;
    }
}
