//! Routes commands from a connection to the groups. Their effects are implemented in [`machine`](super::machine).

mod admission;
pub(super) mod client;
mod cursors;
mod describe;
mod job;
mod keyspace;
mod long_form;
mod scripts;
mod set_batch;
mod store;
mod transaction;
mod transfer;

pub(super) use super::machine::calls::truncate_for_reply;
