//! Writes, opens and deletes the files of the tables.

use crate::directory::entries;
use crate::error::classify;
use crate::keys;
use crate::levels::{BOTTOM, Levels};
use lsm_tree::file::TABLES_FOLDER;
use lsm_tree::table::writer::Writer;
use lsm_tree::{Cache, Checksum, DescriptorTable, InternalValue, SequenceNumberCounter, Table, TableId, TreeId};
use raftyard_cluster::StoreErrorKind;
use std::collections::HashSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// With this size, the indexes have about 0.2% of the data.
pub(crate) const BLOCK_BYTES: u64 = 16 << 10;
/// A table is much smaller than a partition, so that most tables of a deleted partition need not be rewritten.
pub(crate) const TABLE_BYTES: u64 = 16 << 20;
/// Each store has a separate cache, so all stores can use the same id.
pub(crate) const TREE_ID: TreeId = 0;
/// A table is fsynced in steps of this size, because an fsync of the Raft log may have to wait for a whole step.
const SYNC_BYTES: u64 = 2 << 20;
const OPEN_FILES_MAX: usize = 256;
/// A table has only a few sections.
const SECTIONS_MAX: u32 = 1024;

pub(crate) type Entry = lsm_tree::Result<InternalValue>;

pub(crate) struct Files {
    folder: PathBuf,
    ids: SequenceNumberCounter,
    cache: Arc<Cache>,
    descriptors: Arc<DescriptorTable>,
}

impl Files {
    pub(crate) fn new(tree: &Path, cache_bytes: u64) -> Files {
        Files {
            folder: tree.join(TABLES_FOLDER),
            ids: SequenceNumberCounter::default(),
            cache: Arc::new(Cache::with_capacity_bytes(cache_bytes)),
            descriptors: Arc::new(DescriptorTable::new(OPEN_FILES_MAX)),
        }
    }

    /// Opens the tables of a manifest, and deletes all other tables.
    pub(crate) fn recover(&self, listed: &[(usize, TableId)]) -> io::Result<Levels> {
        let mut levels = Levels::default();
        for &(level, id) in listed {
            check_section_count(&self.path_of(id))?;
            levels.0[level].push(self.open(id, level).map_err(classify)?);
            self.ids.fetch_max(id + 1);
        }

        let kept: HashSet<TableId> = levels.tables().map(Table::id).collect();
        for path in entries(&self.folder)? {
            let id = path.file_name().and_then(|name| name.to_str()?.parse().ok());
            if id.is_some_and(|id: TableId| !kept.contains(&id)) {
                fs::remove_file(path)?;
            }
        }

        Ok(levels)
    }

    /// Writes the first version of each key to durable tables. They are obsolete until a manifest lists them.
    pub(crate) fn write(
        &self,
        sorted: impl Iterator<Item = Entry>,
        level: usize,
        table_bytes: u64,
    ) -> io::Result<Vec<(usize, Table)>> {
        let mut is_latest = keys::first_occurrences();
        let mut is_needed =
            |entry: &InternalValue| is_latest(&entry.key.user_key) && !(level == BOTTOM && entry.is_tombstone());
        let mut entries = sorted.filter(|entry| entry.as_ref().map_or(true, &mut is_needed)).peekable();

        let mut tables = Vec::new();
        while let Some(first) = entries.next().transpose().map_err(classify)? {
            let first_key = first.key.user_key.clone();
            let mut bytes = pair_bytes(&first);

            // A table of the bottom level must not cover the free keys between two regions, where new tables belong.
            let mut fits = |entry: &InternalValue| {
                bytes += pair_bytes(entry);
                bytes <= table_bytes && (level < BOTTOM || keys::share_region(&first_key, &entry.key.user_key))
            };
            let rest = std::iter::from_fn(|| entries.next_if(|entry| entry.as_ref().map_or(true, &mut fits)));

            let id = self.ids.next();
            let written = self.write_table(id, level, std::iter::once(Ok(first)).chain(rest));
            let table = written.inspect_err(|_| drop(fs::remove_file(self.path_of(id)))).map_err(classify)?;
            tables.push((level, table));
        }

        Ok(tables)
    }

    fn write_table(&self, id: TableId, level: usize, entries: impl Iterator<Item = Entry>) -> lsm_tree::Result<Table> {
        // The estimates need the defaults: an index that consists of one block, and no compression.
        let mut writer = Writer::new(self.path_of(id), id, level as u8)?.use_data_block_size(BLOCK_BYTES as u32);
        if level > 0 {
            writer = writer.use_partitioned_filter();
        }

        let file = File::open(self.path_of(id))?;
        let mut unsynced_bytes = 0;
        for entry in entries {
            if unsynced_bytes >= SYNC_BYTES {
                file.sync_data()?;
                unsynced_bytes = 0;
            }

            let entry = entry?;
            unsynced_bytes += pair_bytes(&entry);
            writer.write(entry)?;
        }

        // This fsyncs the file and the folder.
        writer.finish()?;
        self.open(id, level).inspect(|table| set_obsolete(table, true))
    }

    fn open(&self, id: TableId, level: usize) -> lsm_tree::Result<Table> {
        // The engine verifies the checksum of each block, and never that of the whole file.
        let checksum = Checksum::from_raw(0);
        let cache = Arc::clone(&self.cache);
        let descriptors = Some(Arc::clone(&self.descriptors));

        // The other levels keep their filters and indexes in the cache, so the memory does not grow with the data.
        let is_pinned = level == 0;
        Table::recover(self.path_of(id), checksum, 0, TREE_ID, cache, descriptors, is_pinned, is_pinned)
    }

    fn path_of(&self, id: TableId) -> PathBuf {
        self.folder.join(id.to_string())
    }
}

/// The file of an obsolete table is deleted when the last reference to the table is dropped.
pub(crate) fn set_obsolete(table: &Table, is_obsolete: bool) {
    table.is_deleted.store(is_obsolete, Ordering::Release);
}

pub(crate) fn pair_bytes(entry: &InternalValue) -> u64 {
    (entry.key.user_key.len() + entry.value.len()) as u64
}

/// The engine allocates memory for a table's sections before it verifies their count, which could abort the process.
fn check_section_count(table: &Path) -> io::Result<()> {
    match section_count(&File::open(table).map_err(classify)?) {
        Some(count) if count > SECTIONS_MAX => {
            Err(StoreErrorKind::Corrupt.error(format!("the trailer of {} is corrupt", table.display())))
        }
        _ => Ok(()),
    }
}

/// A complete table ends with the position and the length of its list of sections.
fn section_count(table: &File) -> Option<u32> {
    let read = |position| {
        let mut bytes = [0; 8];
        table.read_exact_at(&mut bytes, position).ok().map(|()| bytes)
    };

    let position = read(table.metadata().ok()?.len().checked_sub(16)?)?;
    let header = read(u64::from_le_bytes(position))?;
    Some(u32::from_le_bytes(*header.strip_prefix(b"TOC!")?.first_chunk()?))
}
