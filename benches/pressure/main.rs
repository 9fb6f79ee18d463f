//! Benchmarks of a cluster under pressure: overload, the effect of a greedy, slow or large group on the other groups of its
//! core, and the effect of a node restart on writers.
//! `cargo run --release -p raftyard-benches --bin pressure -- --help`

mod cluster;
mod comeback;
mod engine;
mod fairness;
mod load;
mod neighbours;
mod overload;

use clap::{Parser, Subcommand};

use std::path::PathBuf;
use std::process::ExitCode;

type Failure = Box<dyn std::error::Error>;

/// What a cluster does with more than it can do
#[derive(Clone, Debug, Parser)]
#[command(name = "pressure")]
struct Options {
    #[command(subcommand)]
    what: What,
    /// Nodes, all in this process; every group has a replica on each
    #[arg(long, global = true, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=9))]
    nodes: u64,
    /// Groups
    #[arg(long, global = true, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    groups: u64,
    /// Bytes of every command
    #[arg(long, global = true, value_name = "BYTES", default_value_t = 128)]
    value_bytes: usize,
    /// Size of a log's segments
    #[arg(long, global = true, value_name = "MIB", default_value_t = 64, value_parser = clap::value_parser!(u64).range(1..=1024))]
    segment_mib: u64,
    /// Where the nodes' data goes, into a new folder that is removed at the end; needs direct I/O
    #[arg(long, global = true, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
}

#[derive(Clone, Debug, Subcommand)]
enum What {
    /// Finds what the cluster sustains, offers many times that, and shows what becomes of it
    Overload(overload::Options),
    /// Latency of light groups beside one at full speed, and without it
    Fairness(fairness::Options),
    /// Ends a node and starts it again under load: when leaders are even again, and latency until then
    Comeback(comeback::Options),
    /// Latency of light groups beside one whose engine blocks, and without it
    Blocking(neighbours::Blocking),
    /// Latency of light groups while a large snapshot is sent, and without it
    Snapshot(neighbours::Snapshot),
    /// Throughput of the example's storage engine, replicated and alone
    Engine(engine::Options),
}

fn main() -> ExitCode {
    let options = Options::parse();
    let done: Result<(), Failure> = match &options.what {
        What::Overload(overload) => overload::run(&options, overload),
        What::Fairness(fairness) => fairness::run(&options, fairness),
        What::Blocking(blocking) => neighbours::blocking(&options, blocking),
        What::Snapshot(snapshot) => neighbours::snapshot(&options, snapshot),
        What::Engine(engine) => engine::run(&options, engine),
        What::Comeback(comeback) => comeback::run(&options, comeback),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("pressure: {error}");
            ExitCode::FAILURE
        }
    }
}
