//! The measurements that a store shares with the cores. Safety never depends on them.

use raftyard_raft::GroupId;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

/// A larger budget has no effect, because the apply threads limit each batch to about this size.
const UNLIMITED_BYTES: usize = 4 << 20;
/// The weight of a job that uses its whole share of the budget.
const FULL_WEIGHT: usize = 256;
/// A store is very fast until its buffers are full, so no measured speed justifies a longer queue.
const QUEUED_BATCHES_MAX: usize = 2;

/// How much work a store can take. This is not part of the supported API.
///
/// The owner of a gauge finds and replaces hung replicas itself. The cores therefore wait for a replica for as long as
/// it advances, and slow down the writers that no majority can keep up with.
#[doc(hidden)]
#[derive(Debug)]
pub struct Gauge {
    exempt: GroupId,
    is_busy: AtomicBool,
    drains_patiently: AtomicBool,
    /// The size of the entries that the next batch should have.
    budget_bytes: AtomicUsize,
    /// The total weight of the jobs that have used this budget, and of those that have used the previous budget.
    weight: AtomicUsize,
    previous_weight: AtomicUsize,
    /// Whether the store reports its written bytes. This is assumed until the store has shown that it does not.
    may_report_bytes: AtomicBool,
    commands_per_batch: AtomicUsize,
    commands_per_second: AtomicUsize,
}

impl Gauge {
    /// Creates a gauge that never slows down the group `exempt`.
    #[must_use]
    pub const fn new(exempt: GroupId, budget_bytes: usize) -> Gauge {
        Gauge {
            exempt,
            is_busy: AtomicBool::new(false),
            drains_patiently: AtomicBool::new(false),
            budget_bytes: AtomicUsize::new(budget_bytes),
            weight: AtomicUsize::new(0),
            previous_weight: AtomicUsize::new(0),
            may_report_bytes: AtomicBool::new(true),
            commands_per_batch: AtomicUsize::new(usize::MAX),
            commands_per_second: AtomicUsize::new(0),
        }
    }

    /// Reports whether calls may have to wait for a long time although the store advances.
    pub fn set_busy(&self, is_busy: bool) {
        self.is_busy.store(is_busy, Relaxed);
    }

    /// Sets whether draining leaves a leader in place until it has sent its snapshots.
    pub fn set_drains_patiently(&self, is_patient: bool) {
        self.drains_patiently.store(is_patient, Relaxed);
    }

    /// Sets the size of the next batch. Call this or [`repeat_budget`](Gauge::repeat_budget) after each batch.
    pub fn renew_budget(&self, bytes: usize) {
        self.budget_bytes.store(bytes, Relaxed);
        self.repeat_budget();
    }

    /// Gives the next batch the same size as the last batch.
    pub fn repeat_budget(&self) {
        self.previous_weight.store(self.weight.swap(0, Relaxed), Relaxed);
    }

    /// Reports how many commands fill one of the store's batches, and how many the store applies per second.
    pub fn set_capacity(&self, commands_per_batch: usize, commands_per_second: usize) {
        self.commands_per_batch.store(commands_per_batch, Relaxed);
        self.commands_per_second.store(commands_per_second, Relaxed);
        self.may_report_bytes.store(true, Relaxed);
    }

    /// Reports that the store does not count its written bytes, so that the cores need not wait for its capacity.
    #[inline]
    pub fn set_unmeasured(&self) {
        // All cores call this with every batch, and must not contend for the cache line.
        if self.may_report_bytes.load(Relaxed) {
            self.may_report_bytes.store(false, Relaxed);
        }
    }

    /// The number of commands that the store applies within `time`, but at least one batch and at most two. It is
    /// `usize::MAX` until the store has reported its capacity. Returns `None` if the store counts no bytes.
    #[inline]
    pub(crate) fn commands_within(&self, time: Duration) -> Option<usize> {
        let commands = self.commands_per_second.load(Relaxed) as f64 * time.as_secs_f64();
        let batch = self.commands_per_batch.load(Relaxed);

        let commands = (commands as usize).clamp(batch, batch.saturating_mul(QUEUED_BATCHES_MAX));
        self.may_report_bytes.load(Relaxed).then_some(commands)
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.is_busy.load(Relaxed)
    }

    pub(crate) fn drains_patiently(&self) -> bool {
        self.drains_patiently.load(Relaxed)
    }

    pub(crate) fn is_exempt(&self, group: GroupId) -> bool {
        group == self.exempt
    }

    /// Returns the size of a group's next job, or `None` if the store needs no limit. `size_within` returns the size
    /// that the job would have under a limit.
    ///
    /// The jobs get equal shares. A job counts only as far as it uses its share, so small jobs do not starve a backlog.
    pub(crate) fn claim(&self, group: GroupId, size_within: impl FnOnce(usize) -> Option<usize>) -> Option<usize> {
        let budget = self.budget_bytes.load(Relaxed);
        if budget >= UNLIMITED_BYTES || self.is_exempt(group) {
            return None;
        }

        let weight = self.previous_weight.load(Relaxed).max(self.weight.load(Relaxed) + FULL_WEIGHT);
        let share = (budget * FULL_WEIGHT / weight).max(1);
        let bytes = size_within(share)?;

        self.weight.fetch_add(bytes.min(share) * FULL_WEIGHT / share, Relaxed);
        Some(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backlogs_get_equal_shares_of_the_budget_that_small_jobs_leave() {
        let gauge = Gauge::new(GroupId(1), 0);
        let claim = |bytes: usize| gauge.claim(GroupId(2), |share| Some(bytes.min(share))).expect("a limit");
        let mut shares = [0; 4];

        for _ in 0..10 {
            gauge.renew_budget(10_000);
            assert_eq!([100; 20].map(claim), [100; 20]);
            shares = [usize::MAX; 4].map(claim);
        }

        assert!(shares.iter().all(|share| (1900..2100).contains(share)), "{shares:?}");
        assert_eq!(gauge.claim(GroupId(1), Some), None);
    }
}
