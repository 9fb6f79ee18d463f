//! The load: which operations, when, and what is recorded of them. It reaches a cluster only through [`Backend`].

mod client;
mod measurement;
mod schedule;
#[cfg(test)]
pub(super) mod tests;
mod workload;

pub(super) use client::{Client, History};
pub(super) use measurement::{Interval, Measurement};
pub(super) use schedule::Plan;

use raftyard::{LogIndex, Trace};
use std::time::Duration;

/// A cluster as the client sees it. Nodes and groups count from 0; a slot has one request under way at most.
pub(super) trait Backend {
    /// How many nodes there are to ask. It never falls.
    fn nodes(&self) -> u16;

    /// Begins a write of `value`, or a read without one.
    fn submit(&mut self, slot: usize, node: u16, group: u32, value: Option<Vec<u8>>);

    /// The next answer that is at hand, and its slot.
    fn poll_answer(&mut self) -> Option<(usize, Answer)>;

    /// Sends what was submitted and waits for answers; may return early.
    fn wait(&mut self, at_most: Duration);

    /// The time. Tests have a clock of their own.
    fn now_nanos(&self) -> u64 {
        Trace::now_nanos()
    }
}

/// What came of one attempt. The names are keys of the report's `errors`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// Done, at this index if the backend knows it.
    Done(LogIndex),
    /// It may have been done, so it must not be repeated.
    Unknown(&'static str),
    /// It was not done.
    Refused(&'static str, Retry),
}

/// When and where to repeat a refused attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retry {
    /// At once, on this node.
    Leader(u16),
    /// After a back-off, on the same node.
    Later,
    /// After a back-off, on the next node.
    NextNode,
}
