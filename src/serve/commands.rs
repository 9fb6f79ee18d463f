//! The way of a command from a connection to the groups. What it does there is in [`machine`](super::machine).

mod admission;
pub(super) mod client;
mod describe;
mod job;
mod keyspace;
mod long_form;
mod scripts;
mod store;
mod transaction;

pub(super) use super::machine::calls::shown;
