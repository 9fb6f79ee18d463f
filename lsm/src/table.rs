//! The immutable files of sorted entries. The engine encodes, compresses, verifies and caches them.
//!
//! A table does not know who uses it. It is deleted when the last reference to it is dropped.

use crate::directory::entries;
use crate::encoding::{take_byte, take_bytes, take_number};
use crate::error::{classify, corrupt};
use crate::keys::{self, Entry, Span};
use crossbeam_queue::SegQueue;
use lsm_tree::table::filter::standard_bloom::Builder as Filter;
use lsm_tree::{Cache, Checksum, DescriptorTable, InternalValue, SeqNo, Slice, TableId, TreeId};
use raftyard_cluster::Direction;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::{fs, io};

/// The caches belong to one store, so they need not distinguish trees.
const TREE_ID: TreeId = 0;

/// An entry that stands for the entries after the previous sample.
pub(crate) struct Sample {
    pub(crate) key: Slice,
    /// The size of those entries, including this one.
    pub(crate) bytes: u64,
    pub(crate) is_deletion: bool,
}

/// The directory of the tables, and the caches that they share.
pub(crate) struct Folder {
    path: PathBuf,
    /// The size at which a table ends.
    pub(crate) table_bytes: u64,
    blocks: Arc<Cache>,
    descriptors: Arc<DescriptorTable>,
    next_id: AtomicU64,
    /// The tables that nothing uses. They are never deleted by the thread of a request.
    obsolete: SegQueue<TableId>,
    damaged_pieces: AtomicUsize,
    /// Makes the completion of each table fail.
    #[cfg(test)]
    pub(crate) injected_error: std::sync::Mutex<Option<io::ErrorKind>>,
    #[cfg(test)]
    pub(crate) injected_free_bytes: std::sync::Mutex<Option<u64>>,
}

impl Folder {
    pub(crate) fn open(
        path: PathBuf,
        table_bytes: u64,
        cache_bytes: u64,
        open_files_max: usize,
    ) -> io::Result<Arc<Folder>> {
        let folder = Folder {
            path,
            table_bytes,
            blocks: Arc::new(Cache::with_capacity_bytes(cache_bytes)),
            descriptors: Arc::new(DescriptorTable::new(open_files_max)),
            next_id: AtomicU64::new(0),
            obsolete: SegQueue::new(),
            damaged_pieces: AtomicUsize::new(0),
            #[cfg(test)]
            injected_error: Default::default(),
            #[cfg(test)]
            injected_free_bytes: Default::default(),
        };

        folder.list()?.into_iter().for_each(|id| folder.reserve(id));
        Ok(Arc::new(folder))
    }

    pub(crate) fn list(&self) -> io::Result<Vec<TableId>> {
        let id_of = |path: &PathBuf| path.file_name()?.to_str()?.parse().ok();
        Ok(entries(&self.path)?.iter().filter_map(id_of).collect())
    }

    pub(crate) fn path_of(&self, id: TableId) -> PathBuf {
        self.path.join(id.to_string())
    }

    pub(crate) fn new_id(&self) -> TableId {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Deletes one obsolete table, and returns whether there was one.
    pub(crate) fn delete_obsolete(&self) -> bool {
        let Some(id) = self.obsolete.pop() else { return false };
        self.descriptors.remove_for_table(&(TREE_ID, id).into());

        // The next start deletes a file that stays.
        if let Err(error) = fs::remove_file(self.path_of(id))
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, table = id, "cannot delete an obsolete table of the store");
        }
        true
    }

    pub(crate) fn obsolete_count(&self) -> usize {
        self.obsolete.len()
    }

    /// Whether any piece is known to be damaged.
    pub(crate) fn has_damage(&self) -> bool {
        self.damaged_pieces.load(Ordering::Relaxed) > 0
    }

    fn reserve(&self, id: TableId) {
        self.next_id.fetch_max(id + 1, Ordering::Relaxed);
    }
}

/// One file. It is opened on its first use, so a large store starts quickly, and a bad file affects only its keys.
pub(crate) struct Table {
    pub(crate) id: TableId,
    /// The total length of the keys and the values.
    pub(crate) bytes: u64,
    pub(crate) folder: Arc<Folder>,
    opened: OnceLock<lsm_tree::Table>,
    /// Whether the entries that are still in use should move to other tables.
    is_retiring: AtomicBool,
}

impl Table {
    /// No other `Table` may exist for this id.
    pub(crate) fn new(folder: &Arc<Folder>, id: TableId, bytes: u64) -> Table {
        // The file may be missing, and a new file must not take its place.
        folder.reserve(id);

        Table { id, bytes, folder: Arc::clone(folder), opened: OnceLock::new(), is_retiring: AtomicBool::new(false) }
    }

    /// Returns the entry of a key, if the table has one.
    pub(crate) fn get(&self, key: &[u8]) -> io::Result<Option<Option<Slice>>> {
        let found = self.file()?.get(key, SeqNo::MAX, Filter::get_hash(key)).map_err(classify)?;
        Ok(found.map(|found| entry_of(found).1))
    }

    /// The engine skips a block that it cannot read, so the caller must stop at the first error.
    pub(crate) fn scan(
        &self,
        span: Span,
        direction: Direction,
    ) -> io::Result<impl Iterator<Item = io::Result<Entry>> + Send + use<>> {
        let entries: Box<dyn DoubleEndedIterator<Item = _> + Send> = Box::new(self.file()?.range(span));
        Ok(keys::directed(entries, direction).map(|entry| entry.map(entry_of).map_err(classify)))
    }

    /// Returns the samples of the keys in `span`, which the table stores as the value of its last key.
    pub(crate) fn samples(&self, span: &Span) -> io::Result<Vec<Sample>> {
        let invalid = || corrupt("a table has no samples");
        let encoded = self.get(&samples_key())?.flatten().ok_or_else(invalid)?;

        let mut samples = Vec::new();
        let mut rest = &encoded[..];
        while !rest.is_empty() {
            let sample = take_sample(&mut rest).ok_or_else(invalid)?;
            if span.contains(&sample.key) {
                samples.push(sample);
            }
        }
        Ok(samples)
    }

    pub(crate) fn has_deletions(&self) -> io::Result<bool> {
        Ok(self.file()?.tombstone_count() > 0)
    }

    pub(crate) fn retire(&self) {
        self.is_retiring.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_retiring(&self) -> bool {
        self.is_retiring.load(Ordering::Relaxed)
    }

    pub(crate) fn note_damage(&self) {
        self.retire();
        self.folder.damaged_pieces.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn forget_damage(&self) {
        self.folder.damaged_pieces.fetch_sub(1, Ordering::Relaxed);
    }

    pub(crate) fn file(&self) -> io::Result<&lsm_tree::Table> {
        if let Some(file) = self.opened.get() {
            return Ok(file);
        }

        // The engine verifies each block, and never the checksum of the whole file.
        let checksum = Checksum::from_raw(0);
        let blocks = Arc::clone(&self.folder.blocks);
        let descriptors = Some(Arc::clone(&self.folder.descriptors));

        let path = self.folder.path_of(self.id);
        let file = lsm_tree::Table::recover(path, checksum, 0, TREE_ID, blocks, descriptors, false, false);
        let file = file.map_err(classify)?;
        if file.id() != self.id {
            return Err(corrupt("a table has the name of another table"));
        }

        Ok(self.opened.get_or_init(|| file))
    }
}

impl Drop for Table {
    fn drop(&mut self) {
        self.folder.obsolete.push(self.id);
    }
}

/// Returns a key that is above all others.
pub(crate) fn samples_key() -> Slice {
    keys::full_span().end
}

fn take_sample(input: &mut &[u8]) -> Option<Sample> {
    Some(Sample { key: take_bytes(input)?, bytes: take_number(input)?, is_deletion: take_byte(input)? != 0 })
}

fn entry_of(entry: InternalValue) -> Entry {
    let is_value = !entry.is_tombstone();
    (entry.key.user_key, is_value.then_some(entry.value))
}
