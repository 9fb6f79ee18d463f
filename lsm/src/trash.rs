//! Frees the space of obsolete tables in small steps.
//!
//! The engine deletes many tables at once, often while it blocks all reads. A filesystem that discards freed blocks
//! also delays the fsyncs of a Raft log meanwhile. The trash keeps each obsolete table open, so that the deletion only
//! removes a name. A crash leaves nothing behind.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const STEP_BYTES: u64 = 4 << 20;
/// Further tables are freed at once. This limits the open files, and the space that returns late.
const TABLES_MAX: usize = 64;

#[derive(Default)]
pub(crate) struct Trash {
    tables: Vec<(PathBuf, File)>,
}

impl Trash {
    /// Adds a table that has left the tree. Readers may still use it.
    pub(crate) fn add(&mut self, path: &Path) {
        if self.tables.len() < TABLES_MAX
            && let Ok(file) = File::options().write(true).open(path)
        {
            self.tables.push((path.to_owned(), file));
        }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.tables.is_empty()
    }

    /// Removes a table that the engine has deleted.
    pub(crate) fn take_deleted(&mut self) -> Option<File> {
        let index = self.tables.iter().position(|(path, _)| !path.exists())?;
        Some(self.tables.remove(index).1)
    }
}

/// Frees one step of a deleted table. Returns false if the caller should close the file instead.
pub(crate) fn shrink(table: &File) -> bool {
    let Ok(metadata) = table.metadata() else { return false };

    // Another name can be a hard link of an operator's copy.
    metadata.nlink() == 0 && metadata.len() > STEP_BYTES && table.set_len(metadata.len() - STEP_BYTES).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_table_shrinks_only_when_it_has_no_name() {
        let directory = tempfile::tempdir().unwrap();
        let [path, link] = ["table", "link"].map(|name| directory.path().join(name));
        File::create(&path).unwrap().set_len(2 * STEP_BYTES).unwrap();
        fs::hard_link(&path, &link).unwrap();

        let mut trash = Trash::default();
        trash.add(&path);
        assert!(trash.take_deleted().is_none());

        fs::remove_file(path).unwrap();
        let table = trash.take_deleted().unwrap();
        assert!(!shrink(&table));

        fs::remove_file(link).unwrap();
        assert!(shrink(&table));
        assert_eq!(table.metadata().unwrap().len(), STEP_BYTES);
    }
}
