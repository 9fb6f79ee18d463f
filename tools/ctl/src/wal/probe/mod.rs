//! `raftyard wal probe`: measures every write configuration of a log on one disk, on an idle and on a busy host.
//!
//! The probe writes only to an unnamed temporary file, which disappears however the process exits.

mod advice;
mod busy;
mod cell;
mod table;

use advice::Advice;
use busy::Busy;
use cell::{Cell, Measured, Measurement};
use clap::Args;
use raftyard_storage::device::{self, DirectoryError, RawFile};
use raftyard_terminal::interrupt::Interrupt;
use raftyard_terminal::progress::Progress;
use raftyard_terminal::stdout::print;
use raftyard_terminal::value::Unit;
use serde::Serialize;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use table::Table;

/// Length of the file that is written over and over.
const FILE_BYTES: u64 = 64 << 20;
/// The number of passes over all configurations. Each configuration's time is spread over the run, because disk
/// performance drifts.
const PASSES: u64 = 2;

/// What to measure.
#[derive(Clone, Debug, Args)]
pub struct ProbeArgs {
    /// A directory on the disk to measure
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,

    /// Total measurement time in seconds. Shorter runs make the high percentiles less accurate
    #[arg(long, value_name = "S", default_value_t = 25, value_parser = Unit::Seconds.flag(2..=3600_u64))]
    seconds: u64,

    /// Print JSON instead of tables
    #[arg(long)]
    json: bool,
}

/// Why the disk was not measured.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProbeError {
    /// io_uring is not available.
    #[error(transparent)]
    Uring(#[from] device::ProbeError),
    /// The directory cannot be used.
    #[error("--dir {}: {source}", path.display())]
    Dir {
        /// The directory.
        path: PathBuf,
        /// The cause.
        source: DirectoryError,
    },
    /// The device failed while it was measured.
    #[error("a write failed: {0}")]
    Write(std::io::Error),
    /// Signal handlers cannot be installed.
    #[error("cannot install signal handlers: {0}")]
    Signals(std::io::Error),
    /// The threads that keep the host busy cannot be started.
    #[error("cannot start a thread: {0}")]
    Thread(std::io::Error),
    /// The report could not be written.
    #[error("cannot write to standard output: {0}")]
    Stdout(std::io::Error),
    /// The process received a signal.
    #[error("interrupted; the temporary file was removed")]
    Interrupted,
}

/// The report. Fields are only ever added: scripts read them.
#[derive(Debug, Serialize)]
struct Report {
    raftyard_version: &'static str,
    dir: PathBuf,
    cpus: usize,
    /// The host's one-minute load average before the measurement.
    load_before: f64,
    cells: Vec<Measured>,
    /// Whether file and buffers may be registered; a low memlock limit forbids it.
    registration_allowed: bool,
    advice: Advice,
}

/// Measures and prints.
///
/// # Errors
/// Fails if the disk cannot be measured or the report cannot be printed.
pub(crate) fn run(args: &ProbeArgs) -> Result<(), ProbeError> {
    let interrupt = Interrupt::listen().map_err(ProbeError::Signals)?;
    let load_before = load();
    device::probe()?;
    let mut progress = Progress::new();
    progress.phase("filling a file", 1);
    let file =
        RawFile::create(&args.dir, FILE_BYTES).map_err(|source| ProbeError::Dir { path: args.dir.clone(), source })?;
    let measured = measure(args, &file, &mut progress, &interrupt);
    progress.clear();
    let (cells, registration_allowed) = measured?;
    let report = Report {
        raftyard_version: env!("CARGO_PKG_VERSION"),
        dir: args.dir.clone(),
        cpus: cpus(),
        load_before,
        advice: Advice::from(&cells),
        cells,
        registration_allowed,
    };
    if args.json {
        let json = serde_json::to_string_pretty(&report).map_err(std::io::Error::from);
        let json = json.map_err(ProbeError::Stdout)?;
        return print(&format_args!("{json}\n")).map_err(ProbeError::Stdout);
    }
    print(&Table(&report)).map_err(ProbeError::Stdout)
}

/// Measures every configuration. Also returns whether registration was allowed.
fn measure(
    args: &ProbeArgs,
    file: &RawFile,
    progress: &mut Progress,
    interrupt: &Interrupt,
) -> Result<(Vec<Measured>, bool), ProbeError> {
    let mut cells = Cell::all().into_iter().map(Measurement::new).collect::<Vec<_>>();
    let share = Duration::from_secs(args.seconds) / u32::try_from(cells.len() as u64 * PASSES).expect("few cells");
    let mut registration_allowed = true;
    let mut step = 0;
    progress.phase("measuring", cells.len() as u64 * PASSES);
    for _ in 0..PASSES {
        for busy in [false, true] {
            let _busy = if busy { Some(Busy::start(cpus()).map_err(ProbeError::Thread)?) } else { None };
            for measurement in cells.iter_mut().filter(|m| m.cell.busy == busy) {
                if !measurement.cell.registered || registration_allowed {
                    match measurement.run(file, share, || interrupt.is_set()) {
                        Err(error) if measurement.cell.registered && cell::is_memlock(&error) => {
                            registration_allowed = false;
                        }
                        result => result.map_err(ProbeError::Write)?,
                    }
                }
                if interrupt.is_set() {
                    return Err(ProbeError::Interrupted);
                }
                step += 1;
                let now = Instant::now();
                if progress.is_due(now) {
                    progress.draw(now, step, measurement.cell.to_string());
                }
            }
        }
    }
    Ok((cells.iter().filter_map(Measurement::summarize).collect(), registration_allowed))
}

fn cpus() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// The host's one-minute load average, or 0 if it is not available.
fn load() -> f64 {
    let told = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    told.split(' ').next().and_then(|minute| minute.parse().ok()).unwrap_or(0.0)
}
