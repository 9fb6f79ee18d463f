//! Exports a running group to a file, and creates new groups from such files.
//!
//! [`GroupHandle::export`] and [`Node::import_group`] handle one group. [`Node::export_groups`] and
//! [`Node::import_groups`] handle many groups, with one file per group in a directory.

mod directory;
mod file;

pub use directory::{BackupGroups, exported_groups};

use crate::delivery::pending::Pending;
use crate::delivery::send_request;
use crate::entries::{LogIndex, LogPosition, Term};
use crate::errors::CreateGroupError;
use crate::machine::{Base, SnapshotSource};
use crate::{Configuration, GroupConfig, GroupHandle, GroupId, Node, NodeId};
use asyncband::oneshot;
use file::ChunkReader;
use raftyard_runtime::cause::{Cause, io_cause, io_error};
use raftyard_runtime::cores::Cores;
use raftyard_runtime::group::Joining;
use raftyard_runtime::identity::GroupIdentity;
use raftyard_runtime::request::{ControlError, Exported, ImportStep, Reply, Request, Unavailable};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

const LOG_TARGET: &str = "raftyard::backup";

/// How long an export or import retries while its core is busy, and the pause between two attempts.
const BUSY_TIMEOUT: Duration = Duration::from_secs(30);
const BUSY_PAUSE: Duration = Duration::from_millis(10);
/// How long a failed export keeps reading in order to release its snapshot.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of [`GroupHandle::export`]: the position of the last entry that the file includes.
pub type Export = Pending<Result<LogPosition, BackupError>>;

/// The result of [`Node::import_group`].
pub type Import = Pending<Result<(), BackupError>>;

/// The reason why an export or an import failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The file cannot be written or read, or does not have the expected checksum ([`Cause::WrongData`]).
    #[error("{}: {error}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// The file is not an exported group, or is corrupt.
    #[error("{}: the file is not an exported group, or it is corrupt", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
    },
    /// The group cannot be created on this node.
    #[error(transparent)]
    Create(#[from] CreateGroupError),
    /// The replica could not provide the snapshot, or could not install it.
    #[error(transparent)]
    Snapshot(#[from] ControlError),
    /// [`Node::export_groups`] or [`Node::import_groups`] failed for these groups, and succeeded for all other groups.
    #[error("{} of the groups failed{}", .0.len(), describe_first(.0))]
    Groups(Vec<(GroupId, BackupError)>),
}

fn describe_first(failed: &[(GroupId, BackupError)]) -> String {
    failed.first().map(|(group, error)| format!("; the first is group {group}: {error}")).unwrap_or_default()
}

impl BackupError {
    /// Returns the cause of the error. If several groups have failed, this is the cause for the first group.
    #[must_use]
    pub fn root_cause(&self) -> Cause {
        match self {
            Self::File { error, .. } => io_cause(error, Cause::Storage),
            Self::Damaged { .. } => Cause::Storage,
            Self::Create(error) => error.root_cause(),
            Self::Snapshot(error) => error.root_cause(),
            Self::Groups(failed) => failed.first().map_or(Cause::Other, |(_, error)| error.root_cause()),
        }
    }

    /// Returns whether it is both safe and useful to repeat the export or import of the groups that have failed.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::File { .. } | Self::Damaged { .. } => false,
            Self::Create(error) => error.is_retryable(),
            Self::Snapshot(error) => error.is_retryable(),
            Self::Groups(failed) => failed.iter().all(|(_, error)| error.is_retryable()),
        }
    }
}

impl GroupHandle {
    /// Writes a snapshot of this node's replica to a file, and returns the position of the last entry that the snapshot
    /// includes.
    ///
    /// During the export, the group keeps serving requests and may move between cores. Any replica except a witness can
    /// be exported. The file includes every write that any node acknowledged before the call, so the replica must be in
    /// contact with a leader that has a majority. If the majority is permanently lost, call
    /// [`force_membership`](GroupHandle::force_membership) first.
    ///
    /// The file is fsynced and then renamed to `path`, so `path` never holds a partial export. If the process is killed
    /// during the export, it leaves behind a temporary file whose name ends in `.part`. [`Node::limit_snapshots`] does
    /// not apply to exports.
    ///
    /// # Errors
    /// - [`BackupError::File`] if the file cannot be written.
    /// - [`ControlError::NoMajority`] if the replica does not catch up with a leader that has a majority within
    ///   [`snapshot_timeout`](crate::settings::NodeConfig::snapshot_timeout).
    /// - [`ControlError::NoSnapshot`] if the state machine returns no snapshot, or the replica is a witness.
    /// - [`ControlError::TooManySnapshots`] if the number of exports in progress on the group's core has reached
    ///   [`snapshots_max`](crate::settings::NodeConfig::snapshots_max).
    /// - [`ControlError::SnapshotInterrupted`] if the state machine makes no progress for
    ///   [`snapshot_timeout`](crate::settings::NodeConfig::snapshot_timeout).
    /// - [`ControlError::Unavailable`] if the replica does not exist, has failed, or is shutting down.
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # use raftyard_testkit::doc_examples as example;
    /// # let (_cluster, node) = example::leader();
    /// # let group = node.group(GroupId(1));
    /// # let directory = tempfile::tempdir()?;
    /// # let path = directory.path().join("counter");
    /// # let config = testing::TestCluster::new(1).group_of_all(GroupId(2));
    /// group.propose("increment").wait()?;
    /// group.export(&path).wait()?;
    ///
    /// // Create group 2 as a copy of group 1.
    /// node.import_group(config, &path).wait()?;
    /// # example::wait_until_readable(&node.group(GroupId(2)));
    /// assert_eq!(node.group(GroupId(2)).read(ReadMode::Index, "").wait()?.response, "1");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn export(&self, path: impl Into<PathBuf>) -> Export {
        let (id, cores, path) = (self.id(), Arc::clone(self.cores()), path.into());
        run_on_thread(move || export(id, &cores, &path))
    }
}

impl Node {
    /// Creates this node's replica of a new group whose initial state is an [exported](GroupHandle::export) file.
    ///
    /// Use this to copy a group, or to restore a group after all of its nodes were lost. Call this method on the node
    /// of every member, with the same configuration and the same file. The group elects a leader once a majority has
    /// imported the file. The preferred leader in `config` has no advantage in that first election.
    ///
    /// If the import is interrupted, call this method again. If the repeated call returns [`ControlError::HasState`],
    /// the group has already advanced past the imported state. If a member loses its disk after the import, do not
    /// import the file on that member again. The other members send that member the group's current state instead.
    ///
    /// The new group gets an identity, which is derived from its members and the file's checksum. A replica has a
    /// different identity from the group if the replica was imported from another file, or is left over from an earlier
    /// group with this id. Such a replica never exchanges data with the other members. Raftyard stops that replica and
    /// reports the cause in the replica's status. [`import_group_checked`](Node::import_group_checked) avoids importing
    /// the wrong file, because it checks the file before it creates the replica. If this node already has a replica
    /// with this group id but a different identity, the import fails with [`ControlError::HasState`].
    ///
    /// See [`GroupHandle::export`] for an example.
    pub fn import_group(&self, config: GroupConfig, path: impl Into<PathBuf>) -> Import {
        self.start_import(config, path.into(), None)
    }

    /// Like [`import_group`](Node::import_group), but accepts only the file with this [checksum](export_checksum).
    ///
    /// Compute the checksum once, on the host that wrote the file, and send the checksum to all members together with
    /// `config`.
    ///
    /// # Errors
    /// If the file has a different checksum, the import fails with a [`BackupError::File`] of the kind
    /// [`InvalidData`](io::ErrorKind::InvalidData). No replica is created in that case.
    pub fn import_group_checked(&self, config: GroupConfig, path: impl Into<PathBuf>, checksum: u32) -> Import {
        self.start_import(config, path.into(), Some(checksum))
    }

    fn start_import(&self, config: GroupConfig, path: PathBuf, expected: Option<u32>) -> Import {
        let (node, cores) = (self.id(), Arc::clone(self.router()));
        run_on_thread(move || import(node, &cores, &config, &path, expected))
    }
}

/// Returns the CRC32C of an exported file, for [`Node::import_group_checked`].
///
/// The checksum detects a wrong or corrupt file, but not deliberate tampering. This function blocks while it reads the
/// whole file.
///
/// # Errors
/// Fails if the file cannot be read or is corrupt.
pub fn export_checksum(path: impl AsRef<Path>) -> Result<u32, BackupError> {
    Ok(file::check(path.as_ref())?.1)
}

/// Writes existing data to a file that [`Node::import_group`] accepts. Use this to turn an existing database into a
/// replicated group.
///
/// `source` must return the data in the snapshot format of the group's state machine. This function blocks until the
/// file is complete and fsynced.
///
/// # Errors
/// Fails if the source cannot be read or the file cannot be written.
pub fn export_state(source: &mut dyn SnapshotSource, path: impl AsRef<Path>) -> Result<(), BackupError> {
    let path = path.as_ref();
    // The group's log starts after this position, so every later member needs the state as a snapshot.
    let position = LogPosition { index: LogIndex(1), term: Term(1) };
    file::write(path, position, || source.next(file::CHUNK_BYTES).map_err(file::file_error(path)))
}

/// Runs blocking work on a new thread.
fn run_on_thread<T: Send + 'static, E: From<BackupError> + Send + 'static>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Pending<Result<T, E>> {
    let (reply, receiver) = oneshot::channel();
    let thread = std::thread::Builder::new().name("raftyard-backup".to_owned());
    // If no thread can be spawned, the reply is dropped and the caller gets `Interrupted`.
    let _ = thread.spawn(move || drop(reply.send(work())));
    Pending::sent(receiver, || Err(BackupError::from(ControlError::SnapshotInterrupted).into()))
}

fn export(group: GroupId, cores: &Cores, path: &Path) -> Result<LogPosition, BackupError> {
    match export_once(group, cores, path, 0) {
        // The group may have moved to another core, and a snapshot cannot follow it. Moves wait for the second attempt.
        Err(BackupError::Snapshot(ControlError::SnapshotInterrupted)) => {
            retry_while_busy(|| export_once(group, cores, path, Exported::RESTART))
        }
        result => result,
    }
}

fn export_once(group: GroupId, cores: &Cores, path: &Path, start: u64) -> Result<LogPosition, BackupError> {
    let next = |number| request(cores, group, |reply| Request::Export { group, number, reply });
    let Exported { number, position, piece } = next(start)?;
    let mut first = Some(piece);
    let written = file::write(path, position, || match first.take() {
        Some(piece) => Ok(piece),
        None => Ok(next(number)?.piece),
    });
    if let Err(BackupError::File { .. }) = written {
        // The core keeps the snapshot and its berth until it is read to its end, or for `snapshot_timeout`.
        let started = Instant::now();
        while started.elapsed() < DISCARD_TIMEOUT && next(number).is_ok_and(|exported| exported.piece.is_some()) {}
    }
    written.map(|()| position)
}

fn import(
    node: NodeId,
    cores: &Cores,
    config: &GroupConfig,
    path: &Path,
    expected: Option<u32>,
) -> Result<(), BackupError> {
    let GroupConfig { group, configuration, preferred_leader } = config.clone();
    let replica = configuration.member_on(node).ok_or(CreateGroupError::NotMember { group, node })?.replica;
    let configuration = match preferred_leader {
        Some(preferred) => configuration.preferring(preferred),
        None => configuration,
    };
    // Check the whole file before anything is created.
    let (position, checksum) = file::check(path)?;
    let identity = GroupIdentity::imported(&configuration, position, checksum);
    check_checksum(path, checksum, expected.unwrap_or(checksum))?;
    tracing::info!(target: LOG_TARGET, %node, %group, ?path, checksum, "importing a group");
    let join = || {
        send_request(cores.mailbox_of(group), |reply| Request::CheckMembers { config: config.clone(), reply })
            .wait()?;
        let joining = Joining { group, replica };
        send_request(cores.mailbox_of(group), |reply| Request::JoinToImport { joining, identity, reply }).wait()
    };
    let is_new = match retry(join, |error| {
        matches!(error, CreateGroupError::Overloaded | CreateGroupError::EngineTimedOut { .. })
    }) {
        Ok(()) => true,
        // A second attempt continues with the replica of the first.
        Err(CreateGroupError::Exists(_)) => false,
        Err(CreateGroupError::OtherHistory(_)) => {
            return Err(ControlError::HasState.into());
        }
        Err(error) => return Err(error.into()),
    };
    match retry_while_busy(|| send_state(group, cores, configuration.clone(), path, checksum)) {
        // The other members finished first, and their leader has already sent the state.
        Err(BackupError::Snapshot(ControlError::HasState)) if is_new => Ok(()),
        result => result,
    }
}

fn check_checksum(path: &Path, found: u32, expected: u32) -> Result<(), BackupError> {
    if found == expected {
        return Ok(());
    }
    let problem = format!("its checksum is {found}, not {expected}; give all members copies of the same file");
    Err(file::file_error(path)(io_error(io::ErrorKind::InvalidData, Cause::WrongData, problem)))
}

/// Retries while the core has no free snapshot berth.
fn retry_while_busy<T>(attempt: impl FnMut() -> Result<T, BackupError>) -> Result<T, BackupError> {
    retry(attempt, |error| matches!(error, BackupError::Snapshot(ControlError::TooManySnapshots)))
}

/// Sends a request to a group's core. Retries if the mailbox is full, so that one rejection does not fail the whole copy.
fn request<T>(
    cores: &Cores,
    group: GroupId,
    build_request: impl Fn(Reply<Result<T, ControlError>>) -> Request,
) -> Result<T, ControlError> {
    let attempt = || send_request(cores.mailbox_of(group), &build_request).wait();
    retry(attempt, |error| matches!(error, ControlError::Unavailable(Unavailable::Overloaded(_))))
}

fn retry<T, E>(mut attempt: impl FnMut() -> Result<T, E>, is_busy: impl Fn(&E) -> bool) -> Result<T, E> {
    let started = Instant::now();
    loop {
        match attempt() {
            Err(error) if is_busy(&error) && started.elapsed() < BUSY_TIMEOUT => std::thread::sleep(BUSY_PAUSE),
            result => return result,
        }
    }
}

fn send_state(
    group: GroupId,
    cores: &Cores,
    configuration: Configuration,
    path: &Path,
    checksum: u32,
) -> Result<(), BackupError> {
    static ATTEMPTS: AtomicU64 = AtomicU64::new(0);
    let mut reader = ChunkReader::open(path)?;
    let number = ATTEMPTS.fetch_add(1, Ordering::Relaxed);
    let step =
        |step: ImportStep| request(cores, group, |reply| Request::Import { group, number, step: step.clone(), reply });
    let configuration_index = reader.position.index;
    let base = Base { position: reader.position, configuration: Arc::new(configuration), configuration_index };
    if step(ImportStep::Begin(base))? {
        return Ok(());
    }
    while let Some(piece) = reader.next()? {
        step(ImportStep::Piece(piece))?;
    }
    // A new export may have replaced the file since it was checked.
    check_checksum(path, reader.checksum, checksum)?;
    step(ImportStep::End)?;
    Ok(())
}
