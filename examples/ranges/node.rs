//! Runs one node of the database. Without arguments, it runs a demonstration with four processes.

mod demo;

use clap::{Args, Parser, Subcommand};
use raftyard_cluster::{Cluster, ClusterConfig, NodeSpec};
use raftyard_node::{Node, NodeId};
use raftyard_ranges_example::{protocol, store::Lsm};
use std::error::Error;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

#[derive(Parser)]
#[command(name = "ranges", about = "A range-partitioned key-value database. Without arguments, runs a demonstration")]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Run one node
    Node(NodeArguments),
}

#[derive(Args)]
struct NodeArguments {
    /// The node's id. A new node waits until it is named by a request `create NODE ADDRESS ..`, or by `add NODE ADDRESS` to a member
    #[arg(long)]
    id: u64,
    /// The directory for the log and the database
    #[arg(long)]
    dir: PathBuf,
    /// The address for other nodes
    #[arg(long)]
    listen: SocketAddr,
    /// The address for clients
    #[arg(long)]
    clients: SocketAddr,
    /// The addresses of some members of the cluster, separated by commas
    #[arg(long, value_delimiter = ',', required_unless_present = "initial", conflicts_with = "initial")]
    join: Vec<SocketAddr>,
    /// Instead of --join: the addresses of the nodes 1, 2, 3 and so on, which create the cluster without a request
    #[arg(long, value_delimiter = ',')]
    initial: Vec<SocketAddr>,
    /// Never create a new cluster, even with an empty directory. With --initial, set this on all nodes once the cluster has started
    #[arg(long)]
    no_bootstrap: bool,
    /// The size at which a partition is split
    #[arg(long, default_value_t = 64 << 20)]
    split_bytes: u64,
    /// Exit when standard input is closed
    #[arg(long)]
    exit_with_parent: bool,
}

fn main() -> ExitCode {
    let result = match Arguments::parse().command {
        Some(Command::Node(arguments)) => run_node(arguments),
        None => demo::run(),
    };
    result.inspect_err(|error| eprintln!("error: {error}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn run_node(arguments: NodeArguments) -> Result<(), Box<dyn Error>> {
    let NodeArguments { id, dir, listen, clients, join, initial, no_bootstrap, split_bytes, exit_with_parent } =
        arguments;
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    if exit_with_parent {
        std::thread::spawn(|| {
            std::process::exit(std::io::copy(&mut std::io::stdin(), &mut std::io::sink()).map_or(1, |_| 0))
        });
    }
    let mut config = ClusterConfig::join(join);
    config.initial_nodes.extend((1..).map(NodeId).zip(initial).map(|(id, address)| NodeSpec::new(id, address)));
    (config.split_bytes, config.merge_bytes) = (split_bytes, split_bytes / 8);
    config.partitions.may_bootstrap = !no_bootstrap;
    config.policy_interval = Duration::from_millis(500);
    let listener = TcpListener::bind(clients).map_err(|error| format!("cannot listen on {clients}: {error}"))?;
    // Several nodes may share this host, so they do not pin their threads.
    let builder = Node::builder(NodeId(id), dir.join("log")).listen(listen).pin(false).segment_bytes(16 << 20);
    let cluster = Cluster::open(builder, config, Lsm::open(&dir.join("data"))?)?;
    println!("node {id} serves clients on {clients}");
    std::thread::scope(|scope| {
        for stream in listener.incoming().flatten() {
            let cluster = &cluster;
            scope.spawn(move || protocol::serve(cluster, &stream));
        }
    });
    Ok(())
}
