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

pub(crate) use operator::{OperatorCommand, OperatorError};
pub(crate) use options::{OptionError, ServeArgs};

use crate::cli::interrupt::Interrupt;
use crate::cli::voice::Voice;
use commands::client::Store;
use front::Server;
use machine::{Clocks, Machine};
use membership::Membership;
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
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// How often a running node checks whether it should end.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Why `raftyard serve` failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServeError {
    #[error(transparent)]
    Options(#[from] OptionError),
    #[error("can't listen for signals: {0}")]
    Signals(io::Error),
    #[error("{address} (address, listen): {error}")]
    Listen { address: SocketAddr, error: io::Error },
    #[error("{address} (core_port): {error}")]
    CorePort { address: SocketAddr, error: io::Error },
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
    let membership = Arc::new(Membership::new(cluster.own()));
    let server = Server::start(listen, &options, Arc::clone(&membership), None)?;
    let nodes = Nodes::find(&options, cluster)?;
    loop {
        match run_node(&options, &interrupt, &nodes, &clients, &server, &membership) {
            // The next start discards the replicas of the outdated data directory.
            Err(ServeError::Lost(CoreLost::Outdated { .. })) if !interrupt.is_set() => {}
            ended => return ended.and(nodes.shutdown().map_err(ServeError::from)),
        }
    }
}

/// Runs a node until it ends or is asked to end.
fn run_node(
    options: &Options,
    interrupt: &Interrupt,
    nodes: &Nodes,
    clients: &Address,
    server: &Server,
    membership: &Arc<Membership>,
) -> Result<(), ServeError> {
    let clocks = Arc::new(Clocks::new(nodes.own()));
    let (node, slots) = open(nodes, Arc::clone(&clocks), options)?;
    allow_clients(options)?;
    if let Err(error) = create_groups(&node, slots, nodes) {
        // The node may have learned in the meantime that its data directory is an older copy.
        node.shutdown()?;
        return Err(error);
    }
    let refresh = || membership.refresh(&node, nodes, slots, options.core_port);
    refresh();
    server.attach(
        &node,
        slots,
        Arc::new(Store::new(&node, slots, &clocks, Arc::clone(membership), options.node.leases)),
    );
    server.listen()?;
    Voice::new(io::stdout()).say(format!("node {} serves clients at {clients}\n", node.id()));
    while !(interrupt.is_set() || node.has_ended() || nodes.has_ended()) {
        std::thread::sleep(POLL_INTERVAL);
        refresh();
    }
    let taken = leave::leave(&node, slots, &membership.view());
    tracing::info!("the node ends; others lead {taken} of its groups now");
    server.detach();
    Ok(node.shutdown()?)
}

/// Opens the node, and determines how the slots are divided.
fn open(nodes: &Nodes, clocks: Arc<Clocks>, options: &Options) -> Result<(Node, Slots), ServeError> {
    let found = Arc::new(Mutex::new(BTreeSet::new()));
    let seen = Arc::clone(&found);
    let resolver = Arc::clone(&nodes.directory);
    let node = Node::open_with(nodes.config(options), resolver, move |group| {
        seen.lock().unwrap_or_else(PoisonError::into_inner).insert(group);
        Machine::with_clock(clocks.of(group))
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
    let needed = options.node.descriptors_max() + (wanted + front::clients::RESERVE) as u64;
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
