//! Durable changes to files and directories.

use raftyard_node::files::{private_file, sync_parent};
use std::fs;
use std::io::{self, Write};
use std::path::Path;

/// Whether a directory is missing, or contains only what a newly created filesystem contains.
pub(super) fn is_empty(path: &Path) -> bool {
    path.read_dir().into_iter().flatten().flatten().all(|entry| entry.file_name() == "lost+found")
}

/// Replaces a file atomically.
pub(super) fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let unfinished = path.with_extension("part");
    let mut file = private_file().create(true).truncate(true).open(&unfinished)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(unfinished, path)?;
    sync_parent(path)
}

pub(super) fn remove(path: &Path) -> io::Result<()> {
    fs::remove_file(path)?;
    sync_parent(path)
}
