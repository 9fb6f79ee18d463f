//! Heartbeats between cores, and the groups that are coalesced into them. See docs/internals/heartbeats.md for the safety
//! argument.

mod coalescing;
mod digests;
pub(super) mod heartbeats;
mod idling;
mod multiplexing;
mod notices;
pub(super) mod replicas;
mod sync;
#[cfg(test)]
mod tests;
mod witnesses;

use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::group::protocol::ProtocolKey;
use crate::core::ids::{CoreId, Row};
use crate::core::transport::outbox::Outbox;
use crate::wire::HeartbeatPart;
use heartbeats::HeartbeatPairing;
use idling::IdleCheck;
use raftyard_raft::{GroupId, Instant, NodeId};
use raftyard_storage::wal::BatchSeq;
use rustc_hash::FxHashMap;
use std::collections::{BTreeMap, VecDeque};

/// The coalesced heartbeats of a core.
#[derive(Debug)]
struct Heartbeats {
    key: ProtocolKey,
    pairings: Vec<HeartbeatPairing>,
    /// The position in `pairings` for each peer core.
    by_core: FxHashMap<(NodeId, CoreId), usize>,
    /// The pairings that have received a heartbeat or a request in this turn, each at most once.
    unanswered: Vec<usize>,
    /// On the first core only: the heartbeats for the node's next frames. Each core submits one list per interval.
    submitted: Vec<HeartbeatPart>,
    /// The most recently allocated pairing id or sequence number.
    number: u64,
    /// Incremented for every heartbeat and acknowledgement received. A replica that was synced at a lower value is out of date.
    generation: u64,
    /// Groups to check with the next heartbeat, each with the time at which it was queued. A group appears at most once.
    active: VecDeque<(Instant, Row)>,
    /// Coalesced groups to check once they may be idle, each at most once. A group that moves to `active` leaves a
    /// stale entry here.
    idling: VecDeque<IdleCheck>,
    /// Like `idling`, for rarely written groups, which are checked as soon as their write has completed.
    woken: VecDeque<IdleCheck>,
    /// The earliest time of the next check of `idling` and `woken`. The check does not trigger a turn.
    idle_at: Instant,
    /// Intervals since the first core, which sends this core's heartbeats, last showed that it is alive.
    unmultiplexed: u32,
    /// The number of heartbeat intervals so far.
    intervals: u64,
    /// Groups for which this node is a witness, keyed by the leader's core that must be notified. Drained in each turn.
    witnessed: BTreeMap<(NodeId, CoreId), Vec<GroupId>>,
}

impl Heartbeats {
    /// Starts numbering at a random point, so that nothing sent by an earlier process of this node matches.
    fn new(boot: u64, key: ProtocolKey) -> Heartbeats {
        Heartbeats {
            key,
            pairings: Vec::new(),
            by_core: FxHashMap::default(),
            unanswered: Vec::new(),
            submitted: Vec::new(),
            number: boot >> 1,
            generation: 0,
            active: VecDeque::new(),
            idling: VecDeque::new(),
            woken: VecDeque::new(),
            idle_at: Instant(0),
            unmultiplexed: 0,
            intervals: 0,
            witnessed: BTreeMap::new(),
        }
    }

    fn next_number(&mut self) -> u64 {
        self.number += 1;
        self.number
    }
}

/// Exchanges heartbeats with other cores, and negotiates which groups are coalesced. It has no access to the log.
pub(super) struct Liveness<'a> {
    heartbeats: &'a mut Heartbeats,
    replicas: &'a mut ReplicaTable,
    cx: &'a mut Context,
    links: Outbox<'a>,
    /// The newest durable batch of the log.
    stable: BatchSeq,
    /// Whether the log has failed or makes no progress.
    is_stalled: bool,
}
