//! A value that is replaced as a whole, and read without a lock.

use super::lock;
use arc_swap::{ArcSwap, Guard};
use std::sync::{Arc, Mutex};

/// One immutable version of a [`Published`] value. A thread that holds many snapshots loads further ones more slowly.
pub type Snapshot<T> = Guard<Arc<T>>;

/// A value that many threads read and that rarely changes. A change takes time for each thread that has ever read.
#[derive(Debug, Default)]
pub struct Published<T> {
    current: ArcSwap<T>,
    changing: Mutex<()>,
}

impl<T> Published<T> {
    /// Publishes the first version.
    pub fn new(value: T) -> Published<T> {
        Published { current: ArcSwap::from_pointee(value), changing: Mutex::default() }
    }

    /// Returns the current version. This writes to no memory that other readers use.
    #[inline]
    pub fn load(&self) -> Snapshot<T> {
        self.current.load()
    }

    /// Publishes a new version.
    #[cfg_attr(debug_assertions, track_caller)]
    pub fn store(&self, value: T) {
        let _changing = lock(&self.changing);
        self.current.store(Arc::new(value));
    }

    /// Changes a copy of the current version, and publishes it. Updates run one at a time.
    #[cfg_attr(debug_assertions, track_caller)]
    pub fn update<R>(&self, change: impl FnOnce(&mut T) -> R) -> R
    where
        T: Clone,
    {
        let _changing = lock(&self.changing);
        let mut value = T::clone(&self.load());
        let result = change(&mut value);

        self.current.store(Arc::new(value));
        result
    }
}
