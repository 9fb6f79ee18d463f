//! The keys that no range has claimed yet.

use crate::erased::OrderedMap;
use crate::range::KeyRange;
use bytes::Bytes;
use std::ops::Bound;

/// Disjoint ranges, by their first keys.
#[derive(Clone)]
pub(super) struct Unclaimed(OrderedMap<Bytes, KeyRange>);

impl Unclaimed {
    pub(super) fn all() -> Unclaimed {
        Unclaimed([(Bytes::new(), KeyRange::default())].into())
    }

    /// Claims `range`, and returns those parts of it that were unclaimed.
    pub(super) fn claim(&mut self, range: &KeyRange) -> Vec<KeyRange> {
        let mut parts: Vec<KeyRange> = self.overlapping(range).cloned().collect();
        for part in &mut parts {
            self.0.remove(&part.start);
            if part.start < range.start {
                let start = std::mem::replace(&mut part.start, range.start.clone());
                self.insert(KeyRange { start, end: Some(range.start.clone()) });
            }
            if let Some(end) = range.end.as_ref().filter(|end| part.contains(end)) {
                self.insert(KeyRange { start: end.clone(), end: part.end.replace(end.clone()) });
            }
        }
        parts
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        let floor = self.0.range::<[u8]>((Bound::Unbounded, Bound::Included(key))).next_back();
        floor.is_some_and(|(_, part)| part.contains(key))
    }

    pub(super) fn overlaps(&self, range: &KeyRange) -> bool {
        self.overlapping(range).next().is_some()
    }

    pub(super) fn into_ranges(self) -> impl Iterator<Item = KeyRange> {
        self.0.into_values()
    }

    fn overlapping(&self, range: &KeyRange) -> impl Iterator<Item = &KeyRange> {
        let before = self.0.range::<[u8]>((Bound::Unbounded, Bound::Excluded(&range.start[..]))).next_back();
        let candidates = before.into_iter().chain(self.0.range::<[u8]>(range.bounds())).map(|(_, part)| part);
        candidates.filter(|part| part.overlaps(range))
    }

    fn insert(&mut self, range: KeyRange) {
        self.0.insert(range.start.clone(), range);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftyard_testkit::Rng;

    #[test]
    fn every_key_belongs_to_the_first_range_that_contains_it() {
        let key = |number: u64| Bytes::from(vec![b'k'; number as usize]);
        for seed in 0..500 {
            let (mut rng, mut unclaimed) = (Rng::new(seed), Unclaimed::all());
            let random_range = |_| {
                let (start, length) = (rng.below(8), rng.below(5));
                KeyRange { start: key(start), end: (length > 0).then(|| key(start + length)) }
            };
            let ranges: Vec<KeyRange> = (0..4).map(random_range).collect();
            let mut parts: Vec<Vec<KeyRange>> = ranges.iter().map(|range| unclaimed.claim(range)).collect();
            parts.push(unclaimed.into_ranges().collect());
            assert!(parts.iter().flatten().all(|part| part.contains(&part.start)), "seed {seed}: an empty part");
            for key in (0..14).map(key) {
                let first = ranges.iter().position(|range| range.contains(&key)).unwrap_or(ranges.len());
                let numbered = parts.iter().enumerate().flat_map(|(n, parts)| parts.iter().map(move |part| (n, part)));
                let owners: Vec<usize> = numbered.filter(|(_, part)| part.contains(&key)).map(|(n, _)| n).collect();
                assert_eq!(owners, [first], "seed {seed}");
            }
        }
    }
}
