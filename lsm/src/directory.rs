//! Locks and creates the store's directory.

use crate::error::classify;
use crate::journal::Journal;
use crate::levels::Levels;
use crate::manifest;
use lsm_tree::file::{TABLES_FOLDER, fsync_directory, rewrite_atomic};
use raftyard_cluster::{Space, StoreErrorKind};
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

/// This file is written after the tree has been created. Because of its name, fjall rejects the directory.
const MARKER: &str = "version";
const FORMAT: &[u8] = b"raftyard-lsm 2\n";
const TREE: &str = "tree";
/// The start of the name of each temporary file, including those of the engine.
const TEMPORARY: &str = ".tmp";

pub(crate) struct Directory {
    path: PathBuf,
    /// The open directory, which holds the lock.
    handle: File,
}

impl Directory {
    pub(crate) fn lock(path: &Path) -> io::Result<Directory> {
        let path = std::path::absolute(path)?;
        create_durably(&path)?;

        let handle = File::open(&path)?;
        match handle.try_lock() {
            Ok(()) => Ok(Directory { path, handle }),
            Err(TryLockError::Error(error)) => Err(error),
            Err(TryLockError::WouldBlock) => Err(io::Error::new(
                io::ErrorKind::ResourceBusy,
                "a running process uses it; stop that process, or choose another directory",
            )),
        }
    }

    /// Returns the tree's path, and creates the tree if there is none.
    pub(crate) fn prepare_tree(&self) -> io::Result<PathBuf> {
        let tree = self.path.join(TREE);
        let marker = self.path.join(MARKER);

        if !marker.try_exists()? {
            self.check_unused()?;
            fs::create_dir_all(tree.join(TABLES_FOLDER))?;
            manifest::save(&tree, &Levels::default())?;
            Journal::create(&tree)?;

            fsync_directory(&tree)?;
            self.handle.sync_all()?;
            rewrite_atomic(&marker, FORMAT)?;
            return Ok(tree);
        }

        if fs::read(marker)? != FORMAT {
            let message = "its file `version` is corrupt, or belongs to another engine or to another release";
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }

        // A killed process may not have synced its last manifest, and the unlisted tables are about to be deleted.
        fsync_directory(&tree).map_err(classify)?;
        entries(&tree)?.iter().filter(|path| is_temporary(path)).try_for_each(fs::remove_file)?;

        Ok(tree)
    }

    /// Creates a file without a name, whose space is freed when the process exits.
    pub(crate) fn unnamed_file(&self) -> io::Result<File> {
        let path = self.path.join(TEMPORARY);
        let file = File::create(&path)?;

        fs::remove_file(path)?;
        Ok(file)
    }

    pub(crate) fn space(&self) -> io::Result<Space> {
        let disk = rustix::fs::fstatvfs(&self.handle)?;

        // The blocks that are reserved for root count as neither used nor free, as in the percentage of `df`.
        let capacity = disk.f_blocks.saturating_sub(disk.f_bfree) + disk.f_bavail;
        Ok(Space::new(capacity * disk.f_frsize, disk.f_bavail * disk.f_frsize))
    }

    /// Accepts an empty directory, and the remains of an interrupted creation.
    fn check_unused(&self) -> io::Result<()> {
        let tree = self.path.join(TREE);
        if Journal::is_used(&tree) || !entries(&tree.join(TABLES_FOLDER))?.is_empty() {
            return Err(StoreErrorKind::Corrupt.error("its file `version` is missing"));
        }

        let is_expected = |path: &PathBuf| path.ends_with(TREE) || path.ends_with("lost+found") || is_temporary(path);
        if !entries(&self.path)?.iter().all(is_expected) {
            let message = "the directory contains other files; choose an empty directory";
            return Err(io::Error::new(io::ErrorKind::DirectoryNotEmpty, message));
        }

        Ok(())
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // Closing the file is not enough while another thread starts a child process, which shares the lock.
        let _ = self.handle.unlock();
    }
}

/// Lists a directory, which may be missing.
pub(crate) fn entries(directory: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.path())).collect(),
    }
}

fn create_durably(path: &Path) -> io::Result<()> {
    let missing = path.ancestors().take_while(|ancestor| !ancestor.exists()).count();
    fs::create_dir_all(path)?;

    path.ancestors().skip(1).take(missing).try_for_each(fsync_directory)
}

fn is_temporary(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(TEMPORARY.as_bytes()))
}
