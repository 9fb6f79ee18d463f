//! How many snapshots all cores of a node together send, or receive, at a time. A core that finds no permit asks again with its
//! next turn, so none ever waits for another.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The permits that are left. Clones share them.
#[derive(Clone, Debug)]
pub struct Permits(Arc<AtomicUsize>);

/// Allows one transfer, until it is dropped.
pub(super) struct Permit(Permits);

impl Permits {
    /// So many of them.
    #[must_use]
    pub fn new(count: usize) -> Permits {
        Permits(Arc::new(AtomicUsize::new(count)))
    }

    pub(super) fn take(&self) -> Option<Permit> {
        self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).ok()?;
        Some(Permit(self.clone()))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.0.fetch_add(1, Ordering::Relaxed);
    }
}
