//! One replica's log. It holds the newest entries in memory and the terms of the older ("paged") entries that are only on disk.
//! It also tracks which entries have been handed out to be persisted, and which are durable.
//!
//! The log must never lose track of which entries are really on disk: see [`Log::generation`]. Every part of the protocol uses
//! it, but it is private to this crate.

use crate::message::Entries;
use crate::runs::Runs;
use crate::types::{Entry, LogIndex, LogPosition, Term};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// A busy log does not shrink its buffer if the capacity is at most this many entries.
const CAPACITY_KEPT: usize = 16;

/// A replica's log. The entries after the base, up to the floor, are only on disk. The entries after the floor are in memory.
///
/// Invariant: entries are contiguous after the base, their terms never decrease, and
/// `base.index <= floor.index <= durable <= durable + in_flight <= last index`.
#[derive(Debug)]
pub(crate) struct Log {
    entries: VecDeque<Entry>,
    /// The position before the first entry in memory. This is the last paged entry, or the base if there is none.
    floor: LogPosition,
    bytes: usize,
    durable: LogIndex,
    /// Number of entries after `durable` that have been handed out to be persisted.
    in_flight: u32,
    /// Incremented by every truncation and reset. A write that was handed out before a truncation proves nothing about the
    /// current entries: an entry with the same index and term may have been overwritten on disk since, and its rewrite may still
    /// be in flight.
    generation: u32,
    /// The terms of the entries that are only on disk. If there are none, this is `None` and the floor is the base.
    paged: Option<Box<Runs>>,
}

impl Log {
    /// Creates a log from recovered entries, all of which are durable. The caller has checked the invariant. The entries up to
    /// and including `paged` stay on disk, and `runs` contains the first position of each of their terms.
    pub(crate) fn restore(base: LogPosition, runs: &[LogPosition], paged: LogIndex, entries: Vec<Entry>) -> Log {
        let mut log = Log::new(base);
        if let [.., last] = runs {
            log.paged = Some(Box::new(Runs::new(base, runs)));
            log.floor = LogPosition { index: paged, term: last.term };
        }
        log.bytes = entries.iter().map(Entry::cost).sum();
        log.entries = entries.into();
        log.durable = log.last_index();
        log
    }

    /// An empty log.
    fn new(base: LogPosition) -> Log {
        let entries = VecDeque::new();
        Log { entries, floor: base, bytes: 0, durable: base.index, in_flight: 0, generation: 0, paged: None }
    }

    /// The newest entry, if it is in memory.
    #[inline]
    pub(crate) fn newest(&self) -> Option<&Entry> {
        self.entries.back()
    }

    /// The oldest entry in memory.
    #[inline]
    pub(crate) fn oldest(&self) -> Option<&Entry> {
        self.entries.front()
    }

    /// The end of the entries in memory. The next entry usually goes there.
    #[inline]
    pub(crate) fn end_of_entries(&self) -> &[Entry] {
        let (left, right) = self.entries.as_slices();
        let last = if right.is_empty() { left } else { right };
        &last[last.len()..]
    }

    /// The start of the buffer for entries, if one is allocated. The next entry goes there if none is in memory.
    #[inline]
    pub(crate) fn empty_buffer(&self) -> Option<&[Entry; 0]> {
        self.entries.as_slices().0.first_chunk().filter(|_| self.entries.capacity() > 0)
    }

    /// The position before the first entry. Everything at or below it is committed and applied.
    pub(crate) fn base(&self) -> LogPosition {
        self.paged.as_ref().map_or(self.floor, |runs| runs.base())
    }

    /// Whether `index` is below the base. The base of a paged log is in a separate allocation, which is rarely cached. This
    /// method reads it only for an index that is not in memory.
    #[inline]
    pub(crate) fn is_below_base(&self, index: LogIndex) -> bool {
        index < self.floor.index && index < self.base().index
    }

    /// The position before the first entry in memory.
    pub(crate) fn floor(&self) -> LogPosition {
        self.floor
    }

    /// Whether any entries are only on disk.
    pub(crate) fn is_paged(&self) -> bool {
        self.paged.is_some()
    }

    /// Bytes of all entries in memory.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Highest index that was handed out to be persisted.
    pub(crate) fn handed(&self) -> LogIndex {
        LogIndex(self.durable.0 + u64::from(self.in_flight))
    }

    /// Highest index up to which all entries are durable on this replica.
    pub(crate) fn durable(&self) -> LogIndex {
        self.durable
    }

    /// The number of truncations and resets so far.
    pub(crate) fn generation(&self) -> u32 {
        self.generation
    }

    /// Index of the last entry, or of the base if the log is empty.
    pub(crate) fn last_index(&self) -> LogIndex {
        LogIndex(self.floor.index.0 + self.entries.len() as u64)
    }

    /// Position of the last entry, or the base if the log is empty.
    #[inline]
    pub(crate) fn last(&self) -> LogPosition {
        self.entries.back().map_or(self.floor, Entry::position)
    }

    /// Term of the entry at `index`, which may be the base. Returns `None` below the base and after the last entry.
    #[inline]
    pub(crate) fn term(&self, index: LogIndex) -> Option<Term> {
        match index.0.checked_sub(self.floor.index.0) {
            None => self.paged_term(index),
            Some(0) => Some(self.floor.term),
            Some(n) => self.entries.get(usize::try_from(n - 1).ok()?).map(|e| e.term),
        }
    }

    #[cold]
    fn paged_term(&self, index: LogIndex) -> Option<Term> {
        self.paged.as_ref()?.term(index)
    }

    /// The position at `index`, which is in the log or at its base.
    #[inline]
    pub(crate) fn position(&self, index: LogIndex) -> LogPosition {
        let term = self.term(index).expect("the caller asks for an index that is in the log");
        LogPosition { index, term }
    }

    /// Whether this log has an entry with this index and term. By Log Matching, all earlier entries then match too (Raft paper,
    /// section 5.3).
    #[inline]
    pub(crate) fn contains(&self, position: LogPosition) -> bool {
        self.term(position.index) == Some(position.term)
    }

    /// Returns the highest index at or below `index` whose term is at most `term`. This is the next index at which this log can
    /// match a log that has `term` at `index`, so whole terms are skipped (Raft paper, end of section 5.3). The search stops at
    /// the base, because earlier terms are unknown.
    pub(crate) fn highest_at_most(&self, index: LogIndex, term: Term) -> LogIndex {
        let not_above = match &self.paged {
            Some(runs) if self.floor.term > term => runs.highest_at_most(term),
            _ => LogIndex(self.floor.index.0 + self.entries.partition_point(|e| e.term <= term) as u64),
        };
        index.min(not_above)
    }

    /// The entries from `first` to `last`, both included, as far as they are in memory.
    #[inline]
    pub(crate) fn slice(&self, first: LogIndex, last: LogIndex) -> Entries<'_> {
        match self.single(first, last) {
            Some(entry) => (core::slice::from_ref(entry), &[]),
            None => self.slice_of_many(first, last),
        }
    }

    /// The only entry from `first` to `last`, if the range has one entry and that entry is in memory. On a node with many groups,
    /// most groups handle one entry at a time.
    #[inline]
    pub(crate) fn single(&self, first: LogIndex, last: LogIndex) -> Option<&Entry> {
        let place = first.0.wrapping_sub(self.floor.index.0).wrapping_sub(1);
        if first == last { self.entries.get(usize::try_from(place).ok()?) } else { None }
    }

    #[inline(never)]
    fn slice_of_many(&self, first: LogIndex, last: LogIndex) -> Entries<'_> {
        let place = |index: LogIndex| index.0.saturating_sub(self.floor.index.0) as usize;
        let end = place(last.min(self.last_index()));
        let start = place(first.previous()).min(end);
        let (left, right) = self.entries.as_slices();
        let middle = left.len();
        (&left[start.min(middle)..end.min(middle)], &right[start.max(middle) - middle..end.max(middle) - middle])
    }

    /// Returns the last index and the size of the longest range that starts at `first`, ends at or before `last`, and has at most
    /// `bytes_max` bytes. The range has at least one entry. `first` must be in memory and not after `last`.
    #[inline]
    pub(crate) fn prefix(&self, first: LogIndex, last: LogIndex, bytes_max: usize) -> (LogIndex, usize) {
        match self.single(first, last) {
            Some(entry) => (first, entry.cost()),
            None => self.prefix_of_many(first, last, bytes_max),
        }
    }

    #[inline(never)]
    fn prefix_of_many(&self, first: LogIndex, last: LogIndex, bytes_max: usize) -> (LogIndex, usize) {
        let (left, right) = self.slice_of_many(first, last);
        let cost = |run: &[Entry]| run.iter().map(Entry::cost).sum::<usize>();
        match right.last().or(left.last()) {
            // Usually all entries in memory fit, so no entry needs a check.
            Some(end) if self.bytes <= bytes_max => (end.index, cost(left) + cost(right)),
            _ => prefix(left.iter().chain(right), first, bytes_max),
        }
    }

    /// Bytes of the entries after `after`, up to and including `last`, as far as they are in memory.
    pub(crate) fn bytes_between(&self, after: LogIndex, last: LogIndex) -> usize {
        if let Some(entry) = self.single(after.next(), last) {
            return entry.cost();
        }
        let (left, right) = self.slice_of_many(after.next(), last);
        left.iter().chain(right).map(Entry::cost).sum()
    }

    /// Adds an entry at the end.
    #[inline(always)]
    pub(crate) fn push(&mut self, entry: Entry) {
        assert_eq!(entry.index, self.last_index().next(), "entries are contiguous");
        assert!(entry.term >= self.last().term, "terms never go down");
        self.push_unchecked(entry);
    }

    /// Like [`push`](Log::push), for a caller that has just checked the entry's index and term.
    #[inline(always)]
    pub(crate) fn push_unchecked(&mut self, entry: Entry) {
        if self.entries.capacity() == 0 {
            // Most groups on a large node hold at most one entry, but the default first allocation would reserve four. A log that
            // evicts its entries frees the buffer when it is idle, and a follower then needs two while it is busy.
            self.entries.reserve_exact(if self.paged.is_some() { 2 } else { 1 });
        }
        self.bytes += entry.cost();
        self.entries.push_back(entry);
    }

    /// Removes the entries from `first` on, because they conflict with the leader's log. They count as never handed out.
    pub(crate) fn truncate(&mut self, first: LogIndex) {
        assert!(first > self.base().index && first <= self.last_index(), "there is something to remove");
        let last = self.position(first.previous());
        self.bytes -= self.bytes_between(last.index, self.last_index());
        self.entries.truncate(last.index.0.saturating_sub(self.floor.index.0) as usize);
        if last.index < self.floor.index {
            self.floor = last;
            self.paged.take_if(|runs| runs.truncate(first));
        }
        let handed = self.handed().min(last.index);
        self.durable = self.durable.min(last.index);
        self.set_handed(handed);
        self.generation += 1;
    }

    /// Forgets the entries up to `index`, which are applied and durable.
    pub(crate) fn compact(&mut self, index: LogIndex) {
        assert!(index >= self.base().index && index <= self.durable, "only durable entries are compacted");
        let base = self.position(index);
        if index < self.floor.index {
            if let Some(runs) = &mut self.paged {
                runs.compact(base);
            }
            return;
        }
        self.bytes -= self.bytes_between(self.floor.index, index);
        self.entries.drain(..(index.0 - self.floor.index.0) as usize);
        (self.floor, self.paged) = (base, None);
        self.shrink_buffer();
        self.free_if_empty();
    }

    /// Frees the buffer of a log that has no entries in memory.
    #[inline]
    pub(crate) fn free_if_empty(&mut self) {
        if self.entries.is_empty() {
            self.entries = VecDeque::new();
        }
    }

    /// Shrinks the buffer only when it is mostly empty. A busy log soon needs the capacity again, and moving its remaining
    /// entries would cost more than the memory is worth.
    #[inline]
    fn shrink_buffer(&mut self) {
        let (len, capacity) = (self.entries.len(), self.entries.capacity());
        // Under steady writes, a follower repeatedly collects a few entries and applies them.
        if capacity > CAPACITY_KEPT && len <= capacity / 4 {
            self.entries.shrink_to_fit();
        }
    }

    /// Evicts the entries up to `index` from memory, and returns the number of bytes freed. The entries must be durable.
    pub(crate) fn evict(&mut self, index: LogIndex) -> usize {
        self.evict_into(index, drop)
    }

    /// Like [`evict`](Log::evict), and passes each evicted entry to `evicted`.
    #[inline(always)]
    pub(crate) fn evict_into(&mut self, index: LogIndex, mut evicted: impl FnMut(Entry)) -> usize {
        assert!(index <= self.durable, "only durable entries are evicted");
        if index <= self.floor.index {
            return 0;
        }
        let before = self.bytes;
        while self.floor.index < index {
            let entry = self.entries.pop_front().expect("durable entries after the floor are in memory");
            self.bytes -= entry.cost();
            if self.paged.is_none() || entry.term != self.floor.term {
                self.page_term(entry.position());
            }
            self.floor = entry.position();
            evicted(entry);
        }
        if self.entries.is_empty() {
            // This returns to the start of the buffer, which `empty_buffer` exposes for prefetching.
            self.entries.clear();
        }
        self.shrink_buffer();
        before - self.bytes
    }

    /// Remembers the term of the entry after the floor, which is being evicted.
    #[cold]
    fn page_term(&mut self, entry: LogPosition) {
        match &mut self.paged {
            Some(runs) => runs.extend(self.floor.term, entry),
            None => self.paged = Some(Box::new(Runs::new(self.floor, &[entry]))),
        }
    }

    /// Replaces the whole log with a snapshot. The log continues after `base`.
    pub(crate) fn reset(&mut self, base: LogPosition) {
        *self = Log { generation: self.generation + 1, ..Log::new(base) };
    }

    /// Marks the entries up to `index` as handed out to be persisted.
    #[inline(always)]
    pub(crate) fn hand_out(&mut self, index: LogIndex) {
        assert!(index >= self.handed() && index <= self.last_index(), "entries are handed out in order");
        self.set_handed(index);
    }

    /// Marks all entries as handed out to be persisted.
    #[inline(always)]
    pub(crate) fn hand_out_all(&mut self) {
        self.set_handed(self.last_index());
    }

    /// Records that the entries handed out in `generation` are on disk up to `index`. Returns whether the durable index advanced.
    #[inline]
    pub(crate) fn persisted(&mut self, generation: u32, index: LogIndex) -> bool {
        if generation != self.generation || index <= self.durable {
            return false;
        }
        let handed = self.handed();
        assert!(index <= handed, "only entries that were handed out can be durable");
        self.durable = index;
        self.set_handed(handed);
        true
    }

    #[inline]
    fn set_handed(&mut self, index: LogIndex) {
        self.in_flight = u32::try_from(index.0 - self.durable.0).expect("fewer than 2^32 entries fit in memory");
    }
}

/// Like [`Log::prefix`], for an iterator of entries that starts at `first`.
pub(crate) fn prefix<'a>(
    entries: impl Iterator<Item = &'a Entry>,
    first: LogIndex,
    bytes_max: usize,
) -> (LogIndex, usize) {
    let mut end = first.previous();
    let mut bytes = 0usize;
    for entry in entries {
        let with_entry = bytes.saturating_add(entry.cost());
        if with_entry > bytes_max && end >= first {
            break;
        }
        bytes = with_entry;
        end = entry.index;
    }
    (end, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::EntryKind;
    use bytes::Bytes;

    fn log(terms: &[u64]) -> Log {
        let mut log = Log::restore(LogPosition::default(), &[], LogIndex(0), Vec::new());
        for (i, term) in terms.iter().enumerate() {
            let index = LogIndex(i as u64 + 1);
            log.push(Entry { term: Term(*term), index, kind: EntryKind::Command, data: Bytes::from_static(b"x") });
        }
        log
    }

    #[test]
    fn slices_stay_inside_the_log_wherever_the_ring_wraps() {
        for rotation in 0..6 {
            let mut log = log(&[1, 1, 2, 2, 3]);
            log.entries.make_contiguous();
            log.entries.rotate_left(rotation % 5);
            log.entries.rotate_right(rotation % 5);
            for first in 0..9 {
                for last in 0..9 {
                    let (left, right) = log.slice(LogIndex(first), LogIndex(last));
                    let got: Vec<u64> = left.iter().chain(right).map(|e| e.index.0).collect();
                    let want: Vec<u64> = (first.max(1)..=last.min(5)).collect();
                    assert_eq!(got, want, "{first}..={last}");
                }
            }
        }
    }

    #[test]
    fn eviction_keeps_a_small_buffer_until_it_is_freed() {
        for (entries, capacity) in [(1, 1), (100, 0)] {
            let mut log = log(&[1; 100][..entries]);
            let last = log.last_index();
            log.hand_out(last);
            log.persisted(log.generation(), last);
            log.evict(last);
            assert_eq!(log.entries.capacity(), capacity);
            log.free_if_empty();
            assert_eq!(log.entries.capacity(), 0);
        }
    }

    #[test]
    fn rejection_hints_skip_entire_terms() {
        let log = log(&[1, 1, 4, 4, 6]);
        assert_eq!(log.highest_at_most(LogIndex(5), Term(5)), LogIndex(4));
        assert_eq!(log.highest_at_most(LogIndex(5), Term(3)), LogIndex(2));
        assert_eq!(log.highest_at_most(LogIndex(1), Term(9)), LogIndex(1));
        assert_eq!(log.highest_at_most(LogIndex(5), Term(0)), LogIndex(0));
    }

    #[test]
    fn compacted_log_starts_at_its_base() {
        let mut log = log(&[1, 1, 4, 4, 6]);
        let cost = log.bytes() / 5;
        log.hand_out(LogIndex(5));
        log.persisted(0, LogIndex(5));
        log.compact(LogIndex(3));
        assert_eq!((log.base(), log.last_index(), log.bytes()), (log.position(LogIndex(3)), LogIndex(5), 2 * cost));
        assert_eq!(
            (log.term(LogIndex(2)), log.term(LogIndex(3)), log.term(LogIndex(4))),
            (None, Some(Term(4)), Some(Term(4)))
        );
        let (left, right) = log.slice(LogIndex(1), LogIndex(9));
        assert_eq!(left.iter().chain(right).map(|e| e.index.0).collect::<Vec<_>>(), [4, 5]);
        assert_eq!(log.highest_at_most(LogIndex(5), Term(3)), LogIndex(3), "not below the base");
        assert_eq!(log.highest_at_most(LogIndex(1), Term(9)), LogIndex(1));
        log.reset(LogPosition { index: LogIndex(9), term: Term(7) });
        assert_eq!((log.last_index(), log.durable(), log.bytes()), (LogIndex(9), LogIndex(9), 0));
    }

    #[test]
    fn a_prefix_has_at_least_one_entry() {
        let log = log(&[1, 1, 1]);
        let cost = log.bytes() / 3;
        assert_eq!(log.prefix(LogIndex(2), LogIndex(3), 0), (LogIndex(2), cost));
        assert_eq!(log.prefix(LogIndex(1), LogIndex(3), 2 * cost), (LogIndex(2), 2 * cost));
        assert_eq!(log.prefix(LogIndex(1), LogIndex(2), usize::MAX), (LogIndex(2), 2 * cost));
    }

    #[test]
    fn a_write_from_before_a_truncation_makes_nothing_durable() {
        let mut log = log(&[1, 1, 2]);
        log.hand_out(LogIndex(3));
        let before = log.generation();
        log.truncate(LogIndex(2));
        assert!(!log.persisted(before, LogIndex(3)));
        assert_eq!((log.durable(), log.handed()), (LogIndex(0), LogIndex(1)));
        assert_eq!(log.bytes(), log.bytes_between(LogIndex(0), LogIndex(1)));
    }

    /// Compares two copies of a log: one is entirely in memory, and the other has its first entries only on disk.
    #[test]
    fn paged_log_reports_the_same_terms_as_an_in_memory_log() {
        let terms = [1, 1, 2, 2, 2, 5, 7, 7];
        for base in 0..=8u64 {
            for floor in base..=8 {
                let [mut whole, mut paged] = [log(&terms), log(&terms)];
                for log in [&mut whole, &mut paged] {
                    log.hand_out(LogIndex(8));
                    log.persisted(0, LogIndex(8));
                }
                whole.compact(LogIndex(base));
                let cost = paged.bytes() / 8;
                // Evict in steps, both before and after the compaction.
                let mut freed = (0..=floor / 2).map(|index| paged.evict(LogIndex(index))).sum::<usize>();
                paged.compact(LogIndex(base));
                freed += paged.evict(LogIndex(floor));
                assert!(freed <= floor as usize * cost && paged.bytes() == (8 - floor) as usize * cost);
                assert_same(&whole, &paged, floor);
                for first in base + 1..=8 {
                    let [mut whole, mut cut] = [&whole, &paged].map(|log| {
                        let mut other = Log::restore(log.base(), &[], LogIndex(0), Vec::new());
                        (other.floor, other.bytes, other.durable) = (log.floor, log.bytes, log.durable);
                        other.entries = log.entries.clone();
                        other.paged = log.paged.clone();
                        other
                    });
                    whole.truncate(LogIndex(first));
                    cut.truncate(LogIndex(first));
                    assert_same(&whole, &cut, floor.min(first - 1));
                    assert_eq!(cut.is_paged(), floor.min(first - 1) > base);
                }
            }
        }
    }

    fn assert_same(whole: &Log, paged: &Log, floor: u64) {
        assert_eq!((whole.base(), whole.last(), whole.durable()), (paged.base(), paged.last(), paged.durable()));
        assert_eq!(paged.floor().index, LogIndex(floor));
        for index in (0..10).map(LogIndex) {
            assert_eq!(whole.term(index), paged.term(index), "{index}");
            for term in (0..9).map(Term) {
                assert_eq!(whole.highest_at_most(index, term), paged.highest_at_most(index, term), "{index}@{term}");
            }
        }
    }

    #[test]
    fn log_is_restored_with_its_first_entries_only_on_disk() {
        let at = |index, term| LogPosition { index: LogIndex(index), term: Term(term) };
        let entry = log(&[1, 1, 1, 1, 1, 9]).entries.pop_back().expect("six entries");
        let log = Log::restore(at(1, 1), &[at(2, 1), at(3, 4)], LogIndex(5), Vec::from([entry]));
        let terms: Vec<_> = (0..8).map(|index| log.term(LogIndex(index)).map_or(0, |term| term.0)).collect();
        assert_eq!(terms, [0, 1, 1, 4, 4, 4, 9, 0]);
        assert_eq!((log.base(), log.floor(), log.durable()), (at(1, 1), at(5, 4), LogIndex(6)));
    }
}
