//! Writes many GiB to a log in which most groups grow and are compacted, while some stay idle. Reports the log's disk usage
//! compared with its live data, and the batch latency. Then it reads everything back, after a clean shutdown and after a crash.
//! `cargo run --release -p raftyard-benches --bin churn -- --help`

mod load;

use clap::Parser;
use hdrhistogram::Histogram;
use indicatif::{ProgressBar, ProgressStyle};
use load::Load;
use raftyard_benches::log::{Failure, Log};
use raftyard_storage::io::WalId;
use raftyard_storage::wal::WalConfig;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

const MIB: u64 = 1 << 20;
/// The log may use `LIVE_HALVES_MAX / 2` times its live data, plus `OVERHEAD_SEGMENTS` segments of fixed overhead. The overhead covers
/// the active segment, the next segment, the reserve for a full disk, and segments that wait for two checkpoints.
const LIVE_HALVES_MAX: u64 = 4;
const OVERHEAD_SEGMENTS: u64 = 8;

/// Measures a log's disk usage relative to its live data while groups are written and compacted
#[derive(Clone, Debug, Parser)]
#[command(name = "churn")]
struct Options {
    /// GiB to write, including padding and relocation
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    gib: u64,
    /// Number of groups; every sixteenth group is nearly idle
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    groups: u64,
    /// Entries that a group retains; it is compacted when it has twice as many
    #[arg(long, value_name = "N", default_value_t = 32, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    keep: u64,
    /// Entries per write, each in a random group
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u64).range(1..=4096))]
    batch: u64,
    /// Maximum entry size in bytes; the minimum is 64
    #[arg(long, value_name = "N", default_value_t = 2048, value_parser = clap::value_parser!(u64).range(65..=1_000_000))]
    value_bytes_max: u64,
    /// Segment size in MiB
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u16).range(16..=1024))]
    segment_mib: u16,
    /// Parent of the log's temporary directory; must support direct I/O
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
}

fn main() -> ExitCode {
    match run(&Options::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(3),
        Err(error) => {
            eprintln!("churn: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(options: &Options) -> Result<bool, Failure> {
    let dir = tempfile::Builder::new().prefix("raftyard-churn-").tempdir_in(&options.dir)?;
    let mut load = Load::new(options.groups, options.keep, options.value_bytes_max);
    let (mut log, _) = Log::open(dir.path(), config(options, false), false)?;
    log.create_groups(options.groups)?;
    println!(
        "{} groups, {} to {} entries each, segments of {} MiB",
        options.groups,
        options.keep,
        2 * options.keep,
        options.segment_mib
    );
    println!(
        "{:>8}{:>10}{:>10}{:>10}{:>8}{:>12}{:>12}{:>10}{:>10}{:>10}",
        "written", "live", "on disk", "allowed", "", "entries/s", "written B/B", "p50 us", "p99 us", "max us"
    );
    let bar = ProgressBar::new(options.gib);
    bar.set_style(ProgressStyle::with_template("{pos}/{len} GiB [{bar:40}] {eta} left")?.progress_chars("=> "));
    let mut worst = 0;
    for gib in 1..=options.gib {
        let row = Row::measure(&mut log, &mut load, options, dir.path(), gib << 30)?;
        worst = worst.max(row.percent());
        bar.suspend(|| println!("{gib:>7}G{row}"));
        bar.inc(1);
    }
    bar.finish_and_clear();
    println!(
        "peak disk usage is {worst} % of the limit: {LIVE_HALVES_MAX}/2 of the live data plus {OVERHEAD_SEGMENTS} segments"
    );
    log.close()?;
    let (mut log, took) = reopen(options, dir.path())?;
    println!(
        "opened in {:.0} ms after a clean shutdown; {} entries verified",
        took.as_secs_f64() * 1e3,
        load.verify(&mut log)?
    );
    for _ in 0..1000 {
        load.turn(&mut log, options.batch)?;
    }
    log.settle()?;
    drop(log);
    let (mut log, took) = reopen(options, dir.path())?;
    println!("opened in {:.0} ms after a crash; {} entries verified", took.as_secs_f64() * 1e3, load.verify(&mut log)?);
    Ok(worst <= 100)
}

fn config(options: &Options, initialised: bool) -> WalConfig {
    let segment_bytes = u64::from(options.segment_mib) << 20;
    WalConfig { initialised, segment_bytes, ..WalConfig::new(WalId(0)) }
}

fn reopen(options: &Options, dir: &Path) -> Result<(Log, Duration), Failure> {
    let started = Instant::now();
    let (log, recovered) = Log::open(dir, config(options, true), false)?;
    let took = started.elapsed();
    if !recovered.damage.is_empty() {
        return Err(format!("unexpected corruption: {:?}", recovered.damage).into());
    }
    Ok((log, took))
}

/// The measurements for one GiB of writes.
struct Row {
    live: u64,
    on_disk: u64,
    allowed: u64,
    entries_per_s: f64,
    amplification: f64,
    turns: Histogram<u64>,
}

impl Row {
    fn measure(log: &mut Log, load: &mut Load, options: &Options, dir: &Path, until: u64) -> Result<Row, Failure> {
        let mut turns = Histogram::new_with_bounds(1, 10_000_000_000, 3)?;
        let (started, entries, bytes, submitted_bytes) =
            (Instant::now(), load.entries, load.bytes, log.submitted_bytes);
        while log.submitted_bytes < until {
            let turn = Instant::now();
            load.turn(log, options.batch)?;
            turns.saturating_record(u64::try_from(turn.elapsed().as_nanos())?);
        }
        let live = log.wal.usage().live;
        let on_disk = std::fs::read_dir(dir.join("wal-0"))?.map(|file| Ok(file?.metadata()?.len()));
        Ok(Row {
            live,
            on_disk: on_disk.sum::<std::io::Result<u64>>()?,
            allowed: live * LIVE_HALVES_MAX / 2 + OVERHEAD_SEGMENTS * (u64::from(options.segment_mib) << 20),
            entries_per_s: (load.entries - entries) as f64 / started.elapsed().as_secs_f64(),
            amplification: (log.submitted_bytes - submitted_bytes) as f64 / (load.bytes - bytes) as f64,
            turns,
        })
    }

    fn percent(&self) -> u64 {
        self.on_disk * 100 / self.allowed
    }
}

impl std::fmt::Display for Row {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let at = |quantile| self.turns.value_at_quantile(quantile) / 1000;
        let [live, on_disk, allowed] = [self.live, self.on_disk, self.allowed].map(|bytes| bytes / MIB);
        let (percent, rate, amplification) = (self.percent(), self.entries_per_s, self.amplification);
        write!(f, "{live:>9}M{on_disk:>9}M{allowed:>9}M{percent:>6} %{rate:>12.0}{amplification:>12.2}")?;
        write!(f, "{:>10}{:>10}{:>10}", at(0.5), at(0.99), self.turns.max() / 1000)
    }
}
