//! The error of a startup. The errors of the log, the driver and the checks of the host end here, so that their types stay
//! out of the public API.

use crate::startup::preflight::PreflightError;
use raftyard_raft::NodeId;
use raftyard_runtime::cause::{Cause, io_cause};
use raftyard_runtime::driver::StartError;
use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};

/// The reason why a node could not start, or why a directory is unsuitable for a node.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// A setting is invalid. The text has its name, its value and the allowed range.
    #[error("{0}")]
    Config(String),
    /// Another node has locked the data directory.
    #[error("data_dir = {}: in use by another node; stop that node, or choose another directory", path.display())]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// The data directory belongs to another node.
    #[error("data_dir = {}: the directory belongs to node {found}, but this is node {expected}", path.display())]
    OtherNode {
        /// The directory.
        path: PathBuf,
        /// The node id that is stored in the directory.
        found: NodeId,
        /// The configured node id.
        expected: NodeId,
    },
    /// The data directory belongs to another cluster.
    #[error("data_dir = {}: the directory belongs to cluster {found}, but this is cluster {expected}", path.display())]
    OtherCluster {
        /// The directory.
        path: PathBuf,
        /// The cluster id that is stored in the directory.
        found: u64,
        /// The configured cluster id.
        expected: u64,
    },
    /// The data directory cannot be opened, or its files cannot be read or written.
    #[error("data_dir = {}: {error}", path.display())]
    Disk {
        /// The directory.
        path: PathBuf,
        /// The operating system's error, or the defect of a file.
        error: io::Error,
    },
    /// The host does not meet a requirement, or a core could not start.
    #[error("{error}")]
    #[non_exhaustive]
    Failed {
        /// The cause, such as [`Cause::Host`], [`Cause::InUse`] for a port, or [`Cause::EngineTimedOut`].
        cause: Cause,
        /// The details and the remedy. The type of this error is not part of the supported API.
        error: Box<dyn Error + Send + Sync>,
    },
}

impl OpenError {
    /// Returns the cause of the error.
    #[must_use]
    pub fn root_cause(&self) -> Cause {
        match self {
            Self::Config(_) => Cause::InvalidSettings,
            Self::InUse { .. } => Cause::InUse,
            Self::OtherNode { .. } | Self::OtherCluster { .. } => Cause::WrongData,
            Self::Disk { error, .. } => io_cause(error, Cause::Storage),
            Self::Failed { cause, .. } => *cause,
        }
    }

    pub(crate) fn failed(cause: Cause, error: impl Into<Box<dyn Error + Send + Sync>>) -> OpenError {
        OpenError::Failed { cause, error: error.into() }
    }

    /// Reports an error of the storage layer about a file in the data directory.
    pub(crate) fn storage(data_dir: &Path, error: impl Error + Send + Sync + 'static) -> OpenError {
        OpenError::Disk { path: data_dir.to_owned(), error: io::Error::other(error) }
    }

    pub(crate) fn of_core(error: StartError) -> OpenError {
        OpenError::failed(error.root_cause(), error)
    }
}

impl From<PreflightError> for OpenError {
    fn from(error: PreflightError) -> OpenError {
        OpenError::failed(error.root_cause(), error)
    }
}
