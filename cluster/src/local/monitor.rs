//! Watches how long the store's calls take, and whether they fail. Safety never depends on it.

mod timing;

pub(super) use timing::Work;

use crate::catalog::CATALOG;
use crate::environment::Environment;
use crate::lock::lock;
use crate::store_error::StoreErrorKind;
use crate::vitals::{NodeCondition, Progress};
use raftyard_node::service::Gauge;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use std::{fmt, io};
use timing::{REMEMBERED_FOR, SMALL_BYTES, Timing};

/// The number of consecutive calls that must fail. A single call proves nothing.
const FAILURES_MIN: u32 = 2;
/// An error's text is cut to this many characters, because every poll carries it.
const ERROR_CHARS_MAX: usize = 200;

pub(crate) struct Monitor {
    /// Nothing is timed without a clock.
    clock: OnceLock<Arc<dyn Environment>>,
    gauge: Arc<Gauge>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    timing: Timing,
    failed_writes: u32,
    last_write: Duration,
    has_failed_sync: bool,
    rejected_snapshots: u32,
    last_rejection: Duration,
    error: String,
}

/// A call in flight. It ends when this value is dropped.
pub(super) struct Timer<'a> {
    monitor: &'a Monitor,
    number: u64,
    started: Duration,
    has_commands: bool,
    /// Whether the call counts as a failed write if it ends now.
    pub(super) would_fail: bool,
}

impl Default for Monitor {
    fn default() -> Monitor {
        Monitor { clock: OnceLock::new(), gauge: Arc::new(Gauge::new(CATALOG, SMALL_BYTES)), state: Mutex::default() }
    }
}

impl Monitor {
    pub(crate) fn start(&self, environment: Arc<dyn Environment>, poll_interval: Duration, slow_after: Duration) {
        lock(&self.state).timing.configure(poll_interval, slow_after, environment.now());
        let _ = self.clock.set(environment);
    }

    pub(crate) const fn gauge(&self) -> &Arc<Gauge> {
        &self.gauge
    }

    pub(crate) fn set_largest_partition(&self, bytes: u64) {
        lock(&self.state).timing.partition_bytes = bytes;
    }

    /// Notes the size of a copy that the store is about to install.
    pub(super) fn note_received(&self, bytes: u64) {
        let timing = &mut lock(&self.state).timing;
        timing.received_bytes = timing.received_bytes.max(bytes);
    }

    /// Whether the last write has failed, is older than `idle_max`, or was one of several long batches. A small write
    /// then shows whether the store works.
    pub(crate) fn needs_probe(&self, idle_max: Duration) -> bool {
        let state = lock(&self.state);
        let now = self.now();
        let is_in_doubt = state.failed_writes > 0 || now.saturating_sub(state.last_write) > idle_max;

        is_in_doubt && state.timing.oldest_write(now).is_none() || state.timing.needs_small_write(now)
    }

    /// Whether the last write has succeeded, and no ordinary write has been in flight for longer than `limit`.
    pub(crate) fn completes_writes_within(&self, limit: Duration) -> bool {
        let state = lock(&self.state);
        state.failed_writes == 0 && state.timing.oldest_write(self.now()).is_none_or(|age| age <= limit)
    }

    /// Returns the store's part of the node's progress.
    pub(crate) fn progress(&self) -> Progress {
        let timing = &lock(&self.state).timing;
        let now = self.now();

        Progress {
            is_busy: timing.is_busy(now),
            is_copying: timing.is_copying(now),
            is_saturated: timing.is_saturated(now),
            bytes_per_second: timing.bytes_per_second(),
            ..Progress::default()
        }
    }

    /// Returns the store's condition, and its last error unless it is healthy.
    pub(crate) fn condition(&self, poll_interval: Duration) -> (NodeCondition, String) {
        let Some(environment) = self.clock.get() else { return Default::default() };
        let state = lock(&self.state);
        let now = environment.now();
        let is_recent = |at: Duration| now < at + poll_interval * REMEMBERED_FOR;

        if state.has_failed_sync || state.failed_writes >= FAILURES_MIN {
            (NodeCondition::Failing, state.error.clone())
        } else if state.timing.is_hung(now) {
            (NodeCondition::Hung, String::new())
        } else if state.rejected_snapshots >= FAILURES_MIN && is_recent(state.last_rejection) {
            (NodeCondition::Full, state.error.clone())
        } else if state.timing.is_slow(now) {
            (NodeCondition::Slow, String::new())
        } else {
            Default::default()
        }
    }

    pub(super) fn time(&self, work: Work) -> Timer<'_> {
        let mut state = lock(&self.state);
        let started = self.now();
        let number = state.timing.begin(work, started);
        let would_fail = matches!(work, Work::Batch | Work::Transaction);

        Timer { monitor: self, number, started, has_commands: false, would_fail }
    }

    /// Times a call whose time may depend on the size of a partition.
    pub(crate) fn time_bulk<T>(&self, call: impl FnOnce() -> T) -> T {
        let _timer = self.time(Work::Bulk);
        call()
    }

    /// Times one step in reading, writing or hashing a copy.
    pub(crate) fn time_chunk<T>(&self, call: impl FnOnce() -> T) -> T {
        self.measure_chunk(call).0
    }

    /// Like [`time_chunk`](Monitor::time_chunk), but also returns the time that the step has taken.
    pub(super) fn measure_chunk<T>(&self, call: impl FnOnce() -> T) -> (T, Duration) {
        let timer = self.time(Work::Chunk);
        let result = call();
        (result, self.now().saturating_sub(timer.started))
    }

    /// Notes that the store has accepted a write. A transaction without changes does not reach the store, and so proves nothing.
    pub(super) fn note_write(&self) {
        let mut state = lock(&self.state);
        (state.failed_writes, state.last_write) = (0, self.now());
    }

    pub(super) fn note_failed_sync(&self, error: &dyn fmt::Display) {
        self.note_error(&format_args!("an fsync has failed, so restart the node: {error}"));
        lock(&self.state).has_failed_sync = true;
    }

    pub(super) fn note_error(&self, error: &dyn fmt::Display) {
        let mut state = lock(&self.state);
        if !state.has_failed_sync {
            state.error = error.to_string().chars().take(ERROR_CHARS_MAX).collect();
        }
    }

    /// Passes on the result of a step in receiving a snapshot.
    pub(super) fn watch_snapshot<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.inspect_err(|error| match StoreErrorKind::of(error) {
            Some(StoreErrorKind::NoSpace) => self.reject_copies(error),
            _ => self.note_rejected_snapshots(1, error),
        })
    }

    /// Asks for no new replicas for a while, without waiting for more evidence.
    pub(super) fn reject_copies(&self, error: &dyn fmt::Display) {
        self.note_rejected_snapshots(FAILURES_MIN, error);
    }

    fn note_rejected_snapshots(&self, count: u32, error: &dyn fmt::Display) {
        self.note_error(error);

        let mut state = lock(&self.state);
        state.rejected_snapshots = state.rejected_snapshots.saturating_add(count);
        state.last_rejection = self.now();
    }

    pub(super) fn note_installed_snapshot(&self) {
        lock(&self.state).rejected_snapshots = 0;
    }

    pub(super) fn now(&self) -> Duration {
        self.clock.get().map_or(Duration::ZERO, |environment| environment.now())
    }
}

impl Timer<'_> {
    /// Notes the number and the size of the log entries that a write applies.
    pub(super) fn set_size(&mut self, commands: usize, bytes: usize) {
        self.has_commands = commands > 0;
        lock(&self.monitor.state).timing.set_size(self.number, commands, bytes);
    }

    /// Notes that the time of a transaction may depend on the size of a partition.
    pub(super) fn set_bulk(&self) {
        lock(&self.monitor.state).timing.set_work(self.number, Work::Bulk);
    }
}

impl Drop for Timer<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.monitor.state);
        state.failed_writes = state.failed_writes.saturating_add(self.would_fail.into());
        state.timing.end(self.number, self.monitor.now());

        if self.has_commands && self.monitor.clock.get().is_some() {
            self.monitor.gauge.renew_budget(state.timing.budget_bytes());
        }
    }
}
