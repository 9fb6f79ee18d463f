//! Remembers the replicas that get no data, because the connections to their cores keep stalling.
//!
//! A network that drops only large packets stalls each new connection at its first large frame. Handshakes and
//! heartbeats still arrive, so nothing else shows that such a replica is useless. A replica that merely lags is never
//! starved, because a slow link or a slow disk does not stall a connection.

use super::Links;
use super::silence::silence_limit;
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::ids::LinkId;
use raftyard_raft::{GroupId, Instant, LogIndex, NodeId};
use rustc_hash::FxHashMap;

/// A stall counts for this many times the limit of a silence. If the fault lasts, the next stall comes sooner.
const STALL_KEPT_FOR: u32 = 2;

/// The replicas that lacked entries when a connection to their core stalled. Each replica appears at most once.
#[derive(Debug, Default)]
pub(super) struct StarvedReplicas(FxHashMap<(NodeId, GroupId), Starved>);

#[derive(Clone, Copy, Debug)]
struct Starved {
    matched: LogIndex,
    /// The start of the first stall at this match index.
    since: Instant,
    expires: Instant,
}

impl StarvedReplicas {
    pub(super) fn expire(&mut self, now: Instant) {
        self.0.retain(|_, starved| now < starved.expires);
    }
}

impl Links {
    /// Notes which replicas have waited for a connection, if it has stalled. Call this before it is closed.
    pub(in crate::core) fn note_starved(&mut self, cx: &Context, replicas: &ReplicaTable, link: LinkId) {
        let Some((node, core, silence)) = self.stalled_receiver(link) else { return };
        let stalled_at = Instant(cx.now.0.saturating_sub(silence.as_nanos() as u64));
        let expires = cx.now.after(silence_limit(cx).saturating_mul(STALL_KEPT_FOR));

        for raft in replicas.iter().filter(|replica| replica.leads()).map(|replica| &replica.raft) {
            let lagging = raft.peers().find(|peer| peer.member.node == node && peer.matched < raft.last().index);
            let Some(peer) = lagging.filter(|_| self.core_hosting(node, raft.group()) == Some(core)) else { continue };

            let since = self.starved_since(node, raft.group(), peer.matched).unwrap_or(stalled_at);
            self.starved.0.insert((node, raft.group()), Starved { matched: peer.matched, since, expires });
        }
    }

    /// Since when stalled connections have kept a node's replica at the match index `matched`.
    pub(in crate::core) fn starved_since(&self, node: NodeId, group: GroupId, matched: LogIndex) -> Option<Instant> {
        let starved = self.starved.0.get(&(node, group))?;
        (matched <= starved.matched).then_some(starved.since)
    }
}
