//! Decides which transactions may overlap.
//!
//! A transaction asks for its whole [`Scope`] at once, and waits only for earlier requests that conflict with it. No
//! transaction can therefore deadlock or starve.
//!
//! Batches never conflict with each other. While there are only batches, each therefore notes its scope in a slot of
//! its core, and takes no shared lock. Any other request first moves these scopes to the shared queue.

use super::Table;
use crate::lock::{Sharded, lock};
use crate::partition::Phase;
use crate::range::KeyRange;
use raftyard_node::GroupId;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

/// The state that a transaction may change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    Node,
    /// The data, the sessions and the positions of partitions whose lanes the caller holds.
    Batch(Vec<GroupId>),
    /// All records of these groups, and the data and the marks in these ranges.
    Groups(Vec<GroupId>, Vec<KeyRange>),
}

impl Scope {
    /// The scope of some groups, with the keys that they own and the keys that they will get.
    pub(super) fn of(table: &Table, groups: Vec<GroupId>, added: Option<&KeyRange>) -> Scope {
        let records = groups.iter().filter_map(|group| Some(&table.get(*group)?.record));
        let owned = records.filter(|record| record.phase != Phase::Merged).map(|record| &record.descriptor.range);
        let ranges = owned.chain(added).cloned().collect();

        Scope::Groups(groups, ranges)
    }

    const fn is_batch(&self) -> bool {
        matches!(self, Scope::Batch(_))
    }

    fn conflicts_with(&self, other: &Scope) -> bool {
        let share_group = |left: &[GroupId], right: &[GroupId]| left.iter().any(|group| right.contains(group));

        match (self, other) {
            (Scope::Node, _) | (_, Scope::Node) => true,
            (Scope::Batch(_), Scope::Batch(_)) => false,
            (Scope::Batch(batch), Scope::Groups(groups, _)) | (Scope::Groups(groups, _), Scope::Batch(batch)) => {
                share_group(groups, batch)
            }
            (Scope::Groups(groups, ranges), Scope::Groups(other_groups, other_ranges)) => {
                let share_key = ranges.iter().any(|range| other_ranges.iter().any(|other| range.overlaps(other)));
                share_key || share_group(groups, other_groups)
            }
        }
    }
}

#[derive(Default)]
pub(super) struct Gate {
    /// The requests that hold their scopes or wait for them, oldest first. Each thread has at most one. The queue is
    /// locked before a slot.
    queue: Mutex<Vec<Request>>,
    slots: Sharded<Mutex<Slot>>,
    /// Whether batches must use the queue. It changes only under the queue's lock, and it is set as long as the queue
    /// has a request that is not a batch.
    are_slots_closed: AtomicBool,
}

#[derive(Default)]
enum Slot {
    #[default]
    Free,
    Held(Scope),
    /// The scope was moved to the request with this number.
    Queued(u64),
}

struct Request {
    number: u64,
    scope: Scope,
    /// It is set while the request waits.
    admitted: Option<Arc<Condvar>>,
}

/// Holds a scope until it is dropped.
pub(super) struct Permit<'a> {
    gate: &'a Gate,
    entry: Entry<'a>,
}

enum Entry<'a> {
    Slot(&'a Mutex<Slot>),
    Queued(u64),
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let number = match self.entry {
            Entry::Queued(number) => number,
            Entry::Slot(slot) => match std::mem::take(&mut *lock(slot)) {
                Slot::Queued(number) => number,
                Slot::Held(_) | Slot::Free => return,
            },
        };
        self.gate.leave_queue(number);
    }
}

impl Gate {
    /// Blocks until no earlier request conflicts with `scope`.
    #[inline]
    pub(super) fn enter(&self, scope: Scope) -> Permit<'_> {
        if scope.is_batch() {
            let own = self.slots.own();
            let mut slot = lock(own);

            // The flag is read under the slot's lock, so a request that sets it later will find this scope.
            if matches!(*slot, Slot::Free) && !self.are_slots_closed.load(Ordering::SeqCst) {
                *slot = Slot::Held(scope);
                return Permit { gate: self, entry: Entry::Slot(own) };
            }
        }

        Permit { gate: self, entry: Entry::Queued(self.enter_queue(scope)) }
    }

    #[inline]
    fn enter_queue(&self, scope: Scope) -> u64 {
        let mut requests = lock(&self.queue);
        if scope.is_batch() && requests.iter().all(|request| request.scope.is_batch()) {
            self.are_slots_closed.store(false, Ordering::SeqCst);
        } else if !self.are_slots_closed.load(Ordering::SeqCst) {
            self.close_slots(&mut requests);
        }

        let number = next_number(&requests);
        if is_blocked(&scope, &requests) {
            wait(requests, number, scope);
        } else {
            requests.push(Request { number, scope, admitted: None });
        }
        number
    }

    /// Moves the running batches to the queue, which has only batches so far.
    #[cold]
    fn close_slots(&self, requests: &mut Vec<Request>) {
        self.are_slots_closed.store(true, Ordering::SeqCst);

        for slot in self.slots.iter() {
            let mut slot = lock(slot);
            if let Slot::Held(scope) = &*slot {
                let number = next_number(requests);
                requests.push(Request { number, scope: scope.clone(), admitted: None });
                *slot = Slot::Queued(number);
            }
        }
    }

    #[inline]
    fn leave_queue(&self, number: u64) {
        let mut requests = lock(&self.queue);
        if requests.pop_if(|last| last.number == number).is_some() {
            return;
        }

        requests.retain(|request| request.number != number);
        for index in 0..requests.len() {
            let (earlier, later) = requests.split_at_mut(index);
            let Request { scope, admitted, .. } = &mut later[0];

            if let Some(admitted) = admitted.take_if(|_| !is_blocked(scope, earlier)) {
                admitted.notify_one();
            }
        }
    }
}

fn next_number(requests: &[Request]) -> u64 {
    requests.last().map_or(0, |last| last.number + 1)
}

fn is_blocked(scope: &Scope, earlier: &[Request]) -> bool {
    earlier.iter().any(|request| request.scope.conflicts_with(scope))
}

#[cold]
fn wait(mut requests: MutexGuard<'_, Vec<Request>>, number: u64, scope: Scope) {
    let admitted = Arc::new(Condvar::new());
    requests.push(Request { number, scope, admitted: Some(Arc::clone(&admitted)) });

    while requests.iter().any(|request| request.number == number && request.admitted.is_some()) {
        requests = admitted.wait(requests).unwrap_or_else(PoisonError::into_inner);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftyard_testkit::wait_until;

    fn group(id: u64, start: &'static str, end: &'static str) -> Scope {
        Scope::Groups(vec![GroupId(id)], vec![KeyRange::new(start, end)])
    }

    #[test]
    fn a_request_waits_for_a_batch_that_has_bypassed_the_queue() {
        let gate = Gate::default();
        let batch = || gate.enter(Scope::Batch(vec![GroupId(2)]));

        for scope in [group(2, "a", "b"), Scope::Node] {
            // The first batch after another request opens the slots again.
            drop(batch());

            std::thread::scope(|threads| {
                let _held = batch();
                assert!(lock(&gate.queue).is_empty());

                let thread = threads.spawn(|| drop(gate.enter(scope)));
                let is_waiting = || lock(&gate.queue).iter().any(|request| request.admitted.is_some());
                wait_until("a decision", || thread.is_finished() || is_waiting());
                assert!(is_waiting());
            });
        }
    }

    #[test]
    fn a_request_waits_only_for_earlier_requests_that_share_a_group_or_a_key() {
        let gate = Gate::default();
        let requests = [
            (Scope::Batch(vec![GroupId(2), GroupId(5)]), true),
            (group(2, "x", "y"), true),
            (group(3, "b", "d"), true),
            (group(4, "d", "e"), false),
            (Scope::Batch(vec![GroupId(6)]), false),
            (Scope::Node, true),
            (Scope::Batch(vec![GroupId(7)]), true),
        ];

        std::thread::scope(|threads| {
            let _held = gate.enter(group(2, "a", "c"));
            let waiting = || lock(&gate.queue).iter().filter(|request| request.admitted.is_some()).count();

            for (scope, waits) in requests {
                let before = waiting();
                let thread = threads.spawn(|| drop(gate.enter(scope)));
                wait_until("a decision", || thread.is_finished() || waiting() > before);
                assert_eq!(waiting() > before, waits);
            }
        });
    }
}
