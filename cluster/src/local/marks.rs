//! The marks of this node's data, and their records. This module performs no I/O.
//!
//! A mark belongs to a range of keys, and not to a group. Splits and merges move no data, so they cannot lose a mark.

use super::aux_state::Changes;
use super::records::Key;
use crate::codec::{decode, encode};
use crate::erased::OrderedMap;
use crate::quarantine::Mark;
use crate::range::KeyRange;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::io;
use std::ops::Bound;

#[derive(Debug, Default)]
pub(crate) struct Marks {
    /// The marked ranges by their first key. They do not overlap.
    spans: OrderedMap<Bytes, Span>,
    /// The number of spans that are quarantined.
    quarantined: usize,
    next_id: u64,
    /// The changes of records that the store has not confirmed.
    unsaved: OrderedMap<u64, Option<Bytes>>,
    /// The ids whose record may be in the store.
    written: BTreeSet<u64>,
}

#[derive(Debug)]
struct Span {
    id: u64,
    range: KeyRange,
    mark: Mark,
}

impl Marks {
    /// Returns the combination of all marks in `range`.
    pub(crate) fn of(&self, range: &KeyRange) -> Mark {
        self.overlapping(range).fold(Mark::default(), |mark, span| mark.combine(&span.mark))
    }

    pub(super) fn ranges(&self) -> Vec<KeyRange> {
        self.spans.values().map(|span| span.range.clone()).collect()
    }

    pub(super) const fn has_quarantine(&self) -> bool {
        self.quarantined > 0
    }

    /// Replaces the marks in `range`.
    pub(super) fn set(&mut self, range: &KeyRange, mark: Mark) {
        let starts: Vec<Bytes> = self.overlapping(range).map(|span| span.range.start.clone()).collect();

        for start in starts {
            let old = self.remove(&start);
            if start < range.start {
                self.add(KeyRange { start, end: Some(range.start.clone()) }, old.mark.clone());
            }
            if let Some(end) = range.end.clone().filter(|end| old.range.contains(end)) {
                self.add(KeyRange { start: end, end: old.range.end }, old.mark);
            }
        }

        if !mark.is_trusted() {
            self.add(range.clone(), mark);
        }
    }

    pub(super) fn read_record(&mut self, id: u64, value: &[u8]) -> io::Result<()> {
        let (range, mark) = decode(value)?;

        self.next_id = self.next_id.max(id + 1);
        self.written.insert(id);
        self.insert(Span { id, range, mark });
        Ok(())
    }

    /// Adds the marks that another writer has stored since these marks were read.
    pub(super) fn absorb(&mut self, stored: Marks) {
        let first_unknown = self.next_id;
        self.next_id = self.next_id.max(stored.next_id);

        for span in stored.spans.into_values().filter(|span| span.id >= first_unknown) {
            self.unsaved.insert(span.id, None);
            self.set(&span.range, self.of(&span.range).combine(&span.mark));
        }
    }

    pub(super) fn has_unsaved(&self) -> bool {
        !self.unsaved.is_empty()
    }

    /// Returns the records for the next write. They are returned again until [`Marks::confirm_write`] is called.
    pub(super) fn begin_write(&mut self) -> Changes {
        self.written.extend(self.unsaved.keys());
        self.unsaved.iter().map(|(id, value)| (Key::Mark(*id), value.clone())).collect()
    }

    pub(super) fn confirm_write(&mut self, changes: &Changes) {
        self.unsaved.retain(|id, value| {
            let is_saved = changes.get(&Key::Mark(*id)) == Some(value);
            if is_saved && value.is_none() {
                self.written.remove(id);
            }
            !is_saved
        });
    }

    fn overlapping<'a>(&'a self, range: &'a KeyRange) -> impl Iterator<Item = &'a Span> {
        let before = self.spans.range::<[u8]>((Bound::Unbounded, Bound::Excluded(&range.start[..]))).next_back();
        let within = self.spans.range::<[u8]>(range.bounds());

        before.into_iter().chain(within).map(|(_, span)| span).filter(|span| span.range.overlaps(range))
    }

    fn add(&mut self, range: KeyRange, mark: Mark) {
        let span = Span { id: self.next_id, range, mark };
        self.next_id += 1;

        self.unsaved.insert(span.id, Some(span.encode()));
        self.insert(span);
    }

    fn insert(&mut self, span: Span) {
        self.quarantined += usize::from(span.mark.is_quarantined());
        self.spans.insert(span.range.start.clone(), span);
    }

    fn remove(&mut self, start: &Bytes) -> Span {
        let span = self.spans.remove(start).expect("the caller has found the span");
        self.quarantined -= usize::from(span.mark.is_quarantined());

        self.unsaved.remove(&span.id);
        if self.written.contains(&span.id) {
            self.unsaved.insert(span.id, None);
        }
        span
    }
}

impl Span {
    fn encode(&self) -> Bytes {
        encode(&(&self.range, &self.mark))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quarantine::{DataVersion, QuarantineReason};
    use raftyard_testkit::Rng;

    const KEYS: usize = 8;

    fn range(start: usize, end: usize) -> KeyRange {
        KeyRange { start: vec![start as u8].into(), end: (end < KEYS).then(|| vec![end as u8].into()) }
    }

    fn by_key(marks: &Marks) -> Vec<Mark> {
        (0..KEYS).map(|key| marks.of(&range(key, key + 1))).collect()
    }

    fn reopen(store: &Changes) -> Marks {
        let mut marks = Marks::default();
        for (key, value) in store {
            if let (Key::Mark(id), Some(value)) = (key, value) {
                marks.read_record(*id, value).unwrap();
            }
        }
        marks
    }

    #[test]
    fn the_records_follow_the_marks_through_failed_and_overtaken_writes() {
        let mut rng = Rng::new(1);
        let mut marks = Marks::default();
        let mut expected = vec![Mark::default(); KEYS];
        let mut store = Changes::new();

        for step in 0..2_000 {
            let changes = marks.begin_write();
            let takes_effect = rng.chance(70);
            if takes_effect {
                store.extend(changes.clone());
                assert_eq!(by_key(&reopen(&store)), expected);
            }

            let start = rng.index(KEYS);
            let end = start + 1 + rng.index(KEYS - start);
            let mark =
                if rng.chance(50) { Mark::quarantined(QuarantineReason::Corrupt, &step) } else { Mark::default() };
            marks.set(&range(start, end), mark.clone());
            expected[start..end].fill(mark);

            if takes_effect && rng.chance(70) {
                marks.confirm_write(&changes);
            }
            assert_eq!(by_key(&marks), expected);
            assert_eq!(marks.has_quarantine(), expected.iter().any(Mark::is_quarantined));
        }
    }

    #[test]
    fn an_unchecked_copy_has_a_record() {
        let mut marks = Marks::default();
        marks.set(&range(0, 4), Mark::unchecked_copy(DataVersion::default()));
        marks.set(&range(0, 2), Mark::default());

        assert_eq!(by_key(&reopen(&marks.begin_write())), by_key(&marks));
    }
}
