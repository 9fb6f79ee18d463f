//! Tests the fibers without the rest of the simulator.

#[allow(dead_code)]
#[path = "../src/node/fibers.rs"]
mod fibers;

mod panics {
    pub(crate) const fn current_seed() -> u64 {
        0
    }
}

use fibers::{Fate, Fiber, Point, pause};
use std::sync::{Arc, RwLock};

#[test]
fn a_fiber_waits_for_a_lock_that_a_paused_fiber_holds() {
    let lock = Arc::new(RwLock::new(0));
    let [mut first, mut second] = [1, 2].map(|value| {
        let lock = Arc::clone(&lock);
        Fiber::new(move || {
            let mut guard = lock.write().unwrap();
            pause(Point::InBatch).map(|()| std::mem::replace(&mut *guard, value)).ok()
        })
    });
    assert_eq!((first.resume(Fate::Alive), second.resume(Fate::Alive)), (None, None));
    assert_eq!((first.point(), second.is_blocked()), (Some(Point::InBatch), true));
    assert_eq!(first.resume(Fate::Alive), Some(Some(0)));
    assert!(!second.is_blocked());
    assert_eq!((second.resume(Fate::Alive), second.resume(Fate::Killed)), (None, Some(None)));
    assert_eq!(*lock.read().unwrap(), 1);
}
