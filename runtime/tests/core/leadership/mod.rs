//! Elections and leadership transfers.

pub(crate) mod balancing;
mod draining;
mod elections;
mod successors;
mod witnesses;
