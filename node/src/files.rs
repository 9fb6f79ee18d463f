//! Helpers for programs that store their own files next to the data of a node. They make directory entries durable
//! across a power failure, and keep the files private.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

pub use crate::startup::preflight::{DataDirLock, lock_data_dir};

/// Returns options that open a file for writing. If they create the file, only its owner can access it.
#[must_use]
pub fn private_file() -> std::fs::OpenOptions {
    let mut options = File::options();
    options.write(true).mode(0o600);
    options
}

/// Fsyncs the parent directory, which makes a file's creation, renaming or removal durable.
///
/// # Errors
/// Fails if the parent directory cannot be opened or fsynced.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(folder)?.sync_all()
}

/// Creates a directory and fsyncs its entry, so that a durable log cannot vanish with its directory. The entry of an
/// existing directory is fsynced too, because the process that created it may have been killed before the fsync. Each
/// directory is durable before the next directory is created inside it, so only the deepest existing directory can be
/// in doubt.
///
/// Only the owner can access a new directory. Its new parents get the usual permissions, because they may be shared.
///
/// # Errors
/// Fails if a directory cannot be created or fsynced, or if `path` exists and is not a directory.
pub fn create_dir_durably(path: &Path) -> io::Result<()> {
    make_with_mode(path, 0o700)
}

/// Like [`create_dir_durably`], but also takes an existing directory's permissions away from other users.
///
/// A directory that others may depend on keeps its permissions. That is the case if it belongs to another user, has the
/// sticky bit, or has a subdirectory for whose name `is_own` returns false.
///
/// # Errors
/// Fails like [`create_dir_durably`], or if the permissions of the caller's own directory cannot be changed.
pub fn create_private_dir(path: &Path, is_own: impl Fn(&str) -> bool) -> io::Result<()> {
    const OTHERS: u32 = 0o077;
    const STICKY: u32 = 0o1000;

    create_dir_durably(path)?;
    let mode = path.metadata()?.permissions().mode();
    if mode & OTHERS == 0 || mode & STICKY != 0 {
        return Ok(());
    }

    for entry in path.read_dir()? {
        let entry = entry?;
        let name = entry.file_name();
        if entry.file_type()?.is_dir() && name != "lost+found" && !is_own(&name.to_string_lossy()) {
            return Ok(());
        }
    }

    match fs::set_permissions(path, Permissions::from_mode(mode & !OTHERS)) {
        Err(error) if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::Unsupported) => Ok(()),
        result => result,
    }
}

fn make_with_mode(path: &Path, mode: u32) -> io::Result<()> {
    if path.is_dir() {
        return match sync_entry(path) {
            // If this process cannot open or fsync the parent, it cannot have created the directory there either.
            Err(error) if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidInput) => {
                Ok(())
            }
            result => result,
        };
    }
    if let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        make_with_mode(parent, 0o777)?;
    }
    // Strip a trailing dot, which is valid only for an existing directory.
    match DirBuilder::new().mode(mode).create(path.components().collect::<PathBuf>()) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        // `a/..` exists as soon as `a` does, but `a` may be a file.
        Err(_) if !path.is_dir() => Err(io::ErrorKind::NotADirectory.into()),
        _ => sync_entry(path),
    }
}

/// Fsyncs the directory that contains `path`. It is opened as `path/..`, because `path` may end in dots or be a
/// symbolic link.
fn sync_entry(path: &Path) -> io::Result<()> {
    File::open(path.join(".."))?.sync_all()
}
