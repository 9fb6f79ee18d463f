//! Chooses which idle thread of a pool is woken.
//!
//! The kernel wakes the waiters of one condition variable in turn. Each job would then run on the thread that has slept
//! the longest, whose stack and allocator arena have left the CPU's cache. A pool has dozens of threads after a burst
//! of slow jobs. Each thread therefore waits on a separate condition variable, and the pool first wakes the thread that
//! fell asleep last.

use std::sync::{Arc, Condvar};

/// The condition variable of one thread. It is used with the pool's mutex.
pub(super) type Wakeup = Arc<Condvar>;

#[derive(Default)]
pub(super) struct Sleepers {
    /// The threads that have not been notified, in the order in which they fell asleep.
    asleep: Vec<Wakeup>,
    /// The thread that was notified and has not run yet. It wakes the next thread if it leaves work in the queue.
    waking: Option<Wakeup>,
}

impl Sleepers {
    pub(super) fn add(&mut self, thread: &Wakeup) {
        self.asleep.push(Arc::clone(thread));
    }

    /// Adds a thread that is woken only if no other thread is asleep.
    pub(super) fn add_as_reserve(&mut self, thread: &Wakeup) {
        self.asleep.insert(0, Arc::clone(thread));
    }

    /// Notes that a thread runs again. It may have woken spuriously.
    pub(super) fn remove(&mut self, thread: &Wakeup) {
        let was_notified = self.waking.take_if(|waking| Arc::ptr_eq(waking, thread)).is_some();

        if !was_notified {
            self.asleep.retain(|other| !Arc::ptr_eq(other, thread));
        }
    }

    /// Returns the thread that the caller must notify, unless another thread is about to run.
    pub(super) fn take_last(&mut self) -> Option<Wakeup> {
        if self.waking.is_some() {
            return None;
        }

        self.waking = self.asleep.pop();
        self.waking.clone()
    }

    pub(super) fn wake_all(&self) {
        self.asleep.iter().for_each(|thread| thread.notify_one());
    }

    /// The number of threads that do not run, including a thread that is about to run.
    pub(super) fn count(&self) -> usize {
        self.asleep.len() + usize::from(self.waking.is_some())
    }
}
