//! The queue of senders that wait for one of this core's berths, and the berths that are reserved for them.
//!
//! Berths are granted in arrival order. A sender that does not renew its request, or does not use its reservation, loses
//! it. Imports make no requests: they start a transfer and retry if it is rejected. While requests
//! are queued, such a rejection also joins the queue, so that the requests cannot starve these senders.

use super::send_snapshot_report;
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::ids::{LinkId, Row};
use crate::core::operations::reads::reject_reads_before_snapshot;
use crate::core::permits::{Permit, Ticket};
use crate::core::snapshot::Snapshots;
use crate::core::snapshot::views::SnapshotView;
use crate::core::transport::outbox::Outbox;
use crate::wire::{SnapshotAnswer, SnapshotBegin, TransferId, TransferState};
use raftyard_raft::{DiskLoss, GroupId, Instant, LogIndex, NodeId, Term};
use raftyard_storage::wal::Wal;
use std::time::Duration;

/// Maximum length of the queue. Further requests are rejected as busy.
const QUEUE_MAX: usize = 4096;
/// How long a berth stays reserved for a sender that cannot be notified. It exceeds that sender's longest back-off.
const RETRY_WAIT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Reservations {
    /// Oldest first. At most one request per group, and one entry without a request per node.
    queue: Vec<Entry>,
    /// Held while the head of the queue waits for one of the node's permits.
    ticket: Option<Ticket>,
}

struct Entry {
    node: NodeId,
    /// `None` for a sender that was rejected and will retry.
    request: Option<BerthRequest>,
    heard_at: Instant,
    /// The reserved berth, and when the reservation expires.
    reserved: Option<(Permit, Instant)>,
}

#[derive(Clone, Copy)]
struct BerthRequest {
    row: Row,
    group: GroupId,
    term: Term,
    link: LinkId,
    transfer: TransferId,
}

impl Entry {
    fn is_for(&self, node: NodeId, begin: &SnapshotBegin) -> bool {
        self.node == node && self.request.is_some_and(|own| (own.transfer, own.group) == (begin.transfer, begin.group))
    }

    fn report(&self, links: &mut Outbox<'_>, said: TransferState) {
        if let Some(BerthRequest { group, transfer, .. }) = self.request {
            send_snapshot_report(links, self.node, group, &SnapshotAnswer { transfer, said });
        }
    }

    fn report_state(&self, links: &mut Outbox<'_>) {
        self.report(links, if self.reserved.is_some() { TransferState::Reserved } else { TransferState::Queued });
    }
}

impl Reservations {
    /// The number of reserved berths.
    pub(super) fn reserved(&self) -> usize {
        self.queue.iter().filter(|entry| entry.reserved.is_some()).count()
    }

    /// Whether a sender waits for a berth.
    pub(super) fn has_waiting(&self) -> bool {
        self.queue.iter().any(|entry| entry.reserved.is_none())
    }

    pub(super) const fn waits_for_permit(&self) -> bool {
        self.ticket.is_some()
    }

    /// Removes the entry of a transfer that starts. Returns the permit if a berth was reserved for the transfer.
    pub(super) fn redeem(&mut self, node: NodeId, begin: &SnapshotBegin) -> Option<Permit> {
        let retried = |entry: &Entry| entry.node == node && entry.request.is_none() && entry.reserved.is_some();
        let requested = self.queue.iter().position(|entry| entry.is_for(node, begin));
        let position = requested.or_else(|| self.queue.iter().position(retried))?;
        self.queue.remove(position).reserved.map(|(permit, _)| permit)
    }

    /// Queues a sender whose transfer was rejected for lack of a berth, if it competes with requests.
    pub(super) fn expect_retry(&mut self, now: Instant, node: NodeId) {
        if let Some(entry) = self.queue.iter_mut().find(|entry| entry.node == node && entry.request.is_none()) {
            entry.heard_at = now;
        } else if self.queue.len() < QUEUE_MAX && self.queue.iter().any(|entry| entry.request.is_some()) {
            self.queue.push(Entry { node, request: None, heard_at: now, reserved: None });
        }
    }

    /// Drops one request of a connection, or all of them if `transfer` is `None`.
    pub(super) fn cancel(&mut self, link: LinkId, transfer: Option<TransferId>) {
        let matches = |own: BerthRequest| own.link == link && transfer.is_none_or(|transfer| own.transfer == transfer);
        self.queue.retain(|entry| !entry.request.is_some_and(matches));
    }

    /// Rejects the request for a group, if there is one.
    pub(super) fn reject(&mut self, links: &mut Outbox<'_>, row: Row) {
        for entry in self.queue.extract_if(.., |entry| entry.request.is_some_and(|own| own.row == row)) {
            entry.report(links, TransferState::Failed);
        }
    }

    /// Repeats the reports to a node that is reachable again.
    pub(super) fn resend_reports(&self, links: &mut Outbox<'_>, node: NodeId) {
        self.queue.iter().filter(|entry| entry.node == node).for_each(|entry| entry.report_state(links));
    }
}

impl Snapshots {
    /// Handles a new or renewed request for a berth.
    pub(super) fn handle_berth_request(
        &mut self,
        view: &mut SnapshotView<'_>,
        link: LinkId,
        node: NodeId,
        begin: &SnapshotBegin,
    ) {
        let SnapshotBegin { group, term, transfer, .. } = *begin;
        Self::reject_reads(view.cx, view.replicas, begin);
        let known = self.receiving.reservations.queue.iter().position(|entry| entry.is_for(node, begin));
        let row = match self.check_berth_request(view.cx, view.replicas, view.wal, begin, known.is_some()) {
            Ok(row) => row,
            Err(said) => {
                self.receiving.reservations.queue.retain(|entry| !entry.is_for(node, begin));
                return send_snapshot_report(&mut view.links, node, group, &SnapshotAnswer { transfer, said });
            }
        };
        let (request, heard_at) = (Some(BerthRequest { row, group, term, link, transfer }), view.cx.now);
        if let Some(position) = known {
            let entry = &mut self.receiving.reservations.queue[position];
            (entry.request, entry.heard_at) = (request, heard_at);
            entry.report_state(&mut view.links);
        } else {
            // The request supersedes an earlier attempt for the same group.
            self.receiving.reservations.reject(&mut view.links, row);
            self.end_receiving_of(view, row);
            let entry = Entry { node, request, heard_at, reserved: None };
            entry.report_state(&mut view.links);
            self.receiving.reservations.queue.push(entry);
        }
        if self.receiving.reservations.has_waiting() {
            self.evict_disconnected(view);
        }
    }

    /// Fails the follower reads that would have to wait for the requested snapshot.
    fn reject_reads(cx: &mut Context, replicas: &mut ReplicaTable, request: &SnapshotBegin) {
        let Some(&row) = replicas.index.get(&request.group) else { return };
        // A request names no position, but the leader makes it only for a replica that lacks entries.
        let mut snapshot = request.clone();
        snapshot.base.position.index = LogIndex(u64::MAX);
        reject_reads_before_snapshot(cx, replicas, row, &snapshot.message());
    }

    /// Returns the row of the replica, or the reason why a snapshot would be rejected now.
    fn check_berth_request(
        &self,
        cx: &mut Context,
        replicas: &ReplicaTable,
        wal: &Wal,
        begin: &SnapshotBegin,
        renewed: bool,
    ) -> Result<Row, TransferState> {
        let Some(&row) = replicas.index.get(&begin.group) else {
            cx.counters.messages_without_group += 1;
            return Err(TransferState::Failed);
        };
        let (replica, queue) = (&replicas[row], &self.receiving.reservations.queue);
        if !replica.runs() || replica.raft.limit() == DiskLoss::Amnesia || replica.raft.replica() != begin.to {
            return Err(TransferState::Failed);
        }
        if self.receiving.has_from(row, cx.config.node) || self.is_blocked(replicas, wal, row) {
            return Err(TransferState::Busy);
        }
        let requested = queue.iter().filter_map(|entry| entry.request).filter(|own| own.row == row);
        let incoming = self.receiving.incoming.iter().filter(|other| other.row == row);
        let mut terms = requested.map(|own| own.term).chain(incoming.map(|other| other.begin.term));
        if begin.term < replica.raft.term() || terms.any(|term| begin.term < term) {
            return Err(TransferState::Failed);
        }
        if renewed || queue.len() < QUEUE_MAX { Ok(row) } else { Err(TransferState::Busy) }
    }

    /// Drops the entries that have expired, and reserves the free berths for the oldest entries.
    pub(super) fn grant_reservations(&mut self, cx: &Context, wal: &Wal, links: &mut Outbox<'_>) {
        let super::Receiving { reservations, incoming, budget, .. } = &mut self.receiving;
        let mut ticket = reservations.ticket.take();
        if reservations.queue.is_empty() {
            return;
        }
        let (now, timeout) = (cx.now, cx.config.snapshot_timeout);
        reservations.queue.retain(|entry| {
            now < entry.heard_at.after(timeout) && entry.reserved.as_ref().is_none_or(|(_, expires)| now < *expires)
        });
        if budget.is_overdrawn() || wal.is_full() {
            return;
        }
        let free = cx.config.snapshots_max.saturating_sub(incoming.len() + reservations.reserved());
        for entry in reservations.queue.iter_mut().filter(|entry| entry.reserved.is_none()).take(free) {
            let Some(permit) = cx.config.snapshots_in.take_or_wait(&mut ticket) else {
                reservations.ticket = ticket;
                return;
            };
            // A sender waits briefly for a sending berth on its side, and then up to one timeout for its engine.
            let lifetime = if entry.request.is_some() { timeout + timeout / 4 } else { RETRY_WAIT };
            entry.reserved = Some((permit, now.after(lifetime)));
            entry.report_state(links);
        }
    }
}
