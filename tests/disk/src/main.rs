//! The workload for the disk fault scripts (`scripts/disks/power_loss.sh`, `scripts/disks/disk_full.sh`,
//! `scripts/disks/disk_error.sh`). It writes numbered values, records the acknowledged values on a healthy disk, and
//! verifies them later. The scripts create, break and repair the disks.
//!
//! This program never shuts a node down cleanly. The process simply exits, as in a crash.

mod disk_error;
mod disk_full;
mod ledger;
mod load;
mod nodes;
mod value;
mod verify;

use clap::{Args, Parser, Subcommand};
use ledger::Ledger;
use load::Load;
use nodes::{Nodes, Settings};
use raftyard::settings::{Durability, WriteMode};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

/// How long the load continues after the log has failed, in order to catch acknowledgements that must no longer occur.
const AFTER_FAILURE: Duration = Duration::from_millis(300);

#[derive(Debug, Parser)]
#[command(
    name = "raftyard-disk",
    version,
    about = "Writes to failing disks, and verifies that acknowledged writes survive"
)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    setup: Setup,
}

#[derive(Debug, Args)]
struct Setup {
    /// One or three data directories, with one node in each.
    #[arg(long, value_delimiter = ',', required = true)]
    dirs: Vec<PathBuf>,
    /// The file that records acknowledged writes. It must be on a healthy disk.
    #[arg(long)]
    ledger: PathBuf,
    /// The number of this run. Runs that share a ledger need different numbers.
    #[arg(long, default_value_t = 0)]
    run: u64,
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Acknowledge writes before they are durable.
    #[arg(long)]
    durability_none: bool,
    /// Make a batch durable with a write and a linked fsync, instead of a single write.
    #[arg(long)]
    linked_sync: bool,
    /// Maximum number of batches in flight.
    #[arg(long, default_value_t = 1)]
    depth: usize,
    /// Segment size in bytes. The default is small, so that a run uses many segments.
    #[arg(long, default_value_t = 1 << 20)]
    segment_bytes: u64,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Write until the log fails, or for the given number of seconds.
    Load {
        #[arg(long)]
        seconds: Option<f64>,
    },
    /// Compare the contents of the directories with the ledger.
    Verify,
    /// Fill the disk while writing, and then free the space.
    Full {
        /// The file that fills the disk. It must be on the same disk as the data.
        #[arg(long)]
        filler: PathBuf,
    },
    /// Make the first node's disk fail while writing.
    Error {
        /// The file whose existence makes the disk fail.
        #[arg(long)]
        trigger: PathBuf,
    },
}

/// Describes a violated guarantee or a failure of the setup.
type Failure = String;

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).init();
    let done = match &arguments.command {
        Command::Load { seconds } => load(&arguments.setup, seconds.map(Duration::from_secs_f64)),
        Command::Verify => verify(&arguments.setup),
        Command::Full { filler } => {
            start(&arguments.setup).and_then(|load| disk_full::run(&load, filler, &arguments.setup))
        }
        Command::Error { trigger } => {
            start(&arguments.setup).and_then(|load| disk_error::run(&load, trigger, arguments.setup.seed))
        }
    };
    // Exit without running destructors. Clean shutdown is not under test, and it could block on a dead disk.
    let code = match done {
        Ok(summary) => {
            println!("{summary}");
            0
        }
        Err(failure) => {
            println!("FAIL: {failure}");
            1
        }
    };
    std::process::exit(code)
}

fn open(setup: &Setup) -> Result<Nodes, Failure> {
    let durability = if setup.durability_none { Durability::None } else { Durability::Sync };
    let write_mode = if setup.linked_sync { WriteMode::LinkedSync } else { WriteMode::Dsync };
    let settings = Settings { durability, segment_bytes: setup.segment_bytes, write_mode, wal_depth: setup.depth };
    Nodes::open(&setup.dirs, settings).map_err(|error| format!("the node does not open: {error}"))
}

fn start(setup: &Setup) -> Result<Arc<Load>, Failure> {
    let ledger = Ledger::open(&setup.ledger).map_err(|error| format!("{}: {error}", setup.ledger.display()))?;
    let nodes = open(setup)?;
    nodes.create_groups().map_err(|error| format!("a group was not created: {error}"))?;
    println!("serving");
    Ok(Load::start(nodes, ledger, setup.run, setup.seed))
}

fn load(setup: &Setup, within: Option<Duration>) -> Result<String, Failure> {
    let load = start(setup)?;
    let failed = load.wait_for(within.unwrap_or(Duration::MAX), Load::log_failed).is_some();
    if failed {
        std::thread::sleep(AFTER_FAILURE);
    }
    let (acknowledged, after) = (load.acknowledged(), load.acknowledged_after());
    if after > 0 {
        return Err(format!("{after} values were acknowledged after the log had failed"));
    }
    Ok(format!("acknowledged={acknowledged} log_failed={failed} others: {}", load.error_summary()))
}

fn verify(setup: &Setup) -> Result<String, Failure> {
    let ledger = ledger::read(&setup.ledger).map_err(|error| format!("{}: {error}", setup.ledger.display()))?;
    let verdict = verify::verify(&open(setup)?, &ledger);
    if verdict.is_good() { Ok(verdict.to_string()) } else { Err(verdict.to_string()) }
}
