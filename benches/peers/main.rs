//! Measures the connections and the CPU time of an idle node with many large peers.
//! `cargo run --release -p raftyard-benches --bin peers -- --help`
//!
//! Each peer is a process that knows only the measured node, and heartbeats are rare, so a small host can run them all.

use clap::{Parser, Subcommand};
use raftyard::{Bytes, Commands, GroupId, Node, NodeId, Responses, StateMachine};
use raftyard_benches::cluster::{Cluster, Failure, NodeArgs, Process, group_configs};
use std::io::Read;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

type Result<T> = std::result::Result<T, Failure>;

/// The id of the measured node, which runs in this process.
const MEASURED: u64 = 1;
const FIRST_PORT: u16 = 13_000;
const INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of intervals until all groups have leaders.
const STARTUP_INTERVALS_MAX: u32 = 180;
/// The number of intervals in which the groups become idle after their elections.
const SETTLING_INTERVALS: u32 = 10;

/// Measures the connections and the CPU time of an idle node with many large peers
#[derive(Debug, Parser)]
#[command(name = "peers")]
struct Options {
    /// Number of peers
    #[arg(long, value_name = "N", default_value_t = 29, value_parser = clap::value_parser!(u16).range(1..=255))]
    peers: u16,
    /// Number of cores of each node
    #[arg(long, value_name = "N", default_value_t = 32, value_parser = clap::value_parser!(u16).range(2..=64))]
    cores: u16,
    /// Number of heartbeat intervals to measure, each of one second
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    intervals: u32,
    /// Parent of the nodes' temporary directory
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    #[command(subcommand)]
    role: Option<Role>,
}

#[derive(Debug, Subcommand)]
enum Role {
    /// Runs one peer until the standard input closes; the benchmark starts these processes itself
    #[command(hide = true)]
    Node(NodeArgs),
}

struct Nothing;

impl StateMachine for Nothing {
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) {
        commands.for_each(|_| responses.push(Bytes::new()));
    }
}

fn main() -> Result<()> {
    let options = Options::parse();
    if let Some(Role::Node(args)) = &options.role {
        let _node = open(&options, args, &[MEASURED])?;
        std::io::stdin().read_to_end(&mut Vec::new())?;
        return Ok(());
    }

    let addresses =
        (1..=options.peers + 1).map(|id| SocketAddr::from(([127, 0, 0, 1], FIRST_PORT + options.cores * id)));
    let mut cluster = Cluster::new(&options.dir, addresses.collect())?;

    let peers: Vec<u64> = (MEASURED + 1..=MEASURED + u64::from(options.peers)).collect();
    let node = open(&options, &cluster.args(0), &peers)?;
    for index in 1..=peers.len() {
        cluster.start(index, |args| spawn_peer(&options, args))?;
    }

    wait_until_idle(&node)?;
    measure(&options, cluster.addresses()[0].port())
}

fn spawn_peer(options: &Options, args: &NodeArgs) -> Result<Process> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg(format!("--cores={}", options.cores)).arg("node");

    Process::spawn(&mut command, args)
}

/// Opens a node that knows only `peers`, and shares one group per core with each of them.
fn open(options: &Options, args: &NodeArgs, peers: &[u64]) -> Result<Node> {
    let node = Node::builder(NodeId(args.id), &args.dir)
        .listen(args.address(args.id))
        .peers(peers.iter().map(|&peer| (NodeId(peer), args.address(peer))))
        .cores(options.cores)
        .segment_bytes(256 << 10)
        .mailbox_max(1024)
        .heartbeat_interval(INTERVAL)
        .election_timeout_min(INTERVAL * 8)
        .election_timeout_max(INTERVAL * 12)
        .connect_timeout(INTERVAL * 8)
        .open(|_| Nothing)?;

    let mut configs = Vec::new();
    for other in peers.iter().map(|&peer| peer.max(args.id)) {
        let group_on = |core| (other * 10_000..).find(|group| node.core_of(GroupId(*group)).0 == core);
        let groups = (0..options.cores).filter_map(group_on);

        configs.extend(group_configs(groups, [MEASURED, other], |_| Some(NodeId(MEASURED)))?);
    }

    node.create_groups(configs).wait()?;
    Ok(node)
}

fn wait_until_idle(node: &Node) -> Result<()> {
    for _ in 0..STARTUP_INTERVALS_MAX {
        if node.health().wait()?.groups.leaderless == 0 {
            std::thread::sleep(INTERVAL * SETTLING_INTERVALS);
            return Ok(());
        }

        std::thread::sleep(INTERVAL);
    }

    Err("some groups have elected no leader; use fewer peers or cores".into())
}

fn measure(options: &Options, port: u16) -> Result<()> {
    let before = [cpu_time_of(0)?, cpu_time_of(1)?];
    std::thread::sleep(INTERVAL * options.intervals);

    for (core, before) in (0..).zip(before) {
        let per_interval = (cpu_time_of(core)? - before) / options.intervals;
        println!("core {core}: {per_interval:.2?} of CPU per heartbeat interval");
    }
    println!("{} accepted connections", connections_on(port)?);
    Ok(())
}

/// The CPU time of a core of the measured node, including its time in the kernel.
fn cpu_time_of(core: u16) -> Result<Duration> {
    let name = format!("raftyard-{MEASURED}-{core}\n");
    let mut threads = std::fs::read_dir("/proc/self/task")?.flatten().map(|thread| thread.path());
    let thread = threads.find(|thread| std::fs::read_to_string(thread.join("comm")).is_ok_and(|found| found == name));

    let statistics = std::fs::read_to_string(thread.ok_or("a core has stopped")?.join("schedstat"))?;
    Ok(Duration::from_nanos(statistics.split(' ').next().unwrap_or_default().parse()?))
}

/// The number of established connections with this local port.
fn connections_on(port: u16) -> Result<usize> {
    let suffix = format!(":{port:04X}");
    let table = std::fs::read_to_string("/proc/self/net/tcp")?;
    let rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());

    Ok(rows.filter(|row| matches!(row[..], [_, local, _, "01", ..] if local.ends_with(&suffix))).count())
}
