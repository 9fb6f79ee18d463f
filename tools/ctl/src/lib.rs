//! The commands `raftyard wal` and `raftyard beacon`.
//!
//! The Rust API of this crate may change in any release.

#![forbid(unsafe_code)]

#[cfg(feature = "beacon")]
pub mod beacon;
pub mod wal;
