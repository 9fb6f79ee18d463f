//! Watches how long the store's calls take, and whether they fail. Safety never depends on it.

mod batches;
mod timing;

pub(crate) use timing::StoreTotals;
pub(super) use timing::{BATCH_BYTES_MAX, Work};

use crate::catalog::CATALOG;
use crate::environment::Environment;
use crate::lock::{Sharded, lock};
use crate::store::error::StoreErrorKind;
use crate::vitals::{NodeCondition, Progress};
use batches::CoreBatches;
use raftyard_node::service::Gauge;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;
use std::{fmt, io};
use timing::{REMEMBERED_FOR, SMALL_BYTES, Timing};

/// The number of consecutive calls that must fail. A single call proves nothing.
const FAILURES_MIN: u32 = 2;
/// An error's text is cut to this many characters, because every poll carries it.
const ERROR_CHARS_MAX: usize = 200;
/// A job with a commit of this size updates the gauge as soon as that job ends, because admission control must learn
/// quickly that commands are expensive.
const REPORTED_BYTES_MIN: usize = BATCH_BYTES_MAX / 4;

pub(crate) struct Monitor {
    /// Nothing is timed without a clock.
    clock: OnceLock<Arc<dyn Environment>>,
    gauge: Arc<Gauge>,
    /// It is locked before the batches of a core.
    state: Mutex<State>,
    cores: Sharded<Mutex<CoreBatches>>,
}

#[derive(Default)]
struct State {
    timing: Timing,
    /// The total time of the batches that a core need not report at once. No call of this length is slow.
    unreported_max: Duration,
    failed_writes: u32,
    last_write: Duration,
    has_failed_sync: bool,
    rejected_snapshots: u32,
    last_rejection: Duration,
    error: String,
}

impl State {
    fn note_write(&mut self, at: Duration) {
        self.failed_writes = 0;
        self.last_write = self.last_write.max(at);
    }
}

/// Where a call in flight is recorded.
#[derive(Clone, Copy)]
enum Entry<'a> {
    Core(&'a Mutex<CoreBatches>),
    Shared(u64),
}

/// A call in flight. It ends when this value is dropped.
pub(super) struct Timer<'a> {
    monitor: &'a Monitor,
    entry: Entry<'a>,
    started: Duration,
    has_commands: bool,
    written_bytes: usize,
    has_unreported_write: bool,
    /// Whether the call counts as a failed write if it ends now.
    pub(super) would_fail: bool,
}

impl Default for Monitor {
    fn default() -> Monitor {
        Monitor {
            clock: OnceLock::new(),
            gauge: Arc::new(Gauge::new(CATALOG, SMALL_BYTES)),
            state: Mutex::default(),
            cores: Sharded::default(),
        }
    }
}

impl Monitor {
    pub(crate) fn start(&self, environment: Arc<dyn Environment>, poll_interval: Duration, slow_after: Duration) {
        let mut state = lock(&self.state);
        let _ = self.clock.set(environment);
        self.collect_batches(&mut state);

        state.unreported_max = poll_interval.min(slow_after) / 2;
        state.timing.configure(poll_interval, slow_after, self.now());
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
        let state = self.complete_state();
        let now = self.now();
        let is_in_doubt = state.failed_writes > 0 || now.saturating_sub(state.last_write) > idle_max;

        is_in_doubt && state.timing.oldest_write(now).is_none() || state.timing.needs_small_write(now)
    }

    /// Whether the last write has succeeded, and no ordinary write has been in flight for longer than `limit`.
    pub(crate) fn completes_writes_within(&self, limit: Duration) -> bool {
        let state = self.complete_state();
        state.failed_writes == 0 && state.timing.oldest_write(self.now()).is_none_or(|age| age <= limit)
    }

    /// Returns the store's part of the node's progress.
    pub(crate) fn progress(&self) -> Progress {
        let timing = &self.complete_state().timing;
        let now = self.now();

        Progress {
            is_busy: timing.is_busy(now),
            is_copying: timing.is_copying(now),
            is_saturated: timing.is_saturated(now),
            bytes_per_second: timing.bytes_per_second(),
            ..Progress::default()
        }
    }

    pub(crate) fn totals(&self) -> StoreTotals {
        self.complete_state().timing.totals(self.now())
    }

    /// Returns the store's condition, and its last error unless it is healthy.
    pub(crate) fn condition(&self, poll_interval: Duration) -> (NodeCondition, String) {
        let Some(environment) = self.clock.get() else { return Default::default() };
        let state = self.complete_state();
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
        let (entry, started) = self.begin(work);
        let would_fail = matches!(work, Work::Batch | Work::Transaction);

        Timer {
            monitor: self,
            entry,
            started,
            has_commands: false,
            written_bytes: 0,
            has_unreported_write: false,
            would_fail,
        }
    }

    /// Reads the clock under the lock that records the call, so that [`start`](Monitor::start) finds every call that
    /// has started without a clock.
    fn begin(&self, work: Work) -> (Entry<'_>, Duration) {
        if work == Work::Batch {
            let own = self.cores.own();
            let mut batches = lock(own);
            let started = self.now();

            if batches.try_begin(started) {
                return (Entry::Core(own), started);
            }
        }

        let mut state = lock(&self.state);
        let started = self.now();
        (Entry::Shared(state.timing.begin(work, started)), started)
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

    /// Locks the state, and adds the batches of all cores to it.
    fn complete_state(&self) -> MutexGuard<'_, State> {
        let mut state = lock(&self.state);
        self.collect_batches(&mut state);
        state
    }

    fn collect_batches(&self, state: &mut State) {
        for core in self.cores.iter() {
            lock(core).report(state);
        }
    }

    pub(super) fn now(&self) -> Duration {
        self.clock.get().map_or(Duration::ZERO, |environment| environment.now())
    }
}

impl Timer<'_> {
    /// Notes the number and the size of the log entries that a write applies.
    pub(super) fn set_size(&mut self, commands: usize, bytes: usize) {
        self.has_commands = commands > 0;

        if !matches!(self.entry, Entry::Core(own) if lock(own).try_set_size(commands, bytes)) {
            let (mut state, number) = self.report();
            state.timing.set_size(number, commands, bytes);
        }
    }

    /// Notes what the commands of a batch have written, before that batch is committed.
    #[inline]
    pub(super) fn note_written_bytes(&mut self, bytes: usize) {
        self.written_bytes = self.written_bytes.saturating_add(bytes);

        if bytes >= REPORTED_BYTES_MIN {
            let (mut state, number) = self.report();
            state.timing.begin_large_commit(number, bytes, self.monitor.now());
        }
    }

    /// Notes that a transaction starts a step whose time may depend on the size of a partition.
    pub(super) fn set_bulk(&self) {
        let (mut state, number) = self.report();
        state.timing.begin_bulk_step(number, self.monitor.now());
    }

    /// Notes that the store has accepted a write. A transaction without changes does not reach the store, and so proves
    /// nothing.
    pub(super) fn note_write(&mut self) {
        match self.entry {
            Entry::Core(_) => self.has_unreported_write = true,
            Entry::Shared(_) => lock(&self.monitor.state).note_write(self.monitor.now()),
        }
    }

    /// Locks the shared state, and returns it with the number that this call has there.
    fn report(&self) -> (MutexGuard<'_, State>, u64) {
        let mut state = lock(&self.monitor.state);
        let number = match self.entry {
            Entry::Core(own) => lock(own).report(&mut state).expect("the batch is in flight"),
            Entry::Shared(number) => number,
        };
        (state, number)
    }

    /// Ends the call in the shared state, and returns the size of the next batch.
    fn end_reported(&self, now: Duration) -> usize {
        let (mut state, number) = self.report();

        // A long or failed call must be judged after the earlier batches, and it may have blocked the running ones.
        if self.would_fail || now.saturating_sub(self.started) > state.unreported_max {
            self.monitor.collect_batches(&mut state);
        }

        if self.has_unreported_write {
            state.note_write(now);
        }
        state.failed_writes = state.failed_writes.saturating_add(self.would_fail.into());
        state.timing.set_written_bytes(number, self.written_bytes);
        state.timing.end(number, now);

        if self.monitor.clock.get().is_some() {
            match state.timing.commands_per_batch() {
                Some(commands) => self.monitor.gauge.set_capacity(commands, state.timing.commands_per_second()),
                None if state.timing.has_measured_commands() => self.monitor.gauge.set_unmeasured(),
                None => {}
            }
        }

        if let Entry::Core(own) = self.entry {
            // The budget follows every batch until the store's speed is known.
            lock(own).end_reported(state.timing.bytes_per_second().map(|_| state.unreported_max));
        }
        state.timing.budget_bytes()
    }
}

impl Drop for Timer<'_> {
    fn drop(&mut self) {
        let now = self.monitor.now();
        let has_succeeded = self.has_unreported_write && !self.would_fail;
        let is_unreported =
            has_succeeded && matches!(self.entry, Entry::Core(own) if lock(own).try_end(now, self.written_bytes));
        let budget = (!is_unreported).then(|| self.end_reported(now));

        if self.has_commands && self.monitor.clock.get().is_some() {
            match budget {
                Some(bytes) => self.monitor.gauge.renew_budget(bytes),
                None => self.monitor.gauge.repeat_budget(),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreported_batch_ends_only_the_failures_before_it() {
        let monitor = Monitor::default();
        let succeed = || {
            let mut timer = monitor.time(Work::Batch);
            timer.note_write();
            timer.would_fail = false;
        };
        (0..40).for_each(|_| succeed());

        drop(monitor.time(Work::Transaction));
        assert!(!monitor.completes_writes_within(Duration::MAX));

        drop(monitor.time(Work::Batch));
        succeed();
        assert!(monitor.completes_writes_within(Duration::MAX));
    }
}
