//! Measures replicated, durable writes without Raft. The threads, sockets and disk writes are those of `raftyard bench`, but
//! there is no protocol, a group is only a block of memory, and all writes in flight move in one lock-step round.
//!
//! The CPU time per write estimates the least that any implementation needs. The latency is such an estimate only for one
//! node, because a round waits for all nodes and not for a majority.
//! `cargo run --release -p raftyard-benches --bin bare -- --help`

mod groups;
mod node;

use clap::Parser;
use groups::Groups;
use node::{Node, RECORD_HEADER_BYTES};
use raftyard_benches::cpu::cpu_time;
use raftyard_benches::log::Failure;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// The allocator of `raftyard bench`. It uses huge pages, which make cache misses cheaper.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Maximum size of the values of one round.
const ROUND_BYTES_MAX: usize = 16 << 20;

/// Measures replicated, durable writes without Raft
#[derive(Debug, Parser)]
#[command(name = "bare")]
struct Options {
    /// Number of nodes, each of which is one thread
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=7))]
    nodes: u16,
    /// Number of writes in each round
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..))]
    concurrency: u32,
    /// Size of each value
    #[arg(long, value_name = "BYTES", default_value_t = 128)]
    value_bytes: u32,
    /// Number of groups, of which each write changes one on every node
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    groups: u32,
    /// Size of the state of a group on one node
    #[arg(long, value_name = "BYTES", default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=1024))]
    state_bytes: u16,
    /// Start this many rounds per second, instead of starting each round when the previous one has completed
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Duration of the measurement
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Directory for the temporary files
    #[arg(long, value_name = "PATH", default_value = ".")]
    dir: PathBuf,
}

fn main() -> ExitCode {
    match run(&Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("bare: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(options: &Options) -> Result<(), Failure> {
    let (writes, nodes) = (options.concurrency as usize, usize::from(options.nodes));
    let record_bytes = RECORD_HEADER_BYTES + options.value_bytes as usize;
    if writes.saturating_mul(record_bytes) > ROUND_BYTES_MAX {
        return Err("a round may have at most 16 MiB; lower --concurrency or --value-bytes".into());
    }
    let shares: Vec<usize> = (0..nodes).map(|node| (writes + node) / nodes * record_bytes).collect();
    let (completed, completions) = mpsc::channel();
    let mut requests = Vec::new();
    for mut node in
        Node::connect(&options.dir, &shares).map_err(|error| format!("{}: {error}", options.dir.display()))?
    {
        let (sender, rounds) = mpsc::channel::<Vec<u8>>();
        let completed = completed.clone();
        requests.push(sender);
        let mut groups = Groups::new(options.groups as usize, usize::from(options.state_bytes));
        std::thread::spawn(move || {
            rounds.iter().try_for_each(|values| {
                groups.append(writes);
                completed.send(node.replicate(&values).map(|()| groups.apply()))
            })
        });
    }
    let round = || -> Result<(), Failure> {
        for (node, bytes) in requests.iter().zip(&shares) {
            node.send(vec![7; *bytes])?;
        }
        Ok(completions.iter().take(nodes).collect::<Result<(), _>>()?)
    };

    let (started, cpu_before) = (Instant::now(), cpu_time());
    let mut latencies = Vec::new();
    loop {
        // As in `raftyard bench`, the latency of a paced write starts when the write is due.
        let paced = |rate| started + Duration::from_secs(latencies.len() as u64) / rate;
        let due = options.rate.map_or_else(Instant::now, paced);
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        if !latencies.is_empty() && started.elapsed().as_secs() >= options.seconds {
            break;
        }
        round()?;
        latencies.push(due.elapsed());
    }
    let total = (latencies.len() * writes) as f64;
    let (per_second, cpu_us) = (total / started.elapsed().as_secs_f64(), micros(cpu_time() - cpu_before) / total);
    latencies.sort_unstable();
    let [p50, p99] = [50, 99].map(|percent| micros(latencies[latencies.len() * percent / 100]));
    println!("{:>12}{:>20}{:>12}{:>12}", "writes/s", "CPU per write, us", "p50, us", "p99, us");
    println!("{per_second:>12.0}{cpu_us:>20.2}{p50:>12.0}{p99:>12.0}");
    Ok(())
}

fn micros(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e6
}
