//! Names of files and directories that outlive a power cut. The library and the program both have this module.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Returns options that open a file for writing. If they create the file, only its owner can access it.
pub(crate) fn private_file() -> std::fs::OpenOptions {
    let mut options = File::options();
    options.write(true).mode(0o600);
    options
}

/// Makes the name of a file, or its removal, durable.
pub(crate) fn sync_name(path: &Path) -> io::Result<()> {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(folder)?.sync_all()
}

/// Creates a directory and makes its own entry durable, so that a durable log can't vanish with its directory. An
/// existing directory's entry is synced too, because the start that created it may have been killed before doing so.
/// Each directory is durable before the next is created in it, so only the deepest existing one can be in doubt.
///
/// Only the owner can access a new directory. Its new parents get the usual permissions, because they may be shared.
pub(crate) fn make_durably(path: &Path) -> io::Result<()> {
    make_with_mode(path, 0o700)
}

fn make_with_mode(path: &Path, mode: u32) -> io::Result<()> {
    if path.is_dir() {
        return match sync_entry(path) {
            // If this process can't open or sync the parent, then it has not created the directory in it either.
            Err(error) if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidInput) => {
                Ok(())
            }
            result => result,
        };
    }
    if let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        make_with_mode(parent, 0o777)?;
    }
    // Without a trailing dot, which only an existing directory may have.
    match DirBuilder::new().mode(mode).create(path.components().collect::<PathBuf>()) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        // `a/..` exists as soon as `a` does, but `a` may be a file.
        Err(_) if !path.is_dir() => Err(io::ErrorKind::NotADirectory.into()),
        _ => sync_entry(path),
    }
}

/// Syncs the directory that contains `path`. It is opened as `path/..`, because `path` may end in dots or be a link.
fn sync_entry(path: &Path) -> io::Result<()> {
    File::open(path.join(".."))?.sync_all()
}
