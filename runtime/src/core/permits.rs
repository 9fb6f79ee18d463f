//! Limits how many snapshots all cores of a node together send, or receive, at a time. No core blocks for a permit: it
//! takes a ticket and asks again in a later turn. Tickets are served in order, so a core with a long backlog cannot
//! starve the other cores.

use crate::sync::lock;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};

/// A pool of permits for snapshot transfers. Clones share the pool.
#[derive(Clone, Debug)]
pub struct Permits(Arc<Mutex<Pool>>);

#[derive(Debug)]
struct Pool {
    free: usize,
    /// The tickets that wait, oldest first. Each core holds at most one.
    waiting: VecDeque<u64>,
    next_ticket: u64,
}

/// Allows one transfer until it is dropped.
pub(super) struct Permit(Permits);

/// A core's position in the queue for permits. Dropping the ticket leaves the queue.
pub(super) struct Ticket(Permits, u64);

impl Permits {
    /// Creates a pool of `count` permits.
    #[must_use]
    pub fn new(count: usize) -> Permits {
        Permits(Arc::new(Mutex::new(Pool { free: count, waiting: VecDeque::new(), next_ticket: 0 })))
    }

    /// Takes a permit that no waiting core is entitled to.
    pub(super) fn take(&self) -> Option<Permit> {
        self.take_or_wait(&mut None)
    }

    /// Takes a permit if it is the caller's turn, and consumes `ticket`. Otherwise leaves a ticket in `ticket`.
    pub(super) fn take_or_wait(&self, ticket: &mut Option<Ticket>) -> Option<Permit> {
        let mut pool = self.locked();
        let own = ticket.as_ref().map(|ticket| ticket.1);
        let ahead = pool.waiting.iter().take_while(|number| Some(**number) != own).count();
        if ahead < pool.free {
            pool.free -= 1;
            drop(pool);
            *ticket = None;
            return Some(Permit(self.clone()));
        }
        if ticket.is_none() {
            let number = pool.next_ticket;
            pool.next_ticket += 1;
            pool.waiting.push_back(number);
            *ticket = Some(Ticket(self.clone(), number));
        }
        None
    }

    fn locked(&self) -> MutexGuard<'_, Pool> {
        lock(&self.0)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.locked().free += 1;
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.0.locked().waiting.retain(|number| *number != self.1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_returned_permit_goes_to_the_core_that_has_waited_longest() {
        let (permits, mut first, mut second) = (Permits::new(1), None, None);
        let replica = permits.take_or_wait(&mut first);
        assert!(replica.is_some() && permits.take_or_wait(&mut second).is_none());
        drop(replica);
        assert!(permits.take().is_none() && permits.take_or_wait(&mut first).is_none());
        assert!(permits.take_or_wait(&mut second).is_some());
        drop(first);
        assert!(permits.take().is_some(), "a core that no longer waits blocks no other core");
    }
}
