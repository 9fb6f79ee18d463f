//! Distributes a node's events. Each subscriber has a separate queue, and cores never wait for a subscriber.

use crate::event::Event;
use crate::sync::lock;
use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::task::{Context, Poll, Waker};

/// Maximum number of events queued per subscriber. If the queue overflows, the subscriber loses the oldest events.
const BACKLOG_MAX: usize = 1 << 16;

/// The subscribers of a node.
#[derive(Debug, Default)]
pub struct Publisher {
    /// Whether there are any subscribers. While there are none, cores skip the lock.
    any: AtomicBool,
    queues: Mutex<Vec<Arc<Queue>>>,
}

/// A subscription to a node's events. Events from the same core arrive in order.
///
/// Up to 65,536 events are queued. If the queue overflows, the subscriber loses the oldest events and receives
/// [`Event::Missed`].
pub struct Events {
    queue: Arc<Queue>,
    publisher: Arc<Publisher>,
}

#[derive(Debug, Default)]
struct Queue {
    backlog: Mutex<Backlog>,
    /// Wakes a thread that blocks in [`Events::wait`].
    arrived: Condvar,
}

#[derive(Debug, Default)]
struct Backlog {
    events: VecDeque<Event>,
    /// The number of events dropped since the subscriber last took an event.
    missed: u64,
    /// Whether the node has stopped.
    ended: bool,
    waker: Option<Waker>,
}

impl Publisher {
    /// Adds a subscriber.
    #[must_use]
    pub fn subscribe(self: &Arc<Publisher>) -> Events {
        let queue = Arc::default();
        lock(&self.queues).push(Arc::clone(&queue));
        self.any.store(true, Ordering::Release);
        Events { queue, publisher: Arc::clone(self) }
    }

    /// Sends an event to every subscriber. Without subscribers, this costs one atomic load.
    pub fn publish(&self, event: Event) {
        if self.any.load(Ordering::Acquire) {
            self.change_all(|backlog| backlog.push(event.clone()));
        }
    }

    /// Signals that the node has stopped and will publish no further events.
    pub fn end(&self) {
        self.change_all(|backlog| backlog.ended = true);
    }

    fn change_all(&self, change: impl Fn(&mut Backlog)) {
        let mut wakers = Vec::new();
        for queue in lock(&self.queues).iter() {
            let mut backlog = lock(&queue.backlog);
            change(&mut backlog);
            wakers.extend(backlog.waker.take());
            queue.arrived.notify_all();
        }
        // Wake only after releasing the locks, because a waker may run the subscriber's code.
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl Events {
    /// Returns the next event, or `None` after the node has stopped.
    ///
    /// The future works on any executor. It is cancel safe: dropping it does not lose an event.
    pub async fn next(&mut self) -> Option<Event> {
        poll_fn(|context| self.poll_next(context)).await
    }

    /// Polls for the next event. Use this to implement a `Stream`.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Event>> {
        let mut backlog = lock(&self.queue.backlog);
        let next = backlog.take();
        if next.is_pending() {
            backlog.waker = Some(context.waker().clone());
        }
        next
    }

    /// Blocks this thread until the next event arrives, and returns `None` after the node has stopped. Do not call this
    /// on an async executor or on a core's thread.
    pub fn wait(&mut self) -> Option<Event> {
        let mut backlog = lock(&self.queue.backlog);
        loop {
            if let Poll::Ready(next) = backlog.take() {
                return next;
            }
            backlog = self.queue.arrived.wait(backlog).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

impl Drop for Events {
    fn drop(&mut self) {
        let mut queues = lock(&self.publisher.queues);
        queues.retain(|queue| !Arc::ptr_eq(queue, &self.queue));
        self.publisher.any.store(!queues.is_empty(), Ordering::Release);
    }
}

impl fmt::Debug for Events {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Events").field("waiting", &lock(&self.queue.backlog).events.len()).finish_non_exhaustive()
    }
}

impl Backlog {
    fn push(&mut self, event: Event) {
        if self.events.len() == BACKLOG_MAX {
            self.events.pop_front();
            self.missed += 1;
        }
        self.events.push_back(event);
    }

    fn take(&mut self) -> Poll<Option<Event>> {
        match std::mem::take(&mut self.missed) {
            0 => match self.events.pop_front() {
                None if !self.ended => Poll::Pending,
                next => Poll::Ready(next),
            },
            events => Poll::Ready(Some(Event::Missed { events })),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftyard_raft::GroupId;
    use std::pin::pin;
    use std::sync::atomic::AtomicUsize;
    use std::task::Wake;

    fn event(group: u64) -> Event {
        Event::GroupRestarted { group: GroupId(group) }
    }

    #[test]
    fn a_slow_subscriber_gets_a_missed_count_and_the_newest_events() {
        let publisher = Arc::new(Publisher::default());
        let (mut slow, mut other) = (publisher.subscribe(), publisher.subscribe());
        let all = BACKLOG_MAX as u64 + 3;
        for group in 0..all {
            publisher.publish(event(group));
            assert_eq!(other.wait(), Some(event(group)), "a slow subscriber delays no other subscriber");
        }
        assert_eq!(slow.wait(), Some(Event::Missed { events: 3 }));
        publisher.end();
        for group in 3..all {
            assert_eq!(slow.wait(), Some(event(group)));
        }
        assert_eq!((slow.wait(), other.wait()), (None, None));
    }

    #[test]
    fn publishing_wakes_blocking_and_async_subscribers() {
        #[derive(Default)]
        struct Count(AtomicUsize);
        impl Wake for Count {
            fn wake(self: Arc<Self>) {
                self.0.fetch_add(1, Ordering::Relaxed);
            }
        }
        let publisher = Arc::new(Publisher::default());
        let (mut blocks, mut polls) = (publisher.subscribe(), publisher.subscribe());
        let blocked = std::thread::spawn(move || blocks.wait());
        let count = Arc::new(Count::default());
        let waker = Arc::clone(&count).into();
        let mut next = pin!(polls.next());
        let mut context = Context::from_waker(&waker);
        assert_eq!(next.as_mut().poll(&mut context), Poll::Pending);
        publisher.publish(event(1));
        assert_eq!(count.0.load(Ordering::Relaxed), 1);
        assert_eq!(next.as_mut().poll(&mut context), Poll::Ready(Some(event(1))));
        assert_eq!(blocked.join().expect("no panic"), Some(event(1)));
    }

    #[test]
    fn no_events_are_queued_without_a_subscriber() {
        let publisher = Arc::new(Publisher::default());
        drop(publisher.subscribe());
        publisher.publish(event(1));
        assert!(!publisher.any.load(Ordering::Relaxed) && lock(&publisher.queues).is_empty());
    }
}
