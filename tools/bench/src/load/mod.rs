//! The load generator, which chooses and schedules operations and records their outcomes. It accesses a cluster only
//! through [`Backend`].

mod client;
mod history;
mod measurement;
mod preload;
mod schedule;
#[cfg(test)]
pub(super) mod tests;
mod workload;

pub(super) use client::Client;
pub(super) use history::History;
pub(super) use measurement::{Interval, Measurement};
pub(super) use preload::preload;
pub(super) use schedule::{Plan, Schedule};

use crate::BenchError;
use crate::stages::TraceBatch;
use raftyard_node::GroupId;
use raftyard_node::entries::LogIndex;
use raftyard_node::status::Trace;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::time::Duration;

/// The client's view of a cluster. Node and group indexes are zero-based. Each slot has at most one request in flight.
pub(super) trait Backend {
    /// The number of known nodes, which never decreases.
    fn nodes(&self) -> u16;

    /// Starts a write of `value`, or a read if `value` is `None`. Without records, each key is a group.
    fn submit(&mut self, slot: usize, node: u16, key: u32, value: Option<Vec<u8>>);

    /// Returns the next available reply and its slot.
    fn poll_reply(&mut self) -> Option<(usize, Answer)>;

    /// Sends the submitted requests and waits for replies. It may return early.
    fn wait(&mut self, at_most: Duration);

    /// Fails if the run cannot continue.
    fn check_health(&self) -> Result<(), BenchError> {
        Ok(())
    }

    /// Waits until other hosts have reported all their trace events and their CPU time so far.
    fn synchronise(&mut self) {}

    /// Returns the next trace events from other hosts.
    fn poll_trace(&mut self) -> Option<TraceBatch> {
        None
    }

    /// Counts `span` as measured time, and returns the CPU time that the nodes on other hosts have used in it.
    fn count_remote_cpu(&mut self, _span: Range<u64>) -> Duration {
        Duration::ZERO
    }

    /// The id under which the nodes trace a group.
    fn group_id(&self, group: u32) -> GroupId {
        GroupId(u64::from(group) + 1)
    }

    /// The current time. Tests override this with a simulated clock.
    fn now_nanos(&self) -> u64 {
        Trace::now_nanos()
    }
}

/// The result of one attempt. The strings are keys in the report's `errors`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// The operation succeeded. The value is its log index, if the backend knows it.
    Done(LogIndex),
    /// The operation may have taken effect, so it must not be retried.
    Unknown(&'static str),
    /// The operation was rejected and had no effect.
    Refused(&'static str, Retry),
}

/// When and where to retry a rejected attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Retry {
    /// Immediately, on the given node.
    Leader(u16),
    /// After a back-off, on the same node.
    Later,
    /// After a back-off, on the next node.
    NextNode,
}
