//! Keeps the resident size near the store's budgets.
//!
//! The threads that fill the buffers change over time, and the allocator keeps the memory of a flushed buffer for the
//! thread that has filled it. The process would grow by the size of the buffers with each such thread.

use crate::background::REST_FACTOR;
use crate::engine::Engine;
use raftyard_node::service::{release_free_memory, resident_memory};
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_millis(100);

/// Releases the free memory whenever the process has grown by an eighth of the buffers' limit while the store is busy.
pub(crate) fn release_after_growth(engine: &Engine) {
    let mut lowest = resident_memory().unwrap_or(u64::MAX);
    let mut commits = 0;
    let mut worked = Duration::ZERO;

    while engine.pause(INTERVAL.max(worked * REST_FACTOR)).is_ok() {
        let started = Instant::now();
        let is_busy = std::mem::replace(&mut commits, engine.forest.commit_count()) != commits;

        if is_busy && let Some(resident) = resident_memory() {
            lowest = lowest.min(resident);

            if resident - lowest > engine.budget.buffer_bytes_max() / 8 {
                release_free_memory();
                lowest = resident_memory().unwrap_or(resident);
            }
        }
        worked = started.elapsed();
    }
}
