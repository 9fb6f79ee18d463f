//! Sends snapshots to peers that need entries which the log no longer has. Snapshots use dedicated connections, and
//! only a bounded number of bytes is in flight.
//!
//! A transfer resumes on the next connection if its connection breaks. A peer that no longer knows the transfer rejects
//! it, and the transfer starts again from scratch.
//!
//! A peer must never wait for a snapshot that will not arrive. After any failure the protocol is notified, so that it requests
//! another snapshot. The delay before that notification grows with each failure.

mod frames;
mod holding;
mod requests;
mod schedule;
#[cfg(test)]
mod tests;

use super::Snapshots;
use super::budget::{Budget, Share, TICK};
use super::receiving::Receiving;
use super::saving::end_saving;
use crate::core::config::CoreConfig;
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::ids::{LinkId, Row};
use crate::core::machine::{Contained, MachineFailed};
use crate::core::operations::failure::fail_replica;
use crate::core::permits::{Permit, Ticket};
use crate::core::snapshot::views::SnapshotView;
use crate::core::transport::outbox::Outbox;
use crate::event::Event;
use crate::group::SnapshotSource;
use crate::request::{Answer, Unavailable};
use crate::wire::{SnapshotAnswer, SnapshotBegin, SnapshotEnd, TransferState};
use bytes::Bytes;
use frames::{abort_transfer, begin_transfer};
use holding::CatchingUp;
use raftyard_raft::{Instant, NodeId, ReplicaId, Role, Term};
use raftyard_storage::wal::Wal;
use requests::BerthRequest;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The send window: the number of maximum-size chunks that may be unacknowledged.
pub(super) const WINDOW_CHUNKS: u64 = 4;
/// A silent peer that has all chunks may take this many times `snapshot_timeout` to install the snapshot.
pub(super) const INSTALL_TIMEOUTS: u32 = 10;
/// How often per `snapshot_timeout` a peer reports that it is still installing a snapshot. These reports extend the
/// transfer by at most `INSTALL_TIMEOUTS` timeouts, unless the store has a gauge.
pub(super) const REMINDERS: u32 = 4;
const REMINDERS_MAX: u32 = REMINDERS * INSTALL_TIMEOUTS;
/// Maximum number of peers in need of a snapshot that are checked per turn.
const CHECKED_MAX: usize = 16;
/// The pause after a failed transfer. Consecutive failures double it, at most `BACKOFF_MAX` times, or
/// `BUSY_BACKOFF_MAX` times if the peer was only busy, or if the group cannot commit without it.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const BACKOFF_MAX: u32 = 6;
const BUSY_BACKOFF_MAX: u32 = 3;

/// A peer that needs a snapshot.
#[derive(Clone, Copy, Debug)]
struct WaitingPeer {
    node: NodeId,
    term: Term,
}

/// A peer in a group that this core leads, together with the leader's term.
#[derive(Clone, Copy, Debug)]
struct Receiver {
    row: Row,
    to: ReplicaId,
    node: NodeId,
    term: Term,
}

impl Receiver {
    fn is(&self, row: Row, to: ReplicaId) -> bool {
        (self.row, self.to) == (row, to)
    }
}

/// A snapshot that is being sent.
struct Outgoing {
    receiver: Receiver,
    begin: SnapshotBegin,
    /// `None` while the connection is down.
    link: Option<LinkId>,
    /// Held until the peer installs the snapshot, even while the connection is down. Otherwise the transfer would time out while
    /// it waits for another permit, and restart from scratch.
    permit: Option<Permit>,
    source: Contained<dyn SnapshotSource>,
    /// The size of the snapshot's header, until the peer has accepted it.
    header_bytes: Option<u64>,
    share: Share,
    /// Bytes that were read from the state machine and are not sent yet.
    rest: Bytes,
    /// The chunks that the peer has not acknowledged, and the offset of the first of them.
    unacked: VecDeque<Bytes>,
    unacked_at: u64,
    sent: u64,
    taken: u64,
    checksum: u32,
    ended: bool,
    /// When the transfer last made progress.
    progress_at: Instant,
    /// How many times the peer has reported that it is still installing the snapshot.
    reminders: u32,
    /// How many times `snapshot_timeout` has elapsed since `progress_at` while the peer appeared to be installing the snapshot.
    patience: u32,
}

impl Outgoing {
    fn new(
        receiver: Receiver,
        begin: SnapshotBegin,
        link: LinkId,
        permit: Option<Permit>,
        source: Contained<dyn SnapshotSource>,
        now: Instant,
    ) -> Outgoing {
        Outgoing {
            receiver,
            share: Share::of(&begin, now),
            begin,
            link: Some(link),
            permit,
            header_bytes: Some(source.header_bytes() as u64).filter(|bytes| *bytes > 0),
            source,
            rest: Bytes::new(),
            unacked: VecDeque::new(),
            unacked_at: 0,
            sent: 0,
            taken: 0,
            checksum: 0,
            ended: false,
            progress_at: now,
            reminders: 0,
            patience: 0,
        }
    }

    /// Drops the chunks that the peer has acknowledged.
    fn trim(&mut self) {
        while let Some(chunk) = self.unacked.front()
            && self.unacked_at + chunk.len() as u64 <= self.taken
        {
            self.unacked_at += chunk.len() as u64;
            self.unacked.pop_front();
        }
    }

    /// Whether the peer has acknowledged everything, so that the transfer waits for the state machine.
    fn waits_for_source(&self) -> bool {
        !self.ended && self.rest.is_empty() && self.taken == self.sent
    }

    fn end(&self) -> SnapshotEnd {
        SnapshotEnd { transfer: self.begin.transfer, bytes: self.sent, checksum: self.checksum }
    }

    /// When the transfer is aborted, unless it makes progress or the peer appears to be installing the snapshot.
    fn deadline(&self, timeout: Duration) -> Instant {
        self.progress_at.after(timeout * (1 + self.patience))
    }
}

/// A scheduled notification to the protocol that a peer may lack its snapshot. It has no effect if the peer has caught up.
#[derive(Clone, Copy, Debug)]
pub(in crate::core) struct ScheduledRetry {
    receiver: Receiver,
    at: Instant,
    /// Set if the peer has installed the snapshot.
    catching_up: Option<CatchingUp>,
}

/// The snapshots that are being sent, and the peers that need one.
pub(super) struct Sending {
    /// Peers that need a snapshot. At most one entry for each peer of each group that is led here.
    wanted: BTreeMap<(Row, ReplicaId), WaitingPeer>,
    /// The peer that was checked last.
    cursor: (Row, ReplicaId),
    /// Oldest first. At most `snapshots_max` per receiving core wait without a berth.
    requests: VecDeque<BerthRequest>,
    /// Held while a request waits for one of the node's permits.
    ticket: Option<Ticket>,
    /// At most one for each peer of each group that is led here. `snapshots_max` bounds those that are not being installed.
    outgoing: Vec<Outgoing>,
    due: Vec<ScheduledRetry>,
    /// How many transfers to a peer have failed in succession.
    failures: BTreeMap<(Row, ReplicaId), u32>,
    /// How many snapshots for a peer the log has outrun since the peer last caught up.
    outruns: BTreeMap<(Row, ReplicaId), u32>,
    budget: Budget,
    next: u64,
}

impl Sending {
    pub(in crate::core) fn new(seed: u64) -> Sending {
        // A response to a transfer from before a restart must not match a new transfer.
        let next = seed.rotate_left(17) | 1;
        Sending {
            wanted: BTreeMap::new(),
            cursor: Default::default(),
            requests: VecDeque::new(),
            ticket: None,
            outgoing: Vec::new(),
            due: Vec::new(),
            failures: BTreeMap::new(),
            outruns: BTreeMap::new(),
            budget: Budget::default(),
            next,
        }
    }

    /// When a transfer times out, is retried, or may continue.
    pub(in crate::core) fn next_deadline(&self, cx: &Context) -> Option<Instant> {
        let stalled = self.outgoing.iter().map(|out| out.deadline(cx.config.snapshot_timeout));
        let permit = self.ticket.as_ref().map(|_| cx.now.after(TICK));
        stalled.chain(self.due.iter().map(|due| due.at)).chain(self.budget.next_deadline()).chain(permit).min()
    }

    /// How many more transfers may start. A peer that is disconnected or slow to install a snapshot occupies no berth.
    fn free_berths(&self, config: &CoreConfig) -> usize {
        let sending = self.outgoing.iter().filter(|out| out.patience == 0 && out.link.is_some()).count();
        let starting = self.requests.iter().filter(|request| request.has_berth()).count();
        config.snapshots_max.saturating_sub(sending + starting)
    }

    /// Ends the requests, transfers and retries for some peers, and frees the berths that these peers hold for them.
    fn cancel(&mut self, links: &mut Outbox<'_>, matches: impl Fn(&Receiver) -> bool) {
        self.requests.iter().filter(|request| matches(&request.receiver)).for_each(|request| request.withdraw(links));
        self.requests.retain(|request| !matches(&request.receiver));
        self.outgoing.extract_if(.., |out| matches(&out.receiver)).for_each(|out| abort_transfer(links, &out));
        self.due.retain(|due| !matches(&due.receiver));
    }

    fn forget(&mut self, links: &mut Outbox<'_>, row: Row) {
        self.cancel(links, |receiver| receiver.row == row);
        self.wanted.retain(|(of, _), _| *of != row);
        self.failures.retain(|(of, _), _| *of != row);
        self.outruns.retain(|(of, _), _| *of != row);
    }
}

impl Snapshots {
    /// Handles a peer's report.
    pub(in crate::core) fn handle_snapshot_answer(
        &mut self,
        view: &mut SnapshotView<'_>,
        now: Instant,
        node: NodeId,
        answer: &SnapshotAnswer,
        reply: &[u8],
    ) {
        let Sending { requests, outgoing, .. } = &mut self.sending;
        let request = requests.iter().position(|own| (own.transfer, own.receiver.node) == (answer.transfer, node));
        let out = outgoing.iter().position(|out| (out.begin.transfer, out.receiver.node) == (answer.transfer, node));
        match (answer.said, request, out) {
            (TransferState::FloorQuery { group, base }, ..) => {
                self.handle_floor_query(view.replicas, &mut view.links, node, group, base)
            }
            (TransferState::Floor { group, index }, ..) => self.handle_floor(view, node, group, index),
            (said @ (TransferState::Queued | TransferState::Reserved), Some(position), _) => {
                requests[position].handle_report(now, said == TransferState::Reserved);
            }
            (TransferState::Taken(bytes), _, Some(position)) => {
                let out = &mut outgoing[position];
                if bytes > out.sent {
                    view.cx.counters.messages_refused += 1;
                } else if bytes > out.taken {
                    (out.taken, out.progress_at, out.patience) = (bytes, now, 0);
                    out.trim();
                    if out.header_bytes.take_if(|header| *header <= bytes).is_some() {
                        out.source.on_accepted(reply);
                    }
                } else if view.cx.jobs.gauge().is_some() {
                    // One of the two stores is busy. Only a transfer that has delivered all its chunks frees its berth.
                    out.progress_at = now;
                    out.patience = u32::from(out.ended && out.taken == out.sent);
                } else if out.ended && out.reminders < REMINDERS_MAX {
                    // The peer is still installing the snapshot.
                    (out.progress_at, out.patience, out.reminders) = (now, 1, out.reminders + 1);
                }
            }
            (TransferState::Done, _, Some(position)) => {
                let out = outgoing.swap_remove(position);
                self.finish_sending(view.cx, view.replicas, &out);
            }
            (said @ (TransferState::Busy | TransferState::Failed), ..) => {
                let requested = request.and_then(|position| requests.remove(position)).map(|own| own.receiver);
                if let Some(receiver) = requested.or(out.map(|position| outgoing.swap_remove(position).receiver)) {
                    let backoff_max = if said == TransferState::Busy { BUSY_BACKOFF_MAX } else { BACKOFF_MAX };
                    self.fail_sending(view.cx, view.replicas, receiver, now, backoff_max);
                }
            }
            // The report is late: its request or transfer has ended.
            (TransferState::Queued | TransferState::Reserved | TransferState::Taken(_) | TransferState::Done, ..) => {}
        }
    }

    /// Handles the end of a connection. Its transfers resume on the next connection, and its requests start again.
    pub(in crate::core) fn handle_transfers_down(&mut self, link: LinkId) {
        if link.is_accepted() {
            return self.receiving.note_broken(link);
        }
        for out in self.sending.outgoing.iter_mut().filter(|out| out.link == Some(link)) {
            out.link = None;
        }
        for request in std::mem::take(&mut self.sending.requests) {
            if request.link == link {
                self.sending.want(request.receiver);
            } else {
                self.sending.requests.push_back(request);
            }
        }
    }

    /// Called when a node becomes unreachable. It may have lost snapshots that it acknowledged, so the protocol is notified
    /// sooner.
    pub(in crate::core) fn retry_soon(&mut self, now: Instant, node: NodeId) {
        for due in self.sending.due.iter_mut().filter(|due| due.receiver.node == node) {
            due.at = due.at.min(now.after(RETRY_PAUSE));
        }
    }

    pub(in crate::core) fn handle_transfer_deadline(&mut self, view: &mut SnapshotView<'_>, now: Instant) {
        let timeout = view.cx.config.snapshot_timeout;
        for out in &mut self.sending.outgoing {
            if let Some(link) = out.link
                && out.progress_at.after(timeout / REMINDERS) <= now
                && out.waits_for_source()
                && view.cx.jobs.is_store_busy()
            {
                // The peer treats this as a resumption. It restarts its timeout, and its reply restarts ours.
                begin_transfer(view.replicas, &mut view.links, link, &out.begin);
            }

            while out.deadline(timeout) <= now
                && out.patience + 1 < INSTALL_TIMEOUTS
                && is_installing(view.cx, view.replicas, out, now)
            {
                out.patience += 1;
            }
        }
        while let Some(index) = self.sending.outgoing.iter().position(|out| out.deadline(timeout) <= now) {
            let out = self.sending.outgoing.swap_remove(index);
            let Receiver { to, node, .. } = out.receiver;
            tracing::warn!(replica = %to, %node, "a snapshot transfer made no progress within snapshot_timeout; retrying");
            if out.waits_for_source() {
                self.stalls.insert(view.cx, view.replicas, out.receiver.row);
            }
            abort_transfer(&mut view.links, &out);
            self.fail_sending(view.cx, view.replicas, out.receiver, now, 0);
        }
        while let Some(index) = self.sending.due.iter().position(|due| due.at <= now) {
            let ScheduledRetry { receiver, catching_up, .. } = self.sending.due.swap_remove(index);
            if view.replicas[receiver.row].raft.term() == receiver.term {
                view.replicas.update(view.cx, &view.links, receiver.row, |replica, _| {
                    replica.raft_mut().handle_snapshot_failed(receiver.to)
                });
                if let Some(before) = catching_up {
                    self.check_catching_up(view.cx, view.replicas, now, receiver, before);
                }
            }
        }
        self.end_stalled_receiving(view, now);
    }

    /// Handles a state machine failure during snapshot work. Returns whether the group was running. A group that is paused for a
    /// move is not failed now. It may resume, and fails then.
    pub(super) fn fail(&mut self, view: &mut SnapshotView<'_>, row: Row, failed: MachineFailed) -> bool {
        let ran = fail_replica(view.cx, view.replicas, &mut view.links, row, failed);
        if ran {
            self.drop_snapshots(view, row);
        }
        ran
    }

    /// Ends the transfers and saves of a group that was removed, stopped or replaced.
    pub(in crate::core) fn drop_snapshots(&mut self, view: &mut SnapshotView<'_>, row: Row) {
        self.sending.forget(&mut view.links, row);
        self.floors.forget(row);
        self.receiving.reject_request(&mut view.links, row);
        while let Some(index) = self.saving.iter().position(|saving| saving.row == row) {
            let saving = self.saving.swap_remove(index);
            end_saving(view.cx, view.wal, saving, Unavailable::GroupFailed.into());
        }
        self.end_receiving_of(view, row);
        self.end_exports(view.cx, Unavailable::GroupFailed.into(), |of| of == row);
    }

    /// Ends all transfers and saves, because the core stops or its log failed.
    pub(in crate::core) fn drop_all_snapshots(&mut self, cx: &mut Context, wal: &mut Wal, why: Unavailable) {
        self.sending = Sending::new(self.sending.next);
        while let Some(saving) = self.saving.pop() {
            end_saving(cx, wal, saving, why.into());
        }
        while let Some(request) = self.requests.pop_front() {
            cx.answer(Answer::Compact(request.reply, Err(why.into())));
        }
        self.receiving = Receiving::default();
        self.end_exports(cx, why.into(), |_| true);
        self.imports.end_all(cx, why);
    }

    /// Completes a transfer after the peer has received the snapshot.
    fn finish_sending(&mut self, cx: &mut Context, replicas: &ReplicaTable, out: &Outgoing) {
        let receiver = out.receiver;
        cx.counters.snapshots_sent += 1;
        let group = replicas[receiver.row].raft.group();
        cx.report(Event::SnapshotSent { group, to: receiver.node });
        self.sending.failures.remove(&(receiver.row, receiver.to));
        // The peer may lose the snapshot before it is durable, and the peer's Raft reply may be lost.
        let catching_up = Some(CatchingUp { index: out.begin.base.position.index, bytes: out.sent, behind: u64::MAX });
        self.sending.due.push(ScheduledRetry { receiver, at: cx.now.after(cx.config.snapshot_timeout), catching_up });
    }

    /// Handles a failed transfer. After a backoff, the protocol requests another snapshot if the peer still needs one.
    fn fail_sending(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaTable,
        receiver: Receiver,
        now: Instant,
        backoff_max: u32,
    ) {
        cx.counters.snapshots_failed += 1;
        let backoff_max =
            if blocks_commits(replicas, receiver) { backoff_max.min(BUSY_BACKOFF_MAX) } else { backoff_max };
        let times = self.sending.failures.entry((receiver.row, receiver.to)).or_default();
        let backoff = backoff_max.min(*times);
        // Failures with a short pause, such as those of a busy peer, must not lengthen the pause after one of another kind.
        *times += u32::from(*times < backoff_max);
        self.sending.due.push(ScheduledRetry {
            receiver,
            at: now.after(RETRY_PAUSE * (1 << backoff)),
            catching_up: None,
        });
    }
}

/// Whether a peer appears to be installing a snapshot: it was sent all chunks, and its core has stopped responding to
/// heartbeats although the connection is up. Restarting the transfer would stop holding the entries that follow the snapshot that
/// the peer has just received, so snapshots would be sent over and over.
fn is_installing(cx: &Context, replicas: &ReplicaTable, out: &Outgoing, now: Instant) -> bool {
    let raft = &replicas[out.receiver.row].raft;
    let acked = raft.peers().find(|peer| peer.member.replica == out.receiver.to).map(|peer| peer.acked);
    out.ended && acked.is_some_and(|acked| acked.after(cx.config.snapshot_timeout / 2) <= now)
}

/// Whether a peer lacks entries that this log no longer has, as far as the protocol knows.
fn needs_snapshot(replicas: &ReplicaTable, receiver: Receiver) -> bool {
    let raft = &replicas[receiver.row].raft;
    let peer = raft.peers().find(|peer| peer.member.replica == receiver.to);
    peer.is_some_and(|peer| peer.needs_snapshot || peer.matched < raft.base().position.index)
}

/// Whether the voters have no majority without this peer and the other peers that need a snapshot.
fn blocks_commits(replicas: &ReplicaTable, receiver: Receiver) -> bool {
    let can_append = |to| to != receiver.to && !needs_snapshot(replicas, Receiver { to, ..receiver });
    !replicas[receiver.row].raft.configuration().has_quorum(can_append)
}

/// Whether the replica is still the leader in the term in which the peer needed a snapshot.
fn still_leads(replicas: &ReplicaTable, receiver: Receiver) -> bool {
    let raft = &replicas[receiver.row].raft;
    raft.role() == Role::Leader && raft.term() == receiver.term
}
