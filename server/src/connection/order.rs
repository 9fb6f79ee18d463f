//! Decides which requests of a connection must wait for earlier ones.
//!
//! Requests are sent without waiting for the replies to earlier ones, but a client must still see its own writes.
//! Writes keep their order in the log, and reads change nothing. So a request waits only if it and an earlier one are a
//! write and a read of the same slot, and it delays nothing in other slots.

use rustc_hash::FxHashMap;
use std::collections::VecDeque;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestKind {
    Read,
    Write,
    /// A read that goes through the log, and so is ordered like a write.
    Logged,
}

/// The slots that have requests in flight.
pub(super) struct Order<T> {
    slots: FxHashMap<u16, Slot<T>>,
}

struct Slot<T> {
    running: usize,
    /// Whether the running requests write.
    writes: bool,
    /// The number of reads since the latest write. The requests of a slot complete in order.
    reads_since_write: usize,
    /// The waiting requests, each with a flag that is true for a write.
    waiting: VecDeque<(bool, T)>,
}

impl<T> Order<T> {
    pub(super) fn new() -> Order<T> {
        Order { slots: FxHashMap::default() }
    }

    /// Whether a new read would follow an unfinished write, with only logged reads between them. Logged reads without
    /// such a write do not count. Otherwise, overlapping reads would keep forcing each other through the log.
    pub(super) fn ends_with_write(&self, slot: u16) -> bool {
        self.slots.get(&slot).is_some_and(|slot| {
            slot.running + slot.waiting.len() > slot.reads_since_write
                && slot.waiting.back().map_or(slot.writes, |(writes, _)| *writes)
        })
    }

    /// Adds a request. Returns it if it may start now.
    pub(super) fn push(&mut self, slot: u16, kind: RequestKind, request: T) -> Option<T> {
        let writes = kind != RequestKind::Read;
        let slot = self.slots.entry(slot).or_insert(Slot {
            running: 0,
            writes,
            reads_since_write: 0,
            waiting: VecDeque::new(),
        });
        slot.reads_since_write = if kind == RequestKind::Write { 0 } else { slot.reads_since_write + 1 };
        if slot.writes != writes || !slot.waiting.is_empty() {
            slot.waiting.push_back((writes, request));
            return None;
        }
        slot.running += 1;
        Some(request)
    }

    /// Records that a request has completed. Returns the requests that may start now.
    pub(super) fn complete(&mut self, number: u16) -> Vec<T> {
        let slot = self.slots.get_mut(&number).expect("it was added");
        slot.running -= 1;
        if slot.running > 0 {
            return Vec::new();
        }
        if slot.waiting.is_empty() {
            self.slots.remove(&number);
            return Vec::new();
        }
        slot.writes = !slot.writes;
        slot.running = slot.waiting.iter().take_while(|(writes, _)| *writes == slot.writes).count();
        slot.waiting.drain(..slot.running).map(|(_, request)| request).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::RequestKind::{Logged, Read, Write};
    use super::*;

    #[test]
    fn only_a_read_and_a_write_of_the_same_slot_wait_for_each_other() {
        let mut order = Order::new();
        let requests = [(1, Write), (1, Write), (1, Read), (1, Read), (1, Write), (2, Read), (3, Write)];
        let started = (0..).zip(requests).filter_map(|(number, (slot, kind))| order.push(slot, kind, number));
        assert_eq!(started.collect::<Vec<u8>>(), [0, 1, 5, 6]);
        assert!(order.ends_with_write(1) && !order.ends_with_write(2));
        assert_eq!([1; 5].map(|slot| order.complete(slot)), [vec![], vec![2, 3], vec![], vec![4], vec![]]);
        assert_eq!(order.push(1, Read, 7), Some(7));
    }

    #[test]
    fn reads_stop_using_the_log_once_the_preceding_write_completes() {
        let mut order = Order::new();
        assert_eq!([Write, Logged, Logged].map(|kind| order.push(1, kind, ())), [Some(()); 3]);
        assert!(order.ends_with_write(1));
        order.complete(1);
        assert!(!order.ends_with_write(1));
        assert_eq!(order.push(1, Read, ()), None);
    }
}
