//! A range-partitioned key-value database. [`store`] connects fjall, an LSM engine, to Raftyard, and [`protocol`] serves a text
//! protocol. Raftyard's `Cluster` does all routing, placement and replica management.

pub mod ports;
pub mod protocol;
pub mod store;
