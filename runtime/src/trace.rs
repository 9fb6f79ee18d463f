//! Timestamps along the way of proposals, for programs that measure where the time goes.
//!
//! Cores write them and never read them. An entry is named by its group and index, which every replica knows, so nothing
//! is added to messages or logs. Timestamps of different nodes can be compared only if these run on one machine.

use crossbeam_queue::ArrayQueue;
use raftyard_raft::{GroupId, Instant, LogIndex, NodeId};
use std::num::NonZeroU32;
use std::sync::Arc;

/// A queue of timestamps. Clones share it, so one can serve all nodes of a process.
#[derive(Clone, Debug)]
pub struct Trace {
    events: Arc<ArrayQueue<TraceEvent>>,
    one_in: NonZeroU32,
}

/// An entry has reached a point on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceEvent {
    /// The entry's group.
    pub group: GroupId,
    /// The entry's index.
    pub index: LogIndex,
    /// The node that took the timestamp.
    pub node: NodeId,
    /// What happened.
    pub point: TracePoint,
    /// When, in nanoseconds of the clock of [`Trace::now_nanos`].
    pub at_nanos: u64,
}

/// The points on the way of an entry. One that is sent again passes some of them again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TracePoint {
    /// The leader has appended the proposal to its log in memory.
    Proposed,
    /// The turn in which the leader did so has ended.
    TurnEnded,
    /// A follower has decoded a message with the entry.
    Received,
    /// The core has learnt that its own write of the entry is durable.
    Durable,
    /// The leader has decoded this follower's acknowledgement, and the entry was not committed before.
    Acknowledged(NodeId),
    /// The leader's state machine has applied it. Not reported for engines.
    Applied,
}

impl Trace {
    /// Most events that wait for [`poll_event`](Trace::poll_event). Further ones are dropped: a core never waits for room.
    pub const EVENTS_MAX: usize = 1 << 18;

    /// Traces one in `one_in` entries. Each event costs its core one reading of the clock and one push.
    #[must_use]
    pub fn new(one_in: NonZeroU32) -> Trace {
        Trace { events: Arc::new(ArrayQueue::new(Self::EVENTS_MAX)), one_in }
    }

    /// Whether this entry is traced.
    #[must_use]
    pub fn samples(&self, group: GroupId, index: LogIndex) -> bool {
        // Hashed, or a group's batches of a regular size would always be sampled at the same position.
        const ODD: u64 = 0x9E37_79B9_7F4A_7C15;
        let hash = (group.0.wrapping_mul(ODD) ^ index.0).wrapping_mul(ODD) >> 32;
        (hash * u64::from(self.one_in.get())) >> 32 == 0
    }

    /// Takes the oldest event. All events that led to the answer to a proposal are here before that answer is.
    #[must_use]
    pub fn poll_event(&self) -> Option<TraceEvent> {
        self.events.pop()
    }

    /// Reads the clock of the events.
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
    fn the_wanted_share_is_sampled_of_one_long_log_and_of_many_short_ones() {
        for (one_in, expected) in [(1, 16_000..=16_000), (16, 900..=1100)] {
            let trace = Trace::new(NonZeroU32::new(one_in).expect("not zero"));
            let long = (0..16_000).filter(|n| trace.samples(GroupId(1), LogIndex(*n))).count();
            let short = (0..16_000).filter(|n| trace.samples(GroupId(*n), LogIndex(2))).count();
            assert!(expected.contains(&long) && expected.contains(&short), "{long}, {short}");
        }
    }
}
