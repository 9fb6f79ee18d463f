//! Timestamps for the stages of a proposal, for programs that analyse latency.
//!
//! Cores write the timestamps and never read them. Each timestamp identifies its entry by group and index, so tracing
//! adds nothing to messages or logs. Timestamps from different nodes are comparable only if the nodes run on the same
//! host.

use crossbeam_queue::ArrayQueue;
use raftyard_raft::{GroupId, Instant, LogIndex, NodeId};
use std::num::NonZeroU32;
use std::sync::Arc;

/// A queue of timestamps. Clones share one event queue, so all nodes in a process can use one trace.
#[derive(Clone, Debug)]
pub struct Trace {
    events: Arc<ArrayQueue<TraceEvent>>,
    one_in: NonZeroU32,
}

/// The time at which an entry reached a stage on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceEvent {
    /// The entry's group.
    pub group: GroupId,
    /// The entry's index.
    pub index: LogIndex,
    /// The node that took the timestamp.
    pub node: NodeId,
    /// The stage that the entry reached.
    pub point: TracePoint,
    /// The time in nanoseconds, on the clock of [`Trace::now_nanos`].
    pub at_nanos: u64,
}

/// The stages of an entry. A retransmitted entry passes some stages more than once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TracePoint {
    /// The leader has appended the proposal to its log in memory.
    Proposed,
    /// The leader has finished the event loop iteration in which it appended the entry.
    TurnEnded,
    /// A follower has decoded a message with the entry.
    Received,
    /// The core has learned that the entry is durable on its own disk.
    Durable,
    /// The leader has decoded this follower's acknowledgement of the entry. This stage is reported only if the entry
    /// was not committed yet.
    Acknowledged(NodeId),
    /// The leader's state machine, engine or store has applied the entry.
    Applied,
}

impl Trace {
    /// Maximum number of events in the queue that [`poll_event`](Trace::poll_event) reads. While the queue is full, new
    /// events are dropped, so that a core never waits.
    pub const EVENTS_MAX: usize = 1 << 18;

    /// Creates a trace that samples one in every `one_in` entries. To record an event, a core reads the clock once and
    /// pushes to the queue once.
    #[must_use]
    pub fn new(one_in: NonZeroU32) -> Trace {
        Trace { events: Arc::new(ArrayQueue::new(Self::EVENTS_MAX)), one_in }
    }

    /// Returns whether this entry is sampled.
    #[must_use]
    pub fn samples(&self, group: GroupId, index: LogIndex) -> bool {
        // Hash the index. Otherwise, batches of a regular size would always be sampled at the same position.
        const ODD: u64 = 0x9E37_79B9_7F4A_7C15;
        let hash = (group.0.wrapping_mul(ODD) ^ index.0).wrapping_mul(ODD) >> 32;
        (hash * u64::from(self.one_in.get())) >> 32 == 0
    }

    /// Removes and returns the oldest event. By the time a caller receives a proposal's result, all trace events for
    /// the stages that led to the result are already in the queue.
    #[must_use]
    pub fn poll_event(&self) -> Option<TraceEvent> {
        self.events.pop()
    }

    /// Returns the current time on the clock that events use.
    #[cfg(feature = "driver")]
    #[must_use]
    pub fn now_nanos() -> u64 {
        crate::driver::clock::now().0
    }

    pub(crate) fn push(&self, group: GroupId, index: LogIndex, node: NodeId, point: TracePoint, at: Instant) {
        let _ = self.events.push(TraceEvent { group, index, node, point, at_nanos: at.0 });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sampling_rate_holds_for_one_long_log_and_for_many_short_logs() {
        for (one_in, expected) in [(1, 16_000..=16_000), (16, 900..=1100)] {
            let trace = Trace::new(NonZeroU32::new(one_in).expect("not zero"));
            let long = (0..16_000).filter(|n| trace.samples(GroupId(1), LogIndex(*n))).count();
            let short = (0..16_000).filter(|n| trace.samples(GroupId(*n), LogIndex(2))).count();
            assert!(expected.contains(&long) && expected.contains(&short), "{long}, {short}");
        }
    }
}
