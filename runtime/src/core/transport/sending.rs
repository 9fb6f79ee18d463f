//! Puts messages and frames into the send buffers, and passes the buffers to the driver.

use super::{DialState, Links, OutLink, Traffic};
use crate::core::ids::{CoreId, LinkId, MULTIPLEXER};
use crate::core::port::Output;
use crate::identity::GroupIdentity;
use crate::wire::{
    BatchWriter, FrameKind, HEADER_BYTES, HeartbeatPart, LARGE_APPEND_BYTES, MessageHead, SharedEntries, finish_frame,
    start_frame,
};
use raftyard_raft::{Body, GroupId, Message, NodeId};
use raftyard_storage::checksum::ChecksumCache;
use raftyard_storage::incarnations::LogMark;
use std::collections::VecDeque;

/// A send buffer that a burst has grown beyond this is freed.
const BUFFER_KEPT_BYTES: usize = 4 << 20;
/// The checksum of a smaller entry is never cached, even if the entry is shared.
const CACHED_BYTES_MIN: usize = 1 << 10;

impl Links {
    /// Puts a message into the send buffer for the core that hosts its group. Returns false if the message was dropped,
    /// because that core is unreachable or the buffer is full.
    #[inline(never)]
    pub(in crate::core) fn send(&mut self, node: NodeId, identity: GroupIdentity, message: &Message<'_>) -> bool {
        self.message_route(node, message.group).is_some_and(|index| self.put_any(index, identity, message))
    }

    /// Like [`send`](Links::send), for the few hot callers.
    #[inline(always)]
    pub(in crate::core) fn send_inline(
        &mut self,
        node: NodeId,
        identity: GroupIdentity,
        message: &Message<'_>,
    ) -> bool {
        let Some(index) = self.message_route(node, message.group) else { return false };
        self.put_inline(index, identity, message)
    }

    /// Puts a message into the buffer of a connection. If the kind of the message is known at the call site, the compiler removes
    /// all loops and matches for an acknowledgement or a single entry.
    #[inline(always)]
    pub(super) fn put_inline(&mut self, index: usize, identity: GroupIdentity, message: &Message<'_>) -> bool {
        match message.body {
            Body::AppendAccepted { .. } => self.put_message(index, identity, message),
            Body::Append { previous, commit, entries: ([only], []) } => {
                let body = Body::Append { previous, commit, entries: (std::slice::from_ref(only), &[]) };
                self.put_message(index, identity, &Message { body, ..*message })
            }
            body => self.put_any(index, identity, &Message { body, ..*message }),
        }
    }

    #[inline(never)]
    pub(super) fn put_any(&mut self, index: usize, identity: GroupIdentity, message: &Message<'_>) -> bool {
        self.put_message(index, identity, message)
    }

    #[inline(always)]
    fn put_message(&mut self, index: usize, identity: GroupIdentity, message: &Message<'_>) -> bool {
        let out = &mut self.out[index];
        if !matches!(out.state, DialState::Up { .. }) {
            return false;
        }
        let bytes = BatchWriter::bytes_of(message);
        let open = out.writer.open_bytes(&out.buffer);
        let waiting = out.buffered_bytes() + open;
        // An entry from a node with higher limits may be larger than the whole buffer. One such message is allowed at a time.
        if waiting + bytes > self.send_buffer_bytes_max
            && (bytes <= self.send_buffer_bytes_max || waiting > self.send_buffer_bytes_max)
        {
            return false;
        }
        if open == 0 {
            out.queue_flush(index, &mut self.unflushed);
        } else if open + bytes > self.frame_bytes_max {
            out.writer.finish(&mut out.buffer);
        }
        match <MessageHead>::of(identity, message) {
            Some(head) => out.writer.push_compact(&mut out.buffer, head, message, &mut self.checksums),
            // The copy lets the compiler keep the fields of a compact message in registers.
            None => out.put_wide_or_archived(identity, &{ *message }, bytes, &mut self.checksums),
        }
        true
    }

    /// The connection for snapshots to the core that hosts a group, if it is up. It is dialled if there was none yet.
    pub(in crate::core) fn snapshot_link(&mut self, node: NodeId, group: GroupId) -> Option<LinkId> {
        let index = self.route(node, group, Traffic::Snapshots)?;
        let out = &self.out[index];
        matches!(out.state, DialState::Up { .. }).then_some(out.link)
    }

    /// Puts a frame of a snapshot into the send buffer. A transfer limits its own bytes in flight, so the buffer's
    /// limit doesn't apply.
    pub(in crate::core) fn send_snapshot(&mut self, link: LinkId, kind: FrameKind, payload: &[u8], body: &[u8]) {
        if let Some(&index) = self.out_by_link.get(&link) {
            put_frame(&mut self.out[index], kind, payload, body);
            self.out[index].queue_flush(index, &mut self.unflushed);
        }
    }

    /// Sends a frame that is not a batch of messages to the core that hosts a group, in order with the other
    /// frames on the message connection.
    /// Returns false if it was dropped.
    pub(in crate::core) fn send_frame(&mut self, node: NodeId, group: GroupId, kind: FrameKind, body: &[u8]) -> bool {
        self.send_with_payload(node, group, kind, &[], body)
    }

    /// Like [`send_frame`](Links::send_frame), for a frame with a payload.
    pub(in crate::core) fn send_with_payload(
        &mut self,
        node: NodeId,
        group: GroupId,
        kind: FrameKind,
        payload: &[u8],
        body: &[u8],
    ) -> bool {
        let Some(index) = self.route(node, group, Traffic::Messages) else { return false };
        self.put_in_order(index, kind, payload, body)
    }

    /// Like `send_with_payload`, but to a specific core.
    pub(in crate::core) fn send_to_core(
        &mut self,
        node: NodeId,
        core: CoreId,
        kind: FrameKind,
        payload: &[u8],
        body: &[u8],
    ) -> bool {
        self.link_to_core(node, core).is_some_and(|index| self.put_in_order(index, kind, payload, body))
    }

    /// The message connection to a core, if the node is known to have that core.
    pub(super) fn link_to_core(&mut self, node: NodeId, core: CoreId) -> Option<usize> {
        let known = self.layout_of(node).is_some_and(|layout| core.0 < layout.cores());
        known.then(|| self.link_to(node, core, Traffic::Messages))
    }

    /// Sends the heartbeats of this node's cores to another node, in one frame if they fit. They are dropped if the previous
    /// heartbeats are still in the send buffer, because the next interval repeats them.
    pub(in crate::core) fn send_heartbeats_to(&mut self, node: NodeId, mark: LogMark, parts: &[HeartbeatPart]) {
        let Some(&index) = self.out_by_place.get(&(node, MULTIPLEXER, Traffic::Heartbeats)) else {
            // This core has forgotten a node that another core still needs.
            return self.unresolved.add(node);
        };
        let out = &mut self.out[index];
        if !matches!(out.state, DialState::Up { .. }) || !out.buffer.is_empty() {
            return;
        }

        let mark = mark.encode();
        let bytes: usize = parts.iter().map(HeartbeatPart::bytes).sum();
        let mut body = Vec::with_capacity(bytes.min(self.frame_bytes_max));
        for part in parts {
            if !body.is_empty() && HEADER_BYTES + mark.len() + body.len() + part.bytes() > self.frame_bytes_max {
                put_frame(out, FrameKind::Heartbeats, &mark, &body);
                body.clear();
            }
            part.write(&mut body);
        }
        put_frame(out, FrameKind::Heartbeats, &mark, &body);
        out.queue_flush(index, &mut self.unflushed);
    }

    pub(super) fn put_in_order(&mut self, index: usize, kind: FrameKind, payload: &[u8], body: &[u8]) -> bool {
        let out = &mut self.out[index];
        let bytes = payload.len() + body.len();
        // An empty buffer takes a frame of any size.
        let waiting = out.buffered_bytes() + out.writer.open_bytes(&out.buffer);
        let room = waiting == 0 || waiting + bytes < self.send_buffer_bytes_max;
        if !matches!(out.state, DialState::Up { .. }) || !room {
            return false;
        }
        out.writer.finish(&mut out.buffer);
        put_frame(out, kind, payload, body);
        out.queue_flush(index, &mut self.unflushed);
        true
    }

    /// Hands the send buffers to the driver, one at a time for each connection.
    pub(in crate::core) fn flush(&mut self, outputs: &mut VecDeque<Output>) {
        self.checksums.release_used();
        if !self.shared.is_empty() {
            // A driver need not take the entries of a send that it drops because the link has closed.
            let is_queued =
                |of: &LinkId| outputs.iter().any(|output| matches!(output, Output::Send { link, .. } if link == of));
            self.shared.retain(|link, _| is_queued(link));
        }

        // The order of the sends must not depend on which group was polled first.
        self.unflushed.sort_unstable();
        for &index in &self.unflushed {
            let out = &mut self.out[index];
            out.is_unflushed = false;
            out.finish_call_batch();
            if let Some(mut spare) = out.spare.take_if(|_| !out.buffer.is_empty()) {
                out.writer.finish(&mut out.buffer);
                if out.uses_receipts()
                    && let Some(receipt) = out.window.poll_receipt(out.position())
                {
                    out.put_receipt(receipt);
                }
                (out.sending_bytes, out.call_bytes) = (out.buffered_bytes() as u64, 0);
                out.sent_bytes += out.sending_bytes;
                if let Some(shared) = out.writer.take_shared() {
                    self.shared.insert(out.link, shared);
                }
                spare.clear();
                let buffer = std::mem::replace(&mut out.buffer, spare);
                outputs.push_back(Output::Send { link: out.link, buffer });
            }
        }
        self.unflushed.clear();
    }

    /// Leaves entries of at least `bytes_min` bytes out of the send buffers from now on.
    pub(in crate::core) fn share_entries(&mut self, bytes_min: usize) {
        self.shared_bytes_min = bytes_min;
        self.checksums = ChecksumCache::new(bytes_min.clamp(CACHED_BYTES_MIN, LARGE_APPEND_BYTES));
        self.out.iter_mut().for_each(|out| out.writer.share_from(bytes_min));
    }

    /// Takes the entries that belong to the buffer that the driver has just received for `link`.
    pub(in crate::core) fn take_shared(&mut self, link: LinkId) -> SharedEntries {
        self.shared.remove(&link).unwrap_or_default()
    }

    /// The driver returns a buffer that was sent.
    pub(in crate::core) fn handle_sent(&mut self, link: LinkId, mut buffer: Vec<u8>) {
        let Some(&index) = self.out_by_link.get(&link) else { return self.note_reply_sent(link) };
        if buffer.capacity() > BUFFER_KEPT_BYTES {
            buffer = Vec::new();
        }

        let out = &mut self.out[index];
        out.spare = Some(buffer);
        if !out.buffer.is_empty() {
            out.queue_flush(index, &mut self.unflushed);
        }

        self.note_sent(index);
    }
}

impl OutLink {
    /// Makes the next flush visit this connection, which is at `index`. Call this whenever a frame is started.
    #[inline(always)]
    pub(super) fn queue_flush(&mut self, index: usize, unflushed: &mut Vec<usize>) {
        if !std::mem::replace(&mut self.is_unflushed, true) {
            unflushed.push(index);
        }
    }

    /// Adds a message of about `bytes` bytes with a wide head, or else in its rkyv form.
    #[inline(never)]
    fn put_wide_or_archived(
        &mut self,
        identity: GroupIdentity,
        message: &Message<'_>,
        bytes: usize,
        checksums: &mut ChecksumCache,
    ) {
        if let Some(head) = MessageHead::<true>::of(identity, message) {
            return self.writer.push_compact(&mut self.buffer, head, message, checksums);
        }

        self.writer.push_archived(&mut self.buffer, identity, message, checksums);
        self.writer.finish_if_large(&mut self.buffer, bytes);
    }

    /// The size of the send buffer, including the entries that were not copied into it.
    #[inline(always)]
    pub(super) const fn buffered_bytes(&self) -> usize {
        self.buffer.len() + self.writer.shared_bytes()
    }
}

pub(super) fn put_frame(out: &mut OutLink, kind: FrameKind, payload: &[u8], body: &[u8]) {
    let start = start_frame(&mut out.buffer);
    out.buffer.extend_from_slice(payload);
    finish_frame(&mut out.buffer, start, kind, body);
}
