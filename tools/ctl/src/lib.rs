//! The commands `raftyard wal`, `raftyard beacon` and `raftyard partitions`.
//!
//! The Rust API of this crate may change in any release.

#![forbid(unsafe_code)]

#[cfg(feature = "beacon")]
pub mod beacon;
#[cfg(feature = "partitions")]
pub mod partitions;
pub mod wal;
