//! Counts what all trees have in memory, wakes the background threads, and slows down the writers when those threads
//! fall behind. A commit takes no lock here unless it has to wait.

use crate::error::{duplicate, is_shortage};
use crate::lock;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, OnceLock};
use std::thread::Thread;
use std::time::Duration;

/// A larger buffer is flushed even if there is enough memory, which bounds the time of a split and of a sync.
const TREE_BUFFER_BYTES: u64 = 32 << 20;
/// The store syncs when this much is unsynced, or an eighth of the buffers' limit if that is less.
const FRAME_BYTES_MAX: u64 = 32 << 20;
/// Writers slow down while a tree has more runs than the start of this range, and are slowest at its end.
const SLOWING_RUNS: std::ops::Range<usize> = 16..48;
/// The bytes per second of one core's commits at the lowest and at the highest pressure.
const RATE_MAX: f64 = (512 << 20) as f64;
const RATE_MIN: f64 = (1 << 20) as f64;
const DELAY_MAX: Duration = Duration::from_millis(200);
/// A writer that waits for memory checks this often.
const WAIT_STEP: Duration = Duration::from_millis(2);

pub(crate) struct Budget {
    buffer_bytes_max: u64,
    buffered_bytes: AtomicU64,
    unsynced_bytes: AtomicU64,
    has_full_tree: AtomicBool,
    has_obsolete_tables: AtomicBool,
    /// The highest number of runs in a tree that waits for a compaction.
    runs_max: AtomicUsize,
    pub(crate) flush_failure: Failure,
    pub(crate) sync_failure: Failure,
    pub(crate) flushers: Signal,
    pub(crate) syncer: Signal,
}

impl Budget {
    pub(crate) fn new(buffer_bytes_max: u64) -> Budget {
        Budget {
            buffer_bytes_max,
            buffered_bytes: AtomicU64::new(0),
            unsynced_bytes: AtomicU64::new(0),
            has_full_tree: AtomicBool::new(false),
            has_obsolete_tables: AtomicBool::new(false),
            runs_max: AtomicUsize::new(0),
            flush_failure: Failure::default(),
            sync_failure: Failure::default(),
            flushers: Signal::default(),
            syncer: Signal::default(),
        }
    }

    /// Delays a commit in proportion to its size and to the pressure, and waits if the memory is used up.
    #[inline]
    pub(crate) fn admit(&self, bytes: u64) -> io::Result<()> {
        let pressure = self.memory_pressure().max(self.compaction_pressure());
        if pressure > 0.0 { self.slow_down(bytes, pressure) } else { Ok(()) }
    }

    #[inline]
    pub(crate) fn note_buffer(&self, bytes_before: u64, bytes: u64) {
        if bytes == bytes_before {
            return;
        }

        self.buffered_bytes.fetch_add(bytes.wrapping_sub(bytes_before), Ordering::Relaxed);
        if is_tree_full(bytes) {
            self.has_full_tree.store(true, Ordering::Relaxed);
        }
        if is_tree_full(bytes) || self.needs_memory() {
            self.flushers.notify();
        }
    }

    #[inline]
    pub(crate) fn note_unsynced(&self, bytes: u64) {
        self.unsynced_bytes.fetch_add(bytes, Ordering::Relaxed);

        if self.has_full_frame() {
            self.syncer.notify();
        }
    }

    pub(crate) fn note_synced(&self, bytes: u64) {
        self.unsynced_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Notes that the next sync may release tables.
    pub(crate) fn note_obsolete_tables(&self) {
        self.has_obsolete_tables.store(true, Ordering::Relaxed);
    }

    pub(crate) fn take_obsolete_tables(&self) -> bool {
        self.has_obsolete_tables.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn take_full_tree(&self) -> bool {
        self.has_full_tree.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn set_runs_max(&self, runs: usize) {
        self.runs_max.store(runs, Ordering::Relaxed);
    }

    pub(crate) const fn buffer_bytes_max(&self) -> u64 {
        self.buffer_bytes_max
    }

    pub(crate) fn buffered_bytes(&self) -> u64 {
        self.buffered_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn unsynced_bytes(&self) -> u64 {
        self.unsynced_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn needs_memory(&self) -> bool {
        self.is_flush_due(self.buffered_bytes())
    }

    pub(crate) const fn is_flush_due(&self, buffered_bytes: u64) -> bool {
        buffered_bytes > self.buffer_bytes_max / 2
    }

    /// Whether the store should sync although no caller has asked, so that the next requested sync is short.
    pub(crate) fn has_full_frame(&self) -> bool {
        self.unsynced_bytes() > self.frame_bytes()
    }

    pub(crate) fn frame_bytes(&self) -> u64 {
        FRAME_BYTES_MAX.min(self.buffer_bytes_max / 8)
    }

    /// Whether the compactions should not rest, because the writers would soon have to.
    pub(crate) fn is_compaction_urgent(&self) -> bool {
        self.runs_max.load(Ordering::Relaxed) > SLOWING_RUNS.start / 2
    }

    fn unsynced_bytes_max(&self) -> u64 {
        4 * self.frame_bytes()
    }

    /// Rises from 0 to 1 while the buffers or the unsynced writes grow from five eighths of their limit to that limit.
    #[inline]
    fn memory_pressure(&self) -> f64 {
        let of = |bytes: u64, bytes_max: u64| position(bytes, bytes_max / 8 * 5, bytes_max);
        of(self.buffered_bytes(), self.buffer_bytes_max).max(of(self.unsynced_bytes(), self.unsynced_bytes_max()))
    }

    #[inline]
    fn compaction_pressure(&self) -> f64 {
        position(self.runs_max.load(Ordering::Relaxed) as u64, SLOWING_RUNS.start as u64, SLOWING_RUNS.end as u64)
    }

    #[cold]
    fn slow_down(&self, bytes: u64, pressure: f64) -> io::Result<()> {
        std::thread::sleep(delay(bytes, pressure));

        while self.memory_pressure() >= 1.0 {
            self.sync_failure.check()?;
            self.flush_failure.check()?;
            std::thread::sleep(WAIT_STEP);
        }
        Ok(())
    }
}

pub(crate) const fn is_tree_full(buffered_bytes: u64) -> bool {
    buffered_bytes >= TREE_BUFFER_BYTES
}

fn delay(bytes: u64, pressure: f64) -> Duration {
    let rate = (RATE_MAX * (1.0 - pressure).powi(2)).max(RATE_MIN);
    Duration::from_secs_f64(pressure * bytes as f64 / rate).min(DELAY_MAX)
}

/// Returns how far `value` has moved from `start` to `end`, from 0 to 1.
#[inline]
fn position(value: u64, start: u64, end: u64) -> f64 {
    if value <= start { 0.0 } else { ((value - start) as f64 / (end - start) as f64).min(1.0) }
}

/// The error of the last attempt of some background work. A shortage does not count, so writers wait until it ends.
#[derive(Default)]
pub(crate) struct Failure {
    is_set: AtomicBool,
    error: Mutex<Option<io::Error>>,
}

impl Failure {
    pub(crate) fn set<T>(&self, result: &io::Result<T>) {
        let mut error = lock(&self.error);
        *error = result.as_ref().err().filter(|error| !is_shortage(error)).map(duplicate);
        self.is_set.store(error.is_some(), Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn check(&self) -> io::Result<()> {
        if !self.is_set.load(Ordering::Relaxed) {
            return Ok(());
        }

        lock(&self.error).as_ref().map_or(Ok(()), |error| Err(duplicate(error)))
    }
}

/// Wakes some background threads without a lock. A thread looks for work before it parks for the first time.
#[derive(Default)]
pub(crate) struct Signal(OnceLock<Vec<Thread>>);

impl Signal {
    pub(crate) fn connect(&self, threads: Vec<Thread>) {
        self.0.get_or_init(|| threads);
        self.notify();
    }

    #[inline]
    pub(crate) fn notify(&self) {
        self.0.get().into_iter().flatten().for_each(Thread::unpark);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_grows_smoothly_with_the_pressure() {
        let delays: Vec<Duration> = (0..=100).map(|percent| delay(64 << 10, f64::from(percent) / 100.0)).collect();

        assert_eq!((delays[0], delays[100]), (Duration::ZERO, Duration::from_micros(62_500)));
        assert!(delays[1..].is_sorted_by(|lower, higher| lower < higher && *higher < *lower * 3));
        assert_eq!(delay(1 << 30, 1.0), DELAY_MAX);
    }

    #[test]
    fn each_kind_of_backlog_causes_pressure_and_only_memory_stops_a_writer() {
        type Backlog = fn(&Budget);
        let backlogs: [(Backlog, bool); 3] = [
            (|budget| budget.note_buffer(0, 8 << 20), true),
            (|budget| budget.note_unsynced(4 << 20), true),
            (|budget| budget.set_runs_max(100), false),
        ];

        for (backlog, is_stopped) in backlogs {
            let budget = Budget::new(8 << 20);
            budget.flush_failure.set::<()>(&Err(io::ErrorKind::StorageFull.into()));
            budget.admit(1).unwrap();

            backlog(&budget);
            assert_eq!(budget.memory_pressure().max(budget.compaction_pressure()), 1.0);
            assert_eq!(budget.admit(1).is_err(), is_stopped);
        }
    }
}
