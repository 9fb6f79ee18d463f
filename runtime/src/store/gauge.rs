//! The measurements that a store shares with the cores. Safety never depends on them.

use raftyard_raft::GroupId;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

/// A larger budget has no effect, because the apply threads limit each batch to about this size.
const UNLIMITED_BYTES: usize = 4 << 20;

/// How much work a store can take. This is not part of the supported API.
///
/// The owner of a gauge finds and replaces hung replicas itself. The cores therefore wait for a replica for as long as
/// it advances, and slow down the writers that it cannot keep up with.
#[doc(hidden)]
#[derive(Debug)]
pub struct Gauge {
    exempt: GroupId,
    is_busy: AtomicBool,
    /// The size of the entries that the next batch should have.
    budget_bytes: AtomicUsize,
    /// The jobs that have used this budget, and their size.
    jobs: AtomicUsize,
    spent_bytes: AtomicUsize,
    /// The number of jobs that have used the previous budget.
    previous_jobs: AtomicUsize,
}

impl Gauge {
    /// Creates a gauge that never slows down the group `exempt`.
    #[must_use]
    pub const fn new(exempt: GroupId, budget_bytes: usize) -> Gauge {
        Gauge {
            exempt,
            is_busy: AtomicBool::new(false),
            budget_bytes: AtomicUsize::new(budget_bytes),
            jobs: AtomicUsize::new(0),
            spent_bytes: AtomicUsize::new(0),
            previous_jobs: AtomicUsize::new(0),
        }
    }

    /// Reports whether calls may have to wait for a long time although the store advances.
    pub fn set_busy(&self, is_busy: bool) {
        self.is_busy.store(is_busy, Relaxed);
    }

    /// Sets the size of the next batch. Call this after each batch.
    pub fn renew_budget(&self, bytes: usize) {
        self.budget_bytes.store(bytes, Relaxed);
        self.spent_bytes.store(0, Relaxed);
        self.previous_jobs.store(self.jobs.swap(0, Relaxed), Relaxed);
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.is_busy.load(Relaxed)
    }

    pub(crate) fn is_exempt(&self, group: GroupId) -> bool {
        group == self.exempt
    }

    /// Returns the size of a group's next job, or `None` if the store needs no limit. `size_within` returns the size that
    /// the job would have under a limit.
    ///
    /// A job may have an equal share of the budget, or half of the rest. Many small jobs thus do not starve a large one.
    pub(crate) fn claim(&self, group: GroupId, size_within: impl FnOnce(usize) -> Option<usize>) -> Option<usize> {
        let budget = self.budget_bytes.load(Relaxed);
        if budget >= UNLIMITED_BYTES || self.is_exempt(group) {
            return None;
        }

        let sharers = self.previous_jobs.load(Relaxed).max(self.jobs.load(Relaxed) + 1);
        let rest = budget.saturating_sub(self.spent_bytes.load(Relaxed));
        let bytes = size_within((budget / sharers).max(rest / 2).max(1))?;

        self.jobs.fetch_add(1, Relaxed);
        self.spent_bytes.fetch_add(bytes, Relaxed);
        Some(bytes)
    }
}
