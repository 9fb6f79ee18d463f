//! One core of a node, with its groups, log, connections and deadlines. A core is synchronous and pure: it has no clock, performs
//! no I/O and starts no threads. A driver feeds it inputs and executes its outputs, so the same code runs on real hosts and in
//! the simulator.
//!
//! To run a turn, call [`handle`](Core::handle) for each available input, call [`end_turn`](Core::end_turn) once, and then
//! execute every output from [`poll_output`](Core::poll_output).

mod admission;
mod apply;
mod call_cost;
mod calls;
mod config;
mod consistency;
mod context;
mod counters;
mod event_loop;
mod fair_queue;
mod group;
mod host;
mod identity;
mod ids;
pub mod jobs;
#[cfg(test)]
mod layering;
mod leadership;
mod lifecycle;
mod liveness;
mod log;
pub(crate) mod machine;
mod operations;
mod permits;
mod placement;
pub mod port;
mod read_checks;
mod readers;
mod requests;
mod snapshot;
mod status;
#[cfg(test)]
mod testing;
mod throughput;
mod tracer;
mod transport;

pub use config::{CoreConfig, Directory};
pub use counters::Counters;
pub use event_loop::{Core, LoadSnapshot, OpenError};
pub use group::handoff::CoreMessage;
pub use machine::opening::MachineError;
pub use permits::Permits;
pub use placement::{CoreLayout, core_of, preferred_leaders};
#[cfg(feature = "driver")]
pub(crate) use transport::handshake::HANDSHAKE_BYTES_MAX;
