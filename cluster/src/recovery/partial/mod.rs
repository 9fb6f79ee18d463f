//! Decides how a running cluster replaces the partitions that have lost their majority. This module performs no I/O.
//! `controller/recovering` carries the decisions out, and `docs/internals/recovery.md` explains why they are safe.

mod assessment;
mod groups;
mod outcome;
mod ownership;

pub(crate) use assessment::{Assessment, Replacement, Source};
pub(crate) use groups::{Census, LogReport, ReplicaReport, StoredCopy};
pub use outcome::PartialRecovery;

#[cfg(test)]
mod tests;
