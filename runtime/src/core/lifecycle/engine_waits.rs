//! Bounds the time for which a creation, restart or removal waits for an engine.
//!
//! A call that blocks cannot be cancelled, so only the wait ends. Time in the queue of the apply threads does not count
//! while other engines of the node are still being opened or destroyed, because a large batch is slow but not stuck.

use crate::core::context::Context;
use crate::core::jobs::OpeningId;
use crate::core::machine::engine::EngineCell;
use crate::engine::ApplyThreads;
use crate::group::StateMachineFactory;
use raftyard_raft::Instant;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Maximum number of waits that are checked per heartbeat.
const CHECKED_MAX: usize = 1024;

/// The jobs that open or destroy an engine and that a request may be waiting for.
#[derive(Default)]
pub(super) struct EngineWaits {
    waits: BTreeMap<OpeningId, EngineWait>,
    /// The wait that was checked last, if the pass over all waits is incomplete.
    cursor: Option<OpeningId>,
    /// The number of such jobs that the node had completed at the last check, and when that number last changed.
    progress: (u64, Instant),
}

struct EngineWait {
    cell: EngineCell,
    started: Arc<AtomicBool>,
    began: Instant,
    /// When the job, or an earlier call into the same engine, was first seen running.
    running_since: Option<Instant>,
}

/// Lets a job report its start and its end from the thread that runs it.
pub(in crate::core) struct JobProgress {
    started: Arc<AtomicBool>,
}

impl JobProgress {
    pub(in crate::core) fn track<T>(self, machines: &dyn StateMachineFactory, work: impl FnOnce() -> T) -> T {
        self.started.store(true, Ordering::Relaxed);
        let result = work();
        if let Some(threads) = machines.apply_threads() {
            threads.note_lifecycle_job();
        }
        result
    }
}

impl EngineWaits {
    pub(super) fn begin(&mut self, id: OpeningId, cell: EngineCell, now: Instant) -> JobProgress {
        let started = Arc::new(AtomicBool::new(false));
        self.waits.insert(id, EngineWait { cell, started: Arc::clone(&started), began: now, running_since: None });
        JobProgress { started }
    }

    /// Returns the cell of the job's engine.
    pub(super) fn end(&mut self, id: OpeningId) -> Option<EngineCell> {
        self.waits.remove(&id).map(|wait| wait.cell)
    }

    /// Returns the waits that have lasted too long. A wait that the caller does not end expires again after the same time.
    pub(super) fn expired(&mut self, cx: &Context) -> Vec<OpeningId> {
        if self.waits.is_empty() {
            return Vec::new();
        }
        let (now, timeout) = (cx.now, cx.stall_timeout().max(cx.config.proposal_timeout.saturating_mul(2)));
        let completed = cx.machines.apply_threads().map_or(0, ApplyThreads::lifecycle_jobs);
        if completed != self.progress.0 {
            self.progress = (completed, now);
        }
        let after = self.cursor.take().map_or(Bound::Unbounded, Bound::Excluded);
        let mut expired = Vec::new();
        for (checked, (&id, wait)) in self.waits.range_mut((after, Bound::Unbounded)).enumerate() {
            let runs = wait.started.load(Ordering::Relaxed) || wait.cell.is_in_use();
            wait.running_since = runs.then(|| wait.running_since.unwrap_or(now));
            if now.since(wait.running_since.unwrap_or(self.progress.1).max(wait.began)) >= timeout {
                wait.began = now;
                expired.push(id);
            }
            if checked + 1 == CHECKED_MAX {
                self.cursor = Some(id);
                break;
            }
        }
        expired
    }
}
