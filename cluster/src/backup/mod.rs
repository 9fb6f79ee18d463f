//! Backups of a running cluster, and their restore into a new cluster.
//!
//! A backup is one file with a snapshot of every partition. Each snapshot is linearizable, so the backup contains
//! every write that was acknowledged before it started. Different partitions are from different moments.

mod copying;
mod file;
mod restore;
#[cfg(feature = "simulation")]
pub(crate) mod simulation;

pub(crate) use restore::restore;

use crate::controller::CatalogClient;
use crate::error::{OperationError, RequestError};
use crate::identity::ClusterId;
use crate::lock::lock;
use crate::router::Router;
use bytes::Bytes;
use copying::Copier;
use file::{Header, Reader, Writer};
use raftyard_node::files::{private_file, sync_parent};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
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
}

impl From<RequestError> for BackupError {
    fn from(error: RequestError) -> BackupError {
        BackupError::Cluster(error.into())
    }
}

impl Backup {
    /// Returns whether every partition was checked against a second replica. Otherwise, the backup may contain corruption
    /// that one node's store has not noticed. A check needs a second sound replica, and version 0.1.5 on all nodes.
    #[must_use]
    pub const fn is_checked(&self) -> bool {
        self.checked_partitions == self.partitions
    }

    /// Reads a whole backup, and verifies its checksums. This needs no cluster, and blocks.
    ///
    /// # Errors
    /// Returns [`BackupError::Invalid`] if the file is incomplete or corrupt.
    pub fn check(path: impl AsRef<Path>) -> Result<Backup, BackupError> {
        Ok(Reader::open(open_file(path.as_ref())?)?.backup)
    }
}

/// A value whose methods block, so that they must run outside of the executor.
struct Blocking<T>(Arc<Mutex<T>>);

impl<T: Send + 'static> Blocking<T> {
    fn new(value: T) -> Blocking<T> {
        Blocking(Arc::new(Mutex::new(value)))
    }

    async fn run<R: Send + 'static>(
        &self,
        router: &Router,
        work: impl FnOnce(&mut T) -> Result<R, BackupError> + Send + 'static,
    ) -> Result<R, BackupError> {
        let value = Arc::clone(&self.0);
        router.unblock(move |_| Ok(work(&mut lock(&value)))).await?
    }
}

/// The file of a backup in progress. It is deleted unless it was given its final name.
struct PartialFile(PathBuf);

impl Drop for PartialFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

pub(crate) fn open_file(path: &Path) -> io::Result<File> {
    File::open(path).map_err(|error| name_path(path, &error))
}

fn name_path(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

pub(crate) async fn write_file(catalog: &CatalogClient, path: PathBuf) -> Result<Backup, BackupError> {
    let mut partial = path.clone().into_os_string();
    partial.push(format!(".{:016x}.partial", catalog.router().environment().nonce()));
    let partial = Arc::new(PartialFile(partial.into()));
    let (target, created) = (path.clone(), Arc::clone(&partial));
    let create = move |_: &_| match target.symlink_metadata() {
        Ok(_) => {
            Err(io::Error::new(io::ErrorKind::AlreadyExists, format!("{} exists; choose a new name", target.display())))
        }
        Err(_) => {
            private_file().write(true).create_new(true).open(&created.0).map_err(|error| name_path(&target, &error))
        }
    };
    let file = catalog.router().unblock(create).await?;
    let backup = write(catalog, file.try_clone()?).await?;
    let publish =
        move |_: &_| file.sync_all().and_then(|()| fs::rename(&partial.0, &path)).and_then(|()| sync_parent(&path));
    catalog.router().unblock(publish).await?;
    Ok(backup)
}

/// Copies the keys from left to right. Each snapshot starts where the previous one ended, so splits and merges leave no gap.
pub(crate) async fn write(catalog: &CatalogClient, output: impl Write + Send + 'static) -> Result<Backup, BackupError> {
    let router = catalog.router();
    router.expected_manifest().await;
    let header = Header { id: router.environment().nonce(), identity: router.local().identity() };
    let writer = Blocking::new(Writer::new(output, header));

    let mut copier = Copier::new(catalog, &writer);
    let mut next = Some(Bytes::new());
    while let Some(start) = next {
        next = copier.copy_partition(&start).await?;
    }

    // A version that was raised during the backup may have changed the data. The catalog need not be available, though.
    let version = router.local().manifest().map_or(0, |manifest| manifest.versions.application);
    let backup = writer.run(router, move |writer| Ok(writer.finish(version)?)).await?;

    if !backup.is_checked() {
        let unchecked = backup.partitions - backup.checked_partitions;
        tracing::warn!(unchecked, "some partitions of the backup were not checked against a second replica");
    }
    Ok(backup)
}
