//! An apply thread whose batches take simulated time.

use raftyard_raft::Instant;
use raftyard_runtime::core::jobs::{Done, Job};
use std::time::Duration;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BatchCost {
    pub(crate) fixed: Duration,
    pub(crate) per_byte: Duration,
}

#[derive(Default)]
pub(super) struct Batches {
    pub(super) cost: BatchCost,
    waiting: Vec<Job>,
    running: Vec<Job>,
    ends_at: Instant,
}

impl Batches {
    pub(super) fn take_time(&self) -> bool {
        self.cost != BatchCost::default()
    }

    pub(super) fn push(&mut self, job: Job) {
        self.waiting.push(job);
    }

    /// Completes the running batch if its time is up, and starts the next batch.
    pub(super) fn poll_results(&mut self, now: Instant) -> Vec<Done> {
        let mut results = Vec::new();
        if now < self.ends_at {
            return results;
        }

        for job in self.running.drain(..) {
            match job.batch_bytes() {
                Some(_) => results.extend(Job::run_batch(vec![job])),
                None => results.push(job.run()),
            }
        }

        self.running.append(&mut self.waiting);
        let bytes: usize = self.running.iter().filter_map(Job::batch_bytes).sum();
        if bytes > 0 {
            self.ends_at = now.after(self.cost.fixed + self.cost.per_byte * bytes as u32);
        }
        results
    }
}
