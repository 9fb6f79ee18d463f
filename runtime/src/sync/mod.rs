//! The means by which the threads of a node share state. This is not part of the supported API.
//!
//! A steady request takes no lock that the cores share. State that requests only read is therefore [`Published`], and
//! state that they change is [`Sharded`]. Every mutex of a steady request is taken through [`lock`] or [`try_lock`], so
//! that a test can count the acquisitions.

#[cfg(debug_assertions)]
pub mod counting;
mod group_map;
mod published;
mod sharded;

pub use group_map::GroupMap;
pub use published::{Published, Snapshot};
pub use sharded::{Sharded, WorkingFor, work_for};

use std::sync::{Mutex, MutexGuard, PoisonError, TryLockError};

/// Locks a mutex whose data stays valid if a thread panics.
#[inline]
#[cfg_attr(debug_assertions, track_caller)]
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    #[cfg(debug_assertions)]
    counting::note(std::ptr::from_ref(mutex).addr());

    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Like [`lock`], but returns `None` instead of waiting.
#[inline]
#[cfg_attr(debug_assertions, track_caller)]
pub fn try_lock<T>(mutex: &Mutex<T>) -> Option<MutexGuard<'_, T>> {
    #[cfg(debug_assertions)]
    counting::note(std::ptr::from_ref(mutex).addr());

    match mutex.try_lock() {
        Ok(guard) => Some(guard),
        Err(TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
        Err(TryLockError::WouldBlock) => None,
    }
}
