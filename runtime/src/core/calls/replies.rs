//! Sends the replies to calls, and keeps those that wait for a connection or for space in its send buffer.
//!
//! A reply that waits too long loses its data, but is still sent, so that the caller does not wait for its whole timeout.

use super::CallView;
use crate::call::{CallId, Response, Ticket};
use crate::core::ids::CoreId;
use crate::wire::FrameKind;
use crate::wire::call::encode_reply;
use raftyard_raft::{Instant, NodeId};
use std::collections::{BTreeMap, VecDeque};

/// The waiting replies, by the core that sent the calls. Empty queues are removed.
#[derive(Debug, Default)]
pub(super) struct Replies(BTreeMap<(NodeId, CoreId), Queue>);

#[derive(Debug, Default)]
struct Queue {
    /// At most as many as both kinds of calls may have in flight.
    replies: VecDeque<Reply>,
    /// The size of their data. At most `send_buffer_bytes_max`.
    bytes: usize,
}

#[derive(Debug)]
struct Reply {
    id: CallId,
    response: Response,
    /// When the reply loses its data.
    expires: Instant,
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
        // With the default timeout, the caller should get the data or the report before it gives up.
        let expires = view.cx.now.after(view.cx.config.proposal_timeout / 4 * 3);
        let mut reply = Reply { id: ticket.id, response, expires };
        if reply.try_send(view, to, !has_waiting_calls && !self.0.contains_key(&to)) {
            return;
        }
        let waiting_bytes = self.0.get(&to).map_or(0, |queue| queue.bytes);
        if waiting_bytes + reply.response.data().len() > view.cx.config.send_buffer_bytes_max {
            reply.response = Response::Discarded;
            if reply.try_send(view, to, true) {
                return;
            }
        }
        let queue = self.0.entry(to).or_default();
        if queue.replies.len() / 2 < view.cx.config.proposals_max {
            queue.bytes += reply.response.data().len();
            queue.replies.push_back(reply);
        }
    }

    /// Sends the waiting replies that can be sent now, and reports those that have expired. Returns whether any left.
    pub(super) fn resume(&mut self, view: &mut CallView<'_>) -> bool {
        let mut has_sent = false;
        self.0.retain(|&to, queue| {
            while let Some(reply) = queue.replies.front_mut() {
                let is_expired = reply.expires <= view.cx.now;
                if is_expired && !reply.response.data().is_empty() {
                    queue.bytes -= std::mem::replace(&mut reply.response, Response::Discarded).data().len();
                }
                // If the caller's connection has closed, the caller has already failed its call.
                let is_dropped = is_expired && !view.links.receives_from(to.0, to.1);
                if !is_dropped && !reply.try_send(view, to, true) {
                    break;
                }
                queue.bytes -= reply.response.data().len();
                queue.replies.pop_front();
                has_sent = true;
            }
            !queue.replies.is_empty()
        });
        has_sent
    }
}

impl Reply {
    fn try_send(&self, view: &mut CallView<'_>, to: (NodeId, CoreId), is_next: bool) -> bool {
        let body = encode_reply(self.id, &self.response);
        view.links.send_call(to, FrameKind::CallReply, self.response.data(), body.as_flattened(), is_next)
    }
}
