//! Benchmarks of a cluster under pressure: overload, the effect of a greedy, slow or large group on the other groups of its
//! core, and the effect of a node restart on writers.
//! `cargo run --release -p raftyard-benches --bin pressure -- --help`

mod comeback;
mod cores;
mod engine;
mod fairness;
mod forwarding;
mod load;
mod neighbours;
mod overload;
mod retries;
mod testbed;

use clap::{Parser, Subcommand};
use raftyard_benches::cluster::Failure;
use std::path::PathBuf;
use std::process::ExitCode;

/// Measures a cluster under overload and other disturbances
#[derive(Clone, Debug, Parser)]
#[command(name = "pressure")]
struct Options {
    #[command(subcommand)]
    benchmark: Benchmark,
    /// Number of nodes, all in this process; every group has a replica on each node
    #[arg(long, global = true, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=9))]
    nodes: u64,
    /// Number of groups
    #[arg(long, global = true, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    groups: u64,
    /// Size of each command
    #[arg(long, global = true, value_name = "BYTES", default_value_t = 128)]
    value_bytes: usize,
    /// Size of a log's segments
    #[arg(long, global = true, value_name = "MIB", default_value_t = 64, value_parser = clap::value_parser!(u64).range(1..=1024))]
    segment_mib: u64,
    /// Parent of the nodes' temporary data directories; must support direct I/O
    #[arg(long, global = true, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
}

#[derive(Clone, Debug, Subcommand)]
enum Benchmark {
    /// Measures peak throughput, offers a multiple of it, and reports the outcomes
    Overload(overload::Options),
    /// Latency of light groups with and without a greedy group
    Fairness(fairness::Options),
    /// Restarts a node under load, and measures the time and latency until leadership is balanced
    Comeback(comeback::Options),
    /// Latency of light groups with and without a group whose engine blocks
    Blocking(neighbours::Blocking),
    /// Latency of light groups with and without a large snapshot transfer
    Snapshot(neighbours::Snapshot),
    /// Throughput of the example's storage engine, with and without replication
    Engine(engine::Options),
    /// Throughput of one node whose store sleeps, with one core and with several
    Cores(cores::Options),
    /// Latency of a write that a follower forwards, compared with a write on the leader
    Forwarding(forwarding::Options),
    /// Pauses the stores under clients that time out and retry, and reports when the retries end
    Retries(retries::Options),
}

fn main() -> ExitCode {
    let options = Options::parse();
    let done: Result<(), Failure> = match &options.benchmark {
        Benchmark::Overload(overload) => overload::run(&options, overload),
        Benchmark::Fairness(fairness) => fairness::run(&options, fairness),
        Benchmark::Blocking(blocking) => neighbours::blocking(&options, blocking),
        Benchmark::Snapshot(snapshot) => neighbours::snapshot(&options, snapshot),
        Benchmark::Engine(engine) => engine::run(&options, engine),
        Benchmark::Cores(cores) => cores::run(&options, cores),
        Benchmark::Forwarding(forwarding) => forwarding::run(&options, forwarding),
        Benchmark::Retries(retries) => retries::run(&options, retries),
        Benchmark::Comeback(comeback) => comeback::run(&options, comeback),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("pressure: {error}");
            ExitCode::FAILURE
        }
    }
}
