//! Locks and creates the store's directory, and records its format.

use crate::error::corrupt;
use crate::journal::Journal;
use crate::migrate;
use raftyard_cluster::Space;
use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// This file is written after the journal has been created. Because of its name, fjall rejects the directory.
const MARKER: &str = "version";
const CURRENT_FORMAT: &[u8] = b"raftyard-lsm 2\n";
const OLD_FORMAT: &[u8] = b"raftyard-lsm 1\n";
const TABLES: &str = "tables";
const TREE: &str = "tree";
/// The start of the name of each temporary file, including those of the engine.
const TEMPORARY: &str = ".tmp";
const PRIVATE_MODE: u32 = 0o700;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Current,
    Old,
}

pub(crate) struct Directory {
    path: PathBuf,
    /// The open directory, which holds the lock.
    handle: File,
}

impl Directory {
    pub(crate) fn acquire(path: &Path) -> io::Result<Directory> {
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

    pub(crate) fn tree(&self) -> PathBuf {
        self.path.join(TREE)
    }

    pub(crate) fn tables(&self) -> PathBuf {
        self.tree().join(TABLES)
    }

    /// Checks the files, and returns their format unless the store is new.
    pub(crate) fn prepare(&self) -> io::Result<Option<Format>> {
        let format = match fs::read(self.path.join(MARKER)) {
            Ok(marker) if marker == CURRENT_FORMAT => Some(Format::Current),
            Ok(marker) if marker == OLD_FORMAT => Some(Format::Old),
            Ok(_) => {
                let message = "its file `version` is corrupt, or belongs to another engine or to a later release";
                return Err(io::Error::new(io::ErrorKind::InvalidData, message));
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.check_unused().map(|()| None)?,
            Err(error) => return Err(error),
        };

        self.make_private()?;
        create_durably(&self.tables())?;

        // A killed process may not have synced its last change of the format or of a manifest.
        sync_directory(&self.tree())?;
        self.handle.sync_all()?;

        let files = [entries(&self.path)?, entries(&self.tree())?].concat();
        files.iter().filter(|path| is_temporary(path)).try_for_each(fs::remove_file)?;
        Ok(format)
    }

    /// Switches to the current format in one atomic step. The journal must have been synced.
    pub(crate) fn mark_current(&self) -> io::Result<()> {
        sync_directory(&self.tree())?;

        let temporary = self.path.join(TEMPORARY);
        let mut file = File::create(&temporary)?;
        file.write_all(CURRENT_FORMAT)?;
        file.sync_all()?;

        fs::rename(temporary, self.path.join(MARKER))?;
        self.handle.sync_all()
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
        let tree = self.tree();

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
        if Journal::is_used(&self.tree()) || migrate::is_used(&self.tree()) || !entries(&self.tables())?.is_empty() {
            return Err(corrupt("its file `version` is missing"));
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
    DirBuilder::new().recursive(true).mode(PRIVATE_MODE).create(path)?;

    path.ancestors().skip(1).take(missing).try_for_each(sync_directory)
}

fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

fn is_temporary(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(TEMPORARY.as_bytes()))
}
