//! Counts the acquisitions of mutexes in the whole process. Only builds with debug assertions have this module.

use std::collections::BTreeMap;
use std::panic::Location;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

static IS_COUNTING: AtomicBool = AtomicBool::new(false);
static COUNTS: Mutex<BTreeMap<Acquisition, usize>> = Mutex::new(BTreeMap::new());

/// A mutex, and the code that has taken it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Acquisition {
    /// The address of the mutex.
    pub mutex: usize,
    /// The name of the thread.
    pub thread: String,
    /// The caller of `lock` or `try_lock`.
    pub caller: &'static Location<'static>,
}

/// Returns the acquisitions of all threads during `work`. Calls must not overlap.
pub fn count_during(work: &mut dyn FnMut()) -> BTreeMap<Acquisition, usize> {
    counts().clear();

    IS_COUNTING.store(true, Ordering::SeqCst);
    work();
    IS_COUNTING.store(false, Ordering::SeqCst);

    std::mem::take(&mut counts())
}

#[track_caller]
pub(super) fn note(mutex: usize) {
    if IS_COUNTING.load(Ordering::Relaxed) {
        let thread = std::thread::current().name().unwrap_or_default().to_owned();
        *counts().entry(Acquisition { mutex, thread, caller: Location::caller() }).or_default() += 1;
    }
}

fn counts() -> MutexGuard<'static, BTreeMap<Acquisition, usize>> {
    COUNTS.lock().unwrap_or_else(PoisonError::into_inner)
}
