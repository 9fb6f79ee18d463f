//! Finds the space of deleted data, and the trees that slow down their scans, also on an idle node. It only asks for
//! flushes and compactions.

use crate::engine::Engine;
use crate::estimate;
use crate::flush::flush;
use crate::moment::Moment;
use crate::run::Run;
use crate::table::Table;
use crate::tree::Tree;
use crate::writer::SMALL_TABLE_BYTES;
use lsm_tree::TableId;
use std::collections::HashMap;
use std::io;
use std::sync::Arc;

/// Less garbage is not worth a compaction.
const GARBAGE_BYTES_MIN: u64 = 128 << 10;
/// On a disk that is short of space, data is rewritten as soon as it has one byte of garbage for this many used bytes.
const USED_PER_GARBAGE_WHEN_LOW: u64 = 8;
/// Entering one more run costs a scan about as much time as compacting this many bytes.
const SEEK_BYTES: u64 = 1 << 10;
/// Fewer seeks than this are not worth the fsyncs of a compaction.
const SEEKS_MIN: u64 = 1024;
/// A tree may have this many more pieces than its size requires.
pub(crate) const SMALL_PIECES_MAX: u64 = 64;

/// Continues after an error, and returns the first one.
pub(crate) fn collect(engine: &Engine) -> io::Result<()> {
    let trees = engine.forest.all_trees();
    let mut result = Ok(());
    let mut has_changed = false;

    let is_low = engine.space().is_ok_and(|space| space.is_low());
    let used_per_garbage = if is_low { USED_PER_GARBAGE_WHEN_LOW } else { 1 };

    for tree in &trees {
        engine.check_running()?;

        let may_have_garbage = tree.take_garbage_hint();
        if may_have_garbage || tree.extra_seeks() >= SEEKS_MIN {
            result = result.and(review_tree(engine, tree, may_have_garbage, used_per_garbage));
        }
        has_changed |= may_have_garbage;
    }

    if has_changed || engine.folder.has_damage() {
        retire_sparse_tables(&trees, used_per_garbage);
    }
    engine.compactors.notify();
    result
}

/// Requests a merge of all runs if that is cheaper than keeping them.
fn review_tree(engine: &Engine, tree: &Arc<Tree>, may_have_garbage: bool, used_per_garbage: u64) -> io::Result<()> {
    let Some(contents) = tree.contents().filter(|contents| !contents.runs.iter().any(Run::is_damaged)) else {
        return Ok(());
    };
    let stored = contents.runs.iter().map(Run::bytes).sum::<io::Result<u64>>()?;

    let is_fragmented = contents.pieces().count() as u64 > SMALL_PIECES_MAX + stored / SMALL_TABLE_BYTES;
    if is_fragmented || tree.extra_seeks() >= SEEKS_MIN.max(stored / SEEK_BYTES) {
        tree.request_compaction(true);
    } else if may_have_garbage && stored >= GARBAGE_BYTES_MIN {
        let current = estimate::measure(&Moment::new(vec![(Arc::clone(tree), contents)]), &tree.span)?.bytes;

        // The deletions may still be in the buffer.
        if has_much_garbage(stored, current, used_per_garbage) {
            flush(engine, vec![Arc::clone(tree)])?;
            tree.request_compaction(true);
        }
    }
    Ok(())
}

/// Marks the tables of which the trees use only a small part, and has the pieces of all marked tables copied.
fn retire_sparse_tables(trees: &[Arc<Tree>], used_per_garbage: u64) {
    let all_runs: Vec<_> = trees.iter().map(|tree| tree.runs()).collect();

    let mut used: HashMap<TableId, (&Table, u64)> = HashMap::new();
    for piece in all_runs.iter().flat_map(|runs| runs.iter()).flat_map(Run::pieces) {
        used.entry(piece.table.id).or_insert((&piece.table, 0)).1 += piece.bytes().unwrap_or(piece.table.bytes);
    }
    for (table, _) in
        used.into_values().filter(|(table, bytes)| has_much_garbage(table.bytes, *bytes, used_per_garbage))
    {
        table.retire();
    }

    for (tree, runs) in trees.iter().zip(&all_runs) {
        if runs.iter().flat_map(Run::pieces).any(|piece| piece.table.is_retiring()) {
            tree.request_compaction(false);
        }
    }
}

const fn has_much_garbage(total_bytes: u64, used_bytes: u64, used_per_garbage: u64) -> bool {
    let garbage = total_bytes.saturating_sub(used_bytes);
    garbage >= GARBAGE_BYTES_MIN && garbage > used_bytes / used_per_garbage
}
