//! `raftyard serve`: a replicated key-value node that speaks the Redis Cluster protocol.
//!
//! A single thread with an executor of its own serves the clients. It uses the groups like any other user of the
//! library, and keeps no data itself: everything about keys comes from the groups.

pub(crate) mod admin;
mod archive;
mod cluster;
mod commands;
mod connection;
mod files;
mod front;
mod leave;
mod machine;
mod membership;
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
pub(crate) mod tls;

pub(crate) use operator::{OperatorCommand, OperatorError};
pub(crate) use options::{OptionError, ServeArgs};

pub(crate) use process::run;

use raftyard::beacon::{BeaconLost, StartBeaconError};
use raftyard::{BackupError, ConfigurationError, CoreLost, CreateGroupError, GroupId, NodeId, OpenError, Unavailable};
use std::io;
use std::net::SocketAddr;

/// Why `raftyard serve` failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServeError {
    #[error(transparent)]
    Options(#[from] OptionError),
    #[error("can't listen for signals: {0}")]
    Signals(io::Error),
    #[error("{address} (address, listen): {error}; choose another, or stop the process that has it")]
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
    #[error("peers: nodes {listed}; the cluster was made of nodes {found}, and only `raftyard cluster` changes that")]
    Nodes { listed: String, found: String },
    #[error("data_dir has group {0}, which holds no slots: it belongs to another program")]
    Foreign(GroupId),
    #[error("group {group} was not created: {error}")]
    Create { group: GroupId, error: CreateGroupError },
    #[error("the system refused to start a thread: {0}")]
    System(io::Error),
    #[error(transparent)]
    Lost(#[from] CoreLost),
    #[error(transparent)]
    Tls(#[from] tls::TlsError),
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    #[error(transparent)]
    Admin(#[from] admin::AdminError),
    #[error("node {0} was removed from its cluster; to add this machine again, empty data_dir")]
    Removed(NodeId),
    #[error("join: data_dir is not empty; a node joins without data")]
    NotEmpty,
    #[error("data_dir holds a restore that was cut short ({0}): empty it, and restore again")]
    Staged(io::Error),
    #[error("the backup was not imported: {0}")]
    Import(BackupError),
}
