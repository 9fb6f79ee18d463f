//! `raftyard serve`: a replicated key-value node that speaks the Redis Cluster protocol.
//!
//! A dedicated thread with a separate executor serves the node's client port, and each core serves its own port if
//! per-core ports are enabled. This code uses the groups like any other user of the library. All key data lives in the
//! groups.
//!
//! This crate implements commands of the `raftyard` program. Its Rust API may change in any release.

#![forbid(unsafe_code)]

mod address;
mod admin;
mod archive;
mod cluster;
mod commands;
mod connection;
mod credentials;
mod error;
mod files;
mod front;
mod handover;
mod layout;
mod log;
mod machine;
mod membership;
mod memory;
mod nodes;
mod operator;
mod options;
mod outcome;
mod port;
mod problem;
mod process;
mod reply;
mod request;
mod session;
mod slots;
mod text;
mod tls;

#[cfg(test)]
mod layering;

pub use admin::command::StatusArgs;
pub use log::{exit_as_json, start as start_log};
pub use membership::client::log_in_blocking as log_in;
pub use operator::OperatorCommand;
pub use options::ServeArgs;
pub use tls::certs::{CertsArgs, CertsError, ephemeral as ephemeral_node_tls};

use error::ServeError;
use raftyard_terminal::exit::{self, CommandError};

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
