//! State of which each core, and each other thread, has a separate instance.

use super::lock;
use crate::core::port::CoreId;
use std::cell::Cell;
use std::fmt;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock};

/// The number of shards for cores, and of shards for threads. Further cores and threads reuse the shards in turn.
const SHARDS_MAX: usize = u64::BITS as usize;

thread_local! {
    static CORE_SHARD: Cell<Option<usize>> = const { Cell::new(None) };
    static THREAD_SHARD: usize = next_thread_shard();
}

/// One `T` for each core and each calling thread, created on first use. Two threads may get the same shard, so
/// correctness must not depend on the choice.
pub struct Sharded<T> {
    /// The shards of the cores come first. A simulation on one thread thus always finds the shards in the same order.
    shards: Box<[OnceLock<Box<Padded<T>>>; 2 * SHARDS_MAX]>,
    /// One bit for each shard that exists. It is set before the shard's first use.
    used: [AtomicU64; 2],
}

/// Keeps other data out of a shard's cache lines.
#[derive(Default)]
#[repr(align(128))]
struct Padded<T>(T);

/// Selects a core's shards on this thread until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct WorkingFor {
    _on_this_thread: PhantomData<*const ()>,
}

/// Makes this thread use the shards of `core`.
#[inline]
pub fn work_for(core: CoreId) -> WorkingFor {
    CORE_SHARD.set(Some(usize::from(core.0) % SHARDS_MAX));
    WorkingFor { _on_this_thread: PhantomData }
}

impl Drop for WorkingFor {
    #[inline]
    fn drop(&mut self) {
        // The simulator's fibers drop their guards in any order, so restoring a previous core could leave it selected.
        CORE_SHARD.set(None);
    }
}

impl<T: Default> Sharded<T> {
    /// The shard of the core that this thread [works for](work_for), and otherwise the shard of this thread.
    #[inline]
    pub fn own(&self) -> &T {
        self.shard(CORE_SHARD.get().unwrap_or_else(|| THREAD_SHARD.with(|number| *number)))
    }

    /// All shards that were used before this call.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        let mut remaining = self.used();

        std::iter::from_fn(move || {
            let number = (remaining != 0).then(|| remaining.trailing_zeros())?;
            remaining &= remaining - 1;
            Some(self.shard(number as usize))
        })
    }

    #[inline]
    fn used(&self) -> u128 {
        let [cores, threads] = &self.used;
        u128::from(cores.load(Ordering::SeqCst)) | u128::from(threads.load(Ordering::SeqCst)) << SHARDS_MAX
    }

    #[inline]
    fn shard(&self, number: usize) -> &T {
        let create = || {
            self.used[number / SHARDS_MAX].fetch_or(1 << (number % SHARDS_MAX), Ordering::SeqCst);
            Box::default()
        };
        &self.shards[number].get_or_init(create).0
    }
}

impl<T: Default> Sharded<Mutex<T>> {
    /// Locks all shards, so that the caller sees their state at one instant. The caller must not hold a shard.
    pub fn lock_all(&self) -> Vec<MutexGuard<'_, T>> {
        loop {
            let guards: Vec<_> = self.iter().map(|shard| lock(shard)).collect();
            if guards.len() == self.used().count_ones() as usize {
                return guards;
            }
        }
    }
}

impl<T> Default for Sharded<T> {
    fn default() -> Sharded<T> {
        Sharded { shards: Box::new([const { OnceLock::new() }; 2 * SHARDS_MAX]), used: Default::default() }
    }
}

impl<T> fmt::Debug for Sharded<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sharded").finish_non_exhaustive()
    }
}

#[cold]
fn next_thread_shard() -> usize {
    static THREADS: AtomicUsize = AtomicUsize::new(0);

    SHARDS_MAX + THREADS.fetch_add(1, Ordering::Relaxed) % SHARDS_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_uses_the_shard_of_a_core_only_while_it_works_for_that_core() {
        let sharded = Sharded::<Mutex<Vec<u16>>>::default();
        for core in [63, 1, 65] {
            lock(sharded.own()).push(0);

            let guards = [work_for(CoreId(7)), work_for(CoreId(core))];
            lock(sharded.own()).push(core);
            drop(guards);
        }

        let contents: Vec<_> = sharded.lock_all().iter().map(|shard| shard.to_vec()).collect();
        assert_eq!(contents, [vec![1, 65], vec![63], vec![0, 0, 0]]);
    }
}
