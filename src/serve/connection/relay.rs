//! Wakes the connections of a tokio thread with one system call per burst of replies.
//!
//! Tokio writes to an eventfd whenever another thread wakes one of its tasks. A core that completes the requests of
//! many connections in one turn would therefore make one system call for each connection. Instead, the core adds the
//! connections to a list and wakes a single relay task, which then wakes them from their own thread.

use std::cell::RefCell;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Poll, Wake, Waker};
use tokio::runtime::Handle;

thread_local! {
    /// The relay of this thread. Its task owns it, so it ends with its runtime.
    static RELAY: RefCell<Weak<Relay>> = const { RefCell::new(Weak::new()) };
}

/// The waker that one connection passes to the futures that cores complete.
#[derive(Default)]
pub(super) struct RelayedWaker {
    /// The waker of the connection's task, and the waker that relays to it.
    wakers: Option<(Waker, Waker)>,
}

impl RelayedWaker {
    /// Returns a waker that wakes `task`. Outside tokio, it is simply a copy of `task`.
    pub(super) fn of(&mut self, task: &Waker) -> &Waker {
        self.wakers.take_if(|(known, _)| !known.will_wake(task));
        let new = || match Relay::of_this_thread() {
            Some(relay) => (task.clone(), Target::waker(relay, task.clone())),
            None => (task.clone(), task.clone()),
        };
        &self.wakers.get_or_insert_with(new).1
    }
}

#[derive(Default)]
struct Relay(Mutex<Queue>);

#[derive(Default)]
struct Queue {
    /// Each target appears at most once, so the number of connections limits the length.
    targets: Vec<Arc<Target>>,
    /// The relay task's waker. It is `None` while that task has been woken but has not run yet.
    waker: Option<Waker>,
}

struct Target {
    relay: Weak<Relay>,
    task: Waker,
    queued: AtomicBool,
}

impl Relay {
    fn of_this_thread() -> Option<Weak<Relay>> {
        let runtime = Handle::try_current().ok()?;
        RELAY.with_borrow_mut(|known| {
            if known.strong_count() == 0 {
                let relay = Arc::<Relay>::default();
                *known = Arc::downgrade(&relay);
                runtime.spawn(relay.run());
            }
            Some(known.clone())
        })
    }

    async fn run(self: Arc<Relay>) {
        let mut targets = Vec::new();
        poll_fn(|context| {
            let mut queue = self.queue();
            std::mem::swap(&mut targets, &mut queue.targets);
            queue.waker = Some(context.waker().clone());
            drop(queue);
            for target in targets.drain(..) {
                // This reads the flag, so the task sees the results of all wake-ups that found the flag set.
                target.queued.swap(false, Ordering::AcqRel);
                target.task.wake_by_ref();
            }
            Poll::Pending
        })
        .await
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Target {
    fn waker(relay: Weak<Relay>, task: Waker) -> Waker {
        Arc::new(Target { relay, task, queued: AtomicBool::new(false) }).into()
    }
}

impl Wake for Target {
    fn wake(self: Arc<Target>) {
        let Some(relay) = self.relay.upgrade() else { return self.task.wake_by_ref() };
        if self.queued.swap(true, Ordering::AcqRel) {
            return;
        }
        let mut queue = relay.queue();
        queue.targets.push(self);
        let waker = queue.waker.take();
        drop(queue);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use std::sync::atomic::AtomicUsize;
    use std::task::Context;

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Count>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn a_burst_wakes_the_relay_once_and_then_each_connection_once() {
        let (relay, counts) = (Arc::<Relay>::default(), [(); 3].map(|()| Arc::<Count>::default()));
        let [own, first, second] = counts.clone().map(Waker::from);
        let [first, second] = [first, second].map(|task| Target::waker(Arc::downgrade(&relay), task));
        let counts = || counts.each_ref().map(|count| count.0.load(Ordering::Relaxed));
        {
            let (mut task, mut context) = (pin!(relay.run()), Context::from_waker(&own));
            assert!(task.as_mut().poll(&mut context).is_pending());
            for burst in 1..=2 {
                [&first, &second, &first].into_iter().for_each(Waker::wake_by_ref);
                assert_eq!(counts(), [burst, burst - 1, burst - 1]);
                assert!(task.as_mut().poll(&mut context).is_pending());
                assert_eq!(counts(), [burst; 3]);
            }
        }
        first.wake();
        assert_eq!(counts(), [2, 3, 2], "without a relay, the connection is woken directly");
    }
}
