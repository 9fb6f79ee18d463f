//! The query for one page of a scan, and the encoding of its response.
//!
//! A response is a [`PageEnd`], followed by the keys and values. Each of those is preceded by its length.

use super::KEY_BYTES_MAX;
use crate::codec::{corrupt, encode, length_of, take};
use crate::range::{Direction, KeyRange};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::io;
use std::ops::Range;

/// Maximum size of the encoded pairs of a page, unless the page has only one pair.
pub(crate) const PAGE_BYTES_MAX: usize = 256 << 10;

/// One page of a scan. All its pairs come from one partition at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Page {
    /// The keys and values, in the order of the scan. They share one allocation. The list may be empty although
    /// later pages have pairs.
    pub pairs: Vec<(Bytes, Bytes)>,
    /// The part of the range that the page has not covered, or `None` if the scan is complete.
    pub rest: Option<KeyRange>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PageQuery {
    pub(crate) range: KeyRange,
    pub(crate) direction: Direction,
    pub(crate) pairs_max: u64,
}

/// How far a page has covered the range of its query.
#[derive(Serialize, Deserialize)]
enum PageEnd {
    /// The page is full, and covers the range up to its last pair.
    LastPair,
    /// The page covers the range up to this boundary of the partition that has served it.
    Boundary(Bytes),
    Range,
}

/// Collects the pairs that a store finds in a partition's part of the range.
pub(crate) struct PageWriter<'a> {
    query: &'a PageQuery,
    part: &'a KeyRange,
    bytes_max: usize,
    encoded: Vec<u8>,
    pairs: u64,
    /// The position of the last key in `encoded`.
    last_key: Option<Range<usize>>,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Open,
    Full,
    /// The store has passed a key out of order or outside the range, after which a scan might never end.
    MisplacedKey,
}

impl PageQuery {
    /// Returns a key of the partition in which the scan starts.
    ///
    /// A backward scan starts below the exclusive end of its range, where no key is the highest. A boundary has at most
    /// [`KEY_BYTES_MAX`] bytes, though, so the highest key of that length is in the right partition.
    pub(crate) fn routing_key(&self) -> Bytes {
        if self.direction == Direction::Forward {
            return self.range.start.clone();
        }

        let mut key = self.range.end.as_deref().unwrap_or_default().to_vec();
        match key.pop() {
            Some(0) => return key.into(),
            Some(last) => key.push(last - 1),
            None => {}
        }

        key.resize(KEY_BYTES_MAX, u8::MAX);
        key.into()
    }

    /// Decodes the response to this query, without copying the pairs.
    pub(crate) fn decode_page(&self, response: &Bytes) -> io::Result<Page> {
        let (end, mut encoded) = take(response)?;

        let mut pairs = Vec::new();
        while !encoded.is_empty() {
            let ((key, value), next) =
                postcard::take_from_bytes(encoded).map_err(|error| corrupt(&error.to_string()))?;
            pairs.push((response.slice_ref(key), response.slice_ref(value)));
            encoded = next;
        }

        let rest = match end {
            PageEnd::LastPair => {
                let (key, _) = pairs.last().ok_or_else(|| corrupt("a full page has no pairs"))?;
                self.range.after_key(key, self.direction)
            }
            PageEnd::Boundary(boundary) => self.range.after_boundary(boundary, self.direction),
            PageEnd::Range => None,
        };
        Ok(Page { pairs, rest })
    }
}

impl<'a> PageWriter<'a> {
    pub(crate) const fn new(query: &'a PageQuery, part: &'a KeyRange, bytes_max: usize) -> PageWriter<'a> {
        PageWriter { query, part, bytes_max, encoded: Vec::new(), pairs: 0, last_key: None, state: State::Open }
    }

    /// Adds a pair if it fits, and returns whether the store should continue.
    pub(crate) fn add(&mut self, key: &[u8], value: &[u8]) -> bool {
        if self.state == State::Open {
            self.state = if self.may_follow(key) { self.append(key, value) } else { State::MisplacedKey };
        }

        self.state == State::Open
    }

    /// Returns the response.
    pub(crate) fn finish(self) -> io::Result<Bytes> {
        let end = match self.state {
            State::Full => PageEnd::LastPair,
            State::Open if *self.part == self.query.range => PageEnd::Range,
            State::Open => match self.query.direction {
                Direction::Forward => self.part.end.clone().map_or(PageEnd::Range, PageEnd::Boundary),
                Direction::Backward => PageEnd::Boundary(self.part.start.clone()),
            },
            State::MisplacedKey => {
                return Err(io::Error::other("scan_pairs has passed a key out of order or outside its range"));
            }
        };

        Ok([&encode(&end)[..], &self.encoded].concat().into())
    }

    fn may_follow(&self, key: &[u8]) -> bool {
        let last = self.last_key.clone().map(|position| &self.encoded[position]);
        let is_in_order = last.is_none_or(|last| match self.query.direction {
            Direction::Forward => last < key,
            Direction::Backward => last > key,
        });

        is_in_order && self.part.contains(key)
    }

    fn append(&mut self, key: &[u8], value: &[u8]) -> State {
        let [key_buffer, value_buffer] = &mut <[_; 2]>::default();
        let key_length = length_of(key, key_buffer);
        let fields = [key_length, key, length_of(value, value_buffer), value];

        let bytes = self.encoded.len() + fields.iter().map(|field| field.len()).sum::<usize>();
        if self.pairs > 0 && bytes > self.bytes_max {
            return State::Full;
        }

        let key_start = self.encoded.len() + key_length.len();
        self.last_key = Some(key_start..key_start + key.len());
        self.pairs += 1;
        for field in fields {
            self.encoded.extend_from_slice(field);
        }

        if self.pairs < self.query.pairs_max && bytes < self.bytes_max { State::Open } else { State::Full }
    }
}
