//! Measures the cost of many groups on three node processes: while idle, after a kill and during recovery. Prints a table, and
//! optionally JSON.
//! `cargo run --release -p raftyard-benches --bin scale -- --help`

mod node;

use clap::{Parser, Subcommand};
use node::{Request, Usage, clock};
use raftyard_benches::cluster::{Cluster, Failure, NodeArgs, Process};
use raftyard_testkit::free_addresses;
use serde::Serialize;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::Duration;

const NODES: usize = 3;
/// Maximum time for the groups to start serving before the run fails.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Measures the cost of many idle groups, and their failover and recovery times
#[derive(Debug, Parser)]
#[command(name = "scale", args_conflicts_with_subcommands = true)]
struct Options {
    #[command(subcommand)]
    role: Option<Role>,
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
enum Role {
    /// Runs one node; the benchmark starts these processes itself
    #[command(hide = true)]
    Node(NodeArgs),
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
    let done = match &options.role {
        Some(Role::Node(args)) => node::run(args),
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
    let mut cluster = Cluster::new(&options.dir, free_addresses(NODES))?;
    cluster.start_all(spawn_node)?;

    let empty = usage(&mut cluster)?;
    let started = clock();
    let created: Vec<f64> = cluster.broadcast(&Request::Create(groups))?;
    let served = wait_until_serving(&mut cluster, started, groups as usize)?;
    let (idle_cpu_percent, heartbeat_bytes_a_second) = measure_idle(&mut cluster, options)?;
    let full = usage(&mut cluster)?;
    let grown = full.iter().zip(&empty).map(|(full, empty)| full.resident_bytes.saturating_sub(empty.resident_bytes));

    let led: Vec<usize> = cluster.broadcast(&Request::Led)?;
    let killed = clock();
    cluster.kill(0);
    let taken_over = wait_until_serving(&mut cluster, killed, led[0])?;

    (0..NODES).for_each(|node| cluster.kill(node));
    let restarted = clock();
    cluster.start_all(spawn_node)?;
    let back = wait_until_serving(&mut cluster, restarted, groups as usize)?;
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

fn spawn_node(args: &NodeArgs) -> Result<Process, Failure> {
    Process::spawn(Command::new(std::env::current_exe()?).arg("node"), args)
}

/// Waits until `groups` groups have started serving after `moment`. Returns their delays in milliseconds, in ascending
/// order.
fn wait_until_serving(cluster: &mut Cluster<Process>, moment: u64, groups: usize) -> Result<Vec<f64>, Failure> {
    loop {
        let served: Vec<Vec<u64>> = cluster.broadcast(&Request::ServedSince(moment))?;
        let mut times: Vec<f64> = served.iter().flatten().map(|at| (at - moment) as f64 / 1e6).collect();
        if times.len() >= groups {
            times.sort_by(f64::total_cmp);
            return Ok(times);
        }

        if clock() - moment > TIMEOUT.as_nanos() as u64 {
            return Err(format!("only {} of {groups} groups serve after {TIMEOUT:?}", times.len()).into());
        }
        std::thread::sleep(Duration::from_millis(200));
    }
}

/// Measures idle nodes. Returns the percentage of one core, and the bytes per second between a pair of nodes.
fn measure_idle(cluster: &mut Cluster<Process>, options: &Options) -> Result<(f64, Option<f64>), Failure> {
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
    let (earlier, bytes, started) = (usage(cluster)?, bytes_sent(cluster), clock());
    std::thread::sleep(Duration::from_secs(options.rest));
    let (later, sent) = (usage(cluster)?, bytes_sent(cluster));
    let seconds = (clock() - started) as f64 / 1e9;
    let used = later.iter().zip(&earlier).map(|(later, earlier)| later.cpu_seconds - earlier.cpu_seconds);
    let pairs = (NODES * (NODES - 1) / 2) as f64;
    let bytes = bytes.zip(sent).map(|(before, after)| after.saturating_sub(before) as f64 / pairs / seconds);
    Ok((highest(used) / seconds * 100.0, bytes))
}

fn usage(cluster: &mut Cluster<Process>) -> Result<Vec<Usage>, Failure> {
    cluster.broadcast(&Request::Usage)
}

/// Bytes that the nodes have sent each other so far, as the kernel counts them; `None` without `ss` (iproute2).
fn bytes_sent(cluster: &Cluster<Process>) -> Option<u64> {
    let ports = cluster.addresses().iter().map(|address| format!("sport = :{0} or dport = :{0}", address.port()));
    let filter = ports.collect::<Vec<_>>().join(" or ");

    let output = Command::new("ss").args(["-tniH", &filter]).output().ok().filter(|output| output.status.success())?;
    let text = String::from_utf8(output.stdout).ok()?;
    Some(text.split_whitespace().filter_map(|word| word.strip_prefix("bytes_sent:")?.parse::<u64>().ok()).sum())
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
