//! Counts the appends that are in flight to one peer. Most groups have at most two, which need no allocation.

use crate::types::LogIndex;
use alloc::boxed::Box;
use alloc::collections::VecDeque;

/// The unit of the sizes in [`Recent`], in bytes. Sizes are rounded up, and zero means that there is no such append.
const UNIT_BYTES: usize = 16;

/// Up to two appends in flight, packed into four bytes. The caller knows at which index the newer append ends.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Recent {
    newer_units: u16,
    older_units: u8,
    /// The number of entries in the newer append, if there is an older append.
    newer_entries: u8,
}

impl Recent {
    #[inline]
    pub(crate) const fn is_empty(self) -> bool {
        self.newer_units == 0
    }

    /// Returns the number of appends and their size in bytes.
    pub(crate) fn usage(self) -> (usize, usize) {
        let (newer, older) = (usize::from(self.newer_units), usize::from(self.older_units));
        (usize::from(newer > 0) + usize::from(older > 0), (newer + older) * UNIT_BYTES)
    }

    /// Adds an append. Returns false and changes nothing if it does not fit.
    #[inline]
    pub(crate) fn try_push(&mut self, entries: u64, bytes: usize) -> bool {
        let Ok(newer_units) = u16::try_from(bytes / UNIT_BYTES + 1) else { return false };
        match (u8::try_from(self.newer_units), u8::try_from(entries)) {
            (Ok(0), _) => self.newer_units = newer_units,
            (Ok(older_units), Ok(newer_entries)) if self.older_units == 0 => {
                *self = Recent { newer_units, older_units, newer_entries };
            }
            _ => return false,
        }
        true
    }

    /// Forgets the older append if the peer has it. The newer append ends at `last`, which is above `matched`.
    pub(crate) fn free(&mut self, last: LogIndex, matched: LogIndex) {
        if last.0 - matched.0 <= u64::from(self.newer_entries) {
            self.older_units = 0;
        }
    }

    /// Moves the appends into a queue. The newer append ends at `last`.
    #[cold]
    pub(crate) fn spill(&mut self, last: LogIndex) -> Box<Inflight> {
        let Recent { newer_units, older_units, newer_entries } = core::mem::take(self);
        let mut inflight = Box::<Inflight>::default();
        if older_units > 0 {
            inflight.push(LogIndex(last.0 - u64::from(newer_entries)), usize::from(older_units) * UNIT_BYTES);
        }
        if newer_units > 0 {
            inflight.push(last, usize::from(newer_units) * UNIT_BYTES);
        }
        inflight
    }
}

/// Any number of appends in flight: the last index and the size of each, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Inflight {
    ends: VecDeque<(LogIndex, usize)>,
    bytes: usize,
}

impl Inflight {
    /// Returns the number of appends and their size in bytes.
    pub(crate) fn usage(&self) -> (usize, usize) {
        (self.ends.len(), self.bytes)
    }

    pub(crate) fn push(&mut self, last: LogIndex, bytes: usize) {
        self.ends.push_back((last, bytes));
        self.bytes += bytes;
    }

    /// Forgets the appends that end at or before `matched`.
    pub(crate) fn free(&mut self, matched: LogIndex) {
        while let Some((_, bytes)) = self.ends.pop_front_if(|(last, _)| *last <= matched) {
            self.bytes -= bytes;
        }
    }
}
