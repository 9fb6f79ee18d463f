//! Decides which transactions may overlap.
//!
//! A transaction asks for its whole [`Scope`] at once, and waits only for earlier requests that conflict with it. No
//! transaction can therefore deadlock or starve.

use super::Table;
use crate::lock::lock;
use crate::partition::Phase;
use crate::range::KeyRange;
use raftyard_node::GroupId;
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

/// The requests that hold their scopes or wait for them, oldest first. Each thread has at most one.
#[derive(Default)]
pub(super) struct Gate(Mutex<Vec<Request>>);

struct Request {
    number: u64,
    scope: Scope,
    /// It is set while the request waits.
    admitted: Option<Arc<Condvar>>,
}

/// Holds a scope until it is dropped.
pub(super) struct Permit<'a> {
    gate: &'a Gate,
    number: u64,
}

impl Gate {
    /// Blocks until no earlier request conflicts with `scope`.
    #[inline]
    pub(super) fn enter(&self, scope: Scope) -> Permit<'_> {
        let mut requests = lock(&self.0);
        let number = requests.last().map_or(0, |last| last.number + 1);

        if is_blocked(&scope, &requests) {
            wait(requests, number, scope);
        } else {
            requests.push(Request { number, scope, admitted: None });
        }
        Permit { gate: self, number }
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let mut requests = lock(&self.gate.0);
        if requests.pop_if(|last| last.number == self.number).is_some() {
            return;
        }

        requests.retain(|request| request.number != self.number);
        for index in 0..requests.len() {
            let (earlier, later) = requests.split_at_mut(index);
            let Request { scope, admitted, .. } = &mut later[0];

            if let Some(admitted) = admitted.take_if(|_| !is_blocked(scope, earlier)) {
                admitted.notify_one();
            }
        }
    }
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
            let waiting = || lock(&gate.0).iter().filter(|request| request.admitted.is_some()).count();

            for (scope, waits) in requests {
                let before = waiting();
                let thread = threads.spawn(|| drop(gate.enter(scope)));
                wait_until("a decision", || thread.is_finished() || waiting() > before);
                assert_eq!(waiting() > before, waits);
            }
        });
    }
}
