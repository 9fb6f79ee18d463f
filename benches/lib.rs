//! Code shared by the benchmarks. They are in a separate crate to keep their dependencies out of users' builds. The
//! protocol's benchmark is `cargo bench -p raftyard-raft`.

#[cfg(feature = "nodes")]
pub mod clock;
#[cfg(feature = "nodes")]
pub mod cluster;
pub mod count;
pub mod cpu;
pub mod log;
pub mod memory;
