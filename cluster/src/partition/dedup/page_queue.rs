//! A queue of encoded items in numbered pages. Only the last page ever changes, so a full page is stored once.

use crate::codec::{ByteString, append};
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::VecDeque;
use std::ops::Range;

/// No item starts at or after this offset in its page. The last item may extend beyond it.
pub(crate) const PAGE_BYTES: usize = 2048;

/// The number of an item's page times [`PAGE_BYTES`], plus the item's offset.
pub(super) type Address = u64;

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct PageQueue {
    first: u64,
    pages: VecDeque<Vec<u8>>,
    bytes: u64,
}

impl PageQueue {
    pub(crate) fn new(first: u64, pages: Vec<Bytes>) -> PageQueue {
        let bytes = pages.iter().map(|page| page.len() as u64).sum();
        PageQueue { first, pages: pages.into_iter().map(Vec::from).collect(), bytes }
    }

    pub(crate) fn numbers(&self) -> Range<u64> {
        self.first..self.first + self.pages.len() as u64
    }

    pub(crate) fn page(&self, number: u64) -> Option<&[u8]> {
        self.pages.get(number.checked_sub(self.first)? as usize).map(Vec::as_slice)
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the bytes from an item to the end of its page, unless that page was dropped.
    pub(super) fn get(&self, address: Address) -> Option<&[u8]> {
        self.page(address / PAGE_BYTES as u64)?.get(address as usize % PAGE_BYTES..)
    }

    /// Appends an item, but to no page before `number_min`.
    pub(super) fn push(&mut self, item: &impl Serialize, number_min: u64) -> Address {
        if self.numbers().end <= number_min || self.pages.back().is_none_or(|last| last.len() >= PAGE_BYTES) {
            self.pages.push_back(Vec::new());
        }

        let number = self.numbers().end - 1;
        let page = self.pages.back_mut().expect("a page is open");
        let offset = page.len();
        append(page, item);
        self.bytes += (page.len() - offset) as u64;

        // Shrinking in place would leave a gap that is too small for the next page.
        if page.len() >= PAGE_BYTES {
            *page = page.to_vec();
        }
        address_of(number, offset)
    }

    pub(super) fn drop_before(&mut self, number: u64) {
        while self.first < number
            && let Some(page) = self.pages.pop_front()
        {
            self.first += 1;
            self.bytes -= page.len() as u64;
        }
    }

    /// Drops the oldest pages, but keeps at least `bytes` bytes.
    pub(super) fn keep_last(&mut self, bytes: u64) {
        while self.pages.front().is_some_and(|page| self.bytes - page.len() as u64 >= bytes) {
            self.drop_before(self.first + 1);
        }
    }
}

pub(super) const fn address_of(number: u64, offset: usize) -> Address {
    number * PAGE_BYTES as u64 + offset as u64
}

impl Serialize for PageQueue {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let pages: Vec<_> = self.pages.iter().map(|page| ByteString(page)).collect();
        (self.first, pages).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for PageQueue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<PageQueue, D::Error> {
        Deserialize::deserialize(deserializer).map(|(first, pages)| PageQueue::new(first, pages))
    }
}
