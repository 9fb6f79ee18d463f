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
mod builder;
mod delivery;
mod group;
mod memory;
mod node;
mod startup;

// The names that almost every program needs. The `raftyard` crate lists these names and the public modules again.
pub use builder::NodeBuilder;
pub use bytes::Bytes;
pub use delivery::pending::Pending;
#[cfg(feature = "executor")]
pub use glommio;
pub use group::GroupHandle;
pub use node::Node;
pub use raftyard_raft::{Configuration, GroupId, Member, NodeId, ReplicaId};
pub use raftyard_runtime::driver::baseline;
pub use raftyard_runtime::group::{Commands, GroupConfig, Responses, StateMachine};
pub use raftyard_runtime::request::ReadMode;
