//! Lends the sending side of [`Links`] to a component.

use super::Links;
use crate::core::ids::{CoreId, LinkId};
use crate::identity::GroupIdentity;
use crate::wire::{FrameKind, HeartbeatPart};
use raftyard_raft::{GroupId, Message, NodeId};
use raftyard_storage::incarnations::LogMark;
use std::ops::Deref;

/// Sends and dials, and dereferences to `&Links` for reading. It cannot close a connection, or admit or forget a peer. As with
/// `Links` itself, sending to a core that has no connection yet schedules a dial.
pub(in crate::core) struct Outbox<'a>(&'a mut Links);

impl Links {
    #[inline]
    pub(in crate::core) fn outbox(&mut self) -> Outbox<'_> {
        Outbox(self)
    }
}

impl Outbox<'_> {
    #[inline]
    pub(in crate::core) fn reborrow(&mut self) -> Outbox<'_> {
        Outbox(self.0)
    }

    /// See [`Links::send`].
    #[inline]
    pub(in crate::core) fn send(&mut self, node: NodeId, identity: GroupIdentity, message: &Message<'_>) -> bool {
        self.0.send(node, identity, message)
    }

    /// See [`Links::connected_core`].
    pub(in crate::core) fn connected_core(&mut self, node: NodeId, group: GroupId) -> Option<CoreId> {
        self.0.connected_core(node, group)
    }

    /// See [`Links::send_call`].
    pub(in crate::core) fn send_call(
        &mut self,
        to: (NodeId, CoreId),
        kind: FrameKind,
        data: &[u8],
        body: &[u8],
        is_next: bool,
    ) -> bool {
        self.0.send_call(to, kind, data, body, is_next)
    }

    /// See [`Links::send_before_appends`].
    pub(in crate::core) fn send_before_appends(
        &mut self,
        node: NodeId,
        group: GroupId,
        kind: FrameKind,
        payload: &[u8],
        body: &[u8],
    ) -> bool {
        self.0.send_before_appends(node, group, kind, payload, body)
    }

    /// See [`Links::send_frame`].
    #[inline]
    pub(in crate::core) fn send_frame(&mut self, node: NodeId, group: GroupId, kind: FrameKind, body: &[u8]) -> bool {
        self.0.send_frame(node, group, kind, body)
    }

    /// See [`Links::send_with_payload`].
    #[inline]
    pub(in crate::core) fn send_with_payload(
        &mut self,
        node: NodeId,
        group: GroupId,
        kind: FrameKind,
        payload: &[u8],
        body: &[u8],
    ) -> bool {
        self.0.send_with_payload(node, group, kind, payload, body)
    }

    /// See [`Links::send_to_core`].
    #[inline]
    pub(in crate::core) fn send_to_core(
        &mut self,
        node: NodeId,
        core: CoreId,
        kind: FrameKind,
        payload: &[u8],
        body: &[u8],
    ) -> bool {
        self.0.send_to_core(node, core, kind, payload, body)
    }

    /// See [`Links::send_heartbeats_to`].
    #[inline]
    pub(in crate::core) fn send_heartbeats_to(&mut self, node: NodeId, mark: LogMark, parts: &[HeartbeatPart]) {
        self.0.send_heartbeats_to(node, mark, parts);
    }

    /// See [`Links::note_mark`].
    #[inline]
    pub(in crate::core) fn note_mark(&mut self, node: NodeId, mark: LogMark) {
        self.0.note_mark(node, mark);
    }

    /// Sends an encoded `SnapshotAnswer`, and a store's reply to the header, to the core that hosts a group. The frame may be dropped.
    #[inline]
    pub(in crate::core) fn send_report(&mut self, node: NodeId, group: GroupId, reply: &[u8], body: &[u8]) {
        self.0.send_with_payload(node, group, FrameKind::SnapshotAnswer, reply, body);
    }

    #[inline]
    pub(in crate::core) fn send_abort(&mut self, link: LinkId, body: &[u8]) {
        self.0.send_snapshot(link, FrameKind::SnapshotAbort, &[], body);
    }

    /// See [`Links::snapshot_link`].
    #[inline]
    pub(in crate::core) fn snapshot_link(&mut self, node: NodeId, group: GroupId) -> Option<LinkId> {
        self.0.snapshot_link(node, group)
    }

    #[inline]
    pub(in crate::core) fn send_begin(&mut self, link: LinkId, identity: &[u8], body: &[u8]) {
        self.0.send_snapshot(link, FrameKind::SnapshotBegin, identity, body);
    }

    #[inline]
    pub(in crate::core) fn send_chunk(&mut self, link: LinkId, chunk: &[u8], body: &[u8]) {
        self.0.send_snapshot(link, FrameKind::SnapshotChunk, chunk, body);
    }

    #[inline]
    pub(in crate::core) fn send_end(&mut self, link: LinkId, body: &[u8]) {
        self.0.send_snapshot(link, FrameKind::SnapshotEnd, &[], body);
    }

    /// See [`Links::connect`].
    #[inline]
    pub(in crate::core) fn connect(&mut self, node: NodeId, group: GroupId) {
        self.0.connect(node, group);
    }
}

impl Deref for Outbox<'_> {
    type Target = Links;

    #[inline]
    fn deref(&self) -> &Links {
        self.0
    }
}
