//! The order in which groups use a saturated resource, such as the log's batches or a connection.
//!
//! This approximates fair queueing (Demers, Keshav and Shenker, 1989): requests are served in the order in which they would finish if
//! all waiting groups transferred their bytes at the same time. Busy groups therefore get about equal shares in bytes, a small request
//! overtakes large requests, and no request waits indefinitely.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// The bytes that are added to every request, so that a stream of empty requests cannot starve the others.
const OVERHEAD_BYTES: u64 = 64;

/// Virtual time counts in this fraction of a byte, because the bytes of a request are divided by the number of groups.
const FRACTION: u64 = 1 << 10;

/// The groups that wait for a resource. The owner adds each group at most once, which bounds the queue.
#[derive(Debug)]
pub(super) struct FairQueue<T> {
    waiting: BinaryHeap<Reverse<Waiter<T>>>,
    /// The virtual time: how much a group would have transferred by now if it had always been waiting.
    served: u128,
    /// How far the request in service advances `served`.
    serving: u64,
    /// The value of `served` when the request in service was added, and its size.
    started: (u128, u64),
    arrivals: u64,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Waiter<T> {
    /// The value of `served` at which the request would finish.
    due: u128,
    arrival: u64,
    size: u64,
    /// The length of the queue after this request was added.
    groups: usize,
    item: T,
}

impl<T: Ord> Default for FairQueue<T> {
    fn default() -> Self {
        FairQueue { waiting: BinaryHeap::new(), served: 0, serving: 0, started: (0, 0), arrivals: 0 }
    }
}

impl<T: Ord> FairQueue<T> {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Adds an item that needs to transfer `bytes` bytes.
    pub(super) fn push(&mut self, item: T, bytes: usize) {
        self.push_at(self.served, item, size_of_request(bytes));
    }

    /// Puts back the item that was removed last if it now needs considerably more than the bytes for which it has waited. It keeps
    /// the credit for its wait. Returns whether it was put back.
    pub(super) fn put_back_if_grown(&mut self, item: T, bytes: usize) -> bool {
        let ((start, waited_for), size) = (self.started, size_of_request(bytes));
        let has_grown = size > waited_for + waited_for / 4 && !self.is_empty();
        if has_grown {
            self.serving = 0;
            self.push_at(start, item, size);
        }
        has_grown
    }

    fn push_at(&mut self, start: u128, item: T, size: u64) {
        self.arrivals += 1;
        let (due, groups) = (start + u128::from(size), self.waiting.len() + 1);
        self.waiting.push(Reverse(Waiter { due, arrival: self.arrivals, size, groups, item }));
    }

    /// Removes the item that is served next.
    pub(super) fn pop(&mut self) -> Option<T> {
        let Reverse(Waiter { due, size, groups, item, .. }) = self.waiting.pop()?;
        self.started = (due - u128::from(size), size);
        let step = size.div_ceil(groups.max(self.waiting.len() + 1) as u64);
        self.served += u128::from(std::mem::replace(&mut self.serving, step));
        Some(item)
    }
}

const fn size_of_request(bytes: usize) -> u64 {
    (bytes as u64 + OVERHEAD_BYTES) * FRACTION
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_request_overtakes_large_requests() {
        let mut queue = FairQueue::default();
        [('a', 1 << 20), ('b', 1 << 20), ('c', 100)].into_iter().for_each(|(item, bytes)| queue.push(item, bytes));
        assert_eq!(std::iter::from_fn(|| queue.pop()).collect::<String>(), "cab");
    }

    #[test]
    fn small_request_does_not_wait_for_a_round_of_the_busy_groups() {
        let mut queue = FairQueue::default();
        (1..=100).for_each(|group| queue.push(group, 64 << 10));
        let mut waits = Vec::new();
        for _ in 0..1000 {
            queue.push(0, 128);
            let mut overtaken_by = 0;
            while let Some(group @ 1..) = queue.pop() {
                queue.push(group, 64 << 10);
                overtaken_by += 1;
            }
            waits.push(overtaken_by);
            let group = queue.pop().expect("the busy groups are waiting");
            queue.push(group, 64 << 10);
        }
        assert!(waits.iter().all(|wait| *wait <= 10), "{waits:?}");
    }

    #[test]
    fn request_that_has_grown_while_it_waited_does_not_overtake() {
        let mut queue = FairQueue::default();
        [('a', 50_000), ('b', 100)].into_iter().for_each(|(item, bytes)| queue.push(item, bytes));
        assert_eq!(queue.pop(), Some('b'));
        assert!(queue.put_back_if_grown('b', 60_000));
        assert_eq!(queue.pop(), Some('a'));
        assert!(!queue.put_back_if_grown('a', 51_000));
    }

    #[test]
    fn stream_of_small_requests_does_not_starve_a_large_request() {
        let mut queue = FairQueue::default();
        [('a', 1 << 20), ('b', 0)].into_iter().for_each(|(item, bytes)| queue.push(item, bytes));
        let mut small_bytes = 0;
        while queue.pop() == Some('b') {
            small_bytes += OVERHEAD_BYTES;
            assert!(small_bytes < 3 << 20);
            queue.push('b', 0);
        }
    }

    #[test]
    fn busy_groups_transfer_similar_amounts_whatever_the_size_of_their_requests() {
        let (sizes, mut transferred) = ([10_000, 100_000, 1_000_000], [0; 3]);
        let mut queue = FairQueue::default();
        (0..3).for_each(|group| queue.push(group, sizes[group]));
        while transferred[2] < 20_000_000 {
            let group: usize = queue.pop().expect("every group is waiting");
            transferred[group] += sizes[group];
            queue.push(group, sizes[group]);
        }
        assert!(transferred.iter().all(|bytes| (15_000_000..=27_000_000).contains(bytes)), "{transferred:?}");
    }
}
