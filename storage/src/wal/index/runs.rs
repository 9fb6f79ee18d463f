//! The locations of one group's entries, as runs of consecutive indexes that each lie within one record.
//!
//! This module handles only the range arithmetic for the index. No entry may ever be in two runs.

use crate::format::checkpoint::Stretch;
use crate::io::BLOCK_BYTES;
use raftyard_raft::LogIndex;
use std::collections::VecDeque;
use std::ops::RangeInclusive;

/// The segment number of records in the active batch. Their offset is relative to the start of the batch.
pub(crate) const IN_ACTIVE_BATCH: u32 = u32::MAX;

/// The location of a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Location {
    pub(crate) segment: u32,
    pub(crate) offset: u32,
    pub(crate) len: u32,
}

impl Location {
    /// Returns the byte offset and length of the whole blocks that contain the record.
    pub(crate) fn blocks(self) -> (u64, u64) {
        let block = BLOCK_BYTES as u64;
        let (offset, len) = (u64::from(self.offset), u64::from(self.len));
        let start = offset / block * block;
        (start, (offset + len).next_multiple_of(block) - start)
    }
}

/// Consecutive entries of one group within one record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) first: LogIndex,
    pub(crate) count: u32,
    pub(crate) location: Location,
}

impl Run {
    #[inline]
    pub(crate) fn last(&self) -> LogIndex {
        LogIndex(self.first.0 + u64::from(self.count) - 1)
    }

    pub(crate) fn indexes(&self) -> RangeInclusive<LogIndex> {
        self.first..=self.last()
    }

    pub(crate) fn stretch(&self) -> Stretch {
        let Location { segment, offset, len } = self.location;
        Stretch { count: self.count, segment, offset, len }
    }
}

/// The number of a group's newest runs that are stored inline. Following a pointer to the end of a list would otherwise
/// be the most expensive part of recording an entry.
const NEWEST_MAX: usize = 3;
/// The initial capacity of the list of older runs. A group that outgrows its inline runs usually keeps growing.
const FIRST_CAPACITY: usize = 4 * NEWEST_MAX;

/// The runs of one group, sorted by index. Invariant: runs do not overlap, and a gap between two runs means lost
/// entries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Runs {
    runs: VecDeque<Run>,
    /// The runs that follow `runs`. Only the first `newest_count` elements are valid.
    newest: [Run; NEWEST_MAX],
    newest_count: u8,
}

impl Runs {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Run> {
        self.runs.iter().chain(self.newest())
    }

    /// The position in `runs` of the first run that ends at or after `index`.
    fn find(&self, index: LogIndex) -> usize {
        self.runs.partition_point(|run| run.last() < index)
    }

    /// Moves the inline runs to the list, and returns the list for modification.
    fn gather(&mut self) -> &mut VecDeque<Run> {
        for run in &self.newest[..usize::from(self.newest_count)] {
            self.runs.push_back(*run);
        }
        self.newest_count = 0;
        &mut self.runs
    }

    #[inline]
    fn newest(&self) -> &[Run] {
        &self.newest[..usize::from(self.newest_count)]
    }

    /// Returns the runs that overlap the range from `first` to `last`.
    pub(crate) fn between(&self, first: LogIndex, last: LogIndex) -> impl Iterator<Item = &Run> {
        let newest = self.newest().iter().filter(move |run| run.last() >= first);
        self.runs.range(self.find(first)..).chain(newest).take_while(move |run| run.first <= last)
    }

    /// Adds a run after all others.
    #[inline(always)]
    pub(crate) fn push(&mut self, run: Run) {
        let mut count = usize::from(self.newest_count);
        let back = self.newest.get(count.wrapping_sub(1)).or_else(|| self.runs.back());
        assert!(back.is_none_or(|back| back.last() < run.first), "entries are appended at the end");
        if count >= NEWEST_MAX {
            self.spill();
            count = 0;
        }
        self.newest[count] = run;
        self.newest_count = count as u8 + 1;
    }

    /// Copies the inline runs, which are all in use, to the list.
    fn spill(&mut self) {
        if self.runs.capacity() == 0 {
            self.runs = VecDeque::with_capacity(FIRST_CAPACITY);
        }
        self.runs.extend(&self.newest);
    }

    /// Drops all entries from `first` on. Calls `dead` with the location of each run that is dropped completely.
    pub(crate) fn cut_from(&mut self, first: LogIndex, mut dead: impl FnMut(Location)) {
        let runs = self.gather();
        while let Some(back) = runs.back_mut() {
            if back.last() < first {
                return;
            }
            if back.first < first {
                back.count = u32::try_from(first.0 - back.first.0).expect("the new count is below the old count");
                return;
            }
            dead(back.location);
            runs.pop_back();
        }
    }

    /// Drops all entries up to `last`.
    pub(crate) fn drop_to(&mut self, last: LogIndex, mut dead: impl FnMut(Location)) {
        let runs = self.gather();
        while let Some(front) = runs.front_mut() {
            if front.first > last {
                break;
            }
            if front.last() > last {
                let gone = last.0 - front.first.0 + 1;
                front.count -= u32::try_from(gone).expect("the dropped count is below the run's count");
                front.first = last.next();
                break;
            }
            dead(front.location);
            runs.pop_front();
        }
        if runs.capacity() > 4 * runs.len() + 4 {
            runs.shrink_to(2 * runs.len());
        }
    }

    /// Moves the entries `moved` to `location`, provided that all of them are present. Returns the old runs and the
    /// runs that replace them. If only part of a run moves, each remainder becomes a separate run.
    pub(crate) fn relocate(
        &mut self,
        moved: RangeInclusive<LogIndex>,
        location: Location,
    ) -> Option<(Vec<Run>, Vec<Run>)> {
        let (first, last) = (*moved.start(), *moved.end());
        self.gather();
        let at = self.find(first);
        let covered: Vec<Run> = self.between(first, last).copied().collect();
        let whole = covered.first().is_some_and(|run| run.first <= first)
            && covered.last().is_some_and(|run| run.last() >= last)
            && covered.windows(2).all(|pair| pair[0].last().next() == pair[1].first);
        if !whole {
            return None;
        }
        let count = |first: LogIndex, last: LogIndex| u32::try_from(last.0 - first.0 + 1).expect("within a run");
        let mut now = Vec::with_capacity(3);
        if let Some(head) = covered.first().filter(|run| run.first < first) {
            now.push(Run { count: count(head.first, first.previous()), ..*head });
        }
        now.push(Run { first, count: count(first, last), location });
        if let Some(tail) = covered.last().filter(|run| run.last() > last) {
            now.push(Run { first: last.next(), count: count(last.next(), tail.last()), ..*tail });
        }
        if let ([only], [run]) = (&covered[..], &now[..]) {
            debug_assert_eq!(self.runs[at].first, only.first);
            self.runs[at] = *run;
        } else {
            let mut tail = self.runs.split_off(at);
            tail.drain(..covered.len());
            self.runs.extend(&now);
            self.runs.append(&mut tail);
        }
        Some((covered, now))
    }

    /// Sets and returns the final location of the run that starts at `first` in the active batch. The batch will be
    /// written at `batch_offset` of `segment`.
    #[inline(always)]
    pub(crate) fn locate(&mut self, first: LogIndex, segment: u32, batch_offset: u32) -> Option<Location> {
        // The run is almost always inline, and still starts at the first entry of its record.
        let newest = self.newest[..usize::from(self.newest_count)].iter_mut().rfind(|run| run.first == first);
        let run = match newest {
            Some(run) => run,
            None => self.listed(first)?,
        };
        if run.location.segment != IN_ACTIVE_BATCH {
            return None;
        }
        run.location.segment = segment;
        run.location.offset += batch_offset;
        Some(run.location)
    }

    /// Returns the first run in the list that ends at or after `first`.
    #[inline(never)]
    fn listed(&mut self, first: LogIndex) -> Option<&mut Run> {
        // It was probably just moved to the end of the list. Searching the whole list would cause cache misses.
        let back = self.runs.iter().rev().take(NEWEST_MAX).position(|run| run.first == first);
        let at = back.map_or_else(|| self.find(first), |back| self.runs.len() - 1 - back);
        self.runs.get_mut(at)
    }

    /// Returns the highest index up to which the entries after `base` are contiguous.
    pub(crate) fn contiguous_after(&self, base: LogIndex) -> LogIndex {
        let mut end = base;
        for run in self.iter() {
            if run.first > end.next() {
                break;
            }
            end = end.max(run.last());
        }
        end
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn location(offset: u32) -> Location {
        Location { segment: 1, offset, len: 10 }
    }

    fn runs(parts: &[(u64, u32)]) -> Runs {
        let mut runs = Runs::default();
        for (n, (first, count)) in parts.iter().enumerate() {
            runs.push(Run { first: LogIndex(*first), count: *count, location: location(n as u32) });
        }
        runs
    }

    fn shape(runs: &Runs) -> Vec<(u64, u32, u32)> {
        runs.iter().map(|run| (run.first.0, run.count, run.location.offset)).collect()
    }

    #[test]
    fn truncation_and_compaction_report_dead_records() {
        let mut runs = runs(&[(1, 3), (4, 2), (6, 5)]);
        let mut dead = Vec::new();
        runs.cut_from(LogIndex(8), |p| dead.push(p.offset));
        assert_eq!((shape(&runs), dead.as_slice()), (vec![(1, 3, 0), (4, 2, 1), (6, 2, 2)], &[][..]));
        runs.cut_from(LogIndex(4), |p| dead.push(p.offset));
        assert_eq!((shape(&runs), dead.as_slice()), (vec![(1, 3, 0)], &[2, 1][..]));
        runs.drop_to(LogIndex(2), |p| dead.push(p.offset));
        assert_eq!(shape(&runs), [(3, 1, 0)]);
        runs.drop_to(LogIndex(9), |p| dead.push(p.offset));
        assert_eq!((shape(&runs), dead.as_slice()), (vec![], &[2, 1, 0][..]));
    }

    #[test]
    fn relocation_keeps_the_surrounding_entries() {
        let mut dead = Vec::new();
        let mut runs = runs(&[(1, 3), (4, 4), (9, 2)]);
        let mut relocate = |runs: &mut Runs, moved: RangeInclusive<u64>, to| {
            let moved = LogIndex(*moved.start())..=LogIndex(*moved.end());
            let (before, now) = runs.relocate(moved, location(to))?;
            let is_left = |run: &&Run| now.iter().any(|kept| kept.location == run.location);
            dead.extend(before.iter().filter(|run| !is_left(run)).map(|run| run.location.offset));
            Some(dead.clone())
        };
        let dead = relocate(&mut runs, 5..=6, 7).expect("they are here");
        assert_eq!(shape(&runs), [(1, 3, 0), (4, 1, 1), (5, 2, 7), (7, 1, 1), (9, 2, 2)]);
        assert!(dead.is_empty(), "parts of the record still count");
        let dead = relocate(&mut runs, 1..=3, 8).expect("they are here");
        assert_eq!((dead.as_slice(), shape(&runs)[0]), (&[0][..], (1, 3, 8)));
        let dead = relocate(&mut runs, 3..=7, 9).expect("they are here");
        assert_eq!(shape(&runs), [(1, 2, 8), (3, 5, 9), (9, 2, 2)]);
        assert_eq!(dead, [0, 1, 7, 1], "record 1 had two runs");
        assert_eq!(relocate(&mut runs, 7..=9, 9), None, "entry 8 is lost");
        assert_eq!(runs.contiguous_after(LogIndex(0)), LogIndex(7));
        assert_eq!(runs.contiguous_after(LogIndex(8)), LogIndex(10));
    }

    #[test]
    fn run_gets_its_final_location_only_once() {
        let mut runs = runs(&[(1, 3)]);
        runs.push(Run {
            first: LogIndex(4),
            count: 2,
            location: Location { segment: IN_ACTIVE_BATCH, offset: 64, len: 30 },
        });
        let located = Location { segment: 9, offset: 8256, len: 30 };
        assert_eq!(runs.locate(LogIndex(4), 9, 8192), Some(located));
        assert_eq!(runs.locate(LogIndex(4), 9, 8192), None);
        assert_eq!(runs.iter().last().map(|run| run.location), Some(located));
    }
}
