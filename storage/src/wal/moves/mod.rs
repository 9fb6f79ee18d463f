//! Moves replicas from one log of a node to another.
//!
//! Durability depends on the order of the steps:
//!
//! 1. The target log records the replica's arrival, followed by its state, entries and snapshot in the usual formats.
//!    These records are only a copy, which is not authoritative yet.
//! 2. When the copy is durable, the target log records that the replica moved in. **This record commits the move.**
//! 3. When that record is durable, the source log records that the replica moved out. Only then may the replica respond
//!    to messages from its new log.
//!
//! At every point, one of the two logs therefore holds the complete replica, and `ownership` determines which log that is.
//!
//! The moved-in record is always in a later batch than the arrival record. Both contain the epoch, so the loss of one
//! batch cannot lose the epoch.
//!
//! This module changes no log. `ownership` compares the logs of a node, and `reconciliation` returns the records that a log
//! needs in order to agree with the result.

mod ownership;
mod reconciliation;

pub use ownership::{Places, Settled};
pub(super) use reconciliation::{Correction, Reconciliation, inherit_peers, point_home, tombstone};
