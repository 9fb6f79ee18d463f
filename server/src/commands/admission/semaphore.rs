//! A first-come, first-served semaphore whose capacity can change at any time. It works on any executor.

use futures_lite::future::or;
use futures_timer::Delay;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;

/// How often the first waiter checks whether the capacity has changed.
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Limits the total amount that is in flight. An amount above the capacity passes when nothing else is in flight.
#[derive(Debug, Default)]
pub(super) struct Semaphore {
    in_flight: Mutex<u64>,
    /// Each connection has at most one waiter, so `connections_max` limits this number.
    waiters: AtomicUsize,
    /// The first waiter holds this lock.
    queue: tokio::sync::Mutex<()>,
    released: Notify,
}

/// An amount that was acquired from a semaphore. Dropping the permit releases the amount.
#[derive(Debug)]
pub(super) struct Permit {
    semaphore: Arc<Semaphore>,
    amount: u64,
}

struct Waiter<'a>(&'a Semaphore);

impl Semaphore {
    /// Acquires an amount without waiting, unless others are waiting already.
    pub(super) fn try_acquire(self: &Arc<Self>, amount: u64, capacity: impl Fn() -> u64) -> Option<Permit> {
        if self.waiters.load(Relaxed) > 0 { None } else { self.take(amount, capacity) }
    }

    pub(super) async fn acquire(self: &Arc<Self>, amount: u64, capacity: impl Fn() -> u64) -> Permit {
        self.waiters.fetch_add(1, Relaxed);
        let _waiter = Waiter(self);
        let _first = self.queue.lock().await;
        loop {
            if let Some(permit) = self.take(amount, &capacity) {
                return permit;
            }
            or(self.released.notified(), Delay::new(RECHECK_INTERVAL)).await;
        }
    }

    /// Evaluates the capacity under the lock, so that it reflects the effects of all permits that were released.
    fn take(self: &Arc<Self>, amount: u64, capacity: impl Fn() -> u64) -> Option<Permit> {
        let mut in_flight = self.in_flight();
        if *in_flight > 0 && *in_flight + amount > capacity() {
            return None;
        }
        *in_flight += amount;
        Some(Permit { semaphore: Arc::clone(self), amount })
    }

    fn in_flight(&self) -> MutexGuard<'_, u64> {
        self.in_flight.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Permit {
    /// Takes over the amount of another permit of the same semaphore.
    pub(super) fn absorb(&mut self, mut other: Permit) {
        assert!(Arc::ptr_eq(&self.semaphore, &other.semaphore), "both permits belong to one semaphore");
        self.amount += std::mem::take(&mut other.amount);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        *self.semaphore.in_flight() -= self.amount;
        if self.semaphore.waiters.load(Relaxed) > 0 {
            self.semaphore.released.notify_one();
        }
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.waiters.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_lite::future::{block_on, poll_once};

    #[test]
    fn small_amounts_do_not_overtake_a_large_amount_that_waits() {
        let semaphore = Arc::<Semaphore>::default();
        let first = [4, 6].map(|amount| semaphore.try_acquire(amount, || 10).unwrap());
        assert!(semaphore.try_acquire(1, || 10).is_none());
        let mut large = Box::pin(semaphore.acquire(50, || 10));
        assert!(block_on(poll_once(&mut large)).is_none());
        drop(first);
        assert!(semaphore.try_acquire(1, || 10).is_none());
        drop(block_on(large));
        assert!(semaphore.try_acquire(1, || 10).is_some());
    }

    #[test]
    fn a_waiter_that_gives_up_does_not_block_the_semaphore() {
        let semaphore = Arc::<Semaphore>::default();
        let _held = semaphore.try_acquire(5, || 10).unwrap();
        assert!(block_on(poll_once(semaphore.acquire(6, || 10))).is_none());
        assert!(semaphore.try_acquire(5, || 10).is_some());
    }
}
