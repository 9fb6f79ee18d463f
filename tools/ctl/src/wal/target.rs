//! Selects the logs that a command reads.

use clap::Args;
use raftyard_storage::device::ReadOnlyDisk;
use raftyard_storage::io::{Directory, WalId};
use raftyard_storage::manifest::{Manifest, ManifestError};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Where to look.
#[derive(Debug, Args)]
pub(super) struct Target {
    /// A node's data directory.
    directory: PathBuf,
    /// Treat DIRECTORY as the directory of a single log (wal-<id>). The data directory's manifest file is then not
    /// needed.
    #[arg(long)]
    wal: bool,
}

/// The reason why no log can be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TargetError {
    /// The directory cannot be accessed.
    #[error("{}: {source}", path.display())]
    Directory {
        /// The specified path.
        path: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The path is not a directory.
    #[error("{}: not a directory", path.display())]
    NoDirectory {
        /// The specified path.
        path: PathBuf,
    },
    /// The directory is not an initialised data directory.
    #[error(
        "{}: no manifest was found, so this is not an initialized data directory; to read the directory of a single \
         log (wal-<id>), use --wal",
        path.display()
    )]
    NoManifest {
        /// The specified path.
        path: PathBuf,
    },
    /// The directory is not named like a log's directory.
    #[error("{}: a log directory must be named wal-<id>, where id is a number up to 65535", path.display())]
    NoLog {
        /// The specified path.
        path: PathBuf,
    },
    /// The manifest can't be read.
    #[error("{}: {source}", path.display())]
    Manifest {
        /// The data directory.
        path: PathBuf,
        /// The cause.
        source: ManifestError,
    },
}

/// The logs that a command reads.
#[derive(Debug)]
pub(super) struct SelectedLogs {
    pub(super) root: PathBuf,
    pub(super) disk: ReadOnlyDisk,
    /// The directory's manifest. It is not loaded if a single log was specified.
    pub(super) manifest: Option<Manifest>,
    pub(super) logs: Vec<WalId>,
    /// Whether a node is running on the directory, as far as this host can detect.
    pub(super) live: bool,
}

impl Target {
    pub(super) fn find(&self) -> Result<SelectedLogs, TargetError> {
        let named = |source| TargetError::Directory { path: self.directory.clone(), source };
        check_link(self.directory.clone())?;
        // Canonicalise the path, so that `.` has a name and a parent.
        let path = std::fs::canonicalize(&self.directory).map_err(named)?;
        if !path.is_dir() {
            return Err(TargetError::NoDirectory { path: self.directory.clone() });
        }
        if self.wal {
            // A log on another drive is a link in the data directory, and only the link has the log's name.
            let of_link = || split(&std::path::absolute(&self.directory).ok()?);
            let (root, wal) =
                split(&path).or_else(of_link).ok_or(TargetError::NoLog { path: self.directory.clone() })?;
            let live = is_live(&root);
            return Ok(SelectedLogs {
                disk: ReadOnlyDisk::new(root.clone()),
                root,
                manifest: None,
                logs: vec![wal],
                live,
            });
        }
        let mut disk = ReadOnlyDisk::new(path.clone());
        let manifest = Manifest::read(&mut disk)
            .map_err(|source| TargetError::Manifest { path: self.directory.clone(), source })?
            .ok_or_else(|| TargetError::NoManifest { path: self.directory.clone() })?;
        manifest.wals.iter().try_for_each(|wal| check_link(self.directory.join(Directory::Wal(*wal).to_string())))?;
        let live = is_live(&path);
        Ok(SelectedLogs {
            root: self.directory.clone(),
            disk,
            logs: manifest.wals.clone(),
            manifest: Some(manifest),
            live,
        })
    }
}

/// Fails if `path` is a link whose target does not exist.
fn check_link(path: PathBuf) -> Result<(), TargetError> {
    let (Ok(target), Ok(false)) = (std::fs::read_link(&path), path.try_exists()) else { return Ok(()) };
    let cause = format!("links to {}, which does not exist; mount the drive that holds it", target.display());
    Err(TargetError::Directory { path, source: std::io::Error::new(std::io::ErrorKind::NotFound, cause) })
}

/// Splits the path of a log into its parent directory and the log's id.
fn split(path: &Path) -> Option<(PathBuf, WalId)> {
    let name = path.file_name()?.to_str()?;
    let id = name.strip_prefix("wal-")?.parse().ok().map(WalId)?;
    (format!("wal-{}", id.0) == name).then_some((path.parent()?.to_owned(), id))
}

/// Whether any process holds the lock of a data directory. This reads /proc/locks, because trying to take the lock
/// could briefly prevent a node from starting. A lock that another container holds may not be listed.
fn is_live(root: &Path) -> bool {
    let (Ok(lock), Ok(locks)) = (std::fs::metadata(root.join("lock")), std::fs::read_to_string("/proc/locks")) else {
        return false;
    };
    let (major, minor) = (rustix::fs::major(lock.dev()), rustix::fs::minor(lock.dev()));
    holds_lock(&locks, &format!("{major:02x}:{minor:02x}:{}", lock.ino()))
}

/// A line looks like `1: FLOCK  ADVISORY  WRITE 4711 fe:01:123456 0 EOF`. The line of a waiting process also contains
/// an arrow.
fn holds_lock(locks: &str, file: &str) -> bool {
    let mut fields = locks.lines().map(|line| line.split_whitespace().skip(1));
    fields.any(|mut fields| fields.next() == Some("FLOCK") && fields.nth(3) == Some(file))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_directory_is_recognised_by_its_name() {
        assert_eq!(split(Path::new("/a/wal-7")), Some((PathBuf::from("/a"), WalId(7))));
        for other in ["/a/wal-", "/a/wal-07", "/a/wal-70000", "/a/log-1", "/"] {
            assert_eq!(split(Path::new(other)), None, "{other}");
        }
    }

    #[test]
    fn a_held_flock_is_recognised_by_device_and_inode() {
        let locks = "1: POSIX  ADVISORY  WRITE 1 fe:01:12 0 EOF\n2: FLOCK  ADVISORY  WRITE 4711 fe:01:34 0 EOF\n\
                     2: -> FLOCK  ADVISORY  WRITE 4712 fe:01:56 0 EOF\n";
        assert!(holds_lock(locks, "fe:01:34"));
        for other in ["fe:01:12", "fe:01:3", "fe:01:56", "fe:01:35"] {
            assert!(!holds_lock(locks, other), "{other}");
        }
    }
}
