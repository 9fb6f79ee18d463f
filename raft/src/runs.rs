//! Stores the terms of the entries that are only on disk, run-length encoded, so that logs can be compared without a disk read.

use crate::types::{LogIndex, LogPosition, Term};
use alloc::vec::Vec;

/// The terms of one or more consecutive entries. The log knows the index of the last entry.
///
/// Invariant: terms never decrease. The positions in `later` are after the first entry, and their indexes and terms strictly
/// increase.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Runs {
    /// The position before the first entry.
    base: LogPosition,
    /// The term of the first entry.
    first: Term,
    /// The first positions of the terms after that. Most logs have none.
    later: Vec<LogPosition>,
}

impl Runs {
    /// Creates the runs from the first position of each term. The first position must directly follow `base`.
    pub(crate) fn new(base: LogPosition, runs: &[LogPosition]) -> Runs {
        assert_eq!(runs[0].index, base.index.next(), "entries are contiguous");
        Runs { base, first: runs[0].term, later: Vec::from(&runs[1..]) }
    }

    pub(crate) fn base(&self) -> LogPosition {
        self.base
    }

    /// Returns the term at `index`, which may be the base but must not be after the last entry. Returns `None` below the base.
    pub(crate) fn term(&self, index: LogIndex) -> Option<Term> {
        if index <= self.base.index {
            return (index == self.base.index).then_some(self.base.term);
        }
        let begun = self.later.partition_point(|run| run.index <= index);
        Some(begun.checked_sub(1).map_or(self.first, |last| self.later[last].term))
    }

    /// Returns the highest index whose term is at most `term`, or the base's index if there is none. The last entry's term must
    /// be higher than `term`.
    pub(crate) fn highest_at_most(&self, term: Term) -> LogIndex {
        if self.first > term {
            return self.base.index;
        }
        let above = self.later.partition_point(|run| run.term <= term);
        self.later[above].index.previous()
    }

    /// Appends an entry. `last` is the term of the previous entry.
    pub(crate) fn extend(&mut self, last: Term, entry: LogPosition) {
        if entry.term > last {
            self.later.push(entry);
        }
    }

    /// Removes the entries from `first` on, which must be after the base. Returns true if no entry remains.
    pub(crate) fn truncate(&mut self, first: LogIndex) -> bool {
        let kept = self.later.partition_point(|run| run.index < first);
        self.later.truncate(kept);
        self.later.shrink_to_fit();
        first == self.base.index.next()
    }

    /// Forgets the entries up to `base`, which must be at or after the current base and before the last entry.
    pub(crate) fn compact(&mut self, base: LogPosition) {
        let first = base.index.next();
        self.first = self.term(first).expect("it is after the base");
        self.base = base;
        let begun = self.later.partition_point(|run| run.index <= first);
        self.later.drain(..begun);
        self.later.shrink_to_fit();
    }
}
