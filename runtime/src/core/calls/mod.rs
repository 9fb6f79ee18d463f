//! Calls between nodes. This component sends each call at most once, matches replies to their callers, and limits the calls in
//! flight. It never changes a replica: the driver serves the calls that arrive. See `docs/internals/calls.md`.

mod assembly;
mod incoming;
mod outgoing;
mod quotas;
mod replies;
#[cfg(test)]
mod tests;
mod transit;

use crate::affiliation::Affiliation;
use crate::call::{CallId, IncomingCall, Operation, OutgoingCall, Response, ServedCall, Share, Ticket};
use crate::core::context::{Context, Phase};
use crate::core::group::ReplicaTable;
use crate::core::ids::LinkId;
use crate::core::transport::Links;
use crate::core::transport::accepted::RemoteCore;
use crate::core::transport::outbox::Outbox;
use crate::request::Unavailable;
use crate::wire::call::{
    ClockSample, RESPONSE_BYTES_MAX, ReplyPart, batch_of, encode_cancellation, read_call, read_call_times,
    read_cancellation, read_reply, take_batched,
};
use crate::wire::{Frame, FrameError, FrameKind};
use bytes::Bytes;
use incoming::Incoming;
use outgoing::{APPLICATION_ROUTE, Cancelled, Outgoing};
use raftyard_raft::Instant;
use replies::Replies;

/// The calls of one core, in both directions.
#[derive(Debug, Default)]
pub(super) struct Calls {
    outgoing: Outgoing,
    incoming: Incoming,
    replies: Replies,
    /// Whether a send has completed since the waiting calls and replies were last tried.
    may_resume: bool,
    /// Whether waiting calls get the next free space before waiting replies.
    prefers_calls: bool,
}

/// The state that calls borrow. They read the replicas only to find a group's leader.
pub(super) struct CallView<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) replicas: &'a ReplicaTable,
    pub(super) links: Outbox<'a>,
}

/// A call from this node to itself. It takes the same path as any other call, except that it is not encoded.
struct OwnCall {
    id: CallId,
    operation: Operation,
    data: Bytes,
    deadline: Instant,
}

impl Calls {
    pub(super) fn handle_call(&mut self, view: &mut CallView<'_>, call: OutgoingCall) {
        let Some(OwnCall { id, operation, data, deadline }) = self.outgoing.start(view, &self.replies, call) else {
            return;
        };
        let ticket = Ticket { id, core: view.cx.config.core, share: Share::new(view.cx.config.node, operation, &data) };
        self.admit(view, ticket, operation, data, deadline);
    }

    /// Handles a call, a reply or a batch of them that arrived over `link`.
    pub(super) fn handle_frame(
        &mut self,
        view: &mut CallView<'_>,
        link: LinkId,
        remote: RemoteCore,
        frame: &Frame<'_>,
    ) -> Result<(), FrameError> {
        let Some(mut batch) = batch_of(frame) else {
            return self.handle_single(view, link, remote, frame);
        };
        while !batch.is_empty() {
            self.handle_single(view, link, remote, &take_batched(&mut batch)?)?;
        }
        Ok(())
    }

    /// Like [`handle_frame`](Calls::handle_frame), but skips everything except greetings. If the frame is handled again
    /// later, the calls up to its last greeting count as repeated.
    pub(super) fn handle_greetings(
        &mut self,
        view: &mut CallView<'_>,
        link: LinkId,
        remote: RemoteCore,
        frame: &Frame<'_>,
        affiliation: &Affiliation,
    ) -> Result<(), FrameError> {
        let mut handle = |single: &Frame<'_>| {
            let is_greeting = single.kind == FrameKind::Call
                && matches!(read_call(single.body), Ok((_, Operation::Application)))
                && affiliation.is_greeting(single.payload);
            if is_greeting { self.handle_single(view, link, remote, single) } else { Ok(()) }
        };

        let Some(mut batch) = batch_of(frame) else { return handle(frame) };
        while !batch.is_empty() {
            handle(&take_batched(&mut batch)?)?;
        }
        Ok(())
    }

    fn handle_single(
        &mut self,
        view: &mut CallView<'_>,
        link: LinkId,
        remote: RemoteCore,
        frame: &Frame<'_>,
    ) -> Result<(), FrameError> {
        let peer = (remote.from.node, remote.core);

        if frame.kind == FrameKind::CallReply {
            if let Some(part) = ReplyPart::read(frame.payload, frame.body) {
                if !self.outgoing.handle_part(view.cx, remote.from.node, part, frame.payload) {
                    let body = encode_cancellation(part.id, APPLICATION_ROUTE);
                    view.links.send_call(peer, FrameKind::Call, &[], body.as_flattened(), true);
                }
                return Ok(());
            }

            let (id, response) = read_reply(frame.payload, frame.body)?;
            self.outgoing.complete(view.cx, remote.from.node, id, response);
            return Ok(());
        }

        if let Some((id, group)) = read_cancellation(frame.body) {
            self.replies.cancel(peer, id);
            if group != APPLICATION_ROUTE {
                self.incoming.cancel(view.cx, group, id.tag(remote.from.node, remote.core));
            }
            return Ok(());
        }

        if let Some(sample) = ClockSample::read(frame.body) {
            let accepted = view.links.accepted_at(link).unwrap_or(view.cx.now);
            self.incoming.note_clock_sample(view.cx, link, accepted, sample);
            return Ok(());
        }

        let (id, operation) = read_call(frame.body)?;
        if let Some(deadline) = self.incoming.note_arrival(view.cx, link, id, read_call_times(frame.body)?) {
            let ticket =
                Ticket { id, core: remote.core, share: Share::new(remote.from.node, operation, frame.payload) };
            self.admit(view, ticket, operation, Bytes::copy_from_slice(frame.payload), deadline);
        }
        Ok(())
    }

    /// Returns the next call that the driver must serve.
    #[inline]
    pub(super) fn poll_call(&mut self) -> Option<IncomingCall> {
        self.incoming.poll_call()
    }

    /// Whether calls are waiting for the driver, or frames for the end of a turn.
    #[inline]
    pub(super) fn has_work(&self) -> bool {
        self.incoming.has_calls() || self.may_resume
    }

    /// Notes that a send has completed, so a send buffer may have space for waiting calls and replies.
    #[inline]
    pub(super) fn note_sent(&mut self) {
        self.may_resume = !self.replies.is_empty() || self.outgoing.has_unsent();
    }

    #[inline]
    pub(super) fn end_turn(&mut self, view: &mut CallView<'_>) {
        if std::mem::take(&mut self.may_resume) {
            self.resume(view);
        }
    }

    pub(super) fn handle_served(&mut self, view: &mut CallView<'_>, ServedCall { ticket, response }: ServedCall) {
        self.incoming.give_back(view.cx, ticket);
        if matches!(view.cx.phase, Phase::Closing | Phase::Failed) {
            // Sending would dial a connection that the core has closed permanently.
            return;
        }

        let (bytes, mut bytes_max) = (response.data().len(), view.cx.config.entry_bytes_max);
        if bytes > bytes_max && view.cx.jobs.store().is_some_and(|store| store.has_large_responses()) {
            bytes_max = bytes_max.max(RESPONSE_BYTES_MAX);
            self.may_resume = true;
        }
        self.reply(view, ticket, if bytes > bytes_max { Response::TooLarge { bytes, bytes_max } } else { response });
    }

    /// Sends the replies and calls that wait for a connection, or for space in its send buffer. The two kinds take turns, so
    /// that neither can starve the other.
    pub(super) fn resume(&mut self, view: &mut CallView<'_>) {
        if self.prefers_calls {
            self.prefers_calls = !self.outgoing.resume(view);
            self.replies.resume(view);
        } else {
            self.prefers_calls = self.replies.resume(view);
            self.outgoing.resume(view);
        }
    }

    pub(super) fn handle_heartbeat(&mut self, view: &mut CallView<'_>) {
        self.resume(view);

        for Cancelled { id, group, node, core } in self.outgoing.expire(view.cx) {
            if node == view.cx.config.node {
                self.incoming.cancel(view.cx, group, id.tag(node, core));
            } else {
                // If this frame is lost, the proposal still has its deadline.
                let body = encode_cancellation(id, group);
                view.links.send_call((node, core), FrameKind::Call, &[], body.as_flattened(), true);
            }
        }
    }

    /// Call this before the connection is removed from `links`.
    pub(super) fn handle_link_down(&mut self, cx: &mut Context, links: &Links, link: LinkId) {
        self.incoming.forget_link(link);
        self.outgoing.handle_link_down(cx, links, link);

        // A bulk connection takes the connection for messages with it.
        if let Some(peer) = links.message_receiver(link).or(links.message_sender(link)) {
            self.replies.handle_link_down(peer);
        }
    }

    /// Whether a forwarded request is in flight in either direction, or a reply may still be in a send buffer. A shutdown waits for
    /// those, as it does for local requests.
    pub(super) fn is_forwarding(&self, now: Instant) -> bool {
        self.outgoing.is_forwarding() || self.incoming.is_forwarding(now) || self.replies.is_sending_parts(now)
    }

    /// Fails all calls of this core, because it has closed its connections.
    pub(super) fn fail_all(&mut self, cx: &mut Context, reason: Unavailable) {
        self.outgoing.fail_all(cx, reason.into());
        self.replies = Replies::default();
    }

    fn admit(&mut self, view: &mut CallView<'_>, ticket: Ticket, operation: Operation, data: Bytes, deadline: Instant) {
        if let Err(rejection) = self.incoming.admit(view.cx, ticket, operation, data, deadline) {
            self.reply(view, ticket, rejection);
        }
    }

    fn reply(&mut self, view: &mut CallView<'_>, ticket: Ticket, response: Response) {
        if ticket.share.node == view.cx.config.node {
            self.outgoing.complete(view.cx, ticket.share.node, ticket.id, response);
        } else {
            self.replies.send(view, ticket, response, self.outgoing.has_unsent_for(ticket.share.node));
        }
    }
}
