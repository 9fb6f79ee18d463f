//! The deadlines of a core's groups. Only one heap entry per group is valid. Stale entries are skipped when they reach the top,
//! so postponing a deadline on every heartbeat costs nothing.

use crate::core::ids::Slot;
use raftyard_raft::Instant;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// The deadlines of all groups of a core.
#[derive(Debug, Default)]
pub(in crate::core) struct Deadlines {
    heap: BinaryHeap<Reverse<(Instant, Slot)>>,
    /// By slot: the time of the valid entry in the heap, or [`Instant::NEVER`] if there is none.
    scheduled: Vec<Instant>,
}

impl Deadlines {
    /// Makes sure that `slot` becomes due at `at` or earlier.
    #[inline]
    pub(in crate::core) fn schedule(&mut self, slot: Slot, at: Instant) {
        if at < self.scheduled.get(slot as usize).copied().unwrap_or(Instant::NEVER) {
            self.push(slot, at);
        }
    }

    #[inline(never)]
    fn push(&mut self, slot: Slot, at: Instant) {
        let index = slot as usize;
        if self.scheduled.len() <= index {
            self.scheduled.resize(index + 1, Instant::NEVER);
        }
        self.scheduled[index] = at;
        self.heap.push(Reverse((at, slot)));
    }

    /// Removes and returns the next slot that is due at `now`. The caller must schedule the slot's next deadline.
    pub(in crate::core) fn pop_due(&mut self, now: Instant) -> Option<Slot> {
        while let Some(&Reverse((at, slot))) = self.heap.peek() {
            if at > now {
                return None;
            }
            self.heap.pop();
            if self.scheduled[slot as usize] == at {
                self.scheduled[slot as usize] = Instant::NEVER;
                return Some(slot);
            }
        }
        None
    }

    /// The earliest time in the heap. It may belong to a stale entry, but waking up too early is harmless.
    pub(in crate::core) fn next(&self) -> Option<Instant> {
        self.heap.peek().map(|&Reverse((at, _))| at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_earliest_deadline_of_a_slot_counts() {
        let mut deadlines = Deadlines::default();
        deadlines.schedule(3, Instant(50));
        deadlines.schedule(3, Instant(20));
        deadlines.schedule(3, Instant(30));
        deadlines.schedule(1, Instant(40));
        assert_eq!(deadlines.next(), Some(Instant(20)));
        assert_eq!(deadlines.pop_due(Instant(10)), None);
        assert_eq!(deadlines.pop_due(Instant(60)), Some(3));
        assert_eq!(deadlines.pop_due(Instant(60)), Some(1));
        assert_eq!(deadlines.pop_due(Instant(60)), None);
    }
}
