//! The errors with which `raftyard serve` exits.

use super::options::{OptionError, ResolveError};
use super::tls::TlsError;
use raftyard_beacon::{BeaconLost, StartBeaconError};
use raftyard_node::errors::{BackupError, ConfigurationError, CoreLost, CreateGroupError, OpenError, Unavailable};
use raftyard_node::{GroupId, NodeId};
use std::io;
use std::net::SocketAddr;

/// Why `raftyard serve` failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServeError {
    #[error(transparent)]
    Options(#[from] OptionError),
    #[error(transparent)]
    Resolve(#[from] ResolveError),
    #[error("cannot install signal handlers: {0}")]
    Signals(io::Error),
    #[error(
        "cannot listen on {address} (settings `address` and `listen`): {error}; choose an address of this host, or \
         stop the process that is using it"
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
    Tls(#[from] TlsError),
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    #[error(transparent)]
    Admin(#[from] AdminError),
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

/// Why the monitoring of a node cannot start, or has found that the node must shut down.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AdminError {
    #[error("admin = {address}: {error}; choose another address, or set `admin` to off")]
    Listen { address: SocketAddr, error: io::Error },
    #[error("cannot start the admin thread: {0}")]
    System(#[from] io::Error),
    #[error("the log of core {core} failed: {reason}; check the disk, then restart the node")]
    LogFailed { core: u16, reason: String },
}
