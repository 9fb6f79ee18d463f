//! A queue of encoded items in numbered pages. Only the last page ever changes, so a full page is stored once.

use crate::codec::{ByteString, append};
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::VecDeque;
use std::ops::Range;

/// No item starts at or after this offset in its page. The last item may extend beyond it.
pub(crate) const PAGE_BYTES: usize = 2048;

/// A full page gets this much unused capacity, so that a slightly longer page can reuse its buffer. This constant and
/// the next one affect only memory, and do not belong to the format.
const SLACK_BYTES: usize = 64;
/// A larger buffer would be mostly empty in its next page, so it is not reused.
const REUSED_BYTES_MAX: usize = 2 * PAGE_BYTES;

/// The number of an item's page times [`PAGE_BYTES`], plus the item's offset.
pub(super) type Address = u64;

#[derive(Debug, Default)]
pub(crate) struct PageQueue {
    first: u64,
    pages: VecDeque<Vec<u8>>,
    bytes: u64,
    /// The buffers of the pages that were dropped last. Any apply thread may add a page, and the allocator has an arena
    /// for each thread. If the buffers were freed, each of those arenas could grow to the size of the whole queue.
    spare: Vec<Vec<u8>>,
    /// The capacity with which the last page has started.
    initial_capacity: usize,
}

impl PageQueue {
    pub(crate) fn new(first: u64, pages: Vec<Bytes>) -> PageQueue {
        let bytes = pages.iter().map(|page| page.len() as u64).sum();
        PageQueue { first, pages: pages.into_iter().map(Vec::from).collect(), bytes, ..PageQueue::default() }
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
            let buffer = self.spare.pop().unwrap_or_default();
            self.initial_capacity = buffer.capacity();
            self.pages.push_back(buffer);
        }

        let number = self.numbers().end - 1;
        let page = self.pages.back_mut().expect("a page is open");
        let offset = page.len();
        append(page, item);
        self.bytes += (page.len() - offset) as u64;

        // Shrinking in place would leave a gap that is too small for the next page.
        if page.len() >= PAGE_BYTES && page.capacity() > self.initial_capacity {
            let mut fitted = Vec::with_capacity(page.len() + SLACK_BYTES);
            fitted.extend_from_slice(page);
            *page = fitted;
        }
        address_of(number, offset)
    }

    pub(super) fn drop_before(&mut self, number: u64) {
        self.spare.clear();

        while self.first < number
            && let Some(mut page) = self.pages.pop_front()
        {
            self.first += 1;
            self.bytes -= page.len() as u64;

            if page.capacity() <= REUSED_BYTES_MAX {
                page.clear();
                self.spare.push(page);
            }
        }
    }

    /// Drops the oldest pages, but keeps at least `bytes` bytes.
    pub(super) fn keep_last(&mut self, bytes: u64) {
        while self.pages.front().is_some_and(|page| self.bytes - page.len() as u64 >= bytes) {
            self.drop_before(self.first + 1);
        }
    }
}

/// Only the pages are replicated state.
impl PartialEq for PageQueue {
    fn eq(&self, other: &PageQueue) -> bool {
        self.first == other.first && self.pages == other.pages
    }
}

impl Eq for PageQueue {}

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

#[cfg(test)]
mod tests {
    use super::*;
    use raftyard_testkit::Rng;

    fn fill_pages(queue: &mut PageQueue, count: u64, mut item_bytes: impl FnMut() -> usize) {
        let end = queue.numbers().end + count;

        while queue.numbers().end < end || queue.page(end - 1).unwrap().len() < PAGE_BYTES {
            queue.push(&ByteString(&vec![7; item_bytes()]), 0);
        }
    }

    fn buffers(queue: &PageQueue) -> Vec<(*const u8, usize)> {
        let mut buffers: Vec<_> = queue.pages.iter().map(|page| (page.as_ptr(), page.capacity())).collect();
        buffers.sort_unstable();
        buffers
    }

    #[test]
    fn a_steady_queue_allocates_no_pages() {
        let mut queue = PageQueue::default();
        fill_pages(&mut queue, 20, || 27);
        let original = buffers(&queue);

        // These allocations would receive the memory of any freed page.
        let mut others = Vec::new();
        for _ in 0..5 {
            queue.drop_before(queue.first + 10);
            others.extend((0..10).map(|_| vec![1_u8; PAGE_BYTES]));

            fill_pages(&mut queue, 10, || 27);
            assert_eq!(buffers(&queue), original);
        }
    }

    #[test]
    fn a_steady_queue_of_mixed_items_keeps_most_buffers() {
        const PAGES: u64 = 200;
        let mut rng = Rng::new(1);
        let mut queue = PageQueue::default();
        let mut run_epoch = || {
            queue.drop_before(queue.first + PAGES);
            fill_pages(&mut queue, PAGES, || 33 + rng.index(500));
            buffers(&queue)
        };

        let before = std::iter::repeat_with(&mut run_epoch).take(20).last().unwrap();
        let replaced = run_epoch().into_iter().filter(|buffer| !before.contains(buffer)).count();
        assert!(replaced < 30, "{replaced} of {PAGES} buffers were replaced");
    }

    #[test]
    fn buffers_that_were_not_reused_are_freed_by_the_next_expiry() {
        let mut queue = PageQueue::default();
        fill_pages(&mut queue, 20, || 27);

        queue.drop_before(19);
        queue.drop_before(19);
        assert!(queue.spare.is_empty());
    }
}
