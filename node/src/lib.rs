//! The library API of Raftyard: [`Node`], [`GroupHandle`], their configuration, backups and the in-memory
//! [`TestCluster`](testing::TestCluster).
//!
//! Applications depend on the `raftyard` crate, which re-exports everything in this crate and has the introduction.
#![forbid(unsafe_code)]

pub mod backup;
pub mod calls;
pub mod cores;
pub mod entries;
pub mod errors;
pub mod files;
pub mod health;
#[doc(hidden)]
pub mod label;
pub mod machine;
#[cfg(feature = "metrics")]
pub mod metrics;
#[doc(hidden)]
pub mod notation;
pub mod offline;
pub mod requests;
#[doc(hidden)]
pub mod service;
pub mod sessions;
pub mod settings;
pub mod status;
pub mod store;
pub mod testing;

mod addresses;
mod blocking;
mod builder;
mod config;
mod create_groups;
mod delivery;
mod forwarding;
mod founding;
mod group;
mod handover;
mod io_driver;
mod log_reader;
mod node;
mod node_settings;
mod open_error;
mod options;
mod pending;
mod preflight;
mod propose_within;
mod session_client;
mod shutdown;
mod siblings;
mod startup;
mod statuses;
#[cfg(feature = "executor")]
mod tasks;
mod time_limit;
mod verify;
mod wal_dirs;
mod wal_stamps;

// The names that almost every program needs. The `raftyard` crate lists these names and the public modules again.
pub use builder::NodeBuilder;
pub use bytes::Bytes;
#[cfg(feature = "executor")]
pub use glommio;
pub use group::GroupHandle;
pub use node::Node;
pub use pending::Pending;
pub use raftyard_raft::{Configuration, GroupId, Member, NodeId, ReplicaId};
pub use raftyard_runtime::driver::baseline;
pub use raftyard_runtime::group::{Commands, GroupConfig, Responses, StateMachine};
pub use raftyard_runtime::request::ReadMode;
