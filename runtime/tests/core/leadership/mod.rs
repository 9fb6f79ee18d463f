//! Elections and leadership transfers.

pub(crate) mod balancing;
mod draining;
mod elections;
mod full_disks;
mod successors;
mod witnesses;
