//! Heartbeats between cores, and the groups that are coalesced into them. See docs/internals/heartbeats.md for the safety
//! argument.

mod coalescing;
mod digests;
pub(super) mod heartbeats;
mod multiplexing;
#[cfg(test)]
mod tests;
mod update;
mod witnesses;

use crate::core::ids::{CoreId, Slot};
use crate::core::transport::starts::LogGrowth;
use crate::wire::HeartbeatPart;
use heartbeats::Session;
use raftyard_raft::{GroupId, Instant, LogIndex, NodeId};
use raftyard_storage::wal::BatchSeq;
use rustc_hash::FxHashSet;
use std::collections::{BTreeMap, VecDeque};

/// A coalesced group that changed at `since`, when its log ended at `last`.
#[derive(Clone, Copy, Debug)]
struct Idling {
    pub(super) since: Instant,
    slot: Slot,
    pub(super) last: LogIndex,
}

/// The coalesced heartbeats of a core.
#[derive(Debug, Default)]
pub(super) struct Heartbeats {
    pub(super) sessions: Vec<Session>,
    /// When the next heartbeats are due.
    pub(super) next: Instant,
    /// On the first core only: the heartbeats for the node's next frames. Each core submits one list per interval.
    submitted: Vec<HeartbeatPart>,
    /// The most recently allocated session id or sequence number.
    pub(super) number: u64,
    /// Incremented for every heartbeat and acknowledgement received. A replica that was synced at a lower value is out of date.
    news: u64,
    /// Groups to check with the next heartbeat, each with the time at which it was queued. A group appears at most once.
    active: VecDeque<(Instant, Slot)>,
    /// Coalesced groups to check once they may be idle, each at most once. A group that moves to `active` leaves a
    /// stale entry here.
    idling: VecDeque<Idling>,
    /// The earliest time of the next check of `idling`. The check does not trigger a turn.
    idle_at: Instant,
    /// The last batch that the log released, and when the log last made progress or had nothing to write.
    progress: (BatchSeq, Instant),
    /// Intervals since the first core, which sends this core's heartbeats, last showed that it is alive.
    unmultiplexed: u32,
    pub(super) growth: LogGrowth,
    /// Replicas for which a redirect was followed since the last heartbeat. At most `FOLLOWED_UP_MAX`.
    pub(super) followed_up: FxHashSet<(NodeId, GroupId)>,
    /// Groups for which this node is a witness, keyed by the leader's core that must be notified. Drained in each turn.
    witnessed: BTreeMap<(NodeId, CoreId), Vec<GroupId>>,
}

impl Heartbeats {
    /// Starts numbering at a random point, so that nothing sent by an earlier process of this node matches.
    pub(super) fn new(boot: u64, now: Instant) -> Heartbeats {
        Heartbeats { next: now, number: boot >> 1, ..Heartbeats::default() }
    }

    fn next_number(&mut self) -> u64 {
        self.number += 1;
        self.number
    }
}
