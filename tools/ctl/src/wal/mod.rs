//! `raftyard wal`: inspects the logs in a data directory, and measures the disk that will store them.
//!
//! The commands use `raftyard_storage::wal::tools` and print its results. They open a log's files read-only.

mod dump;
mod format;
mod inspect;
mod probe;
mod target;
mod verify;

use clap::Subcommand;
use probe::ProbeError;
use raftyard_storage::wal::WalError;
use raftyard_terminal::exit::{self, CommandError};
use std::path::PathBuf;
use target::TargetError;

/// The commands.
#[derive(Debug, Subcommand)]
pub enum Wal {
    /// Summarize each log: its segments, last batch, checkpoints and groups.
    Inspect(inspect::InspectArgs),
    /// Read each log completely, and report any corruption and the affected groups. Exits with 0 if the logs are
    /// intact, or 4 if any is corrupt.
    Verify(verify::VerifyArgs),
    /// Print batches and records in order, one per line.
    Dump(dump::DumpArgs),
    /// Measure the latency of durable writes in each write mode on the disk that holds a directory, and recommend
    /// settings.
    Probe(probe::ProbeArgs),
}

impl Wal {
    /// The name of the command, as it is typed.
    pub const fn name(&self) -> &'static str {
        match self {
            Wal::Inspect(_) => "wal inspect",
            Wal::Verify(_) => "wal verify",
            Wal::Dump(_) => "wal dump",
            Wal::Probe(_) => "wal probe",
        }
    }
}

/// The reason why a command failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WalCommandError {
    /// No log was found at the specified path.
    #[error(transparent)]
    Target(#[from] TargetError),
    /// A log can't be read.
    #[error("{}: {source}", root.display())]
    Wal {
        /// The data directory.
        root: PathBuf,
        /// The cause.
        source: WalError,
    },
    /// A single segment was requested, but the directory has several logs.
    #[error("{} has {logs} logs, but --segment needs a single log: pass that log's directory (wal-<id>) as DIRECTORY, \
        and add --wal", root.display())]
    WhichLog {
        /// The data directory.
        root: PathBuf,
        /// The number of logs in the directory.
        logs: usize,
    },
    /// Corruption was found.
    #[error("found corruption (locations: {locations}, affected logs: {logs})")]
    Corrupt {
        /// The number of corrupt locations.
        locations: usize,
        /// The number of affected logs.
        logs: usize,
    },
    /// The disk was not measured.
    #[error(transparent)]
    Probe(#[from] ProbeError),
    /// The output could not be written.
    #[error("cannot write to standard output: {0}")]
    Stdout(std::io::Error),
}

/// Runs a command.
pub fn run(command: &Wal) -> Result<(), CommandError> {
    dispatch(command).map_err(|error| match error {
        WalCommandError::Corrupt { .. } => CommandError::new(error, exit::CORRUPT),
        WalCommandError::Probe(ProbeError::Interrupted) => CommandError::new(error, exit::INTERRUPTED),
        _ => CommandError::failed(error),
    })
}

fn dispatch(command: &Wal) -> Result<(), WalCommandError> {
    match command {
        Wal::Inspect(args) => inspect::run(args),
        Wal::Verify(args) => verify::run(args),
        Wal::Dump(args) => dump::run(args),
        Wal::Probe(args) => Ok(probe::run(args)?),
    }
}
