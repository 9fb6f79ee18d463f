//! A leader's view of its peers, including the heartbeats that have not been applied to the leader yet.

use super::Replicas;
use crate::core::context::Context;
use crate::core::ids::{CoreId, Row};
use crate::core::liveness::heartbeats::HeartbeatPairing;
use crate::core::transport::Links;
use crate::group::PeerStatus;
use crate::wire::DrainLevel;
use raftyard_raft::NodeId;
use std::collections::BTreeSet;

impl Replicas {
    /// The heartbeat pairings with other cores.
    pub(in crate::core) fn pairings(&self) -> &[HeartbeatPairing] {
        &self.heartbeats.pairings
    }

    /// The pairing with one core of a node.
    pub(in crate::core) fn pairing_with_core(&self, node: NodeId, core: CoreId) -> Option<&HeartbeatPairing> {
        self.heartbeats.find(node, core).map(|pairing_index| &self.heartbeats.pairings[pairing_index])
    }

    /// The pairing with the core of a node that hosts a group.
    pub(in crate::core) fn pairing_for(&self, links: &Links, node: NodeId, row: Row) -> Option<&HeartbeatPairing> {
        self.heartbeats
            .pairing_with(&self.table, links, node, row)
            .map(|pairing_index| &self.heartbeats.pairings[pairing_index])
    }

    /// The status of a group's other members, as far as its leader knows it.
    pub(in crate::core) fn peers_of(&self, cx: &Context, links: &Links, row: Row) -> Vec<PeerStatus> {
        let hosted = &self.table[row];
        let peers = hosted.raft.peers().map(|peer| {
            // A new leader has received nothing yet from some members. It counts their silence from its election,
            // because it does not know of contacts before that.
            let since = if hosted.leading().since.0 == 0 { cx.now } else { hosted.leading().since };
            // Coalesced heartbeats are applied to an idle replica lazily, so the pairing's last contact counts too.
            let last_contact = peer.acked.max(self.heartbeats.last_coalesced_ack(&self.table, links, row, peer.member));
            // Heartbeats do not count while the connections that carry the member's data keep stalling.
            let starved_since = links.starved_since(peer.member.node, hosted.raft.group(), peer.matched);
            let silent_for = cx.now.since(since.max(last_contact.min(starved_since.unwrap_or(last_contact))));
            PeerStatus {
                replica: peer.member.replica,
                node: peer.member.node,
                match_index: peer.matched,
                down_for: (silent_for > cx.settings.election_timeout_max).then_some(silent_for),
                reachable: links.reaches(peer.member.node, hosted.raft.group()),
                pending: peer.needs_snapshot,
            }
        });
        peers.collect()
    }

    /// The other members of a group that respond to its leader and need no snapshot, each with its core's reluctance to lead.
    pub(in crate::core) fn live_peers(&self, cx: &Context, links: &Links, row: Row) -> Vec<(PeerStatus, DrainLevel)> {
        let live = self.peers_of(cx, links, row).into_iter().filter_map(|peer| {
            let pairing = self.pairing_for(links, peer.node, row)?;
            let answers = is_heard(cx, pairing) && peer.is_healthy();
            answers.then(|| (peer, pairing.drain_level(cx.now)))
        });
        live.collect()
    }

    /// Whether a peer needs a snapshot from this leader, and can get it. Such a peer may be silent while it installs
    /// the snapshot, and the connections over a cut link stay open, so the heartbeats of the peer's node decide.
    pub(in crate::core) fn has_snapshot_receiver(&self, cx: &Context, row: Row) -> bool {
        self.table[row].raft.peers().any(|peer| peer.needs_snapshot && self.is_in_contact(cx, peer.member.node))
    }

    fn is_in_contact(&self, cx: &Context, node: NodeId) -> bool {
        self.pairings().iter().any(|pairing| pairing.node == node && is_heard(cx, pairing))
    }

    /// The nodes whose heartbeats arrive at this core, and none of whose cores reports a full disk.
    pub(in crate::core) fn writable_nodes(&self, cx: &Context) -> BTreeSet<NodeId> {
        let heard = self.pairings().iter().filter(|pairing| is_heard(cx, pairing));
        let mut nodes: BTreeSet<NodeId> = heard.map(|pairing| pairing.node).collect();
        for pairing in self.pairings().iter().filter(|pairing| pairing.drain_level(cx.now) == DrainLevel::DiskFull) {
            nodes.remove(&pairing.node);
        }
        nodes
    }

    /// The other members of a group that are up and have disk space, even if they lag or need a snapshot. For a member whose
    /// node is not in contact with this leader, the reports of the remaining members decide.
    pub(in crate::core) fn writable_peers(&self, cx: &Context, links: &Links, row: Row) -> Vec<PeerStatus> {
        let pairing =
            |peer: &PeerStatus| self.pairing_for(links, peer.node, row).filter(|pairing| is_heard(cx, pairing));
        let mut peers = self.peers_of(cx, links, row);
        let reporters: Vec<_> = peers.iter().filter_map(pairing).collect();
        peers.retain(|peer| match pairing(peer) {
            Some(pairing) => peer.down_for.is_none() && pairing.drain_level(cx.now) < DrainLevel::DiskFull,
            // Only the member's core is silent, so its log has failed or is stalled. A report may refer to another core.
            None if self.is_in_contact(cx, peer.node) => false,
            None => reporters.iter().any(|reporter| reporter.reports_writer(cx.now, peer.node)),
        });
        peers
    }
}

/// Whether heartbeats arrive in both directions.
fn is_heard(cx: &Context, pairing: &HeartbeatPairing) -> bool {
    !pairing.uninterrupted_duration(cx.now, &cx.settings).is_zero()
}
