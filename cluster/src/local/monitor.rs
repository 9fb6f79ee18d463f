//! Watches how long the store's calls take, and whether they fail. Safety never depends on it.

use crate::environment::Environment;
use crate::lock::lock;
use crate::store_error::StoreErrorKind;
use crate::vitals::NodeCondition;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use std::{fmt, io};

/// The numbers of consecutive calls that must fail, or be slow. A single call proves nothing.
const FAILURES_MIN: u32 = 2;
const SLOW_CALLS_MIN: u32 = 3;
/// An fsync may take this many times as long as a batch.
const SYNC_FACTOR: u32 = 8;
/// A store stays slow or full for this many poll intervals after the last evidence.
const REMEMBERED_FOR: u32 = 40;
/// The numbers of poll intervals after which a batch of commands, and any other call, counts as hung.
const BATCH_HANGS_AFTER: u32 = 20;
const CALL_HANGS_AFTER: u32 = 240;
/// An error's text is cut to this many characters, because every poll carries it.
const ERROR_CHARS_MAX: usize = 200;

/// A kind of call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Work {
    /// A batch of the application's commands.
    Batch,
    /// Any other transaction. It may take long, for example to install a snapshot.
    Transaction,
    Sync,
}

#[derive(Default)]
pub(crate) struct Monitor {
    /// The clock, and the time after which a batch is slow. Nothing is timed without them.
    clock: OnceLock<(Arc<dyn Environment>, Duration)>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    in_flight: BTreeMap<u64, (Work, Duration)>,
    failed_writes: u32,
    last_write: Duration,
    has_failed_sync: bool,
    rejected_snapshots: u32,
    last_rejection: Duration,
    slow_batches: u32,
    slow_syncs: u32,
    last_slow: Option<Duration>,
    error: String,
}

/// A call in flight. It ends when this value is dropped.
pub(super) struct Timer<'a> {
    monitor: &'a Monitor,
    number: u64,
    /// Whether the call counts as a failed write if it ends now.
    pub(super) would_fail: bool,
}

impl Monitor {
    pub(crate) fn start(&self, environment: Arc<dyn Environment>, slow_after: Duration) {
        let _ = self.clock.set((environment, slow_after));
    }

    /// Whether the last write has failed, or is older than `idle_max`. Another write shows whether the store works.
    pub(crate) fn needs_probe(&self, idle_max: Duration) -> bool {
        let state = lock(&self.state);
        (state.failed_writes > 0 || self.now().saturating_sub(state.last_write) > idle_max)
            && state.in_flight.is_empty()
    }

    /// Whether the last write has succeeded, and no write has been in flight for longer than `limit`.
    pub(crate) fn completes_writes_within(&self, limit: Duration) -> bool {
        let (state, now) = (lock(&self.state), self.now());
        let is_overdue =
            |(work, started): &(Work, Duration)| *work != Work::Sync && now.saturating_sub(*started) > limit;
        state.failed_writes == 0 && !state.in_flight.values().any(is_overdue)
    }

    /// Returns the store's condition, and its last error unless it is healthy.
    pub(crate) fn condition(&self, poll_interval: Duration) -> (NodeCondition, String) {
        let Some((environment, slow_after)) = self.clock.get() else { return Default::default() };
        let (state, now) = (lock(&self.state), environment.now());
        let runs_for = |limit: &dyn Fn(Work) -> Duration| {
            state.in_flight.values().any(|(work, started)| now.saturating_sub(*started) > limit(*work))
        };
        let is_recent = |at: Duration| now < at + poll_interval * REMEMBERED_FOR;
        let hang = |work| match work {
            Work::Batch => (poll_interval * BATCH_HANGS_AFTER).max(*slow_after * SYNC_FACTOR),
            Work::Transaction | Work::Sync => {
                (poll_interval * CALL_HANGS_AFTER).max(*slow_after * SYNC_FACTOR * SYNC_FACTOR)
            }
        };
        if state.has_failed_sync || state.failed_writes >= FAILURES_MIN {
            (NodeCondition::Failing, state.error.clone())
        } else if runs_for(&hang) {
            (NodeCondition::Hung, String::new())
        } else if state.rejected_snapshots >= FAILURES_MIN && is_recent(state.last_rejection) {
            (NodeCondition::Full, state.error.clone())
        } else if state.last_slow.is_some_and(is_recent) {
            (NodeCondition::Slow, String::new())
        } else {
            Default::default()
        }
    }

    pub(super) fn time(&self, work: Work) -> Timer<'_> {
        let (mut state, now) = (lock(&self.state), self.now());
        let number = state.in_flight.last_key_value().map_or(0, |(last, _)| last + 1);
        state.in_flight.insert(number, (work, now));
        Timer { monitor: self, number, would_fail: work != Work::Sync }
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
        self.clock.get().map_or(Duration::ZERO, |(environment, _)| environment.now())
    }
}

impl Drop for Timer<'_> {
    fn drop(&mut self) {
        let (state, now) = (&mut *lock(&self.monitor.state), self.monitor.now());
        state.failed_writes = state.failed_writes.saturating_add(self.would_fail.into());
        let (Some((work, started)), Some((_, slow_after))) =
            (state.in_flight.remove(&self.number), self.monitor.clock.get())
        else {
            return;
        };
        let (streak, limit) = match work {
            Work::Batch => (&mut state.slow_batches, *slow_after),
            Work::Sync => (&mut state.slow_syncs, *slow_after * SYNC_FACTOR),
            Work::Transaction => return,
        };
        *streak = if now.saturating_sub(started) > limit { streak.saturating_add(1) } else { 0 };
        if *streak >= SLOW_CALLS_MIN {
            state.last_slow = Some(now);
        }
    }
}
