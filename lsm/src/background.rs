//! The threads that flush, compact, collect garbage and empty the trash.

use crate::engine::{BACKLOG_MAX, Engine, State};
use crate::tables::{Backlog, COMPACTION_TABLES, TABLE_BYTES};
use crate::{collector, trash};
use std::io;
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

/// The pause after a failed attempt. The tests shorten both periods.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(if cfg!(test) { 20 } else { 1000 });
const COLLECTION_INTERVAL: Duration = Duration::from_millis(if cfg!(test) { 20 } else { 5000 });
/// After a collection or a failed attempt, a thread rests for at least this many times as long as it has worked.
const REST_FACTOR: u32 = 4;
/// The pause between two steps of emptying the trash.
const TRASH_PAUSE: Duration = Duration::from_millis(25);
/// A compaction rewrites the next level, so it waits for this many tables if they are small or a snapshot is arriving.
const SMALL_TABLES_MAX: usize = 16;
/// The size of level 0 at which a compaction no longer waits for an arriving snapshot. Writers must not wait earlier.
const STAGING_BACKLOG_BYTES: u64 = if cfg!(test) { BACKLOG_MAX.bytes } else { 128 << 20 };

/// Dropping this value stops the threads, and flushes the store.
pub(crate) struct Background {
    engine: Arc<Engine>,
    threads: Vec<JoinHandle<()>>,
}

impl Background {
    pub(crate) fn start(engine: &Arc<Engine>) -> io::Result<Background> {
        let mut background = Background { engine: Arc::clone(engine), threads: Vec::new() };

        background.spawn("lsm-flush", |engine| repeat(engine, "flush", State::needs_flush, Engine::flush))?;
        background.spawn("lsm-compact", |engine| repeat(engine, "compact", should_compact, Engine::compact))?;
        background.spawn("lsm-collect", collect_at_intervals)?;
        background.spawn("lsm-trash", |engine| empty_trash(engine))?;
        Ok(background)
    }

    fn spawn(&mut self, name: &str, run: fn(&Arc<Engine>)) -> io::Result<()> {
        let engine = Arc::clone(&self.engine);

        self.threads.push(Builder::new().name(name.to_owned()).spawn(move || run(&engine))?);
        Ok(())
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        self.engine.stop();

        let panics = self.threads.drain(..).filter_map(|thread| thread.join().err()).count();
        if panics == 0
            && let Err(error) = self.engine.flush()
        {
            tracing::warn!(%error, "cannot flush the store while closing it");
        }
    }
}

fn repeat(engine: &Engine, verb: &str, is_needed: fn(&State) -> bool, work: fn(&Engine) -> io::Result<()>) {
    while engine.wait_until(is_needed) {
        let started = Instant::now();

        if let Err(error) = work(engine) {
            tracing::warn!(%error, "cannot {verb} the store, and will try again");
            engine.pause(RETRY_PAUSE.max(started.elapsed() * REST_FACTOR));
        }
    }
}

fn should_compact(state: &State) -> bool {
    let small_bytes = if state.is_staging() { STAGING_BACKLOG_BYTES } else { TABLE_BYTES };
    let can_wait =
        |Backlog { tables, bytes }| (COMPACTION_TABLES..SMALL_TABLES_MAX).contains(&tables) && bytes < small_bytes;

    state.pending_compaction().is_some_and(|backlog| !can_wait(backlog))
}

fn empty_trash(engine: &Engine) {
    while engine.wait_until(|_| !engine.tables.trash().is_empty()) {
        let deleted = engine.tables.trash().take_deleted();
        if let Some(table) = deleted {
            while trash::shrink(&table) && engine.pause(TRASH_PAUSE) {}
        }

        engine.pause(TRASH_PAUSE);
    }
}

fn collect_at_intervals(engine: &Arc<Engine>) {
    let mut worked = Duration::ZERO;

    while engine.pause(COLLECTION_INTERVAL.max(worked * REST_FACTOR)) {
        let started = Instant::now();

        if let Err(error) = collect(engine)
            && engine.state().check_running().is_ok()
        {
            tracing::warn!(%error, "cannot collect the store's garbage, and will try again");
        }

        engine.refresh();
        engine.state().shrink_reserve();
        worked = started.elapsed();
    }
}

pub(crate) fn collect(engine: &Arc<Engine>) -> io::Result<()> {
    let has_corrupt_table = engine.state().has_corrupt_table();
    let purged = if has_corrupt_table { collector::purge_corrupt_table(engine) } else { Ok(()) };

    // Each collection adds a table to level 0. Without compactions, the commits of all partitions would soon fail.
    if has_corrupt_table && engine.tables.backlog().tables >= BACKLOG_MAX.tables / 2 {
        return purged;
    }

    let deletions = engine.state().take_deletions();
    if let Some(deletions) = deletions {
        collector::collect(engine, &deletions).inspect_err(|_| engine.state().note_deletion(deletions.tombstones))?;
    }

    purged
}
