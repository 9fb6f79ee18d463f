//! A range-partitioned key-value database. [`store`] has its commands and queries, and [`protocol`] serves a text
//! protocol. Raftyard's `Cluster` does all routing, placement and replica management.

pub mod ports;
pub mod protocol;
pub mod shared;
pub mod store;

mod convert;

/// A write is allocated on a client's thread and freed on other threads, which is slow with the allocator of glibc.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
