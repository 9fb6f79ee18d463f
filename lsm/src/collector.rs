//! Returns the space of deleted data, also on an idle node.
//!
//! The engine cannot compact a chosen range, but it can drop the tables inside a range. To get rid of a table, the
//! collector therefore *evacuates* its span: it moves the current pairs to a new area, which leaves only garbage.

use crate::changes::{Writes, entry_bytes};
use crate::engine::{Deletions, Engine};
use crate::error::{classify, is_corrupt};
use crate::estimate;
use crate::keys::{self, Span};
use crate::tables::{COMPACTION_TABLES, TABLE_BYTES, span_of};
use lsm_tree::{Slice, Table};
use std::io;
use std::sync::Arc;

/// Less garbage is not worth an evacuation.
const GARBAGE_BYTES_MIN: u64 = 128 << 10;
/// An evacuation copies at most this many bytes for each byte that it frees.
const COPY_RATIO_MAX: u64 = 2;
/// A span that overlaps more data is left to the compactions.
const SPAN_BYTES_MAX: u64 = 1 << 30;
/// The size of one commit of a relocation.
const STEP_BYTES: u64 = 1 << 20;
/// If the layout has more extents, neighbours are joined up to the following size.
pub(crate) const EXTENTS_TOLERATED: usize = 32;
const JOINED_BYTES_MAX: u64 = 4 << 20;

pub(crate) fn collect(engine: &Arc<Engine>, deletions: &Deletions) -> io::Result<()> {
    engine.flush()?;
    drop_garbage(engine)?;

    // The tables of the oldest level have the narrowest spans, so they are the cheapest to evacuate.
    let spans: Vec<Span> = engine.tables.all().iter().rev().map(span_of).collect();
    let mut skipped = Ok(());
    for span in spans {
        match collect_span(engine, &span, deletions) {
            Err(error) if is_corrupt(&error) => skipped = Err(error),
            result => result?,
        }
    }

    let joined = join_small_extents(engine);
    trigger_compaction(engine)?;
    skipped.and(joined)
}

/// Removes a corrupt table, which blocks compactions. This succeeds when the cluster has deleted or replaced the
/// partitions that have keys in the corrupt blocks.
pub(crate) fn purge_corrupt_table(engine: &Arc<Engine>) -> io::Result<()> {
    let spans: Vec<_> = engine.tables.all().iter().map(|table| (table.id(), span_of(table))).collect();

    for (id, span) in spans {
        engine.state().check_running()?;

        if engine.tables.overlapping(&span).iter().any(|table| table.id() == id && is_unreadable(table)) {
            return evacuate(engine, &span);
        }
    }

    Ok(())
}

fn is_unreadable(table: &Table) -> bool {
    let read = table.scan().and_then(|mut entries| entries.try_for_each(|entry| entry.map(drop)));
    read.is_err_and(|error| is_corrupt(&classify(error)))
}

fn drop_garbage(engine: &Engine) -> io::Result<()> {
    let result = engine.tables.drop_garbage();
    engine.refresh();
    result
}

fn collect_span(engine: &Arc<Engine>, span: &Span, deletions: &Deletions) -> io::Result<()> {
    if is_worth_evacuating(engine, span, deletions)? { evacuate(engine, span) } else { Ok(()) }
}

fn is_worth_evacuating(engine: &Engine, span: &Span, deletions: &Deletions) -> io::Result<bool> {
    engine.state().check_running()?;

    let live = engine.tables.filters.live_keys().within(span);
    let has_tombstones = deletions.tombstones.as_ref().is_some_and(|deleted| keys::overlap(deleted, span));
    if (live.first() == Some(span) && !has_tombstones) || engine.state().is_staging_in(span) {
        return Ok(false);
    }

    let size = |table: &Table| table.metadata.file_size;
    let tables = engine.tables.overlapping(span);
    let dropped: u64 = tables.iter().filter(|table| keys::covers(span, &span_of(table))).map(size).sum();
    if dropped < GARBAGE_BYTES_MIN || tables.iter().map(size).sum::<u64>() > SPAN_BYTES_MAX {
        return Ok(false);
    }

    let copied = estimate::current_bytes(engine, &live)?;
    let freed = dropped.saturating_sub(copied);
    let has_space = copied <= engine.directory.space()?.free / 2;
    Ok(freed >= GARBAGE_BYTES_MIN && copied <= freed * COPY_RATIO_MAX && has_space)
}

fn evacuate(engine: &Arc<Engine>, stored: &Span) -> io::Result<()> {
    let layout = Arc::clone(&engine.moment().layout);
    let parts = layout.extents().iter().filter_map(|extent| keys::intersection(&extent.stored(), stored));
    relocate(engine, parts.map(|part| keys::without_area(&part.start).into()..keys::without_area(&part.end).into()))?;

    // The span may contain the saved layout.
    engine.flush_with_layout()?;
    drop_garbage(engine)
}

/// Moves disjoint logical spans to a new area.
fn relocate(engine: &Arc<Engine>, spans: impl IntoIterator<Item = Span>) -> io::Result<()> {
    let target = engine.stage();

    for mut rest in spans {
        while !rest.is_empty()
            && let Some(end) = engine.relocate(&rest, target.area, || read_step(engine, &rest))?
        {
            rest.start = end;
        }
    }

    Ok(())
}

/// Returns the first pairs of a span, and the key at which the rest starts.
fn read_step(engine: &Engine, span: &Span) -> io::Result<(Slice, Writes)> {
    let pairs = engine.moment().pairs(span);

    let mut writes = Writes::new();
    let mut bytes = 0;
    for pair in pairs {
        let (key, value) = pair?;
        if bytes >= STEP_BYTES {
            return Ok((key, writes));
        }

        // Without a copy, the value would keep its whole block in memory.
        bytes += entry_bytes(&key, &value);
        writes.insert(key, Some(Slice::new(&value)));
    }

    Ok((span.end.clone(), writes))
}

/// Keeps the size of the layout proportional to the data, however many spans have been replaced.
fn join_small_extents(engine: &Arc<Engine>) -> io::Result<()> {
    let layout = Arc::clone(&engine.moment().layout);
    if layout.extents().len() <= EXTENTS_TOLERATED {
        return Ok(());
    }

    let mut groups: Vec<(Span, u64)> = Vec::new();
    for extent in layout.extents() {
        let bytes = estimate::scanned_bytes(engine, &extent.span, JOINED_BYTES_MAX)?;

        match groups.last_mut() {
            Some((span, total)) if *total + bytes <= JOINED_BYTES_MAX => {
                span.end = extent.span.end.clone();
                *total += bytes;
            }
            _ => groups.push((extent.span.clone(), bytes)),
        }
    }

    let mut joined = groups.into_iter().filter(|(span, _)| layout.within(span).count() > 1);
    joined.try_for_each(|(span, _)| relocate(engine, [span]))
}

/// A table of level 0 may span the whole store, so only a compaction removes its garbage. The engine waits for a
/// number of tables, which an idle node would not reach.
fn trigger_compaction(engine: &Engine) -> io::Result<()> {
    let backlog = engine.tables.backlog();
    if backlog.bytes < TABLE_BYTES {
        return Ok(());
    }

    (backlog.tables..COMPACTION_TABLES).try_for_each(|_| engine.flush_with_layout())
}
