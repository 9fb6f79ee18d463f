//! Tracks which positions a store has applied, and which of them are durable. Each core records its own writes, and
//! only a sync or another rare call combines them.

use crate::sync::{Sharded, lock};
use raftyard_raft::{GroupId, LogPosition};
use rustc_hash::FxHashMap;
use std::sync::{Arc, Mutex, MutexGuard};

/// Maximum length of [`CoreWrites::applied`].
const APPLIED_MAX: usize = 16 << 10;

type Positions = FxHashMap<GroupId, LogPosition>;

/// The durable position of one group. The group's engine reads it after every sync.
pub(super) type Durable = Arc<Mutex<LogPosition>>;

#[derive(Default)]
pub(super) struct Progress {
    /// It is locked before the cores' writes.
    unsynced: Mutex<Unsynced>,
    cores: Sharded<Mutex<CoreWrites>>,
    durable: Mutex<FxHashMap<GroupId, Durable>>,
}

/// The writes of all cores since the last sync started.
#[derive(Default)]
pub(super) struct Unsynced {
    pub(super) positions: Positions,
    /// Whether no write has been in progress since then. This is false at first, because a killed process may have left
    /// unsynced writes behind.
    pub(super) is_clean: bool,
}

/// The writes of one core that have not been added to [`Unsynced`].
#[derive(Default)]
struct CoreWrites {
    positions: Positions,
    /// The newer positions, oldest first. Adding many to `positions` at once causes fewer cache misses.
    applied: Vec<(GroupId, LogPosition)>,
    has_finished: bool,
    /// The number of writes in progress, which may already be visible.
    in_progress: usize,
}

/// Marks a write as in progress. A write that fails or panics may still have taken effect.
pub(super) struct Writing<'a>(&'a Mutex<CoreWrites>);

impl Progress {
    pub(super) fn begin_write(&self) -> Writing<'_> {
        let own = self.cores.own();
        lock(own).in_progress += 1;
        Writing(own)
    }

    /// Collects the writes of all cores at one instant. A group's writes may be in several shards, and a later sync
    /// must not find an earlier position.
    pub(super) fn unsynced(&self) -> MutexGuard<'_, Unsynced> {
        let mut unsynced = lock(&self.unsynced);
        let mut taken = Vec::new();

        for mut core in self.cores.lock_all() {
            let has_finished = std::mem::take(&mut core.has_finished);
            unsynced.is_clean &= !has_finished && core.in_progress == 0;
            taken.push((std::mem::take(&mut core.positions), std::mem::take(&mut core.applied)));
        }

        for (group, position) in taken.into_iter().flat_map(|(older, newer)| older.into_iter().chain(newer)) {
            let known = unsynced.positions.entry(group).or_insert(position);
            if known.index < position.index {
                *known = position;
            }
        }
        unsynced
    }

    pub(super) fn durable(&self, group: GroupId) -> Option<LogPosition> {
        lock(&self.durable).get(&group).map(|durable| *lock(durable))
    }

    pub(super) fn set_durable(&self, positions: impl IntoIterator<Item = (GroupId, LogPosition)>) {
        let mut durable = lock(&self.durable);
        for (group, position) in positions {
            *lock(durable.entry(group).or_default()) = position;
        }
    }

    /// Sets a group's durable position, and returns a handle that follows it.
    pub(super) fn open(&self, group: GroupId, position: LogPosition) -> Durable {
        let durable = Arc::clone(lock(&self.durable).entry(group).or_default());
        *lock(&durable) = position;
        durable
    }

    pub(super) fn forget_durable(&self, group: GroupId) {
        lock(&self.durable).remove(&group);
    }
}

impl Writing<'_> {
    pub(super) fn note_applied(&self, positions: impl Iterator<Item = (GroupId, LogPosition)>) {
        let own = &mut *lock(self.0);
        own.applied.extend(positions);

        if own.applied.len() >= APPLIED_MAX {
            own.applied.drain(..).for_each(|(group, position)| _ = own.positions.insert(group, position));
        }
    }
}

impl Drop for Writing<'_> {
    fn drop(&mut self) {
        let mut own = lock(self.0);
        own.in_progress -= 1;
        own.has_finished = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::port::CoreId;
    use crate::sync::work_for;
    use raftyard_raft::{LogIndex, Term};

    #[test]
    fn a_sync_covers_the_latest_position_whichever_core_has_applied_it() {
        let progress = Progress::default();
        progress.unsynced().is_clean = true;

        for (core, index) in [(0, 1), (2, 2), (1, 3)] {
            let _core = work_for(CoreId(core));
            let position = LogPosition { index: LogIndex(index), term: Term(1) };
            progress.begin_write().note_applied([(GroupId(1), position)].into_iter());
        }

        let unsynced = progress.unsynced();
        assert!(!unsynced.is_clean);
        assert_eq!(unsynced.positions[&GroupId(1)].index, LogIndex(3));
    }
}
