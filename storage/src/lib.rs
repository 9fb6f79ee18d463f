//! The per-core write-ahead log of Raftyard: its format, segments, recovery and devices.
//!
//! Only [`device`] performs I/O. The other modules produce operations ([`io::IoOp`]) and consume their results. This
//! crate makes no Raft protocol decisions. `FORMAT.md`, in the crate's directory, specifies every byte on disk.
//!
//! **This crate is internal to Raftyard, and its API may change in any release.** Applications depend on the `raftyard` crate.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may panic"))]

pub mod aligned;
mod atomic_file;
pub mod checksum;
pub mod device;
pub mod format;
pub mod heap;
pub mod incarnations;
pub mod io;
pub mod manifest;
mod marker;
pub mod prefetch;
pub mod redistribute;
mod seed;
pub mod sim;
pub mod wal;
