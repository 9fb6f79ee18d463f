//! The core of a Raftyard node, and the driver that runs it on a real host.
//!
//! **This crate is internal to Raftyard, and its API may change in any release.** Applications depend on the `raftyard` crate.
#![deny(unsafe_code)]

#[doc(hidden)]
pub mod affiliation;
pub mod apply;
pub mod call;
pub mod cause;
mod configurations;
pub mod consistency;
pub mod core;
pub mod cores;
pub mod deadline;
mod diagnosis;
#[cfg(feature = "driver")]
pub mod driver;
pub mod engine;
pub mod event;
pub mod founding;
pub mod group;
pub mod health;
pub mod identity;
mod log_throttle;
pub mod mailbox;
mod off_core;
mod outcome;
mod pace;
mod relay;
pub mod request;
pub mod session;
pub mod store;
pub mod subscription;
#[doc(hidden)]
pub mod sync;
mod threads;
pub mod ticket;
pub mod trace;
mod undelivered;
pub mod wire;

pub use crate::core::{Core, CoreConfig};
#[cfg(feature = "executor")]
pub use crate::driver::fibers::block_on;
