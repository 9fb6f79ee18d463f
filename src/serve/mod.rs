//! `raftyard serve`: a replicated key-value node that speaks the Redis Cluster protocol.
//!
//! A single thread with an executor of its own serves the clients. It uses the groups like any other user of the
//! library, and keeps no data itself: everything about keys comes from the groups.

pub(crate) mod admin;
mod cluster;
mod commands;
mod connection;
mod front;
mod leave;
mod machine;
mod membership;
mod nodes;
mod operator;
mod options;
mod outcome;
mod port;
mod reply;
mod request;
mod session;
mod slots;
pub(crate) mod tls;
mod touched;

pub(crate) use operator::{OperatorCommand, OperatorError};
pub(crate) use options::{OptionError, ServeArgs};

use crate::cli::interrupt::Interrupt;
use crate::cli::voice::Voice;
use front::Front;
use machine::Machine;
use nodes::Nodes;
use options::Options;
use raftyard::beacon::{Address, BeaconLost, StartBeaconError};
use raftyard::{
    Configuration, ConfigurationError, CoreLost, CreateGroupError, GroupConfig, GroupId, Member, Node, NodeId,
    OpenError, ReplicaId,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use slots::Slots;
use std::collections::BTreeSet;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// How often a running node checks whether it should end.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the transfer of leaderships may take before a requested shutdown.
const LEAVE_MAX: Duration = Duration::from_secs(5);

/// Why `raftyard serve` failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServeError {
    #[error(transparent)]
    Options(#[from] OptionError),
    #[error("can't listen for signals: {0}")]
    Signals(io::Error),
    #[error("{address} (address, listen): {error}")]
    Listen { address: SocketAddr, error: io::Error },
    #[error("connections_max = {wanted}: at most {limit} files may be open (ulimit -n), and this takes {needed}")]
    Descriptors { wanted: usize, needed: u64, limit: u64 },
    #[error(transparent)]
    Beacon(#[from] StartBeaconError),
    #[error(transparent)]
    BeaconLost(#[from] BeaconLost),
    #[error("peers: {0}")]
    Members(#[from] ConfigurationError),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error("groups = {wanted}: data_dir was made with {found}, and slots can't move between groups")]
    Groups { wanted: u16, found: u16 },
    #[error("peers: nodes {listed}; the cluster was made of nodes {found}, and that can't change yet")]
    Nodes { listed: String, found: String },
    #[error("data_dir has group {0}, which holds no slots: it belongs to another program")]
    Foreign(GroupId),
    #[error("group {group} was not created: {error}")]
    Create { group: GroupId, error: CreateGroupError },
    #[error("the system refused to start a thread: {0}")]
    System(io::Error),
    #[error(transparent)]
    Lost(#[from] CoreLost),
}

/// Runs a node until it is asked to end.
pub(crate) fn run(args: &ServeArgs) -> Result<(), ServeError> {
    let interrupt = Interrupt::listen().map_err(ServeError::Signals)?;
    let variable = |variable: &str| std::env::var_os(variable);
    let mut options = Options::read(args, variable)?;
    let cluster = options.cluster(variable)?;
    if options.node.data_dir.as_os_str().is_empty() {
        options.node.data_dir = format!("raftyard-{}", cluster.own()).into();
    }
    let clients = cluster.own_ports().clients.clone();
    let listen = SocketAddr::new(options.listen_ip(cluster.own_ports()), clients.port());
    // Bind before opening the log, which may take a while, so that a port in use is reported at once.
    let listener = TcpListener::bind(listen).map_err(|error| ServeError::Listen { address: listen, error })?;
    let mut nodes = Nodes::find(&options, cluster)?;
    loop {
        let serving = listener.try_clone().map_err(ServeError::System)?;
        let (ended, left) = run_node(&options, &interrupt, nodes, &clients, serving)?;
        nodes = match (ended, left) {
            // The next start discards the replicas of the outdated data directory.
            (Err(CoreLost::Outdated { .. }), Some(nodes)) if !interrupt.is_set() => nodes,
            (ended, left) => {
                ended?;
                return Ok(left.map_or(Ok(()), Nodes::shutdown)?);
            }
        };
    }
}

/// Runs a node until it ends or is asked to end. Returns the directory of nodes for the next run, unless a connection
/// still uses it.
fn run_node(
    options: &Options,
    interrupt: &Interrupt,
    nodes: Nodes,
    clients: &Address,
    listener: TcpListener,
) -> Result<(Result<(), CoreLost>, Option<Nodes>), ServeError> {
    let (node, slots) = open(&nodes, options)?;
    allow_clients(options)?;
    if let Err(error) = create_groups(&node, slots, &nodes) {
        // The node may have learned in the meantime that its data directory is an older copy.
        return match node.shutdown() {
            Err(lost @ CoreLost::Outdated { .. }) => Ok((Err(lost), Some(nodes))),
            _ => Err(error),
        };
    }
    Voice::new(io::stdout()).say(format!("node {} serves clients at {clients}\n", node.id()));
    let front = Arc::new(Front {
        nodes,
        slots,
        groups: (0..usize::from(slots.groups())).map(|place| node.group(slots.group(place))).collect(),
        limits: options.limits,
        connections: Default::default(),
        accepted: Default::default(),
        in_flight_bytes: Default::default(),
        topology: Default::default(),
    });
    let should_end = || interrupt.is_set() || node.has_ended() || front.nodes.has_ended();
    serve(&front, listener, should_end).map_err(ServeError::System)?;
    let ended = node.shutdown();
    // All connections ended with their executor, so this is normally the last reference.
    Ok((ended, Arc::into_inner(front).map(|front| front.nodes)))
}

/// Serves clients until the node should end.
fn serve(front: &Arc<Front>, listener: TcpListener, should_end: impl Fn() -> bool) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    listener.set_nonblocking(true)?;
    runtime.block_on(async {
        let listener = tokio::net::TcpListener::from_std(listener)?;
        tokio::spawn(port::serve(Arc::clone(front), listener));
        while !should_end() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        // Clients are still served during the transfers, and are redirected to the new leaders.
        match tokio::time::timeout(LEAVE_MAX, leave::leave(front)).await {
            Ok(taken) => tracing::info!("the node ends; others lead {taken} of its groups now"),
            Err(_) => tracing::warn!("the node ends although it leads groups; their other members elect new leaders"),
        }
        Ok(())
    })
}

/// Opens the node, and determines how the slots are divided.
fn open(nodes: &Nodes, options: &Options) -> Result<(Node, Slots), ServeError> {
    let found = Arc::new(Mutex::new(BTreeSet::new()));
    let seen = Arc::clone(&found);
    let resolver = Arc::clone(&nodes.directory);
    let node = Node::open_with(nodes.config(options), resolver, move |group| {
        seen.lock().unwrap_or_else(PoisonError::into_inner).insert(group);
        Machine::new()
    })?;
    let found = found.lock().unwrap_or_else(PoisonError::into_inner).first().copied();
    let Some(group) = found else { return Ok((node, options.slots_of_new())) };
    let slots = Slots::found(group).ok_or(ServeError::Foreign(group))?;
    match options.slots {
        Some(wanted) if wanted != slots => Err(ServeError::Groups { wanted: wanted.groups(), found: slots.groups() }),
        _ => check_members(&node, slots, nodes).map(|()| (node, slots)),
    }
}

/// Refuses a list of nodes that differs from the one with which the groups were created. Otherwise new nodes would
/// create groups of their own.
fn check_members(node: &Node, slots: Slots, nodes: &Nodes) -> Result<(), ServeError> {
    let Ok(status) = node.group(slots.group(0)).status().wait() else { return Ok(()) };
    let found: BTreeSet<_> = status.configuration.members().iter().map(|member| member.node).collect();
    // A replica that was lost by its disk knows no members.
    if found.is_empty() || found.iter().copied().eq(nodes.all()) {
        return Ok(());
    }
    let list =
        |nodes: &mut dyn Iterator<Item = NodeId>| nodes.map(|node| node.to_string()).collect::<Vec<_>>().join(", ");
    Err(ServeError::Nodes { found: list(&mut found.into_iter()), listed: list(&mut nodes.all()) })
}

/// Raises the limit for open files, so that every client connection can have one.
fn allow_clients(options: &Options) -> Result<(), ServeError> {
    let limit = getrlimit(Resource::Nofile);
    let wanted = options.limits.connections_max;
    let needed = options.node.descriptors_max() + wanted as u64;
    if limit.current.is_none_or(|current| current >= needed) {
        return Ok(());
    }
    let refused = ServeError::Descriptors { wanted, needed, limit: limit.maximum.unwrap_or(u64::MAX) };
    setrlimit(Resource::Nofile, Rlimit { current: Some(needed), maximum: limit.maximum }).map_err(|_| refused)
}

/// Creates the groups that don't exist yet. Every node has a replica of every group.
fn create_groups(node: &Node, slots: Slots, nodes: &Nodes) -> Result<(), ServeError> {
    let members = nodes.all().map(|node| Member { replica: ReplicaId(node.0), node }).collect();
    let configuration = Configuration::new(members)?;
    let groups = usize::from(slots.groups());
    let config = |place: usize| GroupConfig {
        group: slots.group(place),
        configuration: configuration.clone(),
        preferred_leader: Some(nodes.chosen_leader(slots, place)),
    };
    let created = node.create_groups((0..groups).map(config).collect()).wait();
    for failed in created.err().into_iter().flat_map(|error| error.refused) {
        match failed.error {
            CreateGroupError::Exists(_) => {}
            // The group's leader has a new replica created on this node automatically.
            CreateGroupError::Forgetful { .. } => tracing::warn!("{}", failed.error),
            error => return Err(ServeError::Create { group: failed.group, error }),
        }
    }
    Ok(())
}
