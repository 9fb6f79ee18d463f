//! Opens a store of format 1, which release 0.1.5 has written: one tree of the engine for all partitions.
//!
//! The conversion copies no table. Each old table becomes a part of the new runs, until a compaction replaces it.
//! Before the conversion, the syncs go to the old journal, so that release 0.1.5 can still open the store.

mod area;
mod journal;
mod layout;

pub(crate) use area::Area;
pub(crate) use journal::OldJournal;

use crate::buffer::as_write;
use crate::contents::Contents;
use crate::directory::entries;
use crate::error::{classify, corrupt};
use crate::journal::{StoredTree, Unsynced};
use crate::keys;
use crate::run::{Piece, Run};
use crate::table::{Folder, Table};
use layout::Layout;
use lsm_tree::file::CURRENT_VERSION_FILE;
use lsm_tree::{AbstractTree, AnyTree, Config, Guard, SeqNo, SequenceNumberCounter, Tree};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};
use xxhash_rust::xxh3::xxh3_128;

/// Returns the old journal, the tree of the records and the tree of all data.
pub(crate) fn open(path: &Path, folder: &Arc<Folder>) -> io::Result<(OldJournal, Vec<StoredTree>)> {
    check_manifest(path)?;
    let config = Config::new(path, SequenceNumberCounter::default(), SequenceNumberCounter::default());
    let AnyTree::Standard(tree) = config.open().map_err(classify)? else {
        return Err(corrupt("the tree has another kind"));
    };

    let (epoch, layout) = flushed_layout(&tree)?;
    let (journal, writes) = OldJournal::open(path, epoch, layout, tree.get_highest_seqno())?;

    let mut all = Contents { runs: Arc::new(runs_of(&tree, journal.layout(), folder)), ..Contents::default() };
    writes.into_iter().for_each(|entry| all.write(as_write(&entry)));

    let spans = [keys::record_span(), keys::data_span(&Default::default())];
    let trees = spans.map(|span| (span.clone(), Contents::gather(std::slice::from_ref(&all), &span), Unsynced::new(0)));
    Ok((journal, trees.into()))
}

/// Deletes the manifests and the journal of format 1, if there are any. The next start repeats a failed attempt.
pub(crate) fn remove_old_files(path: &Path) {
    let is_old = |name: &str| {
        let is_manifest = name.strip_prefix('v').is_some_and(|id| id.parse::<u64>().is_ok());
        is_manifest || [CURRENT_VERSION_FILE, journal::NAME].contains(&name)
    };
    let is_old_file = |file: &&PathBuf| file.file_name().and_then(|name| name.to_str()).is_some_and(is_old);

    if let Err(error) = entries(path).and_then(|files| files.iter().filter(is_old_file).try_for_each(fs::remove_file)) {
        tracing::warn!(%error, "cannot delete the files of the store's previous format");
    }
}

/// Whether the directory has a journal of format 1 with writes.
pub(crate) fn is_used(path: &Path) -> bool {
    OldJournal::is_used(path)
}

/// The engine writes the manifest's checksum but never verifies it, and would create an empty tree if the pointer to
/// the manifest were missing.
fn check_manifest(path: &Path) -> io::Result<()> {
    let invalid = || corrupt("the manifest has a wrong checksum");

    let pointer = fs::read(path.join(CURRENT_VERSION_FILE)).map_err(classify)?;
    let (id, checksum) = pointer.split_first_chunk().ok_or_else(invalid)?;

    let manifest = fs::read(path.join(format!("v{}", u64::from_le_bytes(*id)))).map_err(classify)?;
    checksum.starts_with(&xxh3_128(&manifest).to_le_bytes()).then_some(()).ok_or_else(invalid)
}

/// Returns the latest layout in the tables, with its sequence number.
fn flushed_layout(tree: &Tree) -> io::Result<(SeqNo, Layout)> {
    if tree.get_highest_seqno().is_none() {
        return Ok((0, Layout::new()));
    }

    let invalid = || corrupt("the layout is corrupt or missing");
    let latest = tree.range(Area::LAYOUTS.all_keys(), SeqNo::MAX, None).next().ok_or_else(invalid)?;
    let (key, value) = latest.into_inner().map_err(classify)?;

    Layout::seqno_of(&key).zip(Layout::decode(&value)).ok_or_else(invalid)
}

/// Returns the visible parts of the tables. The engine lists its runs from the newest to the oldest.
fn runs_of(tree: &Tree, layout: &Layout, folder: &Arc<Folder>) -> Vec<Run> {
    let version = tree.current_version();
    let mut runs = Vec::new();

    for run in version.iter_levels().flat_map(|level| level.iter()) {
        let mut pieces = Vec::new();

        for old in run.iter() {
            let table = Arc::new(Table::new(folder, old.id(), old.metadata.file_size));
            let stored = old.metadata.key_range.min().clone()..keys::successor(old.metadata.key_range.max());

            for (span, area) in layout.extents() {
                let Some(part) = keys::intersection(&area.span(span), &stored) else { continue };
                let bytes = (part == stored).then_some(table.bytes);

                let span = Area::strip(&part.start)..Area::strip(&part.end);
                pieces.push(Arc::new(Piece::new(Arc::clone(&table), span, Some(*area), bytes)));
            }
        }

        pieces.sort_by(|left, right| left.span.start.cmp(&right.span.start));
        runs.push(Run::new(pieces));
    }

    runs.reverse();
    runs
}
