//! Heartbeats between cores, and the groups that are coalesced into them. See docs/internals/heartbeats.md for the safety
//! argument.

pub(super) mod coalescing;
pub(super) mod digests;
pub(super) mod heartbeats;
pub(super) mod multiplexing;
pub(super) mod update;

#[cfg(test)]
mod tests;
mod witnesses;
