//! The order in which groups use a saturated resource, such as the log's batches or a connection.
//!
//! This is self-clocked fair queueing (Golestani, 1994). A group that waits to transfer *n* bytes is served after each other
//! waiting group has had the chance to transfer *n* bytes. Busy groups therefore get equal shares in bytes, a small request overtakes
//! large requests, and no request waits indefinitely.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// The bytes that are added to every request, so that a stream of empty requests cannot starve the others.
const OVERHEAD_BYTES: u64 = 64;

/// The groups that wait for a resource. The owner adds each group at most once, which bounds the queue.
#[derive(Debug)]
pub(super) struct FairQueue<T> {
    /// The items, each with the value of `served` at which it is due and with its number of arrival.
    waiting: BinaryHeap<Reverse<(u64, u64, T)>>,
    /// The bytes that a group would have transferred by now if it had always been waiting.
    served: u64,
    arrivals: u64,
}

impl<T: Ord> Default for FairQueue<T> {
    fn default() -> Self {
        FairQueue { waiting: BinaryHeap::new(), served: 0, arrivals: 0 }
    }
}

impl<T: Ord> FairQueue<T> {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Adds an item that needs to transfer `bytes` bytes.
    pub(super) fn push(&mut self, item: T, bytes: usize) {
        self.arrivals += 1;
        self.waiting.push(Reverse((self.served + bytes as u64 + OVERHEAD_BYTES, self.arrivals, item)));
    }

    /// Removes the item that is served next.
    pub(super) fn pop(&mut self) -> Option<T> {
        let Reverse((due, _, item)) = self.waiting.pop()?;
        self.served = due;
        Some(item)
    }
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
    fn busy_groups_transfer_equal_amounts_whatever_the_size_of_their_requests() {
        let (sizes, mut transferred) = ([10_000, 100_000, 1_000_000], [0; 3]);
        let mut queue = FairQueue::default();
        (0..3).for_each(|group| queue.push(group, sizes[group]));
        while transferred[2] < 20_000_000 {
            let group: usize = queue.pop().expect("every group is waiting");
            transferred[group] += sizes[group];
            queue.push(group, sizes[group]);
        }
        assert!(transferred.iter().all(|bytes| (19_000_000..=21_000_000).contains(bytes)), "{transferred:?}");
    }
}
