//! The cursors of `SCAN`. A cursor is a random number, and the node remembers the position that it stands for.
//!
//! A position includes the groups with which the scan started, which do not fit into a number. A cursor from another
//! node, an earlier process or an earlier layout is unknown here, so it can never continue at a wrong position.

use crate::membership::random;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

/// Maximum number of unused cursors, and separately of used cursors. The oldest cursor expires first.
const CURSORS_MAX: usize = 16 << 10;
/// Some clients store a cursor in a double, which holds this many bits exactly.
const CURSOR_BITS: u32 = f64::MANTISSA_DIGITS;

/// Where a scan continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Position {
    /// The indexes of the groups that the port led when the scan started.
    pub(super) groups: Arc<[usize]>,
    /// The number of those groups that the scan has finished.
    pub(super) finished: usize,
    /// The state machine's cursor in the next group.
    pub(super) within: u64,
}

/// The cursors that a node has issued under one layout.
#[derive(Debug, Default)]
pub(super) struct Cursors {
    unused: Recent,
    /// A client may repeat a step. These cursors have their own limit, so that a fast scan does not expire a slow scan.
    used: Recent,
    /// The groups of the latest scan. Scans share the list while no leader changes.
    latest_groups: Arc<[usize]>,
}

#[derive(Debug, Default)]
struct Recent {
    positions: HashMap<u64, Position>,
    /// The cursors by age. It may also have cursors that are no longer in `positions`.
    order: VecDeque<u64>,
}

impl Cursors {
    /// Returns the first position of a scan of these groups.
    pub(super) fn start(&mut self, groups: Vec<usize>) -> Position {
        if *self.latest_groups != groups {
            self.latest_groups = groups.into();
        }
        Position { groups: Arc::clone(&self.latest_groups), finished: 0, within: 0 }
    }

    /// Returns a new cursor, which is never zero.
    pub(super) fn issue(&mut self, position: Position) -> u64 {
        let cursor = (random() >> (u64::BITS - CURSOR_BITS)).max(1);
        self.unused.insert(cursor, position);
        cursor
    }

    /// Returns `None` if the cursor has expired or was not issued here.
    pub(super) fn resume(&mut self, cursor: u64) -> Option<Position> {
        if let Some(position) = self.unused.positions.remove(&cursor) {
            self.used.insert(cursor, position);
        }
        self.used.positions.get(&cursor).cloned()
    }
}

impl Recent {
    fn insert(&mut self, cursor: u64, position: Position) {
        self.positions.insert(cursor, position);
        self.order.push_back(cursor);

        while self.positions.len() > CURSORS_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.positions.remove(&oldest);
        }
        if self.order.len() > 2 * CURSORS_MAX {
            self.order.retain(|cursor| self.positions.contains_key(cursor));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fast_scan_does_not_expire_a_slow_scan() {
        let mut cursors = Cursors::default();
        let position = cursors.start(vec![3, 5]);
        let slow = cursors.issue(position.clone());

        for _ in 0..3 * CURSORS_MAX {
            let fast = cursors.issue(position.clone());
            assert!(fast < 1 << 53 && cursors.resume(fast).is_some());
        }

        assert!(cursors.unused.order.len() <= 2 * CURSORS_MAX && cursors.used.positions.len() == CURSORS_MAX);
        assert_eq!([cursors.resume(slow), cursors.resume(slow)], [Some(position.clone()), Some(position)]);
    }

    #[test]
    fn the_oldest_abandoned_cursor_expires() {
        let mut cursors = Cursors::default();
        let position = cursors.start(vec![0]);
        let issued: Vec<_> = (0..=CURSORS_MAX).map(|_| cursors.issue(position.clone())).collect();

        assert_eq!([cursors.resume(issued[0]), cursors.resume(issued[1])], [None, Some(position)]);
    }
}
