//! Helpers that the tests of all Raftyard crates share.
//!
//! | Need | Helper |
//! |---|---|
//! | Reproducible random numbers | [`Rng`] |
//! | Waiting for another thread or process | [`wait_until`], [`eventually`], [`holds_within`], [`poll_within`] |
//! | Free loopback ports | [`free_address`], [`free_addresses`], [`free_port_ranges`] |
//! | Checking a history of reads and writes | [`linearizability`] |
//! | Checking which modules import each other | [`layers`] |
//! | Counting allocations | [`allocations`] |
//! | A cluster of real nodes in the test's process | `cluster` (feature `cluster`) |
//! | Setup code for documentation examples | `doc_examples` (feature `cluster`) |
//! | A cluster of beacons in the test's process | `beacons` (feature `beacons`) |
//! | A cluster of child processes | `processes` (feature `processes`) |
//! | Three Raft replicas without I/O | `three_replicas` (feature `raft`) |
//! | A small write-ahead log and a model of its contents | `wal` (feature `wal`) |
//! | A test that cannot run on this host | [`skip`] |
//!
//! This crate is not published. A published crate may use it only as a dev-dependency without a version, which cargo
//! removes when it packages the crate. Every test build compiles this crate, so heavy dependencies belong behind features.

#![deny(unsafe_code)]

mod addresses;
pub mod allocations;
#[cfg(feature = "beacons")]
pub mod beacons;
#[cfg(feature = "cluster")]
pub mod cluster;
#[cfg(feature = "cluster")]
pub mod doc_examples;
pub mod layers;
pub mod linearizability;
// The published benchmark needs the same allocator and cannot depend on this crate, so it owns the source file.
#[path = "../../tools/bench/src/ports.rs"]
mod ports;
#[cfg(feature = "processes")]
pub mod processes;
mod rng;
mod skip;
#[cfg(feature = "raft")]
pub mod three_replicas;
mod wait;
#[cfg(feature = "wal")]
pub mod wal;

pub use addresses::{free_address, free_addresses, free_port_ranges, free_ports_with_offsets};
pub use rng::Rng;
pub use skip::skip;
#[cfg(feature = "io_uring")]
pub use skip::{has_io_uring, skip_without_io_uring};
pub use wait::{TIMEOUT, eventually, holds_within, poll_within, wait_until};
