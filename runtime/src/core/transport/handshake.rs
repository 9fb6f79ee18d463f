//! Verifies a peer's identity before any of its messages are accepted.

use super::Links;
use super::error::LinkError;
use super::incarnations::share_incarnation;
use super::provisional::UNRECORDED;
use crate::affiliation::{Conflict, Credentials};
use crate::core::context::Context;
use crate::core::ids::LinkId;
use crate::core::log::Log;
use crate::core::log::durable::Waiting;
use crate::core::placement::CoreLayout;
use crate::core::port::Output;
use crate::ticket::Ticket;
use crate::wire::{FrameKind, Hello, Introduction, Refusal, WIRE_VERSION_MIN, finish_frame, start_frame};
use raftyard_raft::NodeId;
use raftyard_storage::incarnations::Lineage;
use raftyard_storage::wal::{BatchSeq, StoreId, Wal, WalConfig};

/// Maximum size of a handshake frame.
pub(crate) const HANDSHAKE_BYTES_MAX: usize = 256;

/// Maximum size of a frame from an accepted peer. It fits the largest entry that any node can be configured for. A log may
/// contain entries from another node, or from a time when the limit was higher, and every member needs those entries.
pub(in crate::core) const RECEIVED_BYTES_MAX: usize = WalConfig::SEGMENT_BYTES_MAX as usize;

/// The result of comparing a peer's identity with the record in this core's log.
pub(in crate::core) enum PeerCheck {
    /// The identity is durable, or the peer is [provisional](super::provisional).
    Known,
    Recording,
    Refused(Refusal),
    /// The current batch has no space to record the identity.
    Busy,
}

/// Rejects a peer that is older than the previous release, according to the payload of its hello or welcome.
pub(in crate::core) fn check_version(node: NodeId, payload: &[u8]) -> Result<(), LinkError> {
    let version = Introduction::version_in(payload);
    if version < WIRE_VERSION_MIN {
        return Err(LinkError::OlderRelease { node, version });
    }
    Ok(())
}

impl Links {
    pub(in crate::core) fn check_hello(&self, cx: &Context, hello: &Hello) -> Result<(), Refusal> {
        let config = &cx.config;
        if hello.format != self.format {
            return Err(Refusal::Format);
        }
        if hello.cluster != config.cluster {
            return Err(Refusal::Cluster(config.cluster));
        }
        if hello.to_node != config.node {
            return Err(Refusal::Node(config.node));
        }
        if hello.to_core != config.core {
            return Err(Refusal::Core(config.core.0));
        }
        if self.retired.contains(hello.node) {
            return Err(Refusal::Retired);
        }
        if !self.can_reach(cx, hello.node) {
            return Err(Refusal::Stranger);
        }
        Ok(())
    }

    /// The layout of a peer with `cores` cores, according to the payload of its welcome. Its slices follow the
    /// introduction and any credentials.
    pub(in crate::core) fn read_layout(&self, cores: u16, payload: &[u8]) -> CoreLayout {
        let rest = payload.get(self.introduction.len()..);
        let rest = rest.map(|rest| rest.get(Credentials::BYTES..).unwrap_or(rest));
        let slices = rest.and_then(|rest| rest.first_chunk()).map(|bytes| u16::from_le_bytes(*bytes));

        CoreLayout::new(cores, slices.filter(|slices| *slices > 0))
    }

    /// Checks the credentials in a handshake's payload, if this node has an [affiliation](crate::affiliation).
    pub(in crate::core) fn check_credentials(&self, node: NodeId, payload: &[u8]) -> Result<(), Refusal> {
        let presented = payload.get(self.introduction.len()..).and_then(Credentials::decode);
        self.affiliation.as_ref().map_or(Ok(()), |affiliation| affiliation.admit(node, presented))
    }

    /// Passes on the id that a hello offers, if this node waits for one.
    pub(in crate::core) fn note_offer(&self, cx: &Context, hello: &Hello) {
        let offered = Ticket::of(cx.config.node).and_then(|ticket| ticket.offered_by(hello.to_node));

        if let Some((affiliation, id)) = self.affiliation.as_ref().zip(offered) {
            affiliation.offer_id(id);
        }
    }

    /// Records why a handshake has failed, so that the partition layer can explain it.
    pub(in crate::core) fn note_refusal(&self, error: LinkError) {
        match (&self.affiliation, error) {
            (Some(affiliation), LinkError::RefusedBy { node, refusal }) => {
                affiliation.note_conflict(node, Conflict::RejectedByPeer(refusal));
            }
            (Some(affiliation), LinkError::OlderRelease { node, .. }) => {
                affiliation.note_conflict(node, Conflict::OlderRelease);
            }
            // A stranger is not a conflict, because it may be added at any moment.
            (Some(affiliation), LinkError::Refused { node, refusal }) if refusal != Refusal::Stranger => {
                affiliation.note_conflict(node, Conflict::RejectedHere(refusal));
            }
            _ => {}
        }
    }

    /// Compares a peer's store id with the first store id seen for its node id, and its incarnation with the last incarnation
    /// seen.
    pub(super) fn check_identity(&self, node: NodeId, store: StoreId, start: Option<Lineage>) -> Result<(), Refusal> {
        let Some(peer) = self.peers.get(&node) else { return Err(Refusal::Stranger) };
        if peer.store.is_some_and(|(known, _)| known != store) {
            return Err(Refusal::Store);
        }

        self.outdated(node, start).map_or(Ok(()), |seen| Err(Refusal::Outdated(seen)))
    }

    /// Records the store id and the incarnation of a [confirmed](super::confirmation) peer. Both are durable before
    /// this core accepts its messages. Neither a wiped disk nor an older copy of the disk can therefore rejoin as the
    /// original node. If the disk has no space for the records, the peer is accepted
    /// [provisionally](super::provisional).
    pub(in crate::core) fn identify(
        &mut self,
        cx: &mut Context,
        log: &mut Log,
        node: NodeId,
        store: StoreId,
        start: Option<Lineage>,
        link: LinkId,
    ) -> PeerCheck {
        if let Err(refusal) = self.check_identity(node, store, start) {
            return PeerCheck::Refused(refusal);
        }

        let seen = self.peers.get(&node).and_then(|peer| peer.start).map(|(seen, _)| seen);
        let stored = self.record_store(&mut log.wal, node, store);
        let recorded = stored.and_then(|stored| match start {
            Some(lineage) => Some(stored.max(self.record_incarnation(&mut log.wal, node, lineage.start)?)),
            None => Some(stored),
        });
        let is_durable = recorded.is_some_and(|seq| seq <= log.wal.last_stable());
        let is_provisional = !is_durable && log.is_out_of_space_for(0);
        if is_provisional {
            self.accept_provisionally(node, store, start.map(|lineage| lineage.start));
        }
        let Some(seq) = recorded.or(is_provisional.then_some(UNRECORDED)) else { return PeerCheck::Busy };
        if let Some(lineage) = start.filter(|lineage| Some(lineage.start) != seen) {
            share_incarnation(cx, node, lineage);
        }
        if is_durable || is_provisional {
            return PeerCheck::Known;
        }
        log.durable.push(seq, Waiting::Peer(link));
        PeerCheck::Recording
    }

    /// Records a node's data directory unless it is already recorded. Returns the batch that holds the record, or `None` if the
    /// current batch has no space.
    pub(super) fn record_store(&mut self, wal: &mut Wal, node: NodeId, store: StoreId) -> Option<BatchSeq> {
        let peer = self.peers.get_mut(&node)?;
        if let Some((_, seq)) = peer.store.filter(|(_, seq)| *seq != UNRECORDED) {
            return Some(seq);
        }
        if !wal.has_room_for(0) {
            return None;
        }
        let seq = wal.record_peer(node, store);
        peer.store = Some((store, seq));
        Some(seq)
    }

    /// Notifies a dialled node that it has a different data directory. An emptied node of a `Cluster` knows no peer
    /// that it could dial, so it has no other way to learn that.
    pub(in crate::core) fn refuse_welcome(&self, cx: &mut Context, link: LinkId) {
        let Some(out) = self.out_by_link.get(&link).map(|index| &self.out[*index]) else { return };

        // A connection has at most one send in flight. If that is still the hello, the next dial notifies the node.
        if self.affiliation.is_some() && out.spare.is_some() {
            self.reply(cx, link, FrameKind::Refusal, |body| Refusal::Store.write(body));
        }
    }

    /// Responds to a handshake. The only other frames on an accepted connection are keepalives.
    pub(in crate::core) fn reply(
        &self,
        cx: &mut Context,
        link: LinkId,
        kind: FrameKind,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        let mut body = Vec::new();
        write(&mut body);
        let mut buffer = Vec::new();
        let start = start_frame(&mut buffer);
        if kind == FrameKind::Welcome {
            buffer.extend(self.introduction());
        }
        finish_frame(&mut buffer, start, kind, &body);
        cx.outputs.push_back(Output::Send { link, buffer });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::ids::CoreId;
    use crate::core::testing::TestHost;
    use crate::wire::Purpose;

    const LINK: LinkId = LinkId::accepted(1);

    #[test]
    fn peer_is_accepted_once_its_store_id_is_durable_and_other_ids_are_rejected() {
        let mut host = TestHost::new();
        let mut identify = |store, written: bool| {
            if written {
                host.write();
            }
            host.parts.links.identify(&mut host.parts.cx, &mut host.parts.log, NodeId(2), StoreId(store), None, LINK)
        };
        assert!(matches!(identify(5, false), PeerCheck::Recording));
        assert!(matches!(identify(5, false), PeerCheck::Recording), "not even for another connection");
        assert!(matches!(identify(6, false), PeerCheck::Refused(Refusal::Store)));
        assert!(matches!(identify(5, true), PeerCheck::Known));
        assert!(matches!(identify(6, false), PeerCheck::Refused(Refusal::Store)));
    }

    #[test]
    fn each_handshake_mismatch_has_a_distinct_reason() {
        let host = TestHost::new();
        let right = Hello {
            format: host.links.format,
            cluster: 1,
            node: NodeId(2),
            core: CoreId(0),
            cores: 1,
            store: StoreId(5),
            boot: 1,
            to_node: NodeId(1),
            to_core: CoreId(0),
            entry_bytes_max: 1,
            frame_bytes_max: 1,
            promise_nanos: 0,
            purpose: Purpose::Messages,
        };
        assert!(host.parts.links.check_hello(&host.parts.cx, &right).is_ok());
        assert!(
            host.parts
                .links
                .check_hello(&host.parts.cx, &Hello { entry_bytes_max: u32::MAX, frame_bytes_max: u32::MAX, ..right })
                .is_ok()
        );
        let refused = |hello: Hello| {
            host.parts.links.check_hello(&host.parts.cx, &hello).expect_err("the handshake is rejected").to_string()
        };
        let wrong = [
            Hello { cluster: 2, ..right },
            Hello { node: NodeId(9), ..right },
            Hello { to_node: NodeId(3), ..right },
            Hello { to_core: CoreId(1), ..right },
            Hello { format: 0, ..right },
        ];
        let mut reasons: Vec<String> = wrong.map(refused).into();
        reasons.sort_unstable();
        reasons.dedup();
        assert_eq!(reasons.len(), wrong.len(), "the reasons must be distinct: {reasons:?}");
    }
}
