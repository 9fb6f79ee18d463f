//! Sends the replies to calls, and keeps those that wait for a connection or for space in its send buffer.
//!
//! A reply that waits too long loses its data, but is still sent, so that the caller does not wait for its whole timeout.
//!
//! A reply beyond `entry_bytes_max` is sent in parts. After each part, it moves to the end of its queue, so it delays
//! neither the other replies nor the core.

use super::CallView;
use crate::call::{CallId, Response, Ticket};
use crate::core::context::Context;
use crate::core::ids::CoreId;
use crate::wire::FrameKind;
use crate::wire::call::{RESPONSE_BYTES_MAX, ReplyPart, encode_reply};
use raftyard_raft::{Instant, NodeId};
use std::collections::{BTreeMap, VecDeque};

const PART_BYTES_MAX: usize = 256 << 10;

/// The waiting replies, by the core that sent the calls. Empty queues are removed.
#[derive(Debug, Default)]
pub(super) struct Replies(BTreeMap<(NodeId, CoreId), Queue>);

#[derive(Debug, Default)]
struct Queue {
    /// At most as many as both kinds of calls may have in flight.
    replies: VecDeque<Reply>,
    /// The size of the data of the replies that have one frame. At most `send_buffer_bytes_max`.
    bytes: usize,
    /// The same for the replies that have parts. At most [`RESPONSE_BYTES_MAX`].
    parted_bytes: usize,
}

#[derive(Debug)]
struct Reply {
    id: CallId,
    response: Response,
    /// When the reply loses its data.
    expires: Instant,
    /// The offset of the next part, if the reply has parts.
    offset: Option<usize>,
}

impl Replies {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn has_waiting_for(&self, node: NodeId) -> bool {
        self.0.keys().any(|(to, _)| *to == node)
    }

    /// Sends a reply, or keeps it until it can be sent. If too much data is waiting, the reply only reports that. A large reply does
    /// not overtake other replies, nor the calls that wait if `has_waiting_calls`.
    pub(super) fn send(
        &mut self,
        view: &mut CallView<'_>,
        ticket: Ticket,
        response: Response,
        has_waiting_calls: bool,
    ) {
        let to = (ticket.share.node, ticket.core);
        let has_parts = response.data().len() > view.cx.config.entry_bytes_max;
        let mut reply = Reply { id: ticket.id, response, expires: expiry(view.cx), offset: has_parts.then_some(0) };
        if !has_parts && reply.try_send(view, to, !has_waiting_calls && !self.0.contains_key(&to)) {
            return;
        }

        let waiting_bytes = self.0.get_mut(&to).map_or(0, |queue| *queue.bytes_like(&reply));
        let bytes_max = if has_parts { RESPONSE_BYTES_MAX } else { view.cx.config.send_buffer_bytes_max };
        if waiting_bytes + reply.response.data().len() > bytes_max {
            reply.discard();
            if reply.try_send(view, to, true) {
                return;
            }
        }
        let queue = self.0.entry(to).or_default();
        if queue.replies.len() / 2 < view.cx.config.proposals_max {
            *queue.bytes_like(&reply) += reply.response.data().len();
            queue.replies.push_back(reply);
        }
    }

    /// Sends the waiting replies that can be sent now, and reports those that have expired. Returns whether any left.
    pub(super) fn resume(&mut self, view: &mut CallView<'_>) -> bool {
        let mut has_sent = false;
        self.0.retain(|&to, queue| {
            while let Some(mut reply) = queue.replies.pop_front() {
                let is_expired = reply.expires <= view.cx.now;
                if is_expired && !reply.response.data().is_empty() {
                    *queue.bytes_like(&reply) -= reply.response.data().len();
                    reply.discard();
                }
                // If the caller's connection has closed, the caller has already failed its call.
                let is_dropped = is_expired && !view.links.receives_from(to.0, to.1);
                if !is_dropped && !reply.try_send(view, to, true) {
                    queue.replies.push_front(reply);
                    break;
                }

                has_sent = true;
                if reply.offset.is_some_and(|offset| offset < reply.response.data().len()) {
                    reply.expires = expiry(view.cx);
                    queue.replies.push_back(reply);
                } else {
                    *queue.bytes_like(&reply) -= reply.response.data().len();
                }
            }
            !queue.replies.is_empty()
        });
        has_sent
    }
}

impl Queue {
    /// The counter to which the data of `reply` belongs.
    const fn bytes_like(&mut self, reply: &Reply) -> &mut usize {
        if reply.offset.is_some() { &mut self.parted_bytes } else { &mut self.bytes }
    }
}

impl Reply {
    /// Sends the reply, or its next part.
    #[inline]
    fn try_send(&mut self, view: &mut CallView<'_>, to: (NodeId, CoreId), is_next: bool) -> bool {
        let Some(offset) = &mut self.offset else {
            let body = encode_reply(self.id, &self.response);
            return view.links.send_call(to, FrameKind::CallReply, self.response.data(), body.as_flattened(), is_next);
        };

        let bytes_max = view.cx.config.entry_bytes_max;
        let rest = &self.response.data()[*offset..];
        let part = &rest[..rest.len().min(bytes_max).min(PART_BYTES_MAX)];
        let body = ReplyPart::encode(self.id, &self.response, *offset, bytes_max);

        let is_sent = view.links.send_call(to, FrameKind::CallReply, part, body.as_flattened(), is_next);
        *offset += if is_sent { part.len() } else { 0 };
        is_sent
    }

    fn discard(&mut self) {
        self.response = Response::Discarded;
        self.offset = None;
    }
}

/// With the default timeout, the caller should get the data or the report before it gives up.
fn expiry(cx: &Context) -> Instant {
    cx.now.after(cx.config.proposal_timeout / 4 * 3)
}
