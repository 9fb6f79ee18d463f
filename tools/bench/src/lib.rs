//! `raftyard bench`: applies load to a cluster, and measures and verifies the results. The nodes run in this process,
//! on separate hosts, or in an existing server.
//!
//! The benchmark uses only the library's public API. It owns the data directory of the run, and removes the directory
//! however the run ends.
//!
//! The Rust API of this crate may change in any release.

#![forbid(unsafe_code)]

mod baseline;
mod bounded;
mod cluster;
mod cpus;
mod data_dir;
mod disk;
mod environment;
mod histogram;
mod hosts;
mod ledger;
mod load;
mod local;
mod long_run;
#[cfg(feature = "lsm")]
mod lsm;
mod meters;
mod nodes;
mod options;
mod paced_baseline;
#[cfg(feature = "cluster")]
mod partitions;
mod ports;
#[cfg(test)]
mod ports_tests;
mod random;
mod read_check;
#[cfg(feature = "lsm")]
mod records;
mod report;
mod requests;
mod routes;
mod run;
mod slots;
mod stages;
mod storage;
mod sweep;
mod target;
mod usage;
pub mod verify;

use bounded::Findings;
use cluster::ClusterError;
use data_dir::DataDirError;
use hosts::HostError;
pub use options::BenchCommand;
use options::{BenchArgs, ReportArgs, Tool};
use raftyard_terminal::exit::{self, CommandError};
use raftyard_terminal::interrupt::Interrupt;
use raftyard_terminal::progress::Progress;
use raftyard_terminal::stdout::print;
use report::{Comparison, Config, Report, files, table};
use run::{FinishedRun, Run};
use std::io::Write;
use std::path::PathBuf;
use target::{TargetError, Topology};

/// The reason why a benchmark failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BenchError {
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The in-process cluster failed.
    #[error(transparent)]
    Cluster(ClusterError),
    /// The hardware baseline could not be measured.
    #[error("measuring the hardware baseline failed: {0}")]
    Baseline(std::io::Error),
    /// Running nodes can't be measured.
    #[error(transparent)]
    Target(#[from] TargetError),
    /// A run on separate hosts failed.
    #[error(transparent)]
    Host(HostError),
    /// The records could not be written.
    #[error("the cluster stopped accepting writes after {0} records; check its free disk space, or lower --records")]
    Preload(u32),
    /// The range of value sizes is empty.
    #[error("--value-bytes-max {max} is less than --value-bytes {min}; raise --value-bytes-max or lower --value-bytes")]
    ValueRange { min: u32, max: u32 },
    /// Flags contradict each other.
    #[error("{0}")]
    Contradiction(&'static str),
    /// The HTML report would overwrite a JSON report.
    #[error("--html {}: this would overwrite the JSON report; specify another file", .0.display())]
    SameFile(PathBuf),
    /// An earlier run can't be read.
    #[error("{}: {source}; specify a file written by a completed `raftyard bench --json` run", path.display())]
    Input { path: PathBuf, source: std::io::Error },
    /// Some reads returned stale or unknown values.
    #[error("NOT VERIFIED: {0} reads returned a stale value, or a value that was never written")]
    StaleReads(u64),
    /// Signal handlers cannot be installed.
    #[error("cannot install signal handlers: {0}")]
    Signals(std::io::Error),
    /// The report could not be written.
    #[error("{flag} {}: {source}; specify a writable path", path.display())]
    Output {
        /// The flag that specified the file.
        flag: &'static str,
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The table could not be written.
    #[error("cannot write to standard output: {0}")]
    Stdout(std::io::Error),
    /// Nothing was acknowledged in the window.
    #[error(
        "no operation was acknowledged during the measurement; if the table lists no errors, raise --duration or --rate"
    )]
    NothingAcknowledged,
    /// The verification found a violated guarantee.
    #[error(
        "NOT VERIFIED: {unequal} mismatches between replicas, and {broken} operations lost, duplicated or misreported"
    )]
    Unverified {
        /// The number of mismatches between replicas.
        unequal: u64,
        /// The number of operations whose effect did not match their reply.
        broken: u64,
    },
    /// The process received a signal.
    #[error("interrupted; the benchmark's data was removed")]
    Interrupted,
}

impl From<ClusterError> for BenchError {
    fn from(error: ClusterError) -> BenchError {
        match error {
            ClusterError::Interrupted => BenchError::Interrupted,
            error => BenchError::Cluster(error),
        }
    }
}

impl From<HostError> for BenchError {
    fn from(error: HostError) -> BenchError {
        match error {
            HostError::Interrupted => BenchError::Interrupted,
            error => BenchError::Host(error),
        }
    }
}

impl BenchError {
    fn exit_code(&self) -> u8 {
        match self {
            BenchError::Interrupted => exit::INTERRUPTED,
            BenchError::Unverified { .. } | BenchError::StaleReads(_) => exit::UNVERIFIED,
            BenchError::ValueRange { .. } | BenchError::SameFile(_) | BenchError::Contradiction(_) => exit::USAGE,
            _ => exit::FAILED,
        }
    }

    fn check(interrupt: &Interrupt) -> Result<(), BenchError> {
        if interrupt.is_set() { Err(BenchError::Interrupted) } else { Ok(()) }
    }
}

/// Runs the benchmark, or reads earlier runs, and prints the report.
///
/// # Errors
/// Fails if the benchmark cannot run, or if the cluster violated a guarantee.
pub fn run(command: BenchCommand) -> Result<(), CommandError> {
    let result = match command.tool {
        Some(Tool::Report(args)) => compare(&args),
        Some(Tool::Node(args)) => hosts::serve(&args),
        None => measure(command.args),
    };
    result.map_err(|error| CommandError::new(&error, error.exit_code()))
}

fn compare(args: &ReportArgs) -> Result<(), BenchError> {
    let runs = args.runs.iter().map(|path| files::read(path)).collect::<Result<Vec<_>, _>>()?;
    let comparison = Comparison { runs: &runs, tolerance_percent: args.floor_tolerance };
    if let Some(path) = &args.html {
        files::check_distinct(path, &args.runs)?;
        files::write_page(path, comparison)?;
    }
    let text = match &runs[..] {
        [run] => run.config.introduction() + &table::of_run(run),
        _ => table::of_comparison(comparison),
    };
    print(&text).map_err(BenchError::Stdout)
}

fn measure(mut args: BenchArgs) -> Result<(), BenchError> {
    if let Some(max) = args.value_bytes_max.filter(|max| *max < args.value_bytes) {
        return Err(BenchError::ValueRange { min: args.value_bytes, max });
    }
    args.apply_implied();
    if let Some(contradiction) = args.contradiction() {
        return Err(BenchError::Contradiction(contradiction));
    }
    files::prepare(&args)?;
    let topology = (!args.target.is_empty()).then(|| Topology::discover(&args)).transpose()?;
    if let Some(topology) = &topology {
        args.nodes = topology.processes.unwrap_or(topology.nodes.len() as u16);
        args.groups = topology.leaders.len() as u32;
        (args.durability, args.tls) = (topology.durability, args.tls_ca.is_some());
    }
    let interrupt = Interrupt::listen().map_err(BenchError::Signals)?;
    let machine_cores = cpus::available();
    let config = Config { pinned: args.is_in_process() && args.cores() <= machine_cores, machine_cores, args };
    print(&config.introduction()).map_err(BenchError::Stdout)?;
    let mut progress = Progress::new();
    let run = Run { config: &config, progress: &mut progress, interrupt: &interrupt };
    let measured = match &topology {
        Some(topology) => run.on_target(topology),
        None if config.args.is_in_process() => run.in_process(),
        None => run.on_hosts(),
    };
    progress.clear();
    let FinishedRun { report, findings, failure } = measured?;
    BenchError::check(&interrupt)?;
    // Write the files first, so that they are complete even if printing the table blocks or fails.
    let written = files::write_all(&report);
    let printed = print(&table::of_run(&report)).map_err(BenchError::Stdout);
    // A violated guarantee takes precedence over the other errors.
    check_results(&report, &findings)
        .and(failure.map_or(Ok(()), |failure| Err(failure.into())))
        .and(written)
        .and(printed)
}

fn check_results(report: &Report, findings: &Findings) -> Result<(), BenchError> {
    for fault in &findings.listed {
        // Ignore write errors, because the exit code also reports the failure.
        let _ = writeln!(std::io::stderr(), "{fault}");
    }
    if !findings.replicas_equal() || !findings.acknowledged_applied_once() {
        return Err(BenchError::Unverified { unequal: findings.unequal, broken: findings.broken });
    }
    if let Some(stale @ 1..) = report.verified.stale_reads {
        return Err(BenchError::StaleReads(stale));
    }
    if report.acknowledged == 0 {
        return Err(BenchError::NothingAcknowledged);
    }
    Ok(())
}
