//! `raftyard serve`: a replicated key-value node that speaks the Redis Cluster protocol.
//!
//! A dedicated thread with a separate executor serves the node's client port, and each core serves its own port if
//! per-core ports are enabled. This code uses the groups like any other user of the library. All key data lives in the
//! groups.
//!
//! This crate implements commands of the `raftyard` program. Its Rust API may change in any release.

#![forbid(unsafe_code)]

mod admin;
mod archive;
mod cluster;
mod commands;
mod connection;
mod credentials;
mod files;
mod front;
mod handover;
mod layout;
mod machine;
mod membership;
mod memory;
mod nodes;
mod operator;
mod options;
mod outcome;
mod port;
mod process;
mod reply;
mod request;
mod session;
mod slots;
mod tls;

pub use admin::command::StatusArgs;
pub use admin::log::{exit_as_json, start as start_log};
pub use operator::OperatorCommand;
pub use options::ServeArgs;
pub use tls::certs::{CertsArgs, CertsError, ephemeral as ephemeral_node_tls};
pub use tls::{TlsError, client_config as tls_client_config, server_name as tls_server_name};

use options::OptionError;
use raftyard_beacon::{BeaconLost, StartBeaconError};
use raftyard_node::errors::{BackupError, ConfigurationError, CoreLost, CreateGroupError, OpenError, Unavailable};
use raftyard_node::{GroupId, NodeId};
use raftyard_terminal::exit::{self, CommandError};
use std::io;
use std::net::SocketAddr;

/// `raftyard serve`: runs a node until it is asked to shut down or is removed from its cluster.
pub fn serve(args: &ServeArgs) -> Result<(), CommandError> {
    process::run(args).map_err(|error| match error {
        ServeError::Options(_) => CommandError::new(error, exit::USAGE),
        _ => CommandError::failed(error),
    })
}

/// `raftyard status`: prints the status of a running node.
pub fn status(args: &StatusArgs) -> Result<(), CommandError> {
    admin::command::run(args).map_err(CommandError::failed)
}

/// `raftyard certs`: creates a certificate authority and certificates for nodes.
pub fn certs(args: &CertsArgs) -> Result<(), CommandError> {
    tls::certs::run(args).map_err(CommandError::failed)
}

/// Why `raftyard serve` failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServeError {
    #[error(transparent)]
    Options(#[from] OptionError),
    #[error("cannot install signal handlers: {0}")]
    Signals(io::Error),
    #[error(
        "cannot listen on {address} (settings `address` and `listen`): {error}; choose another address, or stop the \
         process that is using it"
    )]
    Listen { address: SocketAddr, error: io::Error },
    #[error("cannot listen on {address} (core_port): {error}")]
    CorePort { address: SocketAddr, error: io::Error },
    #[error(
        "connections_max = {wanted}: this requires {needed} open files, but the limit is {limit}; raise the limit \
         (ulimit -n) or lower connections_max"
    )]
    Descriptors { wanted: usize, needed: u64, limit: u64 },
    #[error(transparent)]
    Beacon(#[from] StartBeaconError),
    #[error(transparent)]
    BeaconLost(#[from] BeaconLost),
    #[error("peers: {0}")]
    Members(#[from] ConfigurationError),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(
        "groups = {wanted}: data_dir was created with {found} groups; remove the setting, and use `raftyard cluster \
         reshard` to change the number"
    )]
    Groups { wanted: u16, found: u16 },
    #[error(
        "peers: the setting lists nodes {listed}, but the cluster consists of nodes {found}; to change the nodes, use \
         `raftyard cluster add` or `raftyard cluster remove`"
    )]
    Nodes { listed: String, found: String },
    #[error(
        "data_dir contains group {0}, which `raftyard serve` did not create: the directory belongs to another program"
    )]
    Foreign(GroupId),
    #[error("cannot create group {group}: {error}")]
    Create { group: GroupId, error: CreateGroupError },
    #[error("cannot start a thread: {0}")]
    System(io::Error),
    #[error(transparent)]
    Lost(#[from] CoreLost),
    #[error(transparent)]
    Tls(#[from] tls::TlsError),
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    #[error(transparent)]
    Admin(#[from] admin::AdminError),
    #[error("node {0} was removed from its cluster; to add this host again, first delete the contents of data_dir")]
    Removed(NodeId),
    #[error(
        "the setting `join` is given, but data_dir is not empty; a new node must join with an empty data directory"
    )]
    NotEmpty,
    #[error("data_dir contains an incomplete restore ({0}): empty the directory and run `raftyard restore` again")]
    Staged(io::Error),
    #[error("cannot import the backup: {0}")]
    Import(BackupError),
}
