//! The calls that a core has received and is serving.

use super::quotas::Quotas;
use super::transit::{Passage, Transit};
use crate::call::{CallId, IncomingCall, Operation, Received, Response, Ticket};
use crate::core::context::Context;
use crate::core::ids::LinkId;
use crate::deadline::CallTag;
use crate::request::Limit;
use crate::wire::call::{CallTimes, ClockSample};
use bytes::Bytes;
use raftyard_raft::{GroupId, Instant};
use std::collections::{BTreeMap, VecDeque};

#[derive(Debug, Default)]
pub(super) struct Incoming {
    links: BTreeMap<LinkId, Arrivals>,
    /// The calls that were admitted and have not been served yet.
    quotas: Quotas,
    /// The admitted calls that the driver has not taken yet.
    admitted: VecDeque<IncomingCall>,
    /// A shutdown waits until this time, so that the last reply can leave the send buffer.
    flushed_by: Instant,
}

/// The calls that have arrived over one connection.
#[derive(Debug, Default)]
struct Arrivals {
    highest_number: u64,
    transit: Option<Transit>,
}

impl Incoming {
    /// Returns the deadline of a new call, or `None` if the call is not new. TCP neither repeats nor reorders frames, but
    /// Raft's messages tolerate both, and applying a command only once should not depend on a stronger assumption.
    pub(super) fn note_arrival(&mut self, cx: &Context, link: LinkId, id: CallId, times: CallTimes) -> Option<Instant> {
        let arrivals = self.links.entry(link).or_default();
        if id.number <= arrivals.highest_number {
            return None;
        }
        arrivals.highest_number = id.number;

        let CallTimes { remaining_nanos, sent } = times;
        let passage = Passage { sent, received: cx.now };
        let transit = arrivals.transit.get_or_insert_with(|| Transit::new(passage));
        let delay = transit.note(passage, cx.settings.clock_drift_max_ppm);

        Some(Instant(cx.now.0.saturating_add(remaining_nanos.saturating_sub(delay))))
    }

    /// The first sample may be delayed together with the first call, so the connection's setup is the first reference.
    pub(super) fn note_clock_sample(&mut self, cx: &Context, link: LinkId, accepted: Instant, sample: ClockSample) {
        let setup = Passage { sent: sample.dialled, received: accepted };
        let transit = self.links.entry(link).or_default().transit.get_or_insert_with(|| Transit::new(setup));

        transit.note_sample(Passage { sent: sample.sent, received: cx.now }, cx.settings.clock_drift_max_ppm);
    }

    pub(super) fn forget_link(&mut self, link: LinkId) {
        self.links.remove(&link);
    }

    /// Queues a cancellation for the driver, which takes it to the group's core on the same path as its proposal.
    pub(super) fn cancel(&mut self, cx: &Context, group: GroupId, call: CallTag) {
        if self.quotas.has_forwarded() && self.admitted.len() < cx.config.proposals_max {
            self.admitted.push_back(IncomingCall(Received::Cancellation(group, call)));
        }
    }

    /// Queues a call for the driver, or returns the response that rejects it.
    pub(super) fn admit(
        &mut self,
        cx: &Context,
        ticket: Ticket,
        operation: Operation,
        data: Bytes,
        deadline: Instant,
    ) -> Result<(), Response> {
        cx.check_running().map_err(|_| Response::ShuttingDown)?;
        if !self.quotas.reserve(&cx.config, ticket.share) {
            return Err(Response::QueueFull { retry_after: cx.overload(Limit::Proposals).retry_after });
        }

        // A read's deadline costs an allocation, and matters only if the read would not time out by about that time.
        let is_needless =
            matches!(operation, Operation::Read(..)) && !cx.is_early(deadline, cx.proposal_deadline(cx.now));
        let deadline = if is_needless { Instant::NEVER } else { deadline };

        self.admitted.push_back(IncomingCall(Received::Call { ticket, operation, data, deadline }));
        Ok(())
    }

    #[inline]
    pub(super) fn poll_call(&mut self) -> Option<IncomingCall> {
        self.admitted.pop_front()
    }

    #[inline]
    pub(super) fn has_calls(&self) -> bool {
        !self.admitted.is_empty()
    }

    pub(super) fn give_back(&mut self, cx: &Context, ticket: Ticket) {
        self.quotas.give_back(ticket.share);
        // The application's replies must not prolong a shutdown that has already started.
        if (ticket.share.is_forwarded || cx.check_running().is_ok()) && ticket.share.node != cx.config.node {
            self.flushed_by = cx.now.after(cx.config.heartbeat_interval);
        }
    }

    pub(super) fn is_forwarding(&self, now: Instant) -> bool {
        self.quotas.has_forwarded() || now < self.flushed_by
    }
}
