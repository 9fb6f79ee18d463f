//! Obtains a berth at the receiver and a berth at this core before the state machine is asked for a snapshot.
//!
//! A request waits in the receiver's queue without a local berth, so a busy receiver does not delay the transfers to
//! other nodes. If no local berth is free when the reservation arrives, the request returns the reservation and tries
//! the opposite order once. Every wait that holds one of the two berths is bounded, so the cores cannot deadlock.

use super::frames::{begin_transfer, send_abort};
use super::holding::is_compacted_past;
use super::{BACKOFF_MAX, Outgoing, Receiver, Sending, WaitingPeer, needs_snapshot, still_leads};
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::group::replica::Snapshot;
use crate::core::ids::LinkId;
use crate::core::machine::Contained;
use crate::core::permits::Permit;
use crate::core::snapshot::Snapshots;
use crate::core::snapshot::streams::EngineSource;
use crate::core::snapshot::taking::request_snapshot;
use crate::core::snapshot::views::SnapshotView;
use crate::core::transport::outbox::Outbox;
use crate::group::SnapshotSource;
use crate::wire::{SnapshotBegin, TransferId};
use raftyard_raft::{Base, Instant};
use std::sync::Arc;
use std::time::Duration;

/// How often per `snapshot_timeout` a request is repeated. The receiver drops requests that are not.
const RENEWALS: u32 = 4;
/// The first pause before a request without any report is repeated. A receiver drops its rejection if it has no
/// connection to the sender yet, as after a restart.
const UNANSWERED_PAUSE: Duration = Duration::from_secs(1);
/// A reservation waits for a local berth for `snapshot_timeout` divided by this number.
const BERTH_WAIT_DIVISOR: u32 = 10;

/// A transfer that has not started yet.
pub(super) struct BerthRequest {
    pub(super) receiver: Receiver,
    pub(super) transfer: TransferId,
    pub(super) link: LinkId,
    stage: Stage,
    /// One of this core's berths, and when the current wait with it started.
    berth: Option<(Permit, Instant)>,
    /// The request takes a local berth before it is sent, because it had to return a reservation.
    berth_first: bool,
    sent_at: Instant,
    heard_at: Instant,
    /// The pause before the next repetition, until the first report arrives. It doubles with each repetition.
    unanswered_pause: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Unsent,
    Queued,
    Reserved(Instant),
}

impl BerthRequest {
    pub(super) fn new(cx: &Context, receiver: Receiver, transfer: TransferId, link: LinkId) -> BerthRequest {
        BerthRequest {
            receiver,
            transfer,
            link,
            stage: Stage::Unsent,
            berth: None,
            berth_first: false,
            sent_at: cx.now,
            heard_at: cx.now,
            unanswered_pause: None,
        }
    }

    pub(super) const fn has_berth(&self) -> bool {
        self.berth.is_some()
    }

    /// Handles the receiver's report that it has reserved a berth, or that the request is still queued.
    pub(super) fn handle_report(&mut self, now: Instant, reserved: bool) {
        self.heard_at = now;
        self.unanswered_pause = None;

        match (self.stage, reserved) {
            (Stage::Queued, true) => {
                self.stage = Stage::Reserved(now);
                self.berth = self.berth.take().map(|(permit, _)| (permit, now));
            }
            // The reservation has expired.
            (Stage::Reserved(_), false) => (self.stage, self.berth, self.berth_first) = (Stage::Queued, None, false),
            _ => {}
        }
    }

    /// Removes the request from the receiver's queue, or returns its reservation.
    pub(super) fn withdraw(&self, links: &mut Outbox<'_>) {
        if self.is_sent() {
            send_abort(links, self.link, self.transfer);
        }
    }

    const fn is_sent(&self) -> bool {
        matches!(self.stage, Stage::Queued | Stage::Reserved(_))
    }

    /// Whether the receiver may be sent a snapshot.
    const fn is_admitted(&self) -> bool {
        matches!(self.stage, Stage::Reserved(_))
    }

    /// Sends the request for the first time, or renews it, if either is due.
    fn send(&mut self, cx: &Context, replicas: &ReplicaTable, links: &mut Outbox<'_>) {
        let now = cx.now;
        let renewal = cx.config.snapshot_timeout / RENEWALS;
        let pause = self.unanswered_pause.map_or(renewal, |pause| pause.min(renewal));

        if self.stage == Stage::Unsent && (self.has_berth() || !self.berth_first) {
            (self.stage, self.heard_at) = (Stage::Queued, now);
            self.unanswered_pause = Some(UNANSWERED_PAUSE);
        } else if self.is_sent() && now >= self.sent_at.after(pause) {
            self.unanswered_pause = self.unanswered_pause.map(|_| pause * 2);
        } else {
            return;
        }

        self.sent_at = now;
        let members = Arc::clone(replicas[self.receiver.row].raft.configuration());
        begin_transfer(replicas, links, self.link, &self.begin(replicas, Base::initial(members)));
    }

    fn begin(&self, replicas: &ReplicaTable, base: Base) -> SnapshotBegin {
        let Receiver { row, to, term, .. } = self.receiver;
        let raft = &replicas[row].raft;
        SnapshotBegin { transfer: self.transfer, group: raft.group(), from: raft.replica(), to, term, base }
    }
}

impl Snapshots {
    /// Advances all requests, oldest first.
    pub(super) fn advance_requests(&mut self, view: &mut SnapshotView<'_>) {
        let mut lacks_permit = false;
        for _ in 0..self.sending.requests.len() {
            let Some(mut request) = self.sending.requests.pop_front() else { break };
            if !self.check_request(view.cx, view.replicas, &mut view.links, &mut request) {
                continue;
            }
            if (request.is_admitted() || request.berth_first)
                && !request.has_berth()
                && self.sending.free_berths(&view.cx.config) > 0
            {
                let permit = view.cx.config.snapshots_out.take_or_wait(&mut self.sending.ticket);
                lacks_permit |= permit.is_none();
                request.berth = permit.map(|permit| (permit, view.cx.now));
            }
            if request.is_admitted() && request.has_berth() && self.start_transfer(view, &mut request) {
                continue;
            }
            request.send(view.cx, view.replicas, &mut view.links);
            self.sending.requests.push_back(request);
        }
        self.sending.ticket.take_if(|_| !lacks_permit);
    }

    /// Ends the waits that have lasted too long. Returns false if the request has ended.
    fn check_request(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaTable,
        links: &mut Outbox<'_>,
        request: &mut BerthRequest,
    ) -> bool {
        let (now, timeout, receiver) = (cx.now, cx.config.snapshot_timeout, request.receiver);
        let berth_expired = request.berth.as_ref().is_some_and(|(_, since)| since.after(timeout) <= now);
        let needed =
            replicas[receiver.row].runs() && still_leads(replicas, receiver) && needs_snapshot(replicas, receiver);
        if !needed || self.must_wait(replicas, receiver) || berth_expired && request.is_admitted() {
            request.withdraw(links);
            self.sending.want(receiver);
            return false;
        }
        if request.is_sent() && request.heard_at.after(timeout) <= now {
            request.withdraw(links);
            self.fail_sending(cx, replicas, receiver, now, 0);
            return false;
        }
        if berth_expired {
            (request.berth, request.berth_first) = (None, false);
        }
        if let Stage::Reserved(since) = request.stage
            && !request.has_berth()
            && since.after(timeout / BERTH_WAIT_DIVISOR) <= now
        {
            request.withdraw(links);
            // Late reports about the returned reservation must not match the next attempt.
            (request.transfer, request.stage, request.berth_first) = (self.sending.next_id(), Stage::Unsent, true);
        }
        true
    }

    /// Asks the state machine for a snapshot and starts to send it. Returns false if the request has to wait.
    fn start_transfer(&mut self, view: &mut SnapshotView<'_>, request: &mut BerthRequest) -> bool {
        let (receiver, raft) = (request.receiver, &view.replicas[request.receiver.row].raft);
        let (row, group) = (receiver.row, raft.group());
        let Some(base) = raft.base_at(raft.applied()) else { return false };
        // The engine may have taken a snapshot for a request that has ended since. A new member must not start from that
        // snapshot, because it would apply commands that were committed before it was added.
        let applied = base.position.index;
        let predates_receiver =
            |base: &Base| base.position.index < applied && base.configuration.node_of(receiver.to).is_none();
        let (base, source) = match request_snapshot(view.cx, view.replicas, row, base) {
            Ok(Snapshot::OnCore(base, source)) => (base, source),
            Ok(Snapshot::OfEngine(base, source))
                if is_compacted_past(view.replicas, row, base.position.index) || predates_receiver(&base) =>
            {
                view.cx.jobs.discard(group, source);
                return false;
            }
            Ok(Snapshot::OfEngine(base, source)) => {
                let source = EngineSource::new(source, group, &view.cx.jobs);
                (base, Contained::new(Box::new(source) as Box<dyn SnapshotSource>))
            }
            Ok(Snapshot::Later { begins }) => {
                if begins {
                    view.replicas.poll_again(view.cx, &view.links, row);
                }
                return false;
            }
            Ok(Snapshot::None) => {
                tracing::warn!(%group, replica = %receiver.to, "a peer needs a snapshot, but the state machine returned none");
                request.withdraw(&mut view.links);
                self.fail_sending(view.cx, view.replicas, receiver, view.cx.now, BACKOFF_MAX);
                return true;
            }
            Err(failed) => {
                request.withdraw(&mut view.links);
                self.fail(view, row, failed);
                return true;
            }
        };
        let (begin, permit) = (request.begin(view.replicas, base), request.berth.take().map(|(permit, _)| permit));
        begin_transfer(view.replicas, &mut view.links, request.link, &begin);
        self.sending.outgoing.push(Outgoing::new(receiver, begin, request.link, permit, source, view.cx.now));
        true
    }
}

impl Sending {
    /// Queues a peer for a new request.
    pub(super) fn want(&mut self, Receiver { row, to, node, term }: Receiver) {
        self.wanted.insert((row, to), WaitingPeer { node, term });
    }

    pub(super) const fn next_id(&mut self) -> TransferId {
        let id = TransferId(self.next);
        self.next = self.next.wrapping_add(1);
        id
    }
}
