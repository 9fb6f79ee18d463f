//! Provisional peers: nodes that this core has accepted although its log has no space to record their identity.
//!
//! A core that rejected such a peer could not see that the peer has returned. It would keep leading groups that the peer and the
//! other members could serve, and it could not direct its callers to a leader on that peer.
//!
//! The record of a peer's store id and incarnation lets this core notice later that the peer has forgotten a vote or an entry. This
//! core must therefore never rely on the peer's disk before the record is durable. Until then, it ignores the peer's votes, vote
//! requests, acknowledgements and entries ([`Links::must_ignore`]), which Raft tolerates like any loss of messages. The remaining
//! messages and heartbeats elect no leader and make no entry count towards a majority. If this core restarts before the record is
//! durable, it knows as much about the peer as if it had rejected the connection. While it runs, it checks later handshakes against
//! the identity in memory.

use super::Links;
use raftyard_raft::{Body, NodeId};
use raftyard_storage::incarnations::Incarnation;
use raftyard_storage::wal::{BatchSeq, StoreId, Wal};

/// Takes the place of the batch for a part of a peer's identity that is only in memory. It never becomes stable.
pub(super) const UNRECORDED: BatchSeq = BatchSeq(u64::MAX);

impl Links {
    /// Whether a peer was accepted although its identity is not durable yet.
    #[inline]
    pub(in crate::core) fn is_provisional(&self, node: NodeId) -> bool {
        self.provisional.contains(&node)
    }

    /// Whether acting on a message would rely on the disk of a provisional peer.
    #[inline]
    pub(in crate::core) fn must_ignore(&self, node: NodeId, body: &Body<'_>, has_entries: bool) -> bool {
        self.is_provisional(node)
            && (has_entries
                || matches!(body, Body::Vote { .. } | Body::VoteAnswer { .. } | Body::AppendAccepted { .. }))
    }

    /// Keeps a peer's identity in memory, and marks the peer as provisional.
    pub(super) fn accept_provisionally(&mut self, node: NodeId, store: StoreId, start: Option<Incarnation>) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        peer.store.get_or_insert((store, UNRECORDED));
        if let Some(start) = start.filter(|start| peer.start.is_none_or(|(seen, _)| seen != *start)) {
            peer.start = Some((start, UNRECORDED));
        }
        if !self.is_provisional(node) {
            self.provisional.push(node);
        }
    }

    /// Records the identities of provisional peers if there is space. A peer stops being provisional when its records are durable.
    #[inline]
    pub(in crate::core) fn record_provisional(&mut self, wal: &mut Wal) {
        for index in (0..self.provisional.len()).rev() {
            let node = self.provisional[index];
            // A node that is no longer a peer has no connections. Its identity is recorded when it connects again.
            let seq = self.peers.get(&node).copied().map_or(Some(BatchSeq(0)), |peer| {
                let stored = self.record_store(wal, node, peer.store?.0)?;
                let Some((start, _)) = peer.start else { return Some(stored) };
                Some(stored.max(self.record_incarnation(wal, node, start)?))
            });
            if seq.is_some_and(|seq| seq <= wal.last_stable()) {
                self.provisional.swap_remove(index);
            }
        }
    }
}
