//! Locks and creates the store's directory, and makes the checks that the engine omits when it opens a tree.

use crate::error::classify;
use crate::journal::Journal;
use lsm_tree::file::{CURRENT_VERSION_FILE, TABLES_FOLDER, fsync_directory, rewrite_atomic};
use raftyard_cluster::{Space, StoreErrorKind};
use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use xxhash_rust::xxh3::xxh3_128;

/// This file is written after the tree has been created. Because of its name, fjall rejects the directory.
const MARKER: &str = "version";
const FORMAT: &[u8] = b"raftyard-lsm 1\n";
const TREE: &str = "tree";
/// The start of the name of each temporary file, including those of the engine.
const TEMPORARY: &str = ".tmp";
/// The last byte of the pointer to the manifest.
const XXH3_CHECKSUM: u8 = 0;
const PRIVATE_MODE: u32 = 0o700;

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

    /// Checks the files, and passes the tree's path to `open`, which creates the tree if there is none.
    pub(crate) fn open_tree<T>(&self, open: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
        let tree = self.path.join(TREE);
        let marker = self.path.join(MARKER);

        if !marker.try_exists()? {
            self.check_unused()?;
            self.make_private()?;
            let created = open(&tree)?;
            Journal::create(&tree)?;

            fsync_directory(&tree)?;
            self.handle.sync_all()?;
            rewrite_atomic(&marker, FORMAT)?;
            return Ok(created);
        }

        if fs::read(marker)? != FORMAT {
            let message = "its file `version` is corrupt, or belongs to another engine or to a later release";
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }

        self.make_private()?;
        checked_manifest_id(&tree)?;

        // A killed process may not have synced its last manifest, and the engine is about to delete the previous one.
        fsync_directory(&tree)?;
        entries(&tree)?.iter().filter(|path| is_temporary(path)).try_for_each(fs::remove_file)?;

        open(&tree)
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

    /// The engine creates files that every user can read, so no other user may enter the directory. If it belongs to
    /// another user, as the root of a mounted volume may, only the tree is closed.
    fn make_private(&self) -> io::Result<()> {
        let tree = self.path.join(TREE);

        match self.handle.set_permissions(Permissions::from_mode(PRIVATE_MODE)) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                create_durably(&tree)?;
                fs::set_permissions(tree, Permissions::from_mode(PRIVATE_MODE))
            }
            result => result,
        }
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

/// Returns the number of the current manifest. The engine writes the manifest's checksum but never verifies it, and
/// would create an empty tree if the pointer to the manifest were missing.
pub(crate) fn checked_manifest_id(tree: &Path) -> io::Result<u64> {
    let corrupt = || StoreErrorKind::Corrupt.error("the manifest has a wrong checksum");

    let pointer = fs::read(tree.join(CURRENT_VERSION_FILE)).map_err(classify)?;
    let (id, checksum) = pointer.split_first_chunk().ok_or_else(corrupt)?;
    let id = u64::from_le_bytes(*id);

    let manifest = fs::read(tree.join(format!("v{id}"))).map_err(classify)?;
    checksum.starts_with(&xxh3_128(&manifest).to_le_bytes()).then_some(id).ok_or_else(corrupt)
}

/// Makes the manifest with this number the current one, in the engine's format.
pub(crate) fn point_to_manifest(tree: &Path, id: u64) -> io::Result<()> {
    let manifest = fs::read(tree.join(format!("v{id}"))).map_err(classify)?;
    let pointer = [&id.to_le_bytes()[..], &xxh3_128(&manifest).to_le_bytes(), &[XXH3_CHECKSUM]].concat();

    rewrite_atomic(&tree.join(CURRENT_VERSION_FILE), &pointer)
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
    DirBuilder::new().recursive(true).mode(PRIVATE_MODE).create(path)?;

    path.ancestors().skip(1).take(missing).try_for_each(fsync_directory)
}

fn is_temporary(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(TEMPORARY.as_bytes()))
}
