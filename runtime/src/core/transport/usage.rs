//! Distinguishes the groups that fill a link from the groups that hardly use it.
//!
//! The size of an append does not distinguish them, because a busy group with small values also sends appends of a single entry. While
//! groups wait for a link, this module therefore counts the bytes that each group sends over it. It never affects correctness.

use raftyard_raft::GroupId;
use rustc_hash::FxHashMap;

/// The counts are halved after this many heartbeat intervals. A busy group may wait for about as long between two appends.
const HALVING_INTERVALS: u8 = 10;
/// A *heavy* group has sent more than this many times as much as the average group.
const HEAVY_FACTOR: u64 = 2;

/// The recent users of the link to one core. It has at most one item for each group that the core has recently led.
#[derive(Debug, Default)]
pub(super) struct Usage {
    bytes: FxHashMap<GroupId, u64>,
    total_bytes: u64,
    intervals: u8,
}

impl Usage {
    #[cold]
    pub(super) fn note_sent(&mut self, group: GroupId, bytes: usize) {
        *self.bytes.entry(group).or_default() += bytes as u64;
        self.total_bytes += bytes as u64;
    }

    /// Returns the part of `reserve` that a group may use: all of it if the group has sent nothing, and none if the group has sent
    /// as much as the average group.
    pub(super) fn part_of(&self, reserve: usize, group: GroupId) -> usize {
        let Some(average) = self.total_bytes.checked_div(self.bytes.len() as u64) else { return 0 };
        let unused = average.saturating_sub(self.bytes.get(&group).copied().unwrap_or(0));
        (u128::from(unused) * reserve as u128 / u128::from(average.max(1))) as usize
    }

    pub(super) fn is_heavy(&self, group: GroupId) -> bool {
        self.bytes.get(&group).is_some_and(|bytes| bytes * self.bytes.len() as u64 > HEAVY_FACTOR * self.total_bytes)
    }

    pub(super) fn end_interval(&mut self) {
        self.intervals = (self.intervals + 1) % HALVING_INTERVALS;
        if self.intervals == 0 && self.total_bytes > 0 {
            self.bytes.retain(|_, bytes| {
                *bytes /= 2;
                *bytes > 0
            });
            self.bytes.shrink_to(2 * self.bytes.len());
            self.total_bytes = self.bytes.values().sum();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_that_has_recently_sent_less_gets_more_of_the_reserve() {
        let mut usage = Usage::default();
        let parts = |usage: &Usage| [1, 2, 3, 4].map(|group| usage.part_of(100, GroupId(group)));
        assert_eq!(parts(&usage), [0; 4], "the link is not saturated");
        for (group, bytes) in [(1, 4000), (2, 20_000), (3, 36_000)] {
            usage.note_sent(GroupId(group), bytes);
        }
        assert_eq!(parts(&usage), [80, 0, 0, 100]);
        for _ in 0..50 {
            usage.note_sent(GroupId(3), 3000);
            usage.end_interval();
        }
        assert!(parts(&usage)[1] > 90, "{:?}", parts(&usage));
        (0..200).for_each(|_| usage.end_interval());
        assert!(usage.bytes.is_empty());
    }
}
