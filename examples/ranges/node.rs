//! Runs one node of the database. Without arguments, it runs a demonstration with four processes.

mod demo;

use clap::{Args, Parser, Subcommand};
use raftyard_cluster::admin::{Admin, ServerTls};
use raftyard_cluster::{ClusterConfig, NodeSpec, PendingCluster, recovery};
use raftyard_node::settings::{HostPort, listen_address};
use raftyard_node::{Node, NodeId};
use raftyard_ranges_example::{protocol, shared::SharedCluster, store};
use signal_hook::{consts::SIGTERM, iterator::Signals};
use std::error::Error;
use std::ffi::OsString;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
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
    /// Rebuild a cluster from the directories of its stopped nodes. `recover help` lists the steps
    Recover {
        /// The node's directory. Write it before the step
        #[arg(long, default_value = ".")]
        dir: PathBuf,
        /// The step (inspect, plan, apply or help) and its arguments
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        step: Vec<OsString>,
    },
}

#[derive(Args)]
struct NodeArguments {
    /// The node's id. By default, the node uses the id in its directory, and an empty node gets an id from `add ADDRESS`
    /// or `create NODE ADDRESS ..`. With or without an id, an empty node waits for one of these commands
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    id: Option<u64>,
    /// The directory for the log and the database
    #[arg(long)]
    dir: PathBuf,
    /// The address for other nodes, as HOST:PORT, or as :PORT for all interfaces
    #[arg(long, value_parser = listen_address)]
    listen: SocketAddr,
    /// The address for clients
    #[arg(long, value_parser = listen_address)]
    clients: SocketAddr,
    /// The address for operators: the status page, the metrics, the probes and `raftyard partitions`
    #[arg(long, value_parser = listen_address)]
    admin: Option<SocketAddr>,
    /// A file with the token that operators need for changes. Without it, the admin address changes nothing
    #[arg(long, requires = "admin")]
    token_file: Option<PathBuf>,
    /// A directory with tls.crt and tls.key. With it, the admin address serves HTTPS
    #[arg(long, requires = "admin")]
    admin_tls_dir: Option<PathBuf>,
    /// The addresses of some members of the cluster, separated by commas
    #[arg(long, value_delimiter = ',', required_unless_present = "initial", conflicts_with = "initial")]
    join: Vec<HostPort>,
    /// Instead of --join: the addresses of the nodes 1, 2, 3 and so on, which create the cluster when all of them run
    #[arg(long, value_delimiter = ',')]
    initial: Vec<HostPort>,
    /// The size at which a partition is split
    #[arg(long, default_value_t = 64 << 20)]
    split_bytes: u64,
    /// The number of seconds after which the replicas of a failed node are replaced
    #[arg(long, default_value_t = 300)]
    down_after: u32,
    /// Use the library's default settings, instead of those that suit a small demonstration
    #[arg(long, conflicts_with = "split_bytes")]
    library_defaults: bool,
    /// Exit when standard input is closed
    #[arg(long)]
    exit_with_parent: bool,
}

fn main() -> ExitCode {
    // The allocator keeps requesting new huge pages during copies, and a thread stalls while the kernel zeroes one.
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        eprintln!("warning: cannot disable transparent huge pages: {error}");
    }

    let result = match Arguments::parse().command {
        Some(Command::Node(arguments)) => run_node(arguments),
        Some(Command::Recover { dir, step }) => return recover(&dir, step),
        None => demo::run(),
    };
    result.inspect_err(|error| eprintln!("error: {error}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn recover(dir: &Path, step: Vec<OsString>) -> ExitCode {
    let data = dir.join("data");
    let open_store = || match data.is_dir() {
        true => store::open(&data),
        false => Err(std::io::Error::other(format!("{} does not exist; check --dir", data.display()))),
    };

    recovery::run_command(open_store, dir.join("log"), step).print().into()
}

fn run_node(arguments: NodeArguments) -> Result<(), Box<dyn Error>> {
    let NodeArguments { id, dir, listen, clients, join, initial, split_bytes, down_after, .. } = arguments;
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    if arguments.exit_with_parent {
        std::thread::spawn(|| {
            std::process::exit(std::io::copy(&mut std::io::stdin(), &mut std::io::sink()).map_or(1, |_| 0))
        });
    }
    let mut config = ClusterConfig::join_hosts(join);
    config.initial_nodes.extend((1..).map(NodeId).zip(initial).map(|(id, address)| NodeSpec::at(id, address)));
    config.down_after = Duration::from_secs(down_after.into());

    let mut builder = Node::builder(NodeId(id.unwrap_or(0)), dir.join("log")).listen(listen);
    if !arguments.library_defaults {
        config.split_bytes = split_bytes;
        config.merge_bytes = split_bytes / 8;
        config.policy_interval = Duration::from_millis(500);
        builder = builder.segment_bytes(16 << 20);
    }

    let bind = |address| {
        TcpListener::bind(address).map_err(|error| {
            format!(
                "cannot listen on {address}: {error}; stop the process that uses it, or change --clients or --admin"
            )
        })
    };
    let (listener, operators) = (bind(clients)?, arguments.admin.map(bind).transpose()?);
    let read = |file: PathBuf| {
        std::fs::read_to_string(&file).map_err(|error| format!("cannot read {}: {error}", file.display()))
    };
    let handler = arguments
        .token_file
        .map(read)
        .transpose()?
        .map_or(Ok(Admin::read_only()), |token| Admin::with_token(&token))?;
    let tls = match arguments.admin_tls_dir {
        Some(dir) => {
            Some(ServerTls::new(read(dir.join("tls.crt"))?.as_bytes(), read(dir.join("tls.key"))?.as_bytes())?)
        }
        None => None,
    };

    // The first process of a container ignores a signal without a handler, and a node may wait long for its id.
    let is_starting = Arc::new(AtomicBool::new(true));
    signal_hook::flag::register_conditional_shutdown(SIGTERM, 0, Arc::clone(&is_starting))?;
    let mut signals = Signals::new([SIGTERM])?;

    let pending = PendingCluster::open(builder, config, store::open(&dir.join("data"))?)?;
    let server = operators.map(|operators| handler.serve(&pending.handle(), operators, tls)).transpose()?;
    let cluster = pending.wait()?;
    is_starting.store(false, Ordering::SeqCst);

    println!("node {} serves clients on {clients}", cluster.node().id());
    let cluster = SharedCluster::new(cluster);
    let served = cluster.clone();
    std::thread::spawn(move || protocol::serve_all(&served, &dir.join("backup"), &listener));

    signals.forever().next();
    drop(server);
    cluster.shut_down()
}
