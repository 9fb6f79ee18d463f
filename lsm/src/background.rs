//! The threads that flush, compact, sync, collect garbage, delete tables and release memory.

use crate::collector::collect;
use crate::compaction::compact_if_needed;
use crate::engine::Engine;
use crate::flush::{flush_all, flush_if_needed};
use crate::heap::release_after_growth;
use std::io;
use std::sync::Arc;
use std::thread::{Builder, JoinHandle, Thread};
use std::time::{Duration, Instant};

/// The pause after a failed attempt. The tests shorten these periods.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(if cfg!(test) { 20 } else { 1000 });
/// An idle thread looks for work this often, even without a signal.
const IDLE_INTERVAL: Duration = Duration::from_millis(if cfg!(test) { 20 } else { 1000 });
const COLLECTION_INTERVAL: Duration = Duration::from_millis(if cfg!(test) { 20 } else { 5000 });
/// After a collection, a release of memory or a failed attempt, a thread rests for at least this many times as long as
/// it has worked.
pub(crate) const REST_FACTOR: u32 = 4;
/// A filesystem that discards freed blocks delays the fsyncs of a Raft log, so each deletion of a table is followed by
/// this pause, unless more tables than the following number are waiting.
const DELETION_PAUSE: Duration = Duration::from_millis(25);
const PACED_DELETIONS_MAX: usize = 32;

/// Dropping this value stops the threads, and closes the store.
pub(crate) struct Background {
    engine: Arc<Engine>,
    threads: Vec<JoinHandle<()>>,
}

impl Background {
    pub(crate) fn start(engine: &Arc<Engine>, compaction_threads: usize) -> io::Result<Background> {
        let mut background = Background { engine: Arc::clone(engine), threads: Vec::new() };

        let flush = |engine: &Engine| repeat(engine, "flush", IDLE_INTERVAL, flush_if_needed);
        engine.budget.flushers.connect(background.spawn("lsm-flush", compaction_threads / 2, flush)?);

        let compact = |engine: &Engine| repeat(engine, "compact", Duration::MAX, compact_if_converted);
        engine.compactors.connect(background.spawn("lsm-compact", compaction_threads, compact)?);

        let sync = |engine: &Engine| repeat(engine, "sync", IDLE_INTERVAL, sync_if_needed);
        engine.budget.syncer.connect(background.spawn("lsm-sync", 1, sync)?);

        background.spawn("lsm-delete", 1, |engine| repeat(engine, "clean", IDLE_INTERVAL, delete_table))?;
        background.spawn("lsm-collect", 1, collect_at_intervals)?;
        background.spawn("lsm-heap", 1, release_after_growth)?;
        Ok(background)
    }

    fn spawn(&mut self, name: &str, count: usize, run: fn(&Engine)) -> io::Result<Vec<Thread>> {
        let spawn_one = |_| {
            let engine = Arc::clone(&self.engine);
            let handle = Builder::new().name(name.to_owned()).spawn(move || run(&engine))?;

            let thread = handle.thread().clone();
            self.threads.push(handle);
            Ok(thread)
        };

        (0..count.max(1)).map(spawn_one).collect()
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        self.engine.stop();
        self.threads.iter().for_each(|handle| handle.thread().unpark());

        let panics = self.threads.drain(..).filter_map(|handle| handle.join().err()).count();
        if panics == 0
            && let Err(error) = close(&self.engine)
        {
            tracing::warn!(%error, "cannot flush the store while closing it");
        }
    }
}

/// Leaves the data in tables, so that the next start has nothing to replay.
fn close(engine: &Engine) -> io::Result<()> {
    if !engine.is_converted() {
        return engine.sync();
    }

    let flushed = flush_all(engine);
    if flushed.is_ok() { engine.sync_and_shrink() } else { engine.sync() }?;

    while engine.folder.delete_obsolete() {}
    flushed
}

/// `work` returns whether it should be called again at once.
fn repeat(engine: &Engine, verb: &str, idle_max: Duration, work: fn(&Engine) -> io::Result<bool>) {
    while engine.check_running().is_ok() {
        let started = Instant::now();
        let result = work(engine);

        match result {
            _ if engine.check_running().is_err() => {}
            Ok(true) => {}
            Ok(false) => std::thread::park_timeout(idle_max),
            Err(error) => {
                tracing::warn!(%error, "cannot {verb} the store, and will try again");
                drop(engine.pause(RETRY_PAUSE.max(started.elapsed() * REST_FACTOR)));
            }
        }
    }
}

fn compact_if_converted(engine: &Engine) -> io::Result<bool> {
    if engine.is_converted() { compact_if_needed(engine) } else { Ok(false) }
}

fn sync_if_needed(engine: &Engine) -> io::Result<bool> {
    if engine.budget.take_obsolete_tables() || engine.needs_sync() {
        engine.sync()?;
    }
    Ok(engine.budget.has_full_frame())
}

fn delete_table(engine: &Engine) -> io::Result<bool> {
    let has_deleted = engine.is_converted() && engine.folder.delete_obsolete();

    if has_deleted && engine.folder.obsolete_count() <= PACED_DELETIONS_MAX {
        engine.pause(DELETION_PAUSE)?;
    }
    Ok(has_deleted)
}

fn collect_at_intervals(engine: &Engine) {
    let mut worked = Duration::ZERO;

    while engine.pause(COLLECTION_INTERVAL.max(worked * REST_FACTOR)).is_ok() {
        let started = Instant::now();

        if engine.is_converted()
            && let Err(error) = collect(engine)
            && engine.check_running().is_ok()
        {
            tracing::warn!(%error, "cannot collect the store's garbage");
        }

        engine.shrink_reserve();
        worked = started.elapsed();
    }
}
