//! An apply thread whose batches take simulated time.

use super::CLOCK_LAG;
use raftyard_raft::Instant;
use raftyard_runtime::core::jobs::{Done, Job};
use raftyard_testkit::Rng;
use std::time::Duration;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BatchCost {
    pub(crate) fixed: Duration,
    pub(crate) per_byte: Duration,
    /// Each batch also takes a random part of this time.
    pub(crate) jitter: Duration,
    pub(crate) seed: u64,
    /// Whether the node's monitor sees the time per byte. Otherwise, only the core does.
    pub(crate) is_measured: bool,
}

impl BatchCost {
    fn draw(&mut self, bytes: usize) -> Duration {
        let random = Rng::new(self.seed).next_u64();
        self.seed = random;

        let jitter = self.jitter * (random % 1000) as u32 / 1000;
        self.fixed + self.per_byte * bytes as u32 + jitter
    }
}

#[derive(Default)]
pub(super) struct Batches {
    pub(super) cost: BatchCost,
    waiting: Vec<Job>,
    running: Vec<Job>,
    ends_at: Instant,
    /// The cost of the running batch, as the monitor sees it.
    measured_per_byte: Duration,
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
                Some(bytes) => {
                    CLOCK_LAG.set(self.measured_per_byte * bytes as u32);
                    results.extend(Job::run_batch(vec![job]));
                    CLOCK_LAG.take();
                }
                None => results.push(job.run()),
            }
        }

        self.running.append(&mut self.waiting);
        let bytes: usize = self.running.iter().filter_map(Job::batch_bytes).sum();
        if bytes > 0 {
            self.measured_per_byte = self.cost.per_byte * u32::from(self.cost.is_measured);
            self.ends_at = now.after(self.cost.draw(bytes));
        }
        results
    }
}
