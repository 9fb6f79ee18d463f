//! Heartbeats between cores, and the groups that are coalesced in them. The argument, rule by rule:
//! docs/internals/heartbeats.md.

pub(super) mod coalescing;
pub(super) mod digests;
pub(super) mod heartbeats;
pub(super) mod multiplexing;
pub(super) mod update;

#[cfg(test)]
mod tests;
mod witnesses;
