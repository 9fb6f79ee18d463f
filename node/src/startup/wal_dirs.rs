//! Places the logs of a node in directories outside its data directory, usually on other drives.
//!
//! Such a log is stored in `DIR/log-N-TOKEN`, and `data_dir/wal-N` is a symbolic link to it. All other code opens the
//! log through the link. The token is random, so the link resolves only while the right drive is mounted. A drive that
//! is missing, swapped or from another node therefore leaves a dangling link, and never looks like an empty log.
//!
//! A directory is durable before its link is created, and the link is removed before its directory. A crash can thus
//! leave an empty directory without a link, which is ignored, but never a dangling link. This module never moves or
//! deletes the files of a log.

use crate::files::{create_dir_durably, sync_parent};
use crate::settings::config::Durability;
use crate::startup::preflight::{self, DataDirLock, PreflightError};
use crate::startup::wal_stamps;
use raftyard_runtime::cause::{Cause, io_error};
use raftyard_storage::device::check_durable;
use raftyard_storage::io::{Directory, WalId};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const LOG_TARGET: &str = "raftyard::wal_dirs";

/// The log directories of a node whose data directory is locked.
pub(crate) struct WalDirs<'a> {
    data_dir: &'a Path,
    /// The directories for new logs.
    dirs: &'a [PathBuf],
}

impl<'a> WalDirs<'a> {
    /// Checks that each directory in `dirs` exists, and that it contains no log of another data directory.
    pub(crate) fn check(data_dir: &'a Path, dirs: &'a [PathBuf]) -> Result<WalDirs<'a>, PreflightError> {
        let this = WalDirs { data_dir, dirs };
        if dirs.is_empty() {
            return Ok(this);
        }
        let own = logs(data_dir).and_then(|logs| logs.values().map(fs::canonicalize).collect::<io::Result<Vec<_>>>());
        let own = own.map_err(|error| PreflightError::DataDir { path: data_dir.to_owned(), error })?;
        for dir in dirs {
            if !dir.is_dir() {
                let reason = "there is no such directory; mount its drive, or create the directory if the drive is new";
                return Err(this.error(dir, ErrorKind::NotFound, reason));
            }
            if let Some(log) = foreign_log(dir, &own).map_err(|error| this.error(dir, error.kind(), error))? {
                let reason = format!(
                    "it contains the log {}, which does not belong to this data directory; make sure that `data_dir` \
                     and `wal_dirs` belong to the same node, or delete that log if the node that wrote it is \
                     permanently gone",
                    log.display()
                );
                return Err(this.rejection(dir, ErrorKind::AlreadyExists, Cause::WrongData, reason));
            }
        }
        Ok(this)
    }

    /// Checks that the directories can hold logs, if the data directory has no logs yet.
    pub(crate) fn check_for_new_node(&self) -> Result<(), PreflightError> {
        let failed = |error| PreflightError::DataDir { path: self.data_dir.to_owned(), error };
        if !logs(self.data_dir).map_err(failed)?.is_empty() {
            return Ok(());
        }

        // The startup has a better message for a filesystem that is certainly not durable.
        if check_durable(self.data_dir).is_ok() {
            preflight::check_fsync(self.data_dir, true).map_err(failed)?;
        }
        self.dirs.iter().try_for_each(|dir| self.check_suitable(dir, Durability::Sync))
    }

    /// Creates the directories and links of the logs below `cores` that are not `listed` in the manifest. Existing logs
    /// stay where they are.
    pub(crate) fn create(
        &self,
        cores: u16,
        durability: Durability,
        listed: &[WalId],
        token: u64,
    ) -> Result<(), PreflightError> {
        for (wal, dir) in (0..cores).map(WalId).zip(self.dirs.iter().cycle()) {
            let link = self.data_dir.join(Directory::Wal(wal).to_string());
            // An empty directory remains when the number of cores is lowered. `remove_dir` fails for anything else.
            let is_new = !listed.contains(&wal)
                && fs::remove_dir(&link).map_or_else(|error| error.kind() == ErrorKind::NotFound, |()| true);
            if is_new {
                self.check_suitable(dir, durability)?;
                let target = dir.join(format!("log-{}-{token:016x}", wal.0));
                make_link(&link, &target).map_err(|error| self.error(dir, error.kind(), error))?;
            } else if fs::canonicalize(link.join("..")).ok() != fs::canonicalize(dir).ok() {
                tracing::warn!(
                    target: LOG_TARGET,
                    "{} is not in {}, because wal_dirs applies only to new logs; to move this log, see \
                     docs/operations.md",
                    link.display(),
                    dir.display()
                );
            }
        }
        Ok(())
    }

    /// Locks the directories for new logs. Nodes that start at the same time could otherwise share a directory, because neither
    /// would see a log of the other. Both would then be rejected at their next startup.
    pub(crate) fn lock_dirs(&self, lock: &mut DataDirLock) -> Result<(), PreflightError> {
        let mut locked = BTreeSet::new();
        for dir in self.dirs {
            let failed = |error: io::Error| self.error(dir, error.kind(), error);
            let metadata = fs::metadata(dir).map_err(failed)?;
            if locked.insert((metadata.dev(), metadata.ino())) && !lock.extend_to(dir).map_err(failed)? {
                let reason = "it is in use by another node; give each node separate directories, or stop the other node if \
                             its data directory is a copy of this node's data directory";
                return Err(self.rejection(dir, ErrorKind::ResourceBusy, Cause::InUse, reason));
            }
        }
        Ok(())
    }

    /// Locks the linked logs, because a copy of the data directory has a separate lock but links to the same logs.
    pub(crate) fn lock(&self, lock: &mut DataDirLock) -> Result<(), PreflightError> {
        for (_, link, target) in self.links()? {
            if !lock.extend_to(&link).map_err(|error| self.error(&target, error.kind(), error))? {
                let reason = "this log is in use by a node whose data directory is a copy of this node's data \
                             directory; stop that node";
                return Err(self.rejection(&target, ErrorKind::ResourceBusy, Cause::InUse, reason));
            }
        }
        Ok(())
    }

    /// Rejects a linked log that is older than the data directory, and then raises the [stamps](wal_stamps). The logs
    /// must be locked, and must not have been changed yet.
    pub(crate) fn stamp(&self) -> Result<(), PreflightError> {
        let failed = |error| PreflightError::DataDir { path: self.data_dir.to_owned(), error };
        let links = self.links()?;
        // A log that was copied into the data directory is no longer stamped. Its stamp would become stale, and the log
        // would be rejected if it were linked again.
        for (wal, log) in logs(self.data_dir).map_err(failed)? {
            if !links.iter().any(|(linked, ..)| *linked == wal) {
                wal_stamps::remove(&log).map_err(failed)?;
            }
        }
        if links.is_empty() {
            return Ok(());
        }
        let expected = wal_stamps::read(self.data_dir).map_err(failed)?.unwrap_or(0);
        let mut highest = expected;
        for (_, link, target) in &links {
            let stamp = wal_stamps::read(link).map_err(|error| self.error(target, error.kind(), error))?;
            if stamp.is_some_and(|stamp| stamp < expected) {
                let reason = "this log is an older copy than the data directory, so it may lack acknowledged writes; \
                             mount the drive that holds the current log, or replace the node";
                return Err(self.rejection(target, ErrorKind::InvalidData, Cause::DataLost, reason));
            }
            highest = highest.max(stamp.unwrap_or(0));
        }
        for dir in links.iter().map(|(_, link, _)| link.as_path()).chain([self.data_dir]) {
            match wal_stamps::write(dir, highest.saturating_add(1)) {
                // The data directory keeps its old stamp, so no log appears to be older.
                Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
                    tracing::warn!(
                        target: LOG_TARGET,
                        "{}: {error}; until the next restart, the node cannot detect that a log has been replaced \
                         with an older copy",
                        dir.display()
                    );
                    break;
                }
                written => written.map_err(|error| self.error(dir, error.kind(), error))?,
            }
        }
        Ok(())
    }

    /// Removes the links and directories of the empty logs that a node with `cores` cores no longer has, so that it can
    /// start without their drives.
    pub(crate) fn remove_unused(&self, cores: u16) -> Result<(), PreflightError> {
        for (_, link, target) in self.links()?.into_iter().filter(|(wal, ..)| wal.0 >= cores) {
            remove_if_empty(&link).map_err(|error| self.error(&target, error.kind(), error))?;
        }
        Ok(())
    }

    /// Returns the id, link and target of each log that is linked to a directory with a name of this module's form.
    fn links(&self) -> Result<Vec<(WalId, PathBuf, PathBuf)>, PreflightError> {
        let failed = |error| PreflightError::DataDir { path: self.data_dir.to_owned(), error };
        let with_target = |(wal, link): (WalId, PathBuf)| {
            let target = fs::read_link(&link).ok().filter(|target| has_log_name(target))?;
            Some((wal, link, target))
        };
        Ok(logs(self.data_dir).map_err(failed)?.into_iter().filter_map(with_target).collect())
    }

    /// Checks that a directory can hold a new log.
    fn check_suitable(&self, dir: &Path, durability: Durability) -> Result<(), PreflightError> {
        preflight::check_log_directory(dir, durability)
            .map_err(|error| self.error(dir, ErrorKind::Unsupported, error))?;

        match durability {
            Durability::Sync => preflight::check_fsync(dir, true).map_err(|error| self.error(dir, error.kind(), error)),
            Durability::None => Ok(()),
        }
    }

    /// Like [`error`](Self::error), for a directory that is accessible but must not be used.
    fn rejection(&self, dir: &Path, kind: ErrorKind, cause: Cause, reason: impl Display) -> PreflightError {
        let error = io_error(kind, cause, format!("wal_dirs: {}: {reason}", dir.display()));
        PreflightError::DataDir { path: self.data_dir.to_owned(), error }
    }

    fn error(&self, dir: &Path, kind: ErrorKind, reason: impl Display) -> PreflightError {
        let error = io::Error::new(kind, format!("wal_dirs: {}: {reason}", dir.display()));
        PreflightError::DataDir { path: self.data_dir.to_owned(), error }
    }
}

/// Returns the paths of the existing logs of a data directory.
///
/// # Errors
/// Fails if a log is a link whose target does not exist.
pub(crate) fn logs(data_dir: &Path) -> io::Result<BTreeMap<WalId, PathBuf>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(data_dir)? {
        let entry = entry?;
        if let Some(wal) = entry.file_name().to_str().and_then(|name| name.strip_prefix("wal-")?.parse().ok()) {
            found.insert(WalId(wal), entry.path());
        }
    }
    for (wal, log) in &found {
        if let (Ok(target), Ok(false)) = (fs::read_link(log), log.try_exists()) {
            let reason = format!(
                "{} links to {}, which does not exist; its drive is not mounted, or another drive is mounted in its \
                 place; mount the drive that holds this log, or replace the node if that drive is lost",
                Directory::Wal(*wal),
                target.display()
            );
            return Err(io::Error::new(ErrorKind::NotFound, reason));
        }
    }
    Ok(found)
}

/// Whether the last component of a path has the form `log-N-TOKEN`.
fn has_log_name(path: &Path) -> bool {
    let parts = path.file_name().and_then(|name| name.to_str()?.strip_prefix("log-")?.split_once('-'));
    parts.is_some_and(|(number, _)| number.parse::<u16>().is_ok())
}

/// Returns the name of a log in `dir` that is not empty, and whose canonical path is not in `own`.
fn foreign_log(dir: &Path, own: &[PathBuf]) -> io::Result<Option<PathBuf>> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let log = entry.path();
        if has_log_name(&log) && log.is_dir() && !own.contains(&fs::canonicalize(&log)?) && !is_empty(&log)? {
            return Ok(Some(entry.file_name().into()));
        }
    }
    Ok(None)
}

/// Whether a log's directory contains nothing except its stamp.
fn is_empty(dir: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(dir)? {
        if entry?.file_name() != wal_stamps::FILE {
            return Ok(false);
        }
    }
    Ok(true)
}

fn make_link(link: &Path, target: &Path) -> io::Result<()> {
    let target = std::path::absolute(target)?;
    create_dir_durably(&target)?;
    std::os::unix::fs::symlink(target, link)?;
    sync_parent(link)
}

fn remove_if_empty(link: &Path) -> io::Result<()> {
    let target = fs::canonicalize(link)?;
    if is_empty(&target)? {
        fs::remove_file(link)?;
        sync_parent(link)?;
        wal_stamps::remove(&target)?;
        fs::remove_dir(target)?;
    }
    Ok(())
}
