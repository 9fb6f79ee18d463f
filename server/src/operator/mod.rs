//! The operator commands that change, back up and restore a cluster.

mod backup;
mod cluster;
mod download;
mod health;
mod memory;
mod preview;
mod recover;
mod restore;
mod salvage;
mod status;
mod target;
mod upgrade;
mod verify;

use super::membership::protocol::Failure;
use raftyard_beacon::Address;
use raftyard_terminal::exit::CommandError;
use raftyard_terminal::tls::FileError;
use std::io;
use std::path::{Path, PathBuf};

/// An operator command.
#[derive(Debug, clap::Subcommand)]
pub enum OperatorCommand {
    /// Show the nodes of a running cluster, or add, remove and replace nodes.
    Cluster(cluster::ClusterArgs),
    /// Back up a running cluster. If groups have lost their majority, use --data-dir to back up stopped nodes instead.
    Backup(backup::BackupArgs),
    /// Restore a backup into empty data directories, from which a new cluster can be started.
    Restore(restore::RestoreArgs),
}

/// Why an operator command failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OperatorError {
    #[error("{0}")]
    Usage(String),
    #[error("{0}")]
    Refused(String),
    #[error("{}: {error}", path.display())]
    File { path: PathBuf, error: io::Error },
    #[error("{0} is corrupt or missing: this backup cannot be restored")]
    Corrupt(String),
    /// The cluster is degraded, or a change is still in progress.
    #[error("{0}")]
    Unsettled(String),
    /// The replicas of a group hold different data.
    #[error("{0}")]
    Diverged(String),
    #[error(transparent)]
    Tls(#[from] FileError),
    #[error(transparent)]
    System(#[from] io::Error),
}

impl OperatorCommand {
    /// The name of the command, as it is typed.
    pub fn name(&self) -> &'static str {
        match self {
            OperatorCommand::Cluster(_) => "cluster",
            OperatorCommand::Backup(_) => "backup",
            OperatorCommand::Restore(_) => "restore",
        }
    }

    /// Runs the command.
    pub fn run(&self) -> Result<(), CommandError> {
        let result = match self {
            OperatorCommand::Cluster(args) => cluster::run(args),
            OperatorCommand::Backup(args) => backup::run(args),
            OperatorCommand::Restore(args) => restore::run(args),
        };
        result.map_err(|error| CommandError::new(&error, error.exit_code()))
    }
}

impl OperatorError {
    fn exit_code(&self) -> u8 {
        match self {
            OperatorError::Usage(_) => 2,
            OperatorError::Unsettled(_) => 3,
            OperatorError::Corrupt(_) | OperatorError::Diverged(_) => 4,
            _ => 1,
        }
    }

    fn at(address: &Address, failure: &Failure) -> OperatorError {
        let advice = if let Failure::Unreachable(_) = failure {
            "; check that --target is the client port of a running node"
        } else {
            ""
        };
        OperatorError::Refused(format!("{address}: {failure}{advice}"))
    }

    fn file(path: &Path) -> impl Fn(io::Error) -> OperatorError {
        move |error| OperatorError::File { path: path.to_owned(), error }
    }
}
