//! Moves buffers to tables. The largest buffers go first, and small buffers share a table.

use crate::budget::is_tree_full;
use crate::buffer::Buffer;
use crate::engine::Engine;
use crate::error::catch_panic;
use crate::run::Piece;
use crate::tree::Tree;
use crate::writer::{TABLE_BYTES, TableWriter};
use raftyard_cluster::Direction;
use std::cmp::Reverse;
use std::io;
use std::sync::Arc;

/// Runs one flush if any is needed, and returns whether it has.
pub(crate) fn flush_if_needed(engine: &Engine) -> io::Result<bool> {
    let has_full_tree = engine.budget.take_full_tree();
    if !has_full_tree && !engine.budget.needs_memory() {
        return Ok(false);
    }

    flush_largest(engine)
}

/// Flushes all buffers that no other thread is flushing.
pub(crate) fn flush_all(engine: &Engine) -> io::Result<()> {
    flush(engine, engine.forest.all_trees()).map(drop)
}

fn flush_largest(engine: &Engine) -> io::Result<bool> {
    let sizes = engine.forest.all_trees().into_iter().map(|tree| (tree.flushable_bytes(), tree));
    let mut sizes: Vec<_> = sizes.filter(|(bytes, _)| *bytes > 0).collect();

    // The flushes that are running may free enough.
    if !engine.budget.is_flush_due(sizes.iter().map(|(bytes, _)| bytes).sum()) {
        sizes.retain(|(bytes, _)| is_tree_full(*bytes));
    }
    sizes.sort_unstable_by_key(|(bytes, _)| Reverse(*bytes));

    // A much smaller buffer would add a run, but free little memory.
    let Some(bytes_min) = sizes.first().map(|(bytes, _)| bytes / 4) else { return Ok(false) };
    let mut total = 0;
    let mut trees = Vec::new();
    for (bytes, tree) in sizes {
        if total >= TABLE_BYTES || bytes < bytes_min {
            break;
        }
        total += bytes;
        trees.push(tree);
    }

    trees.sort_unstable_by(|left, right| left.span.start.cmp(&right.span.start));
    flush(engine, trees)
}

/// Flushes trees that are in ascending order. Returns whether any of them had a buffer.
pub(crate) fn flush(engine: &Engine, trees: Vec<Arc<Tree>>) -> io::Result<bool> {
    engine.convert()?;

    let frozen: Vec<_> = trees.into_iter().filter_map(|tree| Some((tree.begin_flush()?, tree))).collect();
    let result = catch_panic(|| write(engine, &frozen));
    engine.budget.flush_failure.set(&result);

    let (parts, result) = match result {
        Ok(parts) => (parts, Ok(!frozen.is_empty())),
        Err(error) => (Vec::new(), Err(error)),
    };
    let mut parts = parts.into_iter();
    frozen.iter().for_each(|(_, tree)| tree.end_flush(parts.next()));

    engine.compactors.notify();
    result
}

fn write(engine: &Engine, frozen: &[(Buffer, Arc<Tree>)]) -> io::Result<Vec<Vec<Arc<Piece>>>> {
    let mut writer = TableWriter::new(&engine.folder);

    for (buffer, tree) in frozen {
        writer.begin_part(&tree.span)?;

        for (key, value) in buffer.scan(tree.span.clone(), Direction::Forward) {
            writer.add(key, value)?;
        }
    }
    let parts = writer.finish()?;

    // The journal forgets the flushed writes through an image of each tree.
    engine.reserve_frame(frozen.iter().map(|(_, tree)| tree.image_bytes()).sum())?;
    Ok(parts)
}
