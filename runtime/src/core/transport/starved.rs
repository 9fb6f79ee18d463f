//! Remembers the replicas that get no data, because the connections to their cores keep stalling.
//!
//! A network that drops only large packets stalls each new connection at its first large frame. Handshakes and
//! heartbeats still arrive, so nothing else shows that such a replica is useless. A replica that merely lags is never
//! starved, because a slow link or a slow disk does not stall a connection. One stall is not enough either: a restart, a
//! pause or a proxy ends the open connections too, but the connections that replace them work.

use super::Links;
use super::silence::silence_limit;
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::ids::LinkId;
use raftyard_raft::{GroupId, Instant, LogIndex, NodeId};
use rustc_hash::FxHashMap;

/// A stall counts for this many times the limit of a silence. If the fault lasts, the next stall comes sooner.
const STALL_KEPT_FOR: u32 = 2;

/// A connection that has stopped delivering.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stall {
    pub(super) established_at: Instant,
    pub(super) started_at: Instant,
    pub(super) closed_at: Instant,
}

/// The replicas that lacked entries when a connection to their core stalled. Each replica appears at most once.
#[derive(Debug, Default)]
pub(super) struct StarvedReplicas(FxHashMap<(NodeId, GroupId), Stalls>);

/// The stalls at one match index.
#[derive(Clone, Copy, Debug)]
struct Stalls {
    matched: LogIndex,
    first: Stall,
    /// Whether a connection that was established after the first stall has stalled too.
    is_repeated: bool,
    expires: Instant,
}

impl StarvedReplicas {
    pub(super) fn expire(&mut self, now: Instant) {
        self.0.retain(|_, stalls| now < stalls.expires);
    }

    fn note(&mut self, replica: (NodeId, GroupId), matched: LogIndex, stall: Stall, expires: Instant) {
        let earlier = self.at(replica, matched);
        let first = earlier.map_or(stall, |stalls| stalls.first);
        let is_repeated =
            earlier.is_some_and(|stalls| stalls.is_repeated || stall.established_at > stalls.first.closed_at);

        self.0.insert(replica, Stalls { matched, first, is_repeated, expires });
    }

    fn since(&self, replica: (NodeId, GroupId), matched: LogIndex) -> Option<Instant> {
        self.at(replica, matched).filter(|stalls| stalls.is_repeated).map(|stalls| stalls.first.started_at)
    }

    /// The stalls of a replica, unless its match index has advanced since.
    fn at(&self, replica: (NodeId, GroupId), matched: LogIndex) -> Option<Stalls> {
        self.0.get(&replica).copied().filter(|stalls| matched <= stalls.matched)
    }
}

impl Links {
    /// Notes which replicas have waited for a connection, if it has stalled. Call this before it is closed.
    pub(in crate::core) fn note_starved(&mut self, cx: &Context, replicas: &ReplicaTable, link: LinkId) {
        let Some((node, core, stall)) = self.stalled_receiver(cx.now, link) else { return };
        let expires = cx.now.after(silence_limit(cx).saturating_mul(STALL_KEPT_FOR));

        for raft in replicas.iter().filter(|replica| replica.leads()).map(|replica| &replica.raft) {
            let lagging = raft.peers().find(|peer| peer.member.node == node && peer.matched < raft.last().index);
            let Some(peer) = lagging.filter(|_| self.core_hosting(node, raft.group()) == Some(core)) else { continue };

            self.starved.note((node, raft.group()), peer.matched, stall, expires);
        }
    }

    /// Since when stalled connections have kept a node's replica at the match index `matched`.
    pub(in crate::core) fn starved_since(&self, node: NodeId, group: GroupId, matched: LogIndex) -> Option<Instant> {
        self.starved.since((node, group), matched)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPLICA: (NodeId, GroupId) = (NodeId(2), GroupId(1));
    const MATCHED: LogIndex = LogIndex(7);

    /// Each connection is given by the times at which it is established and closed. It stalls 5 before it is closed.
    fn after_stalls(connections: &[(u64, u64)]) -> StarvedReplicas {
        let mut starved = StarvedReplicas::default();

        for &(established_at, closed_at) in connections {
            let stall = Stall {
                established_at: Instant(established_at),
                started_at: Instant(closed_at - 5),
                closed_at: Instant(closed_at),
            };
            starved.note(REPLICA, MATCHED, stall, Instant(closed_at + 10));
        }
        starved
    }

    #[test]
    fn a_replica_that_does_not_advance_after_one_outage_is_not_starved() {
        assert_eq!(after_stalls(&[(0, 20), (1, 21)]).since(REPLICA, MATCHED), None);
    }

    #[test]
    fn a_replica_whose_new_connection_stalls_too_is_starved_until_it_advances_or_the_stalls_end() {
        let mut starved = after_stalls(&[(0, 20), (21, 27)]);
        assert_eq!(starved.since(REPLICA, MATCHED), Some(Instant(15)));
        assert_eq!(starved.since(REPLICA, LogIndex(8)), None);

        starved.expire(Instant(37));
        assert_eq!(starved.since(REPLICA, MATCHED), None);
    }
}
