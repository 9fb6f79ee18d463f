//! A beacon lets a handful of processes elect a leader and share one small, replicated configuration.
//!
//! Each member can query its own role ([`Beacon::role`]) and the leader's address ([`Beacon::leader_url`]), and can
//! follow the configuration as it changes ([`Beacon::subscribe`]). Only the leader can change the configuration
//! ([`Beacon::publish`]).
//!
//! # Examples
//!
//! ```no_run
//! use raftyard::beacon::{Beacon, BeaconConfig, Role};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let mut config = BeaconConfig::new("1".parse()?, "127.0.0.1:7001".parse()?);
//! config.members.insert("2".parse()?, "127.0.0.1:7002".parse()?);
//! config.members.insert("3".parse()?, "127.0.0.1:7003".parse()?);
//! let beacon = Beacon::start(config)?;
//! if beacon.role() == Role::Leader {
//!     let stamp = beacon.publish("color: red\n").wait()?;
//!     println!("a majority has {stamp}");
//! }
//! let mut configurations = beacon.subscribe();
//! while let Some(configuration) = configurations.wait() {
//!     println!("{}: {} bytes", configuration.stamp, configuration.bytes.len());
//! }
//! # Ok(())
//! # }
//! ```
//!
//! A beacon is wire-compatible with the Go package `aberic/raft`. `docs/beacon.md` lists the differences in behaviour
//! between the two.
//!
//! A beacon is independent of the Raft groups that a [`Node`](raftyard_node::Node) hosts, and it runs on a separate
//! thread. The only link between a beacon and a node is [`Directory`], which lets nodes discover each other's addresses
//! through a beacon.

#![forbid(unsafe_code)]

mod accept;
mod callers;
mod client;
mod config;
mod configuration;
mod directory;
mod driver;
mod environment;
mod handle;
mod history;
mod listening;
mod mailbox;
mod member;
mod operator;
mod peers;
mod protocol;
mod publishers;
mod renewal;
mod service;
#[cfg(test)]
mod simulation;
mod status;
mod store;
mod subscription;
mod tls;
mod watch_body;
mod wire;

pub use client::{Client, ClientError, StatusReport, Watched};
pub use config::{BeaconConfig, BeaconConfigError, ServiceName, TlsFiles};
pub use configuration::{Configuration, Stamp, StampError, Term, Version};
pub use directory::{Directory, NodeAddress, NodeAddressError};
pub use environment::{EnvironmentError, Setting, variable_text};
pub use handle::{Beacon, BeaconLost, StartBeaconError};
pub use mailbox::{Publish, PublishError, Replace, ReplaceError};
pub use member::{Address, AddressError, MemberId, MemberIdError};
pub use protocol::{MemberProblem, Role};
pub use service::{BeaconService, OperatorService, RaftService, RaftsService, Services};
pub use status::BeaconStatus;
pub use store::{StateCorruption, StoreError};
pub use subscription::Subscription;
pub use tls::TlsError;
