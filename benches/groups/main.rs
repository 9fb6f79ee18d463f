//! Measures how long one node takes to create many groups durably, the memory per group, and the time to collect the status of
//! all groups. Each group has a single voter, so only the node itself is measured.
//! `cargo run --release -p raftyard-benches --bin groups -- --help`

use clap::Parser;
use raftyard::{Configuration, GroupConfig, GroupId, Member, Node, NodeConfig, NodeId, ReplicaId, RoleName};
use raftyard_benches::count::Count;
use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

type Failure = Box<dyn std::error::Error>;

/// How long one node takes to create very many groups
#[derive(Clone, Debug, Parser)]
#[command(name = "groups")]
struct Options {
    /// Groups
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=4_000_000))]
    groups: u64,
    /// Cores of the node
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    cores: u16,
    /// Where the node's data goes, into a new folder that is removed at the end; needs direct I/O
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
    let config = NodeConfig { listen: "127.0.0.1:7400".parse()?, pin: false, ..config };
    let node = Node::open(config, |_| Count::default())?;
    let before = resident_bytes()?;
    let configuration = Configuration::new(vec![Member { replica: ReplicaId(1), node: NodeId(1) }])?;
    let group = |id| GroupConfig { group: GroupId(id), configuration: configuration.clone(), preferred_leader: None };
    let groups: Vec<GroupConfig> = (1..=options.groups).map(group).collect();

    let began = Instant::now();
    node.create_groups(groups).wait()?;
    print("created, durable", began.elapsed());
    while (1..=options.groups).rev().any(|id| !leads(&node, id)) {
        std::thread::sleep(Duration::from_millis(5));
    }
    print("and all lead", began.elapsed());
    let bytes = resident_bytes()?.saturating_sub(before);
    for _ in 0..3 {
        let began = Instant::now();
        let statuses = node.statuses().wait()?;
        print("status of all of them", began.elapsed());
        assert_eq!(statuses.len() as u64, options.groups, "one status a group");
        let began = Instant::now();
        let unhealthy = node.unhealthy_groups().wait()?;
        print("those that ail", began.elapsed());
        assert!(unhealthy.is_empty(), "every group leads");
    }
    println!("{:24}{:>10} B a group, resident", "memory", bytes / options.groups);
    node.shutdown()?;
    Ok(())
}

fn leads(node: &Node, id: u64) -> bool {
    node.group(GroupId(id)).status().wait().is_ok_and(|status| status.role == RoleName::Leader)
}

fn print(what: &str, took: Duration) {
    println!("{what:24}{:>10.0} ms", took.as_secs_f64() * 1e3);
}

fn resident_bytes() -> Result<u64, Failure> {
    let pages: u64 = fs::read_to_string("/proc/self/statm")?.split(' ').nth(1).ok_or("no statm")?.parse()?;
    Ok(pages * rustix::param::page_size() as u64)
}
