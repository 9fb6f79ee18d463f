//! Sends the replies to calls, and keeps those that wait for a connection or for space in its send buffer.
//!
//! A reply that waits too long loses its data, but is still sent, so that the caller does not wait for its whole timeout.
//!
//! A reply beyond `entry_bytes_max` is sent in parts. Each part takes turns with the other replies, so it delays
//! neither them nor the core. A core receives one parted reply at a time, because it needs memory for the whole
//! response.

use super::CallView;
use crate::call::{CallId, Response, Ticket};
use crate::core::context::{Context, Phase};
use crate::core::ids::CoreId;
use crate::wire::FrameKind;
use crate::wire::call::{RESPONSE_BYTES_MAX, ReplyPart, encode_reply};
use raftyard_raft::{Instant, NodeId};
use std::collections::{BTreeMap, VecDeque};

const PART_BYTES_MAX: usize = 256 << 10;

#[derive(Debug, Default)]
pub(super) struct Replies {
    /// The waiting replies, by the core that sent the calls. Empty queues are removed.
    queues: BTreeMap<(NodeId, CoreId), Queue>,
    /// A shutdown waits until this time, so that the last part can leave the send buffer.
    flushed_by: Instant,
}

/// At most as many replies as both kinds of calls may have in flight.
#[derive(Debug, Default)]
struct Queue {
    /// The replies that have one frame.
    replies: VecDeque<Reply>,
    /// The size of their data. At most `send_buffer_bytes_max`.
    bytes: usize,
    /// The replies that have parts, with at most [`RESPONSE_BYTES_MAX`] in total. Only the first of them is being sent.
    parted: Vec<Reply>,
    /// The number of `replies` that were already waiting when the last part was sent.
    replies_before_part: usize,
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
        self.queues.is_empty()
    }

    pub(super) fn has_waiting_for(&self, node: NodeId) -> bool {
        self.queues.keys().any(|(to, _)| *to == node)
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
        if !has_parts && reply.try_send(view, to, !has_waiting_calls && !self.queues.contains_key(&to)) {
            return;
        }

        let queue = self.queues.get(&to);
        let (waiting_bytes, bytes_max) = match has_parts {
            true => (queue.map_or(0, Queue::parted_bytes), RESPONSE_BYTES_MAX),
            false => (queue.map_or(0, |queue| queue.bytes), view.cx.config.send_buffer_bytes_max),
        };
        if waiting_bytes + reply.response.data().len() > bytes_max {
            reply.discard();
            if reply.try_send(view, to, true) {
                return;
            }
        }

        let queue = self.queues.entry(to).or_default();
        if (queue.replies.len() + queue.parted.len()) / 2 < view.cx.config.proposals_max {
            queue.push(reply);
        }
    }

    /// Sends the waiting replies that can be sent now, and reports those that have expired. Returns whether any left.
    pub(super) fn resume(&mut self, view: &mut CallView<'_>) -> bool {
        let mut has_sent = false;

        self.queues.retain(|&to, queue| {
            queue.discard_parted(|reply| reply.expires <= view.cx.now);

            loop {
                let is_part = queue.replies_before_part == 0 && !queue.parted.is_empty();
                let is_sent = if is_part { queue.try_send_part(view, to) } else { queue.try_send_reply(view, to) };
                if !is_sent {
                    break;
                }

                has_sent = true;
                if is_part {
                    self.flushed_by = view.cx.now.after(view.cx.config.heartbeat_interval);
                }
            }
            !queue.replies.is_empty() || !queue.parted.is_empty()
        });
        has_sent
    }

    /// Drops the rest of a parted reply whose caller has given up.
    pub(super) fn cancel(&mut self, from: (NodeId, CoreId), id: CallId) {
        if let Some(queue) = self.queues.get_mut(&from) {
            queue.parted.retain(|reply| reply.id != id);
        }
    }

    /// Call this when a connection with that core closes. Parts may be lost, or the caller has failed its call.
    pub(super) fn handle_link_down(&mut self, peer: (NodeId, CoreId)) {
        if let Some(queue) = self.queues.get_mut(&peer) {
            queue.discard_parted(|reply| reply.offset != Some(0));
        }
    }

    /// Whether a part waits, or may still be in a send buffer.
    pub(super) fn is_sending_parts(&self, now: Instant) -> bool {
        now < self.flushed_by || self.queues.values().any(|queue| !queue.parted.is_empty())
    }
}

impl Queue {
    fn parted_bytes(&self) -> usize {
        self.parted.iter().map(|reply| reply.response.data().len()).sum()
    }

    fn push(&mut self, reply: Reply) {
        if reply.offset.is_some() {
            self.parted.push(reply);
        } else {
            self.bytes += reply.response.data().len();
            self.replies.push_back(reply);
        }
    }

    fn discard_parted(&mut self, is_lost: impl Fn(&Reply) -> bool) {
        for mut reply in self.parted.extract_if(.., |reply| is_lost(reply)) {
            reply.discard();
            self.replies.push_back(reply);

            // The report has no data, so it need not wait for the space that the next part needs.
            self.replies_before_part = self.replies.len();
        }
    }

    fn try_send_part(&mut self, view: &mut CallView<'_>, to: (NodeId, CoreId)) -> bool {
        let Some(reply) = self.parted.first_mut() else { return false };
        if !reply.try_send(view, to, true) {
            return false;
        }

        if reply.offset == Some(reply.response.data().len()) {
            self.parted.remove(0);
        } else if view.cx.phase == Phase::Running {
            // A shutdown waits for this reply, and the last expiry bounds that wait.
            reply.expires = expiry(view.cx);
        }

        self.replies_before_part = self.replies.len();
        true
    }

    fn try_send_reply(&mut self, view: &mut CallView<'_>, to: (NodeId, CoreId)) -> bool {
        let Some(reply) = self.replies.front_mut() else { return false };

        let is_expired = reply.expires <= view.cx.now;
        if is_expired && !reply.response.data().is_empty() {
            self.bytes -= reply.response.data().len();
            reply.discard();
        }

        // If the caller's connection has closed, the caller has already failed its call.
        let is_dropped = is_expired && !view.links.receives_from(to.0, to.1);
        if !is_dropped && !reply.try_send(view, to, true) {
            return false;
        }

        self.bytes -= reply.response.data().len();
        self.replies.pop_front();
        self.replies_before_part = self.replies_before_part.saturating_sub(1);
        true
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
