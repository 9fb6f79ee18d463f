//! Checks the requirements of a node before it starts. An unmet requirement is then reported in a single line, instead
//! of as a panic in the executor or an obscure error from the log.

use crate::files::create_dir_durably;
use crate::settings::config::Durability;
use crate::startup::error::OpenError;
use crate::startup::{wal_dirs, wal_stamps};
use raftyard_runtime::cause::{Cause, io_cause};
use raftyard_storage::device::{self, DirectoryError, ProbeError, probe};
use raftyard_storage::io::FileName;
use rustix::fs::{FlockOperation, Mode, OFlags};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::thread::{CapabilitySet, capabilities};
use std::fs::{self, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

const LOG_TARGET: &str = "raftyard::preflight";

/// The reason why a node cannot start on this host or in this data directory.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PreflightError {
    /// The kernel does not support or does not permit io_uring.
    #[error("{0}")]
    Uring(#[from] ProbeError),
    /// The limit for locked memory is too low.
    #[error(
        "all processes of this user together may lock at most {limit} bytes of memory (ulimit -l), and io_uring needs \
         {needed}; raise the limit (LimitMEMLOCK in a systemd unit)"
    )]
    Memlock {
        /// The limit in bytes.
        limit: u64,
        /// The required number of bytes.
        needed: u64,
    },
    /// The limit for open files is too low.
    #[error(
        "at most {limit} files may be open (ulimit -n), but this node needs {needed}; raise the limit (LimitNOFILE in \
         a systemd unit)"
    )]
    Descriptors {
        /// The hard limit.
        limit: u64,
        /// The required number of files.
        needed: u64,
    },
    /// The node has more cores (threads) than there are CPUs available to the process. The cores therefore cannot be
    /// pinned to separate CPUs.
    #[error(
        "cores = {cores}: this process may use {cpus} CPUs, which is too few to pin each core; lower the setting \
         `cores`, or set pin = false"
    )]
    Cores {
        /// The configured number of cores.
        cores: u16,
        /// The number of available CPUs.
        cpus: usize,
    },
    /// The data directory, or a directory in `wal_dirs`, cannot be created or used. The error's
    /// [`root_cause`](PreflightError::root_cause) distinguishes the reasons.
    #[error("data_dir = {}: {error}", path.display())]
    DataDir {
        /// The directory.
        path: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
    /// The data directory is on an in-memory filesystem.
    #[error("data_dir = {}: the directory is in memory ({filesystem}), so its data would not be durable; use a disk, \
         or set durability = none for a node in a test", path.display())]
    InMemory {
        /// The directory.
        path: PathBuf,
        /// The filesystem.
        filesystem: &'static str,
    },
    /// The filesystem does not support direct I/O, and the node requires io_uring or the host has large memory pages.
    #[error("data_dir = {}: the filesystem does not support direct I/O (O_DIRECT); use ext4 or xfs", path.display())]
    NoDirectIo {
        /// The directory.
        path: PathBuf,
    },
}

impl PreflightError {
    /// Returns the cause of the error.
    pub(crate) fn root_cause(&self) -> Cause {
        match self {
            Self::Uring(_) | Self::Memlock { .. } | Self::Descriptors { .. } | Self::Cores { .. } => Cause::Host,
            Self::InMemory { .. } | Self::NoDirectIo { .. } => Cause::Host,
            Self::DataDir { error, .. } if error.kind() == io::ErrorKind::Unsupported => Cause::Host,
            Self::DataDir { error, .. } => io_cause(error, Cause::Storage),
        }
    }
}

/// The executor of a core requires this limit, however little memory it locks.
const MEMLOCK_BYTES_MIN: u64 = 512 * 1024;
/// The memory that a core's rings lock, including an executor's rings. The executor's registered buffers are optional.
const MEMLOCK_BYTES_PER_CORE: u64 = 192 * 1024;

/// The number of file descriptors that a process needs in addition to the descriptors of its cores.
const DESCRIPTORS: u64 = 128;
/// Maximum number of file descriptors that a core uses for its rings, its segments and unidentified connections.
const DESCRIPTORS_PER_CORE: u64 = 512;
/// Two cores have up to three connections in each direction.
const DESCRIPTORS_PER_CORE_PAIR: u64 = 6;
/// Two nodes have a connection for heartbeats in each direction.
const DESCRIPTORS_PER_PEER: u64 = 2;
/// The soft limit is raised further only if the node needs it. Some containers allow a billion files, and a child
/// process may try to close each of them.
const DESCRIPTORS_AMPLE: u64 = 1 << 20;

/// The permission bits of the group and of all other users.
const OTHERS: u32 = 0o077;

const LOCK_FILE: &str = "lock";
/// If this environment variable is 1, the operator vouches for a filesystem that may ignore fsync.
const TRUST_VARIABLE: &str = "RAFTYARD_TRUST_FSYNC";

/// A lock on the data directory. It is released when this is dropped, and also when the process crashes.
#[derive(Debug)]
pub struct DataDirLock {
    files: Vec<OwnedFd>,
}

impl DataDirLock {
    /// Also locks a directory outside the data directory. Returns false if another node has locked it.
    pub(crate) fn extend_to(&mut self, directory: &Path) -> io::Result<bool> {
        let file = OwnedFd::from(fs::File::open(directory)?);
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => self.files.push(file),
            Err(rustix::io::Errno::WOULDBLOCK) => return Ok(false),
            Err(error) => return Err(error.into()),
        }
        Ok(true)
    }
}

impl Drop for DataDirLock {
    fn drop(&mut self) {
        // Closing a file releases its lock only if no copy of the descriptor remains. Between `fork` and `exec`, a child process
        // of the application holds copies, which would make an immediate restart of the node fail.
        for file in &self.files {
            let _ = rustix::fs::flock(file, FlockOperation::Unlock);
        }
    }
}

/// Checks that the kernel and the limits of this process allow the use of io_uring.
pub(crate) fn check_io_uring(cores: u16) -> Result<(), PreflightError> {
    let has_locked_memory = raise_memlock_limit(cores);

    // If io_uring is blocked, raising the limit would not help.
    match probe() {
        Err(error @ ProbeError::Memlock(_)) => has_locked_memory.and(Err(error.into())),
        Err(error) => Err(error.into()),
        Ok(()) => has_locked_memory,
    }
}

/// Raises the limit for locked memory to the hard limit, because the rings of the user's other processes also count
/// against it.
fn raise_memlock_limit(cores: u16) -> Result<(), PreflightError> {
    let maximum = getrlimit(Resource::Memlock).maximum;
    // If a sandbox forbids this, the current limit may still be sufficient.
    let _ = setrlimit(Resource::Memlock, Rlimit { current: maximum, maximum });
    let needed = MEMLOCK_BYTES_MIN.max(locked_bytes(cores));
    match getrlimit(Resource::Memlock).current {
        Some(limit) if limit < needed => Err(PreflightError::Memlock { limit, needed }),
        _ => Ok(()),
    }
}

/// The memory of the cores' rings that counts against the limit for locked memory.
fn locked_bytes(cores: u16) -> u64 {
    let is_exempt = capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::IPC_LOCK));
    if is_exempt { 0 } else { u64::from(cores) * MEMLOCK_BYTES_PER_CORE }
}

/// Whether this many cores leave half of the hard limits of the process for its peers and for the application.
pub(super) fn has_resources_for(cores: u16) -> bool {
    let fits = |resource, needed: u64| getrlimit(resource).maximum.is_none_or(|limit| needed <= limit / 2);

    fits(Resource::Nofile, descriptors_needed(cores, 0)) && fits(Resource::Memlock, locked_bytes(cores))
}

/// The number of file descriptors for a node whose cores each share groups with one core of each peer, not counting the
/// application's own files.
pub(crate) fn descriptors_needed(cores: u16, peers: usize) -> u64 {
    let cores = u64::from(cores);
    let per_peer = DESCRIPTORS_PER_PEER + cores * DESCRIPTORS_PER_CORE_PAIR;

    DESCRIPTORS + cores * DESCRIPTORS_PER_CORE + peers as u64 * per_peer
}

/// Raises the limit for open files as far as possible, because peers may be added later. Otherwise the connections
/// could leave no descriptor for the log's next segment.
pub(crate) fn raise_descriptor_limit(cores: u16, peers: usize) -> Result<(), PreflightError> {
    let needed = descriptors_needed(cores, peers);
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = needed.max(DESCRIPTORS_AMPLE).min(maximum.unwrap_or(u64::MAX));

    // If a sandbox forbids the change, the current limit may still be sufficient.
    let mut limit = current.unwrap_or(u64::MAX);
    if limit < wanted && setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum }).is_ok() {
        limit = wanted;
    }

    let shortage = PreflightError::Descriptors { limit, needed };
    if limit < descriptors_needed(cores, 0) {
        return Err(shortage);
    }

    // Most connections are opened on demand, so the node may never reach the limit.
    if limit < needed {
        tracing::warn!(target: LOG_TARGET, peers, "{shortage}");
    }
    Ok(())
}

/// Checks that each core can have a dedicated CPU, and returns these CPUs.
pub(crate) fn cpus(cores: u16) -> Result<Vec<usize>, PreflightError> {
    let cpus = raftyard_runtime::driver::cpus();
    if cpus.len() < usize::from(cores) {
        return Err(PreflightError::Cores { cores, cpus: cpus.len() });
    }
    Ok(cpus)
}

/// Creates the data directory if it is missing, checks that it is suitable for a log, and locks it for this process.
/// Makes the existing logs private. Returns the lock, and the paths of the data directory and its logs.
pub(crate) fn prepare_data_dir(path: &Path, durability: Durability) -> Result<(DataDirLock, Vec<PathBuf>), OpenError> {
    let failed = |error| PreflightError::DataDir { path: path.to_owned(), error };
    let lock = match durability {
        Durability::Sync => lock_data_dir(path)?,
        Durability::None => {
            create_dir_durably(path).map_err(failed)?;
            lock(path)?
        }
    };

    // Each log may be on a separate disk, through a mount or a symbolic link.
    let mut directories = vec![path.to_owned()];
    directories.extend(wal_dirs::logs(path).map_err(failed)?.into_values());

    for directory in &directories {
        check_log_directory(directory, durability).map_err(|error| directory_error(directory, error))?;
    }
    if durability == Durability::Sync {
        let device = |directory: &Path| directory.metadata().ok().map(|metadata| metadata.dev());
        for log in directories.iter().filter(|log| device(log) != device(path)) {
            check_fsync(log, !has_manifest(path))
                .map_err(|error| PreflightError::DataDir { path: log.clone(), error })?;
        }
    }

    // The data must stay accessible on a filesystem that does not let this process change permissions.
    for log in &directories[1..] {
        if let Err(error) = make_log_private(log) {
            let log = log.display();
            tracing::warn!(target: LOG_TARGET, "other users may be able to read {log}: {error}; run chmod 700 on it");
        }
    }
    Ok((lock, directories))
}

/// Takes the permissions for an existing log away from other users. The directory may be a mount point that also holds
/// other things, in which case only the log's files change.
fn make_log_private(log: &Path) -> io::Result<()> {
    if log.metadata()?.mode() & OTHERS == 0 {
        return Ok(());
    }

    let mut is_shared = false;
    for entry in log.read_dir()? {
        let entry = entry?;
        let name = entry.file_name();
        let is_own = name == wal_stamps::FILE || is_log_file(&name.to_string_lossy());
        is_shared |= !is_own && name != "lost+found";

        if is_own {
            revoke_others(&entry.path())?;
        }
    }

    if is_shared {
        return Ok(());
    }
    match revoke_others(log) {
        // The directory belongs to another user, and the files are already private.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        result => result,
    }
}

fn is_log_file(name: &str) -> bool {
    name.starts_with("newest-")
        || (name.starts_with("segment-") || name.starts_with("spare-")) && name.ends_with(".wal")
}

fn revoke_others(path: &Path) -> io::Result<()> {
    let mode = path.metadata()?.mode();
    if mode & OTHERS == 0 { Ok(()) } else { fs::set_permissions(path, Permissions::from_mode(mode & !OTHERS)) }
}

/// Checks that a directory can hold a log with some driver. A node that promises no durability may keep it in memory.
pub(crate) fn check_log_directory(path: &Path, durability: Durability) -> Result<(), DirectoryError> {
    if durability == Durability::Sync {
        device::check_durable(path)?;
    }

    match device::check_direct_io(path) {
        Err(DirectoryError::NoDirectIo) => Ok(()),
        result => result,
    }
}

/// Rejects a new directory on a filesystem that may ignore fsync. An existing directory causes only a warning, because
/// its data must stay accessible.
pub(crate) fn check_fsync(path: &Path, is_new: bool) -> io::Result<()> {
    let is_trusted = std::env::var_os(TRUST_VARIABLE).is_some_and(|value| value == "1");
    let Some(doubt) = device::durability_warning(path).filter(|_| !is_trusted) else { return Ok(()) };

    let problem = format!("{doubt}, or set {TRUST_VARIABLE}=1 if fsynced data there survives a power failure");
    if is_new {
        return Err(io::Error::new(io::ErrorKind::Unsupported, problem));
    }

    tracing::warn!(target: LOG_TARGET, "{}: {problem}", path.display());
    Ok(())
}

pub(super) fn has_manifest(data_dir: &Path) -> bool {
    data_dir.join(FileName::Manifest.to_string()).exists()
}

fn directory_error(path: &Path, error: DirectoryError) -> PreflightError {
    let path = path.to_owned();
    match error {
        DirectoryError::InMemory { filesystem } => PreflightError::InMemory { path, filesystem },
        DirectoryError::NoDirectIo => PreflightError::NoDirectIo { path },
        DirectoryError::Io(error) => PreflightError::DataDir { path, error },
        other => PreflightError::DataDir { path, error: io::Error::new(io::ErrorKind::Unsupported, other) },
    }
}

/// Creates a directory if it is missing, checks that it is on a disk, and locks it for this process.
///
/// A node takes this lock itself, so do not lock the data directory of a node before you
/// open the node.
///
/// # Errors
/// Fails if the directory cannot be created, is on an in-memory filesystem, or is already locked. Also fails if the
/// directory has never been locked and its filesystem may ignore fsync, unless `RAFTYARD_TRUST_FSYNC` is 1.
pub fn lock_data_dir(path: &Path) -> Result<DataDirLock, OpenError> {
    let failed = |error: io::Error| PreflightError::DataDir { path: path.to_owned(), error };
    create_dir_durably(path).map_err(failed)?;

    // A node without durability may be using a directory in memory, and the caller must learn of that. An unsuitable
    // directory gets no new lock file, though.
    let existing = path.join(LOCK_FILE).exists().then(|| lock(path)).transpose()?;
    device::check_durable(path).map_err(|error| directory_error(path, error))?;
    check_fsync(path, existing.is_none() && !has_manifest(path)).map_err(failed)?;

    existing.map_or_else(|| lock(path), Ok)
}

fn lock(path: &Path) -> Result<DataDirLock, OpenError> {
    let failed = |error: io::Error| PreflightError::DataDir { path: path.to_owned(), error };
    let flags = OFlags::CREATE | OFlags::RDWR | OFlags::CLOEXEC;
    let file = rustix::fs::open(path.join(LOCK_FILE), flags, Mode::from_raw_mode(0o644))
        .map_err(|error| failed(error.into()))?;
    match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(DataDirLock { files: vec![file] }),
        Err(rustix::io::Errno::WOULDBLOCK) => Err(OpenError::InUse { path: path.to_owned() }),
        Err(error) => Err(failed(error.into()).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::{create_dir_durably, lock_data_dir};

    #[test]
    fn file_limit_has_capacity_for_peers_that_are_added_later() {
        use super::{Resource, Rlimit, descriptors_needed, getrlimit, raise_descriptor_limit, setrlimit};

        let maximum = getrlimit(Resource::Nofile).maximum;
        setrlimit(Resource::Nofile, Rlimit { current: Some(1024), maximum }).expect("the hard limit is higher");
        raise_descriptor_limit(1, 0).expect("the hard limit is sufficient");

        let needed = descriptors_needed(1, 255);
        assert!(needed > 255 * 8);
        assert!(getrlimit(Resource::Nofile).current >= Some(needed));
    }

    #[test]
    fn lock_is_released_even_if_a_child_process_still_has_its_descriptor() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let lock = lock_data_dir(directory.path()).expect("the directory is not locked");
        let _inherited = lock.files[0].try_clone().expect("a descriptor is available");
        assert!(lock_data_dir(directory.path()).is_err());
        drop(lock);
        lock_data_dir(directory.path()).expect("the lock was released");
    }

    #[test]
    fn create_dir_durably_creates_parents_and_accepts_existing_directories() {
        let root = std::env::temp_dir().join(format!("raftyard-preflight-{}", std::process::id()));
        let created: Vec<bool> = ["a/b/c", "a/b/c", "d/../e", "d/e/.", "a/b/c/."]
            .iter()
            .map(|path| create_dir_durably(&root.join(path)).is_ok() && root.join(path).is_dir())
            .collect();
        std::fs::write(root.join("file"), b"").expect("the directory was made");
        let rejected =
            [create_dir_durably(&root.join("file")).is_err(), create_dir_durably(&root.join("file/a")).is_err()];
        std::fs::remove_dir_all(&root).expect("the directory was made");
        assert_eq!((created, rejected), (vec![true; 5], [true; 2]));
        assert!(create_dir_durably(".".as_ref()).is_ok() && create_dir_durably("/".as_ref()).is_ok());
    }
}
