//! Configures the tree, and makes all changes to its files.
//!
//! A table is never changed, and becomes part of the tree only after its fsync. A failed attempt can therefore be
//! repeated with new files, without trusting a file whose fsync has failed.

use crate::changes::entry_bytes;
use crate::directory::{checked_manifest_id, entries, point_to_manifest};
use crate::error::{classify, is_shortage};
use crate::filter::Filters;
use crate::keys::{self, Span};
use crate::lock;
use crate::trash::Trash;
use crate::writeback::Writeback;
use lsm_tree::compaction::Leveled;
use lsm_tree::config::{BlockSizePolicy, CompressionPolicy, PinningPolicy};
use lsm_tree::file::TABLES_FOLDER;
use lsm_tree::{AbstractTree, AnyTree, Cache, Config, Memtable, SeqNo, SequenceNumberCounter, Table, TableId, Tree};
use std::collections::HashSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::{fs, io};

/// With this size, the indexes have about 0.2% of the data.
pub(crate) const BLOCK_BYTES: u64 = 16 << 10;
/// A table is much smaller than a partition, so that most tables of a deleted partition need not be rewritten.
pub(crate) const TABLE_BYTES: u64 = 16 << 20;
/// The number of tables at which the engine compacts level 0.
pub(crate) const COMPACTION_TABLES: usize = 4;
/// Maximum number of ids of deleted tables that are kept, in addition to one for each table of the tree.
const STALE_IDS_MAX: usize = 1024;

/// The size of level 0, to which each flush adds a table.
#[derive(Clone, Copy)]
pub(crate) struct Backlog {
    pub(crate) tables: usize,
    pub(crate) bytes: u64,
}

pub(crate) struct Tables {
    pub(crate) tree: Tree,
    pub(crate) filters: Arc<Filters>,
    trash: Mutex<Trash>,
    /// The tables that have been part of the tree. Readers may still use them, and the engine deletes them.
    registered: Mutex<HashSet<TableId>>,
    /// Held for reading while files are written, and for writing while the files of failed attempts are deleted.
    writing: RwLock<()>,
    /// Serializes the changes that remove tables.
    removing: Mutex<()>,
    /// Whether a failure has left another manifest on the disk than in memory.
    is_broken: AtomicBool,
    /// Whether a shortage has interrupted a change whose files have not been deleted yet.
    is_interrupted: AtomicBool,
    #[cfg(test)]
    pub(crate) injected_error: Mutex<Option<io::ErrorKind>>,
}

impl Tables {
    pub(crate) fn open(path: &Path, seqnos: SequenceNumberCounter, cache_bytes: u64) -> io::Result<Tables> {
        let filters = Arc::new(Filters::new());

        // The estimates need indexes that consist of one block, and blocks that are as large as their data.
        let config = Config::new(path, seqnos, SequenceNumberCounter::default())
            .use_cache(Arc::new(Cache::with_capacity_bytes(cache_bytes)))
            .data_block_size_policy(BlockSizePolicy::all(BLOCK_BYTES as u32))
            .data_block_compression_policy(CompressionPolicy::disabled())
            .index_block_partitioning_policy(PinningPolicy::all(false))
            .filter_block_partitioning_policy(PinningPolicy::new([false, true]))
            .with_compaction_filter_factory(Some(filters.clone()));

        let AnyTree::Standard(tree) = config.open().map_err(classify)? else {
            unreachable!("values are not separated from their keys");
        };

        Ok(Tables {
            registered: Mutex::new(tree.current_version().iter_tables().map(Table::id).collect()),
            tree,
            filters,
            trash: Mutex::default(),
            writing: RwLock::default(),
            removing: Mutex::default(),
            is_broken: AtomicBool::new(false),
            is_interrupted: AtomicBool::new(false),
            #[cfg(test)]
            injected_error: Mutex::default(),
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.tree.tree_config().path
    }

    /// Returns the tables, starting with the newest level.
    pub(crate) fn all(&self) -> Vec<Table> {
        self.tree.current_version().iter_tables().cloned().collect()
    }

    pub(crate) fn overlapping(&self, span: &Span) -> Vec<Table> {
        let version = self.tree.current_version();
        let range = lsm_tree::KeyRange::new((span.start.clone(), span.end.clone()));

        let runs = version.iter_levels().flat_map(|level| level.iter());
        runs.flat_map(|run| run.get_overlapping(&range)).cloned().collect()
    }

    pub(crate) fn backlog(&self) -> Backlog {
        let version = self.tree.current_version();
        Backlog { tables: version.l0().table_count(), bytes: version.l0().size() }
    }

    pub(crate) fn trash(&self) -> MutexGuard<'_, Trash> {
        lock(&self.trash)
    }

    /// Replaces the oldest sealed memtable with durable tables, in one atomic step.
    pub(crate) fn flush(&self, memtable: &Memtable) -> io::Result<()> {
        // Earlier readers keep using the memtable, so the tables need only the latest version of each key.
        let mut previous = None;
        let latest = memtable.iter().filter(|entry| {
            let key = &entry.key.user_key;
            previous.replace(key.clone()).as_ref() != Some(key)
        });

        let mut writeback = self.writeback();
        let latest = latest.inspect(|entry| {
            writeback.note_entry(entry_bytes(&entry.key.user_key, &entry.value));
        });

        self.change(|| {
            let (tables, _) = self.tree.flush_to_tables(latest.map(Ok))?.unwrap_or_default();

            #[cfg(test)]
            if let Some(kind) = *lock(&self.injected_error) {
                return Err(io::Error::from(kind).into());
            }

            self.tree.register_tables(&tables, None, None, &[memtable.id()], 0)?;
            lock(&self.registered).extend(tables.iter().map(Table::id));
            Ok(())
        })
    }

    /// Runs at most one compaction, and returns whether the tree has changed.
    pub(crate) fn compact(&self, oldest_seqno: SeqNo) -> io::Result<bool> {
        let strategy =
            Leveled::default().with_l0_threshold(COMPACTION_TABLES as u8).with_table_target_size(TABLE_BYTES);

        let before = self.tree.current_version().id();
        self.remove_tables(|| {
            self.filters.prepare_compaction(self.writeback());

            let result = self.tree.compact(Arc::new(strategy), oldest_seqno);
            lock(&self.registered).extend(self.tree.current_version().iter_tables().map(Table::id));
            result
        })?;

        if lock(&self.registered).len() > 2 * self.tree.table_count() + STALE_IDS_MAX {
            self.delete_unregistered()?;
        }
        Ok(self.tree.current_version().id() != before)
    }

    /// Removes the tables that contain only garbage, without reading them.
    pub(crate) fn drop_garbage(&self) -> io::Result<()> {
        for gap in self.filters.live_keys().gaps() {
            if self.overlapping(&gap).iter().any(|table| keys::covers(&gap, &span_of(table))) {
                self.remove_tables(|| self.tree.drop_range(gap))?;
            }
        }

        Ok(())
    }

    /// Frees the memtables and the tables that no reader from `oldest_seqno` on needs.
    pub(crate) fn release(&self, oldest_seqno: SeqNo) {
        if let Err(error) = self.tree.get_version_history_lock().maintenance(self.path(), oldest_seqno) {
            tracing::warn!(%error, "cannot delete an old manifest of the store");
        }
    }

    fn writeback(&self) -> Writeback {
        Writeback::new(self.path().join(TABLES_FOLDER), self.tree.table_id_counter.clone())
    }

    /// Makes a change, and moves the tables that it has removed to the trash.
    fn remove_tables(&self, change: impl FnOnce() -> lsm_tree::Result<()>) -> io::Result<()> {
        let _removing = lock(&self.removing);
        let before = self.tree.current_version();
        self.change(change)?;

        let remaining: HashSet<_> = self.tree.current_version().iter_tables().map(Table::id).collect();
        for table in before.iter_tables().filter(|table| !remaining.contains(&table.id())) {
            self.trash().add(&table.path);
        }
        Ok(())
    }

    fn change(&self, change: impl FnOnce() -> lsm_tree::Result<()>) -> io::Result<()> {
        // The disk may point to the manifest of the interrupted change, which this change would overwrite in place.
        if self.is_interrupted.load(Ordering::Relaxed) {
            self.delete_unregistered()?;
        }

        let writing = self.writing.read().unwrap_or_else(PoisonError::into_inner);
        if self.is_broken.load(Ordering::Relaxed) {
            return Err(io::Error::other("the store could not replace its manifest; restart the node"));
        }

        let error = match catch_unwind(AssertUnwindSafe(change)) {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => classify(error),
            Err(_) => return Err(io::Error::other("the storage engine panicked")),
        };
        self.is_interrupted.fetch_or(is_shortage(&error), Ordering::Relaxed);
        drop(writing);

        if let Err(error) = self.delete_unregistered() {
            tracing::warn!(%error, "cannot delete the store's incomplete tables");
        }
        Err(error)
    }

    /// The engine keeps the files of a failed attempt until it is opened again, so a full disk would stay full.
    fn delete_unregistered(&self) -> io::Result<()> {
        let _no_writer = self.writing.write().unwrap_or_else(PoisonError::into_inner);
        let id = self.tree.current_version().id();

        // The engine opens files after it has replaced the pointer, so a shortage can leave the disk one manifest ahead.
        if self.is_interrupted.load(Ordering::Relaxed) && !self.is_broken.load(Ordering::Relaxed) {
            point_to_manifest(self.path(), id)?;
        }
        if checked_manifest_id(self.path())? != id {
            self.is_broken.store(true, Ordering::Relaxed);
            return Ok(());
        }

        let mut registered = lock(&self.registered);
        let mut remaining = HashSet::new();
        for path in entries(&self.path().join(TABLES_FOLDER))? {
            let Some(id) = path.file_name().and_then(|name| name.to_str()?.parse().ok()) else { continue };

            if registered.contains(&id) {
                remaining.insert(id);
            } else {
                fs::remove_file(path)?;
            }
        }

        *registered = remaining;
        self.is_interrupted.store(false, Ordering::Relaxed);
        Ok(())
    }
}

pub(crate) fn span_of(table: &Table) -> Span {
    let range = &table.metadata.key_range;
    range.min().clone()..keys::successor(range.max())
}
