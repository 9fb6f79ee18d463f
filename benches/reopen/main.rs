//! Measures how long a large log takes to open after a clean shutdown and after a crash, compared with raft-engine holding the
//! same entries. Raftyard reads with direct I/O, and raft-engine reads from the page cache.
//! `cargo run --release -p raftyard-benches --features rival --bin reopen -- --help`

use bytes::Bytes;
use clap::Parser;
use indicatif::{ProgressBar, ProgressStyle};
use raft::eraftpb::Entry;
use raft_engine::{Config, Engine, LogBatch, MessageExt};
use raftyard_benches::log::{Failure, Log};
use raftyard_storage::io::WalId;
use raftyard_storage::wal::WalConfig;
use raftyard_testkit::Rng;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Number of entries per write. Each entry belongs to a different group.
const BATCH: u64 = 512;

/// Measures how long a large log takes to open
#[derive(Clone, Debug, Parser)]
#[command(name = "reopen")]
struct Options {
    /// Total number of entries in all groups
    #[arg(long, value_name = "N", default_value_t = 3_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    entries: u64,
    /// Number of groups
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    groups: u64,
    /// Entry size in bytes
    #[arg(long, value_name = "N", default_value_t = 128, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    value_bytes: u32,
    /// Number of measurements for each kind of startup; more entries are written before each crash
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    times: u32,
    /// Parent of the logs' temporary directories; must support direct I/O
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
}

fn main() -> ExitCode {
    match run(&Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("reopen: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(options: &Options) -> Result<(), Failure> {
    let mut rng = Rng::new(1);
    let pool: Vec<u8> = (0..1 << 17).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
    let load = Load { options, pool: pool.into() };
    println!("{} entries of {} B in {} groups", options.entries, options.value_bytes, options.groups);
    let (clean, after_crash) = load.ours()?;
    print("raftyard, after a clean shutdown", clean);
    print("raftyard, after a crash", after_crash);
    print("raft-engine 0.4", load.rival()?);
    Ok(())
}

fn print(name: &str, mut times: Vec<Duration>) {
    times.sort_unstable();
    let [median, max] = [times[times.len() / 2], times[times.len() - 1]].map(|time| time.as_secs_f64() * 1e3);
    println!("{name:32}{median:>8.0} ms median{max:>8.0} ms maximum");
}

struct Load<'a> {
    options: &'a Options,
    pool: Bytes,
}

impl Load<'_> {
    /// Returns the group, index and data of the `n`-th entry. Groups and indexes start at 1.
    fn entry(&self, n: u64) -> (u64, u64, Bytes) {
        let len = self.options.value_bytes as usize;
        let at = Rng::new(n).below((self.pool.len().saturating_sub(len)) as u64) as usize;
        (n % self.options.groups + 1, n / self.options.groups + 1, self.pool.slice(at..at + len.min(self.pool.len())))
    }

    fn ours(&self) -> Result<(Vec<Duration>, Vec<Duration>), Failure> {
        let dir = tempfile::Builder::new().prefix("raftyard-reopen-").tempdir_in(&self.options.dir)?;
        let (mut log, _) = Log::open(dir.path(), config(false), false)?;
        log.create_groups(self.options.groups)?;
        self.write(&mut log, 0, self.options.entries)?;
        log.close()?;
        let (mut clean, mut after_crash, mut written) = (Vec::new(), Vec::new(), self.options.entries);
        for round in 0..u64::from(self.options.times) {
            let (mut log, took) = self.open(dir.path(), written, true)?;
            clean.push(took);
            // Write a different amount in each round, so that the crash hits different phases of checkpointing.
            let more = self.options.entries * (round + 1) / u64::from(self.options.times) / 3;
            self.write(&mut log, written, more)?;
            written += more;
            drop(log);
            let (log, took) = self.open(dir.path(), written, false)?;
            after_crash.push(took);
            log.close()?;
        }
        Ok((clean, after_crash))
    }

    fn open(&self, dir: &Path, written: u64, clean: bool) -> Result<(Log, Duration), Failure> {
        let started = Instant::now();
        let (log, recovered) = Log::open(dir, config(true), false)?;
        let took = started.elapsed();
        let found: u64 = recovered.groups.iter().map(|group| group.last.index.0).sum();
        if found != written || recovered.stats.clean != clean || !recovered.damage.is_empty() {
            return Err(format!("{found} entries of {written} found; {:?}", recovered.stats).into());
        }
        Ok((log, took))
    }

    fn write(&self, log: &mut Log, from: u64, count: u64) -> Result<(), Failure> {
        let bar = ProgressBar::new(count);
        bar.set_style(ProgressStyle::with_template("{pos}/{len} entries [{bar:40}] {eta} left")?.progress_chars("=> "));
        for n in from..from + count {
            while !log.has_room() {
                log.turn()?;
            }
            log.record(self.entry(n));
            if n.is_multiple_of(BATCH) {
                log.turn()?;
                bar.inc(BATCH);
            }
        }
        bar.finish_and_clear();
        log.settle()
    }

    fn rival(&self) -> Result<Vec<Duration>, Failure> {
        let dir = tempfile::Builder::new().prefix("raftyard-reopen-").tempdir_in(&self.options.dir)?;
        let config = || Config { dir: dir.path().to_string_lossy().into_owned(), ..Config::default() };
        let engine = Engine::open(config())?;
        let mut batch = LogBatch::with_capacity(BATCH as usize);
        for n in 0..self.options.entries {
            let (group, index, data) = self.entry(n);
            batch.add_entries::<Entries>(group, &[Entry { term: 1, index, data, ..Entry::default() }])?;
            if n.is_multiple_of(BATCH) {
                engine.write(&mut batch, false)?;
            }
        }
        engine.write(&mut batch, true)?;
        drop(engine);
        let mut times = Vec::new();
        for _ in 0..self.options.times {
            let started = Instant::now();
            drop(Engine::open(config())?);
            times.push(started.elapsed());
        }
        Ok(times)
    }
}

fn config(initialised: bool) -> WalConfig {
    WalConfig { initialised, ..WalConfig::new(WalId(0)) }
}

struct Entries;

impl MessageExt for Entries {
    type Entry = Entry;

    fn index(entry: &Entry) -> u64 {
        entry.index
    }
}
