//! Decides when a pool starts and stops the threads that stand in for those with long or blocked jobs.

use std::ops::Range;
use std::time::{Duration, Instant};

/// Maximum number of long jobs that run at once. Further long jobs wait without occupying a thread.
pub(super) const LONG_JOBS_MAX: usize = 64;
/// The pools of a node divide that limit, but each pool may run this many long jobs.
const LONG_JOBS_MIN: usize = 8;
/// No thread exits for this long after the pool has last needed all of its threads.
const SURPLUS_KEPT_FOR: Duration = Duration::from_secs(5);

pub(super) struct Capacity {
    /// The number of threads that should be free of long jobs.
    wanted: usize,
    threads: usize,
    long_jobs: usize,
    long_jobs_max: usize,
    needed_at: Instant,
    /// The number of the watcher's current interval.
    interval: u64,
    /// The running jobs that have started in the current interval.
    recent_jobs: usize,
    /// The running jobs that have started earlier.
    older_jobs: usize,
}

impl Capacity {
    pub(super) const fn new(threads: usize, now: Instant) -> Capacity {
        Capacity {
            wanted: threads,
            threads,
            long_jobs: 0,
            long_jobs_max: LONG_JOBS_MAX,
            needed_at: now,
            interval: 0,
            recent_jobs: 0,
            older_jobs: 0,
        }
    }

    pub(super) fn share_long_jobs(&mut self, pools: usize) {
        self.long_jobs_max = LONG_JOBS_MIN.max(LONG_JOBS_MAX / pools);
    }

    pub(super) const fn admits_long_job(&self) -> bool {
        self.long_jobs < self.long_jobs_max
    }

    /// Returns the number of the thread that the caller must start, if the pool needs another thread.
    pub(super) const fn start_long_job(&mut self, now: Instant) -> Option<usize> {
        self.long_jobs += 1;
        let needed = self.wanted + self.long_jobs;

        // Regular long jobs would otherwise replace a thread every few seconds, each time with another allocator arena.
        if self.threads <= needed {
            self.needed_at = now;
        }
        if self.threads >= needed {
            return None;
        }

        self.threads += 1;
        Some(self.threads - 1)
    }

    pub(super) const fn end_long_job(&mut self) {
        self.long_jobs -= 1;
    }

    /// Notes the start of an ordinary job, and returns the argument for [`end_job`](Self::end_job).
    pub(super) const fn start_job(&mut self) -> u64 {
        self.recent_jobs += 1;
        self.interval
    }

    pub(super) const fn end_job(&mut self, interval: u64) {
        if interval == self.interval {
            self.recent_jobs -= 1;
        } else {
            self.older_jobs -= 1;
        }
    }

    /// Returns the numbers of the threads that the caller must start for the `waiting` jobs.
    pub(super) fn end_interval(&mut self, waiting: usize, threads_max: usize, now: Instant) -> Range<usize> {
        let blocked = self.older_jobs;
        self.older_jobs += std::mem::take(&mut self.recent_jobs);
        self.interval += 1;

        // The waiting jobs may block too, so the pool doubles while all its threads block.
        let needed = self.long_jobs + blocked + self.wanted.max(blocked);
        let before = self.threads;
        self.threads = needed.min(before + waiting).min(threads_max).max(before);

        if self.threads > before {
            self.needed_at = now;
        }
        before..self.threads
    }

    pub(super) const fn has_grown(&self) -> bool {
        self.threads > self.wanted
    }

    /// Whether an idle thread should exit.
    pub(super) fn has_surplus(&self, now: Instant) -> bool {
        self.threads > self.wanted + self.long_jobs + self.older_jobs
            && now.duration_since(self.needed_at) >= SURPLUS_KEPT_FOR
    }

    /// Notes that threads have exited, or could not be started.
    pub(super) const fn remove_threads(&mut self, count: usize) {
        self.threads -= count;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_job_that_blocks_others_for_a_whole_interval_adds_threads() {
        let now = Instant::now();
        let mut capacity = Capacity::new(2, now);
        let jobs = [capacity.start_job(), capacity.start_job()];

        assert!(capacity.end_interval(9, 3, now).is_empty());
        assert!(capacity.end_interval(0, 3, now).is_empty());
        assert_eq!(capacity.end_interval(9, 3, now), 2..3);
        assert!(!capacity.has_surplus(now + SURPLUS_KEPT_FOR));

        jobs.into_iter().for_each(|job| capacity.end_job(job));
        assert!(capacity.has_surplus(now + SURPLUS_KEPT_FOR));
    }

    #[test]
    fn regular_long_jobs_keep_their_thread() {
        let mut now = Instant::now();
        let mut capacity = Capacity::new(2, now);

        for _ in 0..4 {
            capacity.start_long_job(now);
            capacity.end_long_job();
            now += SURPLUS_KEPT_FOR / 2;
            assert!(!capacity.has_surplus(now));
        }
    }

    #[test]
    fn an_added_thread_is_reused_and_exits_later() {
        let start = Instant::now();
        let later = start + SURPLUS_KEPT_FOR;
        let mut capacity = Capacity::new(4, start);

        for added in [Some(4), None] {
            assert_eq!(capacity.start_long_job(start), added);
            assert!(!capacity.has_surplus(later));
            capacity.end_long_job();
        }

        assert!(!capacity.has_surplus(start) && capacity.has_surplus(later));
        capacity.remove_threads(1);
        assert!(!capacity.has_surplus(later));
    }
}
