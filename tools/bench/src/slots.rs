//! Polls many futures on one thread with minimal overhead. There is a fixed number of slots, a preallocated waker for
//! each slot, and one lock-free queue of woken slots. An operation needs no allocation. System calls are needed only to
//! sleep and to wake the sleeping thread.

use crossbeam_queue::ArrayQueue;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;
use std::time::Duration;

/// A set of futures. Only the thread that created it may use it.
#[derive(Debug)]
pub(super) struct Slots<F> {
    slots: Vec<TaskSlot<F>>,
    woken: Arc<Woken>,
    /// The slots whose future has not been polled yet. They need no wake-up, which saves the atomic operations.
    fresh: VecDeque<usize>,
}

#[derive(Debug)]
struct TaskSlot<F> {
    future: Option<F>,
    slot_waker: Arc<SlotWaker>,
    /// The waker for `bell`, cached so that polling does not create a new waker.
    waker: Waker,
}

/// The slots that were woken and have not been polled since.
#[derive(Debug)]
struct Woken {
    /// Invariant: a slot is queued at most once, which its `rung` flag ensures. The queue has capacity for all slots,
    /// so it never overflows.
    queue: ArrayQueue<usize>,
    sleeper: Sleeper,
}

/// How the polling thread is woken.
#[derive(Debug)]
enum Sleeper {
    Parked(Thread),
    Custom(Waker),
}

#[derive(Debug)]
struct SlotWaker {
    slot: usize,
    rung: AtomicBool,
    woken: Arc<Woken>,
}

impl Wake for SlotWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // If the flag is already set, the slot will still be polled after this call, because `take_woken` clears the
        // flag with the same ordering before the poll.
        if !self.rung.swap(true, Ordering::AcqRel) {
            self.woken.queue.push(self.slot).expect("a slot is queued at most once");
            match &self.woken.sleeper {
                Sleeper::Parked(thread) => thread.unpark(),
                Sleeper::Custom(waker) => waker.wake_by_ref(),
            }
        }
    }
}

impl<F: Future + Unpin> Slots<F> {
    /// Creates `count` empty slots for the calling thread.
    pub(super) fn new(count: usize) -> Slots<F> {
        Slots::with_sleeper(count, Sleeper::Parked(std::thread::current()))
    }

    /// Creates slots for a thread that waits for `waker` instead of calling [`sleep`](Self::sleep).
    pub(super) fn with_waker(count: usize, waker: Waker) -> Slots<F> {
        Slots::with_sleeper(count, Sleeper::Custom(waker))
    }

    fn with_sleeper(count: usize, sleeper: Sleeper) -> Slots<F> {
        let woken = Arc::new(Woken { queue: ArrayQueue::new(count), sleeper });
        let slot = |slot| {
            let slot_waker = Arc::new(SlotWaker { slot, rung: AtomicBool::new(false), woken: Arc::clone(&woken) });
            TaskSlot { future: None, waker: Waker::from(Arc::clone(&slot_waker)), slot_waker }
        };
        Slots { slots: (0..count).map(slot).collect(), woken, fresh: VecDeque::with_capacity(count) }
    }

    /// Whether the slot exists and has no future.
    pub(super) fn is_free(&self, slot: usize) -> bool {
        self.slots.get(slot).is_some_and(|slot| slot.future.is_none())
    }

    /// Puts a future into an empty slot and schedules its first poll.
    pub(super) fn put(&mut self, slot: usize, future: F) {
        self.fresh.push_back(slot);
        let slot = &mut self.slots[slot];
        assert!(slot.future.is_none(), "a slot holds one future");
        slot.future = Some(future);
    }

    /// Returns the next completed future's slot, which is now empty, and its output. Returns `None` if no future is
    /// ready.
    pub(super) fn poll_completed(&mut self) -> Option<(usize, F::Output)> {
        while let Some(index) = self.fresh.pop_front().or_else(|| self.take_woken()) {
            let slot = &mut self.slots[index];
            let Some(future) = slot.future.as_mut() else { continue };
            if let Poll::Ready(output) = Pin::new(future).poll(&mut Context::from_waker(&slot.waker)) {
                slot.future = None;
                return Some((index, output));
            }
        }
        None
    }

    fn take_woken(&self) -> Option<usize> {
        let index = self.woken.queue.pop()?;
        self.slots[index].slot_waker.rung.swap(false, Ordering::AcqRel);
        Some(index)
    }

    /// Sleeps until a slot is woken or `at_most` elapses. It may return early.
    pub(super) fn sleep(&self, at_most: Duration) {
        if self.fresh.is_empty() && self.woken.queue.is_empty() {
            std::thread::park_timeout(at_most);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use asyncband::oneshot;
    use std::future::{Ready, poll_fn, ready};

    #[test]
    fn a_ready_future_completes_at_the_first_poll() {
        let mut slots: Slots<Ready<u8>> = Slots::new(2);
        assert!(slots.poll_completed().is_none());
        slots.put(1, ready(7));
        assert_eq!(slots.poll_completed(), Some((1, 7)));
        assert_eq!(slots.poll_completed(), None);
    }

    #[test]
    fn a_future_that_wakes_itself_while_polled_is_polled_again() {
        let mut left = 3;
        let mut slots = Slots::new(1);
        let counts_down = poll_fn(move |context: &mut Context<'_>| {
            left -= 1;
            context.waker().wake_by_ref();
            if left == 0 { Poll::Ready(()) } else { Poll::Pending }
        });
        slots.put(0, counts_down);
        assert_eq!(slots.poll_completed(), Some((0, ())));
        assert_eq!(slots.poll_completed(), None);
    }

    #[test]
    fn all_replies_from_other_threads_arrive() {
        const SLOTS: usize = 64;
        const ROUNDS: usize = 200;
        let (jobs, inbox) = std::sync::mpsc::channel::<oneshot::Sender<usize>>();
        let answering = std::thread::spawn(move || inbox.iter().enumerate().for_each(|(n, job)| drop(job.send(n))));
        let mut slots = Slots::new(SLOTS);
        let ask = |slots: &mut Slots<_>, slot| {
            let (sender, receiver) = oneshot::channel();
            jobs.send(sender).expect("the thread listens");
            slots.put(slot, receiver.into_future());
        };
        (0..SLOTS).for_each(|slot| ask(&mut slots, slot));
        let mut ended = 0;
        while ended < SLOTS * ROUNDS {
            match slots.poll_completed() {
                Some((slot, _)) => {
                    ended += 1;
                    ask(&mut slots, slot);
                }
                None => slots.sleep(Duration::from_secs(60)),
            }
        }
        drop(jobs);
        answering.join().expect("the thread exits when the channel closes");
    }
}
