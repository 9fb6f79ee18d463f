//! Groups in files: one is written from a running group, and new groups begin with what it holds.

mod file;
mod many;

pub use many::{BackupGroups, BackupGroupsError, exported_groups};

use crate::pending::{Pending, Unheard, ask};
use crate::{
    Base, Configuration, CreateGroupError, GroupConfig, GroupHandle, GroupId, LogIndex, LogPosition, Node, NodeId,
    RestoreError, SnapshotSource, Term,
};
use file::Pieces;
use raftyard_runtime::cores::Cores;
use raftyard_runtime::group::Joining;
use raftyard_runtime::identity::GroupIdentity;
use raftyard_runtime::mail::{Exported, ImportStep, Mail, Overload, Reply, SnapshotError, Unavailable};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// How long a group waits for a core that is busy, and how long between two attempts.
const BUSY_MAX: Duration = Duration::from_secs(30);
const BUSY_PAUSE: Duration = Duration::from_millis(10);
/// How long an export that failed reads on, to end its snapshot.
const DISCARD_MAX: Duration = Duration::from_secs(1);

/// The answer to [`GroupHandle::export`]: the last entry that is in the file.
pub type Export = Pending<Result<LogPosition, BackupError>>;

/// The answer to [`Node::import_group`].
pub type Import = Pending<Result<(), BackupError>>;

/// Why a group was not written to a file, or not created from one.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The file can't be written or read.
    #[error("{}: {error}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The system's error.
        error: io::Error,
    },
    /// The file is no exported group, or was damaged.
    #[error("{}: this is no exported group, or the file is damaged", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
    },
    /// The group can't be created on this node.
    #[error(transparent)]
    Create(#[from] CreateGroupError),
    /// The snapshot was not read from the group, or not given to it.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
}

impl Unheard for SnapshotError {
    const CLOSED: SnapshotError = SnapshotError::Unavailable(Unavailable::CLOSED);
    const LOST: SnapshotError = SnapshotError::Unavailable(Unavailable::LOST);

    fn full(overload: Overload) -> SnapshotError {
        SnapshotError::Unavailable(Unavailable::full(overload))
    }
}

impl GroupHandle {
    /// Writes the present state of this node's replica to a file: a snapshot of its state machine, and up to where it has
    /// applied the log. The group serves meanwhile. The file is complete, and synced, or not there. Any replica with data will do; the
    /// leader's has everything that was acknowledged before. A process that is killed meanwhile leaves a file that ends in
    /// `.part`.
    pub fn export(&self, path: impl Into<PathBuf>) -> Export {
        let (id, cores, path) = (self.id(), Arc::clone(self.cores()), path.into());
        on_a_thread(move || export(id, &cores, &path))
    }
}

impl Node {
    /// Creates this node's replica of a group that begins with what an [exported](GroupHandle::export) file holds: a copy
    /// of that group, or its successor after all of its nodes were lost. Call it on the nodes of all members, with the same
    /// configuration and the same file. The group elects a leader when a majority has it. If it is cut short, call it again;
    /// [`SnapshotError::HasState`] then means that the group has gone on from it.
    /// Not for a member whose node has lost its disk since: the others refill that. The preferred leader in `config` has no
    /// head start here.
    ///
    /// The members and the file's checksum become the identity of the new group. A replica that was imported from another
    /// file, or that is left over from an earlier group with this id, never exchanges data with the others. It is stopped,
    /// and its status names the cause. [`import_group_checked`](Node::import_group_checked) rejects a wrong file before
    /// anything is created. If this node already has a replica with another history, the import fails with
    /// [`SnapshotError::HasState`].
    pub fn import_group(&self, config: GroupConfig, path: impl Into<PathBuf>) -> Import {
        self.begin_import(config, path.into(), None)
    }

    /// Like [`import_group`](Node::import_group), but only from the file with this [checksum](export_checksum). Take that once,
    /// where the file was made, and send it to all members with `config`. Another file is refused before anything is created,
    /// with a [`BackupError::File`] of the kind [`InvalidData`](io::ErrorKind::InvalidData).
    pub fn import_group_checked(&self, config: GroupConfig, path: impl Into<PathBuf>, checksum: u32) -> Import {
        self.begin_import(config, path.into(), Some(checksum))
    }

    fn begin_import(&self, config: GroupConfig, path: PathBuf, expected: Option<u32>) -> Import {
        let (node, cores) = (self.id(), Arc::clone(self.all()));
        on_a_thread(move || import(node, &cores, &config, &path, expected))
    }
}

/// The CRC32C of an exported file, for [`Node::import_group_checked`]. It finds mix-ups, not forgeries. Blocks while it reads
/// the whole file.
///
/// # Errors
/// The file can't be read, or is damaged.
pub fn export_checksum(path: impl AsRef<Path>) -> Result<u32, BackupError> {
    Ok(file::check(path.as_ref())?.1)
}

/// Writes data that no group has yet to a file, for [`Node::import_group`]: that is how a database that exists becomes a
/// group. `source` gives it as a snapshot of the group's state machine would. Blocks until the file is complete and synced.
///
/// # Errors
/// The source can't be read, or the file can't be written.
pub fn export_state(source: &mut dyn SnapshotSource, path: impl AsRef<Path>) -> Result<(), BackupError> {
    let path = path.as_ref();
    // The group's log begins after this position, so every later member needs the state as a snapshot.
    let position = LogPosition { index: LogIndex(1), term: Term(1) };
    file::write(path, position, || source.next(file::PIECE_BYTES).map_err(file::failed(path)))
}

/// Runs this where it may block.
fn on_a_thread<T: Send + 'static, E: From<BackupError> + Send + 'static>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Pending<Result<T, E>> {
    let (reply, answer) = oneshot::channel();
    let thread = std::thread::Builder::new().name("raftyard-backup".to_owned());
    // If the system has no thread left, the reply is dropped, and the caller is told so.
    let _ = thread.spawn(move || drop(reply.send(work())));
    Pending::sent(answer, || Err(BackupError::from(SnapshotError::Interrupted).into()))
}

fn export(group: GroupId, cores: &Cores, path: &Path) -> Result<LogPosition, BackupError> {
    match export_once(group, cores, path, 0) {
        // The group may have moved to another core, and a snapshot cannot follow it. Moves wait for the second attempt.
        Err(BackupError::Snapshot(SnapshotError::Interrupted)) => {
            when_free(|| export_once(group, cores, path, Exported::RESTART))
        }
        result => result,
    }
}

fn export_once(group: GroupId, cores: &Cores, path: &Path, start: u64) -> Result<LogPosition, BackupError> {
    let next = |number| request(cores, group, |reply| Mail::Export { group, number, reply });
    let Exported { number, position, piece } = next(start)?;
    let mut first = Some(piece);
    let written = file::write(path, position, || match first.take() {
        Some(piece) => Ok(piece),
        None => Ok(next(number)?.piece),
    });
    if let Err(BackupError::File { .. }) = written {
        // The core keeps the snapshot and its place until it is read to its end, or for `snapshot_timeout`.
        let began = Instant::now();
        while began.elapsed() < DISCARD_MAX && next(number).is_ok_and(|exported| exported.piece.is_some()) {}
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
    // Nothing is begun with a file that is no good.
    let (position, checksum) = file::check(path)?;
    let identity = GroupIdentity::imported(&configuration, position, checksum);
    check_same(path, checksum, expected.unwrap_or(checksum))?;
    tracing::info!(%node, %group, ?path, checksum, "importing a group");
    let join = || {
        ask(cores.mailbox_of(group), |reply| Mail::CheckMembers { config: config.clone(), reply }).wait()?;
        let joining = Joining { group, replica };
        ask(cores.mailbox_of(group), |reply| Mail::JoinToImport { joining, identity, reply }).wait()
    };
    let is_new = match retry(join, |error| *error == CreateGroupError::Overloaded) {
        Ok(()) => true,
        // A second attempt goes on with the replica of the first.
        Err(CreateGroupError::Exists(_)) => false,
        Err(CreateGroupError::Machine { error: RestoreError::OtherHistory, .. }) => {
            return Err(SnapshotError::HasState.into());
        }
        Err(error) => return Err(error.into()),
    };
    match when_free(|| read(group, cores, configuration.clone(), path, checksum)) {
        // The other members were sooner, and their leader has sent the state.
        Err(BackupError::Snapshot(SnapshotError::HasState)) if is_new => Ok(()),
        result => result,
    }
}

fn check_same(path: &Path, found: u32, expected: u32) -> Result<(), BackupError> {
    if found == expected {
        return Ok(());
    }
    let problem = format!("its checksum is {found}, not {expected}; give all members copies of the same file");
    Err(file::failed(path)(io::Error::new(io::ErrorKind::InvalidData, problem)))
}

/// Tries again while the core has as many snapshots under way as it may.
fn when_free<T>(attempt: impl FnMut() -> Result<T, BackupError>) -> Result<T, BackupError> {
    retry(attempt, |error| matches!(error, BackupError::Snapshot(SnapshotError::Busy)))
}

/// Asks a group's core, and waits for room in its mailbox: one refusal must not cost all that was copied.
fn request<T>(
    cores: &Cores,
    group: GroupId,
    mail: impl Fn(Reply<Result<T, SnapshotError>>) -> Mail,
) -> Result<T, SnapshotError> {
    let attempt = || ask(cores.mailbox_of(group), &mail).wait();
    retry(attempt, |error| matches!(error, SnapshotError::Unavailable(Unavailable::Overloaded(_))))
}

fn retry<T, E>(mut attempt: impl FnMut() -> Result<T, E>, is_busy: impl Fn(&E) -> bool) -> Result<T, E> {
    let began = Instant::now();
    loop {
        match attempt() {
            Err(error) if is_busy(&error) && began.elapsed() < BUSY_MAX => std::thread::sleep(BUSY_PAUSE),
            result => return result,
        }
    }
}

fn read(
    group: GroupId,
    cores: &Cores,
    configuration: Configuration,
    path: &Path,
    checksum: u32,
) -> Result<(), BackupError> {
    static ATTEMPTS: AtomicU64 = AtomicU64::new(0);
    let mut pieces = Pieces::open(path)?;
    let number = ATTEMPTS.fetch_add(1, Ordering::Relaxed);
    let step =
        |step: ImportStep| request(cores, group, |reply| Mail::Import { group, number, step: step.clone(), reply });
    let configuration_index = pieces.position.index;
    let base = Base { position: pieces.position, configuration: Arc::new(configuration), configuration_index };
    if step(ImportStep::Begin(base))? {
        return Ok(());
    }
    while let Some(piece) = pieces.next()? {
        step(ImportStep::Piece(piece))?;
    }
    // A new export may have replaced the file since it was checked.
    check_same(path, pieces.checksum, checksum)?;
    step(ImportStep::End)?;
    Ok(())
}
