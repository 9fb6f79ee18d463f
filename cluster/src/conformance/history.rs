//! Decides which offsets an instance may have after a crash.

use std::ops::RangeInclusive;

/// The states since the last sync, oldest first. A state has the allowed offsets of each shard.
pub(super) struct History(Vec<Vec<RangeInclusive<usize>>>);

impl History {
    /// Starts a history in which all writes are durable.
    pub(super) fn new(offsets: &[usize]) -> History {
        let mut history = History(Vec::new());
        history.push(offsets, offsets);
        history
    }

    /// Adds a state in which each shard may independently have any offset between its two bounds.
    pub(super) fn push(&mut self, lowest: &[usize], highest: &[usize]) {
        self.0.push(lowest.iter().zip(highest).map(|(lowest, highest)| *lowest..=*highest).collect());
    }

    pub(super) fn allows(&self, offsets: &[usize]) -> bool {
        self.0.iter().any(|state| state.iter().zip(offsets).all(|(allowed, offset)| allowed.contains(offset)))
    }

    pub(super) fn allows_shard(&self, shard: usize, offset: usize) -> bool {
        self.0.iter().any(|state| state[shard].contains(&offset))
    }

    pub(super) fn synced(&self, shard: usize) -> usize {
        *self.0[0][shard].start()
    }
}
