//! Sends a new table to the disk in small steps.
//!
//! The engine fsyncs only a complete table. That burst would delay the fsyncs of a Raft log on the same disk, and the
//! last table of a compaction would also block all reads. Durability never depends on this module.

use lsm_tree::{SequenceNumberCounter, TableId};
use std::fs::File;
use std::path::PathBuf;

const STEP_BYTES: u64 = 1 << 20;

/// Follows the tables of one flush or compaction.
pub(crate) struct Writeback {
    folder: PathBuf,
    table_ids: SequenceNumberCounter,
    first_id: TableId,
    /// The fsynced length of each table from `first_id` on. A concurrent flush or compaction can own some of them.
    synced_bytes: Vec<u64>,
    unsynced_bytes: u64,
}

impl Writeback {
    pub(crate) fn new(folder: PathBuf, table_ids: SequenceNumberCounter) -> Writeback {
        Writeback { folder, first_id: table_ids.get(), table_ids, synced_bytes: Vec::new(), unsynced_bytes: 0 }
    }

    /// Accounts for an entry that the engine is about to write. Returns whether a step has ended.
    pub(crate) fn note_entry(&mut self, bytes: u64) -> bool {
        self.unsynced_bytes += bytes;
        if self.unsynced_bytes < STEP_BYTES {
            return false;
        }

        self.unsynced_bytes = 0;
        self.sync_grown_tables();
        true
    }

    fn sync_grown_tables(&mut self) {
        let count = self.table_ids.get() - self.first_id;
        self.synced_bytes.resize(count as usize, 0);

        for (id, synced_bytes) in (self.first_id..).zip(&mut self.synced_bytes) {
            let path = self.folder.join(id.to_string());
            let bytes = path.metadata().map_or(0, |metadata| metadata.len());

            // Linux reports a failed writeback to every open file, so the engine's own fsync fails too.
            if bytes > *synced_bytes && File::open(path).and_then(|file| file.sync_data()).is_ok() {
                *synced_bytes = bytes;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_step_syncs_the_tables_that_were_created_since_the_start() {
        let folder = tempfile::tempdir().unwrap();
        let ids = SequenceNumberCounter::default();
        let create = |content: &str| std::fs::write(folder.path().join(ids.next().to_string()), content).unwrap();

        create("earlier");
        let mut writeback = Writeback::new(folder.path().to_owned(), ids.clone());
        create("a");
        create("bc");

        assert!(!writeback.note_entry(STEP_BYTES - 1));
        assert!(writeback.note_entry(1));
        assert_eq!(writeback.synced_bytes, [1, 2]);
    }
}
