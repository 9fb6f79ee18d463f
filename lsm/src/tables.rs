//! Makes all changes to the set of tables.
//!
//! A table is never changed, and the manifest lists it only after its fsync. A failed attempt can therefore be
//! repeated with new files, without trusting a file whose fsync has failed.

use crate::compaction::Compaction;
use crate::files::{Files, set_obsolete};
use crate::fresh::Fresh;
use crate::keys::{self, Span};
use crate::layout::LiveKeys;
use crate::levels::{BOTTOM, Levels, hull_of, overlapping, span_of};
use crate::{lock, manifest, memtables};
use lsm_tree::{InternalValue, Memtable, Table};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

pub(crate) struct Tables {
    path: PathBuf,
    files: Files,
    /// Serializes the changes that remove tables. The locks are taken in the order of these fields.
    removing: Mutex<()>,
    /// Held while the manifest is replaced. Reads and commits never take this lock.
    editing: Mutex<Editing>,
    levels: Mutex<Arc<Levels>>,
    live: Mutex<Arc<LiveKeys>>,
    #[cfg(test)]
    pub(crate) injected_error: Mutex<Option<io::ErrorKind>>,
}

#[derive(Default)]
struct Editing {
    /// The span of the bottom level that the running compaction may fill.
    claimed: Option<Span>,
    /// Whether a failure has left another manifest on the disk than in memory.
    is_broken: bool,
}

impl Tables {
    pub(crate) fn open(path: PathBuf, cache_bytes: u64) -> io::Result<Tables> {
        let files = Files::new(&path, cache_bytes);
        let levels = files.recover(&manifest::load(&path)?)?;

        Ok(Tables {
            path,
            files,
            removing: Mutex::default(),
            editing: Mutex::default(),
            levels: Mutex::new(Arc::new(levels)),
            live: Mutex::new(Arc::new(LiveKeys::all())),
            #[cfg(test)]
            injected_error: Mutex::default(),
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn levels(&self) -> Arc<Levels> {
        Arc::clone(&lock(&self.levels))
    }

    /// Returns the tables, starting with the newest level.
    pub(crate) fn all(&self) -> Vec<Table> {
        self.levels().tables().cloned().collect()
    }

    pub(crate) fn overlapping(&self, span: &Span) -> Vec<Table> {
        self.levels().overlapping(span).cloned().collect()
    }

    pub(crate) fn live_keys(&self) -> Arc<LiveKeys> {
        Arc::clone(&lock(&self.live))
    }

    /// Allows the deletion of all other keys. The layout must be durable, or a crash could bring those keys back.
    pub(crate) fn set_live_keys(&self, live: LiveKeys) {
        *lock(&self.live) = Arc::new(live);
    }

    /// Adds the oldest sealed memtable to the tables, in one atomic step. Flushes must not overlap.
    pub(crate) fn flush(&self, memtable: &Memtable) -> io::Result<()> {
        let mut added = catch_panic(|| self.write_memtable(memtable))?;

        let mut editing = lock(&self.editing);
        #[cfg(test)]
        if let Some(kind) = *lock(&self.injected_error) {
            return Err(kind.into());
        }

        // A compaction adds no keys, but one of its tables may cover a span that was fresh.
        let levels = self.levels();
        for (level, table) in &mut added {
            let span = span_of(table);
            let is_claimed = editing.claimed.as_ref().is_some_and(|claimed| keys::overlap(claimed, &span));
            if is_claimed || !overlapping(&levels.0[BOTTOM], &span).is_empty() {
                *level = 0;
            }
        }

        self.replace(&mut editing, &[], &added)
    }

    /// Runs the chosen compaction, and returns false if there is none.
    pub(crate) fn compact(&self, choose: impl FnOnce(&Levels) -> Option<Compaction>) -> io::Result<bool> {
        let _removing = lock(&self.removing);

        let mut editing = lock(&self.editing);
        let Some(compaction) = choose(&self.levels()) else { return Ok(false) };
        let removed = compaction.runs.concat();
        editing.claimed = hull_of(&removed).filter(|_| compaction.level == BOTTOM);
        drop(editing);

        let live = self.live_keys();
        let is_garbage = |entry: &InternalValue| !live.contains(&entry.key.user_key);
        let entries = compaction.entries().filter(|entry| !entry.as_ref().is_ok_and(is_garbage));
        let written = catch_panic(|| self.files.write(entries, compaction.level, compaction.table_bytes));

        let mut editing = lock(&self.editing);
        editing.claimed = None;
        self.replace(&mut editing, &removed, &written?)?;
        Ok(true)
    }

    /// Removes the tables that contain only garbage, without reading them.
    pub(crate) fn drop_garbage(&self) -> io::Result<()> {
        let live = self.live_keys();
        let is_garbage = |table: &Table| live.within(&span_of(table)).is_empty();
        if !self.levels().tables().any(is_garbage) {
            return Ok(());
        }

        let _removing = lock(&self.removing);
        let garbage: Vec<Table> = self.all().into_iter().filter(is_garbage).collect();
        self.replace(&mut lock(&self.editing), &garbage, &[])
    }

    fn write_memtable(&self, memtable: &Memtable) -> io::Result<Vec<(usize, Table)>> {
        let entries = |span: &Span| memtables::latest(memtable, span).map(Ok);

        let mut tables = Vec::new();
        let mut others = Vec::new();
        let mut rest = keys::stored_span();
        for fresh in Fresh::find_all(memtable, &self.levels()) {
            tables.extend(self.files.write(entries(&fresh.span), BOTTOM, fresh.table_bytes())?);

            others.push(rest.start..fresh.span.start);
            rest.start = fresh.span.end;
        }
        others.push(rest);

        tables.extend(self.files.write(others.iter().flat_map(entries), 0, u64::MAX)?);
        Ok(tables)
    }

    fn replace(&self, editing: &mut Editing, removed: &[Table], added: &[(usize, Table)]) -> io::Result<()> {
        if editing.is_broken {
            return Err(io::Error::other("the store could not replace its manifest; restart the node"));
        }

        let old = self.levels();
        let mut new = Levels::clone(&old);
        removed.iter().for_each(|table| new.remove(table));
        added.iter().for_each(|(level, table)| new.insert(*level, table.clone()));

        let keep_added = || added.iter().for_each(|(_, table)| set_obsolete(table, false));
        if let Err(error) = manifest::save(&self.path, &new) {
            match manifest::lists(&self.path, &old) {
                Ok(true) => return Err(error),
                Ok(false) => editing.is_broken = true,
                Err(_) => {}
            }

            // The next start may find either manifest.
            keep_added();
            return Err(error);
        }

        keep_added();
        removed.iter().for_each(|table| set_obsolete(table, true));
        *lock(&self.levels) = Arc::new(new);
        Ok(())
    }
}

fn catch_panic<T>(work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Err(io::Error::other("the storage engine panicked")))
}
