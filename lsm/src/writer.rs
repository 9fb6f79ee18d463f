//! Writes sorted entries to new tables.
//!
//! A table is used only after its fsync. A failed attempt is therefore repeated with new files, without trusting a file
//! whose fsync has failed.

use crate::encoding::{put_bytes, put_number};
use crate::error::unclassified;
use crate::keys::{self, Span};
use crate::run::Piece;
use crate::table::{Folder, Table, samples_key};
use lsm_tree::table::Writer;
use lsm_tree::{CompressionType, InternalValue, Slice, ValueType};
use raftyard_cluster::Space;
use std::fs::File;
use std::io;
use std::sync::Arc;

/// The size of a full table, before its compression.
pub(crate) const TABLE_BYTES: u64 = if cfg!(test) { 256 << 10 } else { 8 << 20 };
/// A smaller table is shared with the next tree, because each file costs two fsyncs.
pub(crate) const SMALL_TABLE_BYTES: u64 = TABLE_BYTES / 8;
/// A table has one sample for this many bytes, or for a multiple of the key's length if that is more.
pub(crate) const SAMPLE_BYTES: u64 = 32 << 10;
const SAMPLE_KEY_LENGTHS: u64 = 256;
/// Maximum number of trees that share a table, and that a corrupt index of that table affects.
const PIECES_MAX: usize = 64;
const BLOCK_BYTES: usize = 4 << 10;
/// A block of data or of the index is larger if the keys are longer than this. The engine keeps the last key of each
/// block of the index in memory, which must stay a small part of the table.
const SHORT_KEY_BYTES: usize = 128;
/// A table goes to the disk in steps of this size. A larger burst would delay the fsyncs of a Raft log.
const STEP_BYTES: u64 = 1 << 20;
const TABLES_PER_DISK_MIN: u64 = 256;

/// A step of a compaction writes up to a table per run before it frees any, so a small disk needs small tables.
pub(crate) fn table_bytes_on(disk: Space) -> u64 {
    (disk.capacity / TABLES_PER_DISK_MIN).clamp(SMALL_TABLE_BYTES, TABLE_BYTES)
}

/// Writes the entries of several *parts*, each of which becomes a list of pieces. All keys must be ascending.
pub(crate) struct TableWriter {
    folder: Arc<Folder>,
    draft: Option<Draft>,
    parts: Vec<Vec<Arc<Piece>>>,
    unsynced_bytes: u64,
    /// The length of a key for which the blocks are sized.
    key_bytes: usize,
}

/// The table that is being written.
struct Draft {
    writer: Writer,
    /// The engine does not share its handle.
    file: File,
    /// Deletes the file if the draft is dropped.
    table: Table,
    /// The part, the keys and the bytes of each piece. The end of a span is its last key.
    pieces: Vec<(usize, Span, u64)>,
    samples: Vec<u8>,
    unsampled_bytes: u64,
    is_last_deleted: bool,
}

impl TableWriter {
    pub(crate) fn new(folder: &Arc<Folder>) -> TableWriter {
        TableWriter {
            folder: Arc::clone(folder),
            draft: None,
            parts: Vec::new(),
            unsynced_bytes: 0,
            key_bytes: SHORT_KEY_BYTES,
        }
    }

    /// Starts the part whose keys are in `span`.
    pub(crate) fn begin_part(&mut self, span: &Span) -> io::Result<()> {
        // Damage to the records affects the whole node, so they share no table with data.
        let can_share = |draft: &Draft| {
            let has_same_kind =
                draft.pieces.first().is_some_and(|(_, own, _)| keys::is_data(&own.start) == keys::is_data(&span.start));
            has_same_kind && draft.table.bytes < SMALL_TABLE_BYTES && draft.pieces.len() < PIECES_MAX
        };

        match &mut self.draft {
            Some(draft) if can_share(draft) => draft.sample_last_key(),
            _ => self.finish_table()?,
        }

        self.parts.push(Vec::new());
        Ok(())
    }

    /// Returns whether a step has ended.
    pub(crate) fn add(&mut self, key: Slice, value: Option<Slice>) -> io::Result<bool> {
        if key.len() > 2 * self.key_bytes {
            self.key_bytes = key.len();
            self.finish_table()?;
        }

        let draft = match &mut self.draft {
            Some(draft) => draft,
            None => self.draft.insert(Draft::create(&self.folder, BLOCK_BYTES * self.key_bytes / SHORT_KEY_BYTES)?),
        };

        self.unsynced_bytes += draft.add(self.parts.len() - 1, key, value)?;
        if draft.table.bytes >= self.folder.table_bytes {
            self.finish_table()?;
        } else if self.unsynced_bytes >= STEP_BYTES {
            draft.file.sync_data()?;
        } else {
            return Ok(false);
        }

        self.unsynced_bytes = 0;
        Ok(true)
    }

    /// Returns the pieces of each part. Their tables are durable.
    pub(crate) fn finish(mut self) -> io::Result<Vec<Vec<Arc<Piece>>>> {
        self.finish_table()?;
        Ok(self.parts)
    }

    fn finish_table(&mut self) -> io::Result<()> {
        let Some(mut draft) = self.draft.take() else { return Ok(()) };
        draft.sample_last_key();

        let Draft { mut writer, table, pieces, samples, .. } = draft;
        writer
            .write(InternalValue::from_components(samples_key(), samples, 0, ValueType::Value))
            .map_err(unclassified)?;
        writer.finish().map_err(unclassified)?;

        #[cfg(test)]
        if let Some(kind) = *crate::lock(&self.folder.injected_error) {
            return Err(kind.into());
        }

        let table = Arc::new(table);
        for (part, span, bytes) in pieces {
            let span = span.start..keys::successor(&span.end);
            self.parts[part].push(Arc::new(Piece::new(Arc::clone(&table), span, None, Some(bytes))));
        }
        Ok(())
    }
}

impl Draft {
    fn create(folder: &Arc<Folder>, block_bytes: usize) -> io::Result<Draft> {
        let table = Table::new(folder, folder.new_id(), 0);
        let path = folder.path_of(table.id);

        // With one block for the index or the filter, a read of long keys would load megabytes.
        let writer = Writer::new(path.clone(), table.id, 0)
            .map_err(unclassified)?
            .use_data_block_size(block_bytes as u32)
            .use_data_block_compression(CompressionType::Lz4)
            .use_partitioned_index()
            .use_partitioned_filter()
            .use_meta_partition_size(block_bytes as u32);

        let file = File::open(path)?;
        Ok(Draft {
            writer,
            file,
            table,
            pieces: Vec::new(),
            samples: Vec::new(),
            unsampled_bytes: 0,
            is_last_deleted: false,
        })
    }

    /// Returns the size of the entry.
    fn add(&mut self, part: usize, key: Slice, value: Option<Slice>) -> io::Result<u64> {
        let bytes = (key.len() + value.as_ref().map_or(0, |value| value.len())) as u64;
        self.table.bytes += bytes;
        self.unsampled_bytes += bytes;
        self.is_last_deleted = value.is_none();

        match self.pieces.last_mut() {
            Some((own, span, total)) if *own == part => {
                span.end = key.clone();
                *total += bytes;
            }
            _ => self.pieces.push((part, key.clone()..key.clone(), bytes)),
        }
        if self.unsampled_bytes >= SAMPLE_BYTES.max(key.len() as u64 * SAMPLE_KEY_LENGTHS) {
            self.sample_last_key();
        }

        // The order of the runs decides which entry is the latest, so the entries need no sequence numbers.
        let kind = if value.is_some() { ValueType::Value } else { ValueType::Tombstone };
        let entry = InternalValue::from_components(key, value.unwrap_or_default(), 0, kind);
        self.writer.write(entry).map_err(unclassified)?;
        Ok(bytes)
    }

    fn sample_last_key(&mut self) {
        if let Some((_, span, _)) = self.pieces.last().filter(|_| self.unsampled_bytes > 0) {
            put_bytes(&mut self.samples, &span.end);
            put_number(&mut self.samples, std::mem::take(&mut self.unsampled_bytes));
            self.samples.push(self.is_last_deleted.into());
        }
    }
}
