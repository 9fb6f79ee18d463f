//! Measures the cost of many groups on three node processes: while idle, after a kill and during recovery. Prints a table, and
//! optionally JSON.
//! `cargo run --release -p raftyard-benches --bin scale -- --help`

mod cluster;
mod node;

use clap::{Parser, Subcommand};
use cluster::{Cluster, NODES};
use node::{Request, clock};
use serde::Serialize;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

type Failure = Box<dyn std::error::Error>;

/// Maximum time for the groups to start serving before the run fails.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Measures the cost of many idle groups, and their failover and recovery times
#[derive(Debug, Parser)]
#[command(name = "scale", args_conflicts_with_subcommands = true)]
struct Options {
    #[command(subcommand)]
    process: Option<Process>,
    /// Numbers of groups, with one run for each
    #[arg(long, value_name = "N,..", value_delimiter = ',', default_value = "100,10000,100000",
        value_parser = clap::value_parser!(u64).range(1..=4_000_000))]
    groups: Vec<u64>,
    /// Duration of the idle measurement
    #[arg(long, value_name = "SECONDS", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=3600))]
    rest: u64,
    /// Parent of the nodes' temporary data directories; must support direct I/O
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// Write the results to this file as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
enum Process {
    /// Runs one node; the benchmark starts these processes itself
    #[command(hide = true)]
    Node(node::Start),
}

/// The results for one group count.
#[derive(Debug, Serialize)]
struct Figures {
    groups: u64,
    create_seconds: f64,
    all_serve_seconds: f64,
    /// Percentage of one core, on the busiest node.
    idle_cpu_percent: f64,
    /// Summed over all connections between one pair of nodes, in both directions.
    heartbeat_bytes_a_second: Option<f64>,
    resident_bytes_a_replica: f64,
    /// Failover time of the groups that the killed node led.
    taken_over_p50_ms: f64,
    taken_over_p99_ms: f64,
    /// Time from restarting all killed nodes until all groups serve.
    all_back_seconds: f64,
}

fn main() -> ExitCode {
    let options = Options::parse();
    let done = match &options.process {
        Some(Process::Node(start)) => node::run(start),
        None => run(&options),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("scale: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(options: &Options) -> Result<(), Failure> {
    println!("three single-core nodes, durable, heartbeat 100 ms, election timeout 1 to 2 s; counter state machines");
    println!(
        "{:>8} {:>8} {:>9} {:>9} {:>10} {:>10} {:>10} {:>10} {:>9}",
        "groups", "create s", "serve s", "idle cpu", "bytes/s", "B/replica", "1 dead p50", "p99 ms", "all back"
    );
    let mut all = Vec::new();
    for &groups in &options.groups {
        let figures = measure(groups, options)?;
        print(&figures);
        all.push(figures);
    }
    if let Some(path) = &options.json {
        std::fs::write(path, serde_json::to_string_pretty(&all)?)?;
    }
    Ok(())
}

fn measure(groups: u64, options: &Options) -> Result<Figures, Failure> {
    let dir = tempfile::Builder::new().prefix("raftyard-scale-").tempdir_in(&options.dir)?;
    let mut cluster = Cluster::start(dir.path().to_owned())?;
    let empty = cluster.usage()?;
    let started = clock();
    let created: Vec<f64> = cluster.broadcast(&Request::Create(groups))?;
    let served = cluster.serving(started, groups as usize, TIMEOUT)?;
    let (idle_cpu_percent, heartbeat_bytes_a_second) = measure_idle(&mut cluster, options)?;
    let full = cluster.usage()?;
    let grown = full.iter().zip(&empty).map(|(full, empty)| full.resident_bytes.saturating_sub(empty.resident_bytes));

    let led: Vec<usize> = cluster.broadcast(&Request::Led)?;
    let killed = clock();
    cluster.kill(0);
    let taken_over = cluster.serving(killed, led[0], TIMEOUT)?;

    (0..NODES).for_each(|node| cluster.kill(node));
    let restarted = clock();
    (0..NODES).try_for_each(|node| cluster.start_node(node))?;
    let back = cluster.serving(restarted, groups as usize, TIMEOUT)?;
    Ok(Figures {
        groups,
        create_seconds: highest(created),
        all_serve_seconds: highest(served) / 1e3,
        idle_cpu_percent,
        heartbeat_bytes_a_second,
        resident_bytes_a_replica: highest(grown.map(|bytes| bytes as f64)) / groups as f64,
        taken_over_p50_ms: quantile(&taken_over, 0.5),
        taken_over_p99_ms: quantile(&taken_over, 0.99),
        all_back_seconds: highest(back) / 1e3,
    })
}

/// Measures idle nodes. Returns the percentage of one core, and the bytes per second between a pair of nodes.
fn measure_idle(cluster: &mut Cluster, options: &Options) -> Result<(f64, Option<f64>), Failure> {
    // Wait until leadership has returned to the preferred nodes, and the first heartbeats have synchronised the lists of
    // groups.
    let started = clock();
    while cluster.broadcast::<usize>(&Request::Displaced)?.iter().sum::<usize>() > 0 {
        if clock() - started > TIMEOUT.as_nanos() as u64 {
            return Err(format!("leadership is still unbalanced after {TIMEOUT:?}").into());
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    std::thread::sleep(Duration::from_secs(5));
    let (usage, bytes, started) = (cluster.usage()?, cluster.bytes_sent(), clock());
    std::thread::sleep(Duration::from_secs(options.rest));
    let (later, sent) = (cluster.usage()?, cluster.bytes_sent());
    let seconds = (clock() - started) as f64 / 1e9;
    let used = later.iter().zip(&usage).map(|(later, usage)| later.cpu_seconds - usage.cpu_seconds);
    let pairs = (NODES * (NODES - 1) / 2) as f64;
    let bytes = bytes.zip(sent).map(|(before, after)| after.saturating_sub(before) as f64 / pairs / seconds);
    Ok((highest(used) / seconds * 100.0, bytes))
}

fn highest(values: impl IntoIterator<Item = f64>) -> f64 {
    values.into_iter().fold(0.0, f64::max)
}

/// Returns a quantile of sorted values.
fn quantile(sorted: &[f64], quantile: f64) -> f64 {
    let rank = (sorted.len() as f64 * quantile).ceil() as usize;
    sorted.get(rank.saturating_sub(1)).copied().unwrap_or_default()
}

fn print(figures: &Figures) {
    let bytes = figures.heartbeat_bytes_a_second.map_or("-".to_owned(), |bytes| format!("{bytes:.0}"));
    println!(
        "{:>8} {:>8.2} {:>9.2} {:>8.2}% {:>10} {:>10.0} {:>10.0} {:>10.0} {:>8.2}s",
        figures.groups,
        figures.create_seconds,
        figures.all_serve_seconds,
        figures.idle_cpu_percent,
        bytes,
        figures.resident_bytes_a_replica,
        figures.taken_over_p50_ms,
        figures.taken_over_p99_ms,
        figures.all_back_seconds,
    );
}
