//! The requests that wait to be retried, in one bounded queue per partition.
//!
//! Only the oldest few requests of a queue keep trying. The others sleep until one of those gets a reply, so the load
//! that an unavailable partition causes does not grow with the number of its requests.

use crate::environment::Environment;
use crate::erased::OrderedMap;
use crate::lock::lock;
use futures_lite::FutureExt;
use raftyard_node::GroupId;
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::sync::Mutex;
use std::task::{Poll, Waker};
use std::time::Duration;

/// Maximum number and total size of the requests that wait for one partition on one node.
const REQUESTS_MAX: usize = 1 << 14;
const BYTES_MAX: usize = 64 << 20;
/// The limits do not apply to a partition that is only overloaded, and has replied within this time. Such a queue drains,
/// and its callers already hold its requests in memory.
const DRAINING_FOR: Duration = Duration::from_secs(5);
/// The number of requests that keep trying.
const PROBES: usize = 4;
/// The oldest requests may be stuck in an attempt, or their callers may not poll them. One other request may therefore
/// try per this interval.
const STAND_IN_INTERVAL: Duration = Duration::from_millis(20);
/// A request sleeps this long per request in its queue before it offers to stand in, which bounds the wake-ups.
const SLEEP_PER_REQUEST: Duration = Duration::from_millis(2);

#[derive(Default)]
pub(super) struct WaitingRequests(Mutex<OrderedMap<GroupId, Queue>>);

#[derive(Default)]
struct Queue {
    tickets: BTreeSet<u64>,
    next_ticket: u64,
    bytes: usize,
    sleepers: OrderedMap<u64, Waker>,
    /// The number of replies that the requests of this queue have received.
    replies: u64,
    /// The time of the last reply, or of the first request.
    active_at: Duration,
    next_stand_in: Duration,
}

/// A request's membership in a queue. Dropping it removes the request.
pub(super) struct Waiter<'a> {
    requests: &'a WaitingRequests,
    pub(super) group: GroupId,
    ticket: u64,
    bytes: usize,
    replies_seen: u64,
}

impl WaitingRequests {
    /// Adds a request of `bytes` bytes to a partition's queue. Returns `None` if the queue is full.
    pub(super) fn enter(&self, group: GroupId, bytes: usize, is_overloaded: bool, now: Duration) -> Option<Waiter<'_>> {
        let mut queues = lock(&self.0);
        let queue = queues.entry(group).or_insert_with(|| Queue { active_at: now, ..Queue::default() });

        let is_full = queue.tickets.len() >= REQUESTS_MAX || queue.bytes >= BYTES_MAX;
        let is_draining = is_overloaded && now < queue.active_at + DRAINING_FOR;
        if is_full && !is_draining {
            return None;
        }

        let ticket = queue.next_ticket;
        queue.next_ticket += 1;
        queue.tickets.insert(ticket);
        queue.bytes += bytes;

        Some(Waiter { requests: self, group, ticket, bytes, replies_seen: queue.replies })
    }
}

impl Queue {
    fn is_probe(&self, ticket: u64) -> bool {
        self.tickets.iter().take(PROBES).any(|oldest| *oldest == ticket)
    }
}

impl Waiter<'_> {
    /// Whether this is one of the requests that keep trying.
    pub(super) fn is_probe(&self) -> bool {
        self.with_queue(|queue| queue.is_probe(self.ticket))
    }

    /// Waits until the request may make another attempt, but at most for `timeout`.
    pub(super) async fn wait_for_turn(&mut self, environment: &dyn Environment, timeout: Duration) {
        let turn = poll_fn(|context| {
            self.with_queue(|queue| {
                if queue.replies != self.replies_seen || queue.is_probe(self.ticket) {
                    return Poll::Ready(());
                }
                queue.sleepers.insert(self.ticket, context.waker().clone());
                Poll::Pending
            })
        });

        turn.or(self.wait_to_stand_in(environment, timeout)).await;
        self.replies_seen = self.with_queue(|queue| queue.replies);
    }

    /// Leaves the queue, and wakes the other requests because the partition has replied.
    pub(super) fn leave_with_reply(self, now: Duration) {
        let sleepers = self.with_queue(|queue| {
            queue.replies += 1;
            queue.active_at = now;
            std::mem::take(&mut queue.sleepers)
        });

        sleepers.into_values().for_each(Waker::wake);
    }

    async fn wait_to_stand_in(&self, environment: &dyn Environment, timeout: Duration) {
        let mut now = environment.now();
        let until = now + timeout;

        while now < until {
            let length = self.with_queue(|queue| queue.tickets.len());
            environment.sleep((SLEEP_PER_REQUEST * length as u32).min(until - now)).await;

            now = environment.now();
            if now < until && self.try_stand_in(now) {
                return;
            }
        }
    }

    fn try_stand_in(&self, now: Duration) -> bool {
        self.with_queue(|queue| {
            let is_due = now >= queue.next_stand_in;
            if is_due {
                queue.next_stand_in = now + STAND_IN_INTERVAL;
            }
            is_due
        })
    }

    fn with_queue<T>(&self, access: impl FnOnce(&mut Queue) -> T) -> T {
        access(lock(&self.requests.0).get_mut(&self.group).expect("a queue exists while it has a request"))
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut queues = lock(&self.requests.0);
        let queue = queues.get_mut(&self.group).expect("a queue exists while it has a request");
        queue.tickets.remove(&self.ticket);
        queue.bytes -= self.bytes;

        let own = queue.sleepers.remove(&self.ticket);
        let new_probe = queue.tickets.iter().nth(PROBES - 1).and_then(|ticket| queue.sleepers.remove(ticket));
        if queue.tickets.is_empty() {
            queues.remove(&self.group);
        }

        // A waker may run its task at once.
        drop(queues);
        drop(own);
        new_probe.into_iter().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::router::tests::OneSleep;
    use futures_util::FutureExt as _;

    #[test]
    fn a_full_queue_rejects_only_the_requests_of_its_partition() {
        for (bytes, capacity) in [(1, REQUESTS_MAX), (BYTES_MAX / 8, 8)] {
            let requests = WaitingRequests::default();
            let mut waiters: Vec<_> =
                (0..=capacity).filter_map(|_| requests.enter(GroupId(2), bytes, false, Duration::ZERO)).collect();
            assert_eq!(waiters.len(), capacity);
            assert!(requests.enter(GroupId(3), bytes, false, Duration::ZERO).is_some());

            waiters.pop();
            assert!(requests.enter(GroupId(2), bytes, false, Duration::ZERO).is_some());
        }
    }

    #[test]
    fn a_burst_is_not_rejected_while_its_partition_replies() {
        let requests = WaitingRequests::default();
        let enter = |now| requests.enter(GroupId(2), BYTES_MAX, true, now);
        let _first = enter(Duration::ZERO).unwrap();
        let second = enter(Duration::ZERO).unwrap();
        assert!(enter(DRAINING_FOR).is_none());

        second.leave_with_reply(DRAINING_FOR);
        assert!(enter(DRAINING_FOR).is_some());
    }

    #[test]
    fn only_the_oldest_requests_try_until_one_of_them_gets_a_reply() {
        let requests = WaitingRequests::default();
        let clock = OneSleep::default();
        let mut waiters: Vec<_> =
            (0..100).filter_map(|_| requests.enter(GroupId(2), 1, false, Duration::ZERO)).collect();
        let turns = |waiters: &mut [Waiter<'_>]| {
            let timeout = Duration::from_secs(1);
            waiters.iter_mut().filter_map(|waiter| waiter.wait_for_turn(&clock, timeout).now_or_never()).count()
        };
        assert_eq!(turns(&mut waiters), PROBES + 1, "one sleep ends, so one request stands in");

        waiters.remove(0);
        assert_eq!(turns(&mut waiters), PROBES);

        waiters.remove(0).leave_with_reply(Duration::ZERO);
        assert_eq!(turns(&mut waiters), 98);
        assert_eq!(turns(&mut waiters), PROBES);
    }
}
