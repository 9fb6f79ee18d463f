//! Checks whether a directory is suitable for a log before the log is created. The checks query the filesystem and
//! write one block to an unlinked file.
//!
//! Some filesystems report a successful fsync without making the data durable. Filesystems that are known to do so are
//! rejected. For unknown filesystems, [`durability_warning`] returns the doubt.

use super::filesystem::{self, Status};
use crate::aligned::AlignedBuf;
use crate::io::BLOCK_BYTES;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

/// The reason why a directory cannot store durable data or a log.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// The directory is on an in-memory filesystem.
    #[error("the directory is in memory ({filesystem}), so nothing in it is durable; use a directory on a disk")]
    InMemory {
        /// The name of the filesystem.
        filesystem: &'static str,
    },
    /// The directory is on an overlay filesystem that ignores fsync.
    #[error(
        "the directory is on an overlay that is mounted volatile, which means that fsync is ignored; mount a disk or \
         a volume at this directory"
    )]
    Volatile,
    /// The filesystem does not support direct I/O.
    #[error("the filesystem does not support direct I/O (O_DIRECT); use ext4 or xfs")]
    NoDirectIo,
    /// The device's block size is larger than the log's block size.
    #[error(
        "the device has blocks of {bytes} bytes, but the log writes blocks of {BLOCK_BYTES}; use a disk with a block \
         size of 512 or {BLOCK_BYTES}"
    )]
    LargeBlocks {
        /// The device's block size, in bytes.
        bytes: usize,
    },
    /// Any other I/O error.
    #[error("{0}")]
    Io(#[from] io::Error),
}

/// The `f_type` values (statfs(2)) of in-memory filesystems.
const IN_MEMORY: [(u32, &str); 3] = [(0x0102_1994, "tmpfs"), (0x8584_58f6, "ramfs"), (0x9584_58f6, "hugetlbfs")];
const OVERLAY: u32 = 0x794c_7630;
/// ext2 to ext4, xfs, btrfs, f2fs, zfs, bcachefs.
const KNOWN: [u32; 7] = [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010, 0x2fc1_2fc1, 0xca45_1a4e, OVERLAY];
/// The device block sizes that are too large for a log, in ascending order.
const LARGE_BLOCKS: [usize; 4] = [8 << 10, 16 << 10, 32 << 10, 64 << 10];
/// The probe file, which is unlinked right after it is created. A leftover file is harmless, and the next startup
/// reuses it.
const FILE: &str = "direct-io-probe";

/// Checks that fsynced data in a directory is durable, as far as the operating system can tell. On an overlay
/// filesystem, the check may create a temporary file.
///
/// # Errors
/// Returns a [`DirectoryError`] if the directory is not durable or cannot be examined.
pub fn check_durable(directory: &Path) -> Result<(), DirectoryError> {
    let opened = File::open(directory)?;
    let Status { kind, .. } = filesystem::status(&opened)?;
    if let Some((_, filesystem)) = IN_MEMORY.iter().find(|(known, _)| *known == kind) {
        return Err(DirectoryError::InMemory { filesystem });
    }
    if kind != OVERLAY {
        return Ok(());
    }
    if filesystem::mount_options(&opened).is_some_and(|options| is_volatile(&options)) {
        return Err(DirectoryError::Volatile);
    }
    // In a container, the filesystem under the overlay has no path that this process could query. However, a filesystem
    // on a disk can report a file's extents, and an in-memory filesystem cannot.
    match open_unnamed(directory, 0)? {
        Some(file) if !filesystem::reports_extents(&file) => {
            Err(DirectoryError::InMemory { filesystem: "an overlay on tmpfs" })
        }
        _ => Ok(()),
    }
}

/// Returns whether a filesystem of this `f_type` is known to run on this host, without a server.
pub(super) fn is_local(kind: u32) -> bool {
    KNOWN.contains(&kind) || IN_MEMORY.iter().any(|(known, _)| *known == kind)
}

/// Checks that a directory can hold a log. Runs [`check_durable`], then writes one block with direct I/O.
///
/// # Errors
/// Returns a [`DirectoryError`] if the directory is unsuitable or cannot be examined. A full disk is not an error,
/// because the existing data can still be served.
pub fn check_log_directory(directory: &Path) -> Result<(), DirectoryError> {
    check_durable(directory)?;
    check_direct_io(directory)
}

/// Checks that one block can be written to a directory with direct I/O, whether or not the directory is durable.
///
/// # Errors
/// The same as for [`check_log_directory`].
pub fn check_direct_io(directory: &Path) -> Result<(), DirectoryError> {
    let Some(file) = open_unnamed(directory, libc::O_DIRECT)? else { return check_existing_file(directory) };
    let write = |bytes| file.write_all_at(&AlignedBuf::zeroed(bytes), 0);
    match write(BLOCK_BYTES) {
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {}
        Err(error) if !is_full(&error) => return Err(error.into()),
        _ => return Ok(()),
    }
    let bytes = LARGE_BLOCKS.into_iter().find(|bytes| write(*bytes).is_ok());
    Err(bytes.map_or(DirectoryError::NoDirectIo, |bytes| DirectoryError::LargeBlocks { bytes }))
}

/// Checks for direct I/O on a disk that is too full for a new file.
fn check_existing_file(directory: &Path) -> Result<(), DirectoryError> {
    let mut paths = std::fs::read_dir(directory)?.flatten().map(|entry| entry.path());
    let Some(path) = paths.find(|path| path.is_file()) else { return Ok(()) };

    match OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(path) {
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => Err(DirectoryError::NoDirectIo),
        _ => Ok(()),
    }
}

/// Returns a warning if fsynced data in the directory might still be lost. This covers only risks that do not justify
/// rejecting a directory that already has data.
#[must_use]
pub fn durability_warning(directory: &Path) -> Option<&'static str> {
    let opened = File::open(directory).ok()?;
    if !KNOWN.contains(&filesystem::status(&opened).ok()?.kind) {
        return Some("the filesystem is not known to honor fsync; use ext4 or xfs");
    }
    let options = filesystem::mount_options(&opened)?;
    let no_barrier = options.split(',').any(|option| matches!(option, "nobarrier" | "barrier=0"));
    no_barrier.then_some(
        "the filesystem is mounted with nobarrier, so fsync leaves data in the disk's cache; remove that option",
    )
}

/// Returns whether an overlay's mount options disable fsync. Newer kernels spell the option differently.
fn is_volatile(options: &str) -> bool {
    options.split(',').any(|option| matches!(option, "volatile" | "fsync=volatile"))
}

/// Opens an unlinked file for reading and writing. Returns `None` if the disk is too full to create it.
fn open_unnamed(directory: &Path, flags: i32) -> Result<Option<File>, DirectoryError> {
    let path = directory.join(FILE);
    let mut options = OpenOptions::new();
    let opened =
        options.read(true).write(true).create(true).truncate(false).mode(0o600).custom_flags(flags).open(&path);
    // Some filesystems create the file even though the open fails.
    drop(std::fs::remove_file(&path));
    match opened {
        Ok(file) => Ok(Some(file)),
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => Err(DirectoryError::NoDirectIo),
        Err(error) if is_full(&error) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOSPC | libc::EDQUOT))
}

#[cfg(test)]
mod tests {
    use super::is_volatile;

    #[test]
    fn both_spellings_of_the_volatile_overlay_option_are_recognized() {
        assert!(is_volatile("rw,lowerdir=lower,upperdir=up,workdir=work,volatile"));
        assert!(is_volatile("rw,lowerdir=lower,upperdir=up,workdir=work,uuid=on,fsync=volatile"));
        assert!(!is_volatile("rw,lowerdir=/volatile,upperdir=volatile,workdir=work,fsync=auto"));
    }
}
