//! Backups of a running cluster, and their restore into a new cluster.
//!
//! A backup is one file with a snapshot of every partition. Each snapshot is linearizable, so the backup contains
//! every write that was acknowledged before it started. If it can, a backup takes all snapshots at one moment.

mod announcing;
mod checking;
mod client;
mod consistency;
mod copying;
mod file;
mod job;
mod moment;
mod partial;
#[cfg(feature = "metrics")]
pub(crate) mod remote;
mod restore;
#[cfg(feature = "metrics")]
pub(crate) mod served;
#[cfg(feature = "simulation")]
pub(crate) mod simulation;
mod slots;
mod writing;

pub use crate::job_status::{JobKind, JobStatus};
pub(crate) use announcing::announced;
pub(crate) use client::ClusterClient;
pub use consistency::Consistency;
pub(crate) use job::{Job, Jobs};
pub(crate) use partial::{Earlier, write_file};
pub(crate) use restore::{cancel_restore, restore};
pub(crate) use writing::write;

use crate::context::NodeContext;
use crate::error::{OperationError, Rejection, RequestError};
use crate::identity::ClusterId;
use crate::local::Storage;
use crate::lock::lock;
use file::{Contents, Reader};
use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::path::Path;
use std::sync::{Arc, Mutex};

/// The description of a complete backup.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backup {
    /// The identity of the cluster that was copied, if it had one.
    pub identity: Option<ClusterId>,
    /// The [application version](crate::Cluster::application_version) of that cluster when the backup was complete.
    pub application_version: u64,
    /// The number of partitions.
    pub partitions: usize,
    /// The size of their snapshots.
    pub bytes: u64,
    /// The number of partitions whose snapshot has agreed with a second replica.
    pub checked_partitions: usize,
    /// Whether all partitions are from one moment, and otherwise why not.
    pub consistency: Consistency,
}

/// Why a backup or a restore has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The file cannot be read or written.
    #[error("cannot use the backup's file: {0}")]
    File(#[from] io::Error),
    /// The file is not a complete and intact backup. The text has the details.
    #[error("the backup cannot be used, because {0}; use another copy or another backup")]
    Invalid(String),
    /// The cluster has rejected the operation, or was unavailable.
    #[error(transparent)]
    Cluster(#[from] OperationError),
    /// The job was cancelled.
    #[error("the backup or the restore was cancelled")]
    Cancelled,
}

impl From<Rejection> for BackupError {
    fn from(rejection: Rejection) -> BackupError {
        BackupError::Cluster(rejection.into())
    }
}

impl From<RequestError> for BackupError {
    fn from(error: RequestError) -> BackupError {
        BackupError::Cluster(error.into())
    }
}

impl Backup {
    /// Returns whether every partition was checked against a second replica. Otherwise, the backup may contain corruption
    /// that one node's store has not noticed. A check needs a second sound replica.
    #[must_use]
    pub const fn is_checked(&self) -> bool {
        self.checked_partitions == self.partitions
    }

    /// Returns whether the backup has the data that the whole cluster had at one moment. Otherwise, it may have a write
    /// but lack an earlier write to another partition, and [`consistency`](Backup::consistency) has the reason.
    #[must_use]
    pub const fn is_from_one_moment(&self) -> bool {
        matches!(self.consistency, Consistency::OneMoment)
    }

    /// Reads a whole backup, and verifies its checksums. This needs no cluster, and blocks.
    ///
    /// # Errors
    /// Returns [`BackupError::Invalid`] if the file is incomplete or corrupt.
    pub fn check(path: impl AsRef<Path>) -> Result<Backup, BackupError> {
        Reader::new(open_file(path.as_ref())?).scan()
    }
}

/// Where a backup is written to.
pub(crate) type Output = Box<dyn Write + Send>;

/// Where a backup is read from.
pub(crate) trait Input: Read + Seek + Send + 'static {}

impl<T: Read + Seek + Send + 'static> Input for T {}

/// Opens an input. It may block.
pub(crate) type OpenInput = Box<dyn FnOnce() -> io::Result<Box<dyn Input>> + Send>;

/// A value whose methods block, so that they must run outside of the executor.
struct Blocking<T>(Arc<Mutex<T>>);

impl<T: Send + 'static> Blocking<T> {
    fn new(value: T) -> Blocking<T> {
        Blocking(Arc::new(Mutex::new(value)))
    }

    async fn run<R: Send + 'static>(
        &self,
        context: &NodeContext,
        work: impl FnOnce(&mut T) -> Result<R, BackupError> + Send + 'static,
    ) -> Result<R, BackupError> {
        let value = Arc::clone(&self.0);
        context.unblock(move || Ok(work(&mut lock(&value)))).await?
    }
}

impl Blocking<Reader<Box<dyn Input>>> {
    /// Checks the whole input in steps, so that its job can be cancelled. Also returns the contents up to any error.
    async fn scan(&self, storage: &Storage) -> (Result<Backup, BackupError>, Contents) {
        loop {
            let reader = Arc::clone(&self.0);
            let step = storage.unblock_paced(move |_| Ok(lock(&reader).scan_step())).await;

            if let Some(result) = step.map_err(BackupError::from).flatten().transpose() {
                return (result, std::mem::take(&mut lock(&self.0).contents));
            }
        }
    }
}

pub(crate) fn open_file(path: &Path) -> io::Result<File> {
    File::open(path).map_err(|error| name_path(path, &error))
}

fn name_path(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
