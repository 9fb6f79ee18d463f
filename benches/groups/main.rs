//! Measures how long one node takes to create many groups durably, the memory per group, and the time to collect the status of
//! all groups. Each group has a single voter, so only the node itself is measured.
//! `cargo run --release -p raftyard-benches --bin groups -- --help`

use clap::Parser;
use raftyard::settings::NodeConfig;
use raftyard::status::RoleName;
use raftyard::{Configuration, GroupConfig, GroupId, Member, Node, NodeBuilder, NodeId, ReplicaId};
use raftyard_benches::count::Count;
use raftyard_benches::memory::resident_bytes;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

type Failure = Box<dyn std::error::Error>;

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
    let dir = tempfile::Builder::new().prefix("raftyard-groups-").tempdir_in(&options.dir)?;
    let config = NodeConfig {
        node: NodeId(1),
        data_dir: dir.path().join("node"),
        cores: options.cores,
        ..NodeConfig::default()
    };
    let config = NodeConfig { listen: raftyard_testkit::free_address(), pin: false, ..config };
    let node = NodeBuilder::from_settings(config, Default::default()).open(|_| Count::default())?;
    let before = resident_bytes()?;
    let configuration = Configuration::new(vec![Member { replica: ReplicaId(1), node: NodeId(1) }])?;
    let group = |id| GroupConfig { group: GroupId(id), configuration: configuration.clone(), preferred_leader: None };
    let groups: Vec<GroupConfig> = (1..=options.groups).map(group).collect();

    let started = Instant::now();
    node.create_groups(groups).wait()?;
    print("created, durable", started.elapsed());
    while (1..=options.groups).rev().any(|id| !leads(&node, id)) {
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
    node.shutdown()?;
    Ok(())
}

fn leads(node: &Node, id: u64) -> bool {
    node.group(GroupId(id)).status().wait().is_ok_and(|status| status.role == RoleName::Leader)
}

fn print(label: &str, took: Duration) {
    println!("{label:24}{:>10.0} ms", took.as_secs_f64() * 1e3);
}
