//! Measures three node processes with default settings on links with a set rate, delay and loss, and on throttled disks. Prints
//! Markdown tables that compare the results with their targets. Progress goes to stderr.
//!
//! Run it through `scripts/bench/links.sh`, which creates the network namespaces and the disk throttles.

mod election;
mod latency;
mod load;
mod neighbours;
mod node;
mod options;
mod overload;
mod relay;
mod report;
mod testbed;
mod throughput;

use clap::Parser;
use options::{Arguments, Measurement, Options, Role};
use raftyard_benches::cluster::Failure;
use std::process::ExitCode;

/// The allocator of the `raftyard` binary. It also makes the load generator cheaper, whose requests are freed by another thread.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let done = match Arguments::parse().role {
        Role::Measure(options) => measure(&options),
        Role::Node(start) => node::run(&start),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("links: {error}");
            ExitCode::FAILURE
        }
    }
}

fn measure(options: &Options) -> Result<(), Failure> {
    options.validate()?;
    for measurement in &options.measurements {
        report::progress(format_args!("{measurement:?}"));
        let report = match measurement {
            Measurement::Overload => overload::run(options),
            Measurement::Election => election::run(options),
            Measurement::Neighbours => neighbours::run(options),
            Measurement::Latency => latency::run(options),
            Measurement::Throughput => throughput::run(options),
        }?;
        println!("{report}");
    }
    Ok(())
}
