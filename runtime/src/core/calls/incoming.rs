//! The calls that a core has received and is serving.

use super::quotas::Quotas;
use crate::call::{CallId, IncomingCall, Response, Ticket};
use crate::core::context::Context;
use crate::core::ids::LinkId;
use crate::request::Limit;
use raftyard_raft::Instant;
use raftyard_raft::planted::{Bug, planted};
use std::collections::{BTreeMap, VecDeque};

#[derive(Debug, Default)]
pub(super) struct Incoming {
    /// The highest call number that has arrived over each connection.
    highest: BTreeMap<LinkId, u64>,
    /// The calls that were admitted and have not been served yet.
    quotas: Quotas,
    /// The admitted calls that the driver has not taken yet.
    admitted: VecDeque<IncomingCall>,
    /// A shutdown waits until this time, so that the last reply can leave the send buffer.
    flushed_by: Instant,
}

impl Incoming {
    /// Returns whether a call is new. TCP neither repeats nor reorders frames, but Raft's messages tolerate both, and applying a
    /// command only once should not depend on a stronger assumption.
    pub(super) fn note_arrival(&mut self, link: LinkId, id: CallId) -> bool {
        let highest = self.highest.entry(link).or_default();
        let is_new = id.number > *highest;
        *highest = id.number.max(*highest);
        is_new || planted(Bug::CallServedTwice)
    }

    pub(super) fn forget_link(&mut self, link: LinkId) {
        self.highest.remove(&link);
    }

    /// Queues a call for the driver, or returns the response that rejects it.
    pub(super) fn admit(&mut self, cx: &Context, call: IncomingCall) -> Result<(), Response> {
        cx.check_running().map_err(|_| Response::ShuttingDown)?;
        if !self.quotas.reserve(&cx.config, call.ticket.share) {
            return Err(Response::QueueFull { retry_after: cx.overload(Limit::Proposals).retry_after });
        }
        self.admitted.push_back(call);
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
