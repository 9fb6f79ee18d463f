//! Measures how long one node takes to create many groups durably, the memory per group, and the time to collect the status of
//! all groups. Each group has a single voter, so only the node itself is measured.
//! `cargo run --release -p raftyard-benches --bin groups -- --help`

use clap::Parser;
use raftyard::settings::NodeConfig;
use raftyard::status::RoleName;
use raftyard::{GroupId, Node};
use raftyard_benches::cluster::{Cluster, Failure, group_configs};
use raftyard_benches::count::Count;
use raftyard_benches::memory::resident_bytes;
use raftyard_testkit::free_port_ranges;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Measures how long one node takes to create many groups
#[derive(Clone, Debug, Parser)]
#[command(name = "groups")]
struct Options {
    /// Number of groups
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=4_000_000))]
    groups: u64,
    /// Number of cores
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    cores: u16,
    /// Parent of the node's temporary data directory; must support direct I/O
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
}

fn main() -> ExitCode {
    match run(&Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("groups: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(options: &Options) -> Result<(), Failure> {
    let mut cluster = Cluster::new(&options.dir, free_port_ranges(1, options.cores))?;
    cluster
        .start(0, |args| Ok(args.builder(NodeConfig::default()).cores(options.cores).open(|_| Count::default())?))?;
    let node = cluster.node(0)?;

    let before = resident_bytes()?;
    let groups = group_configs(1..=options.groups, [1], |_| None)?;

    let started = Instant::now();
    node.create_groups(groups).wait()?;
    print("created, durable", started.elapsed());
    while (1..=options.groups).rev().any(|id| !leads(node, id)) {
        std::thread::sleep(Duration::from_millis(5));
    }
    print("all have leaders", started.elapsed());
    let bytes = resident_bytes()?.saturating_sub(before);
    for _ in 0..3 {
        let started = Instant::now();
        let statuses = node.statuses().wait()?;
        print("status of all groups", started.elapsed());
        assert_eq!(statuses.len() as u64, options.groups, "one status per group");
        let started = Instant::now();
        let unhealthy = node.unhealthy_groups().wait()?;
        print("unhealthy groups", started.elapsed());
        assert!(unhealthy.is_empty(), "every group leads");
    }
    println!("{:24}{:>10} B per group, resident", "memory", bytes / options.groups);
    cluster.shutdown()
}

fn leads(node: &Node, id: u64) -> bool {
    node.group(GroupId(id)).status().wait().is_ok_and(|status| status.role == RoleName::Leader)
}

fn print(label: &str, took: Duration) {
    println!("{label:24}{:>10.0} ms", took.as_secs_f64() * 1e3);
}
