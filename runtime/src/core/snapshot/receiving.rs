//! Receives snapshots from leaders. Each chunk goes to the state machine's sink and, for an in-memory state machine,
//! also to the log. A chunk is acknowledged once it is written there. When all chunks have arrived, the protocol decides
//! whether the snapshot replaces its log. Only then does the new state machine replace the old one, in the same turn and
//! before any further entry is applied.
//!
//! A sender that has sent all chunks can only wait, so the sender is notified however the transfer ends.
//!
//! The order of writes matters for crash safety. For a state machine with its own storage:
//!
//! 1. The log records the snapshot's members. The state machine may know only its position, and with the members of
//!    the old log the replica could elect itself outside the group.
//! 2. The new state machine becomes durable. A crash now leaves it ahead of its log, which the protocol accepts.
//! 3. The log records its reset.
//!
//! For an in-memory state machine, the reset record follows the chunks and also makes them the current snapshot. A crash
//! before that record leaves the old log and the old snapshot.

mod begin;
mod chunks;
mod install;
mod reservations;
#[cfg(test)]
mod tests;

use super::Snapshots;
use super::budget::{Budget, Share, TICK};
use super::importing::Imports;
use super::sending::{INSTALL_TIMEOUTS, REMINDERS};
use super::streams::Sink;
use crate::core::config::CoreConfig;
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::ids::{CoreId, LinkId, Row};
use crate::core::liveness::replicas::Replicas;
use crate::core::machine::MachineFailed;
use crate::core::operations::events::report_members;
use crate::core::permits::Permit;
use crate::core::snapshot::views::SnapshotView;
use crate::core::transport::Links;
use crate::core::transport::outbox::Outbox;
use crate::event::Event;
use crate::wire::{SnapshotAnswer, SnapshotBegin, TransferId, TransferState};
use bytes::Bytes;
use raftyard_raft::{GroupId, Instant, LogIndex, LogPosition, NodeId, Raft, Sender};
use raftyard_storage::wal::BatchSeq;
use raftyard_storage::wal::Wal;
use reservations::Reservations;
use std::collections::VecDeque;
use std::time::Duration;

/// A snapshot that is being received.
pub(super) struct Incoming {
    row: Row,
    /// `None` if the connection broke. The sender resumes on the next connection.
    link: Option<LinkId>,
    sender: Sender,
    begin: SnapshotBegin,
    sink: Sink,
    /// `None` for an import.
    _permit: Option<Permit>,
    share: Share,
    received: u64,
    /// Bytes that were acknowledged to the sender.
    acknowledged: u64,
    checksum: u32,
    /// For an in-memory state machine: the progress of writing the snapshot to the log.
    log: Option<LogProgress>,
    /// For a state machine with its own storage: the batch that records the members.
    members_in: Option<BatchSeq>,
    /// The last chunk was received.
    complete: bool,
    /// Whether this node is a witness. A witness takes only the position and the members, and waits for no chunks.
    without_data: bool,
    progress_at: Instant,
}

/// The progress of writing a snapshot to the log.
#[derive(Debug)]
struct LogProgress {
    /// Chunks that have yet to be recorded. Bounded by the sender's window.
    waiting: VecDeque<Bytes>,
    /// Bytes recorded.
    recorded: u64,
    /// How many of the recorded bytes belong to the envelope.
    envelope_bytes: u64,
}

impl LogProgress {
    /// The number of recorded bytes, excluding the envelope.
    fn taken(&self) -> u64 {
        self.recorded.saturating_sub(self.envelope_bytes)
    }
}

impl Incoming {
    /// Whether the members have yet to be recorded.
    fn needs_members(&self) -> bool {
        self.log.is_none() && self.members_in.is_none()
    }

    /// Bytes that are written to the sink and, if required, to the log.
    fn taken(&self) -> Result<u64, MachineFailed> {
        let written = self.sink.written(self.received)?;
        Ok(self.log.as_ref().map_or(written, |log| log.taken().min(written)))
    }

    /// Whether the snapshot can be installed, given the last batch that is durable.
    fn is_ready(&self, stable: BatchSeq) -> bool {
        let recorded = match &self.log {
            Some(log) => log.waiting.is_empty(),
            None => self.members_in.is_some_and(|seq| seq <= stable),
        };
        // Only written bytes are acknowledged. Waiting for the last acknowledgement also applies the rate limit to
        // snapshots that are smaller than the window.
        let written = self.sink.written(self.received).is_ok() && self.acknowledged == self.received;
        self.complete && recorded && written
    }
}

/// A snapshot that an engine installs.
struct Installing {
    row: Row,
    sender: Sender,
    begin: SnapshotBegin,
    bytes: u64,
    /// The replica's applied index before the installation.
    applied: LogIndex,
    /// When the sender was last notified that the installation is still in progress.
    reminded_at: Instant,
}

/// Reports that a snapshot has replaced a replica's state machine, which had applied entries up to `before`.
fn note_installed(
    cx: &mut Context,
    replicas: &ReplicaTable,
    links: &mut Outbox<'_>,
    row: Row,
    sender: Sender,
    begin: &SnapshotBegin,
    before: LogIndex,
) {
    cx.counters.snapshots_installed += 1;
    let (group, from, index) = (begin.group, sender.node, begin.base.position.index);
    cx.report(Event::SnapshotInstalled { group, from, index });
    report_members(cx, replicas, links, row, before);
}

/// The final response to a transfer that has ended.
struct FinalResponse {
    sender: Sender,
    begin: SnapshotBegin,
    said: TransferState,
    at: Instant,
}

/// Maximum number of final responses that are kept for retransmission.
const FINAL_RESPONSES_MAX: usize = 64;

/// The snapshots that are being received.
#[derive(Default)]
pub(super) struct Receiving {
    /// Bounded by `snapshots_max`. At most one per group.
    incoming: Vec<Incoming>,
    /// At most one per group.
    installing: Vec<Installing>,
    reservations: Reservations,
    /// Shared with imports.
    budget: Budget,
    /// Final responses, kept until their senders would have timed out. Bounded by `FINAL_RESPONSES_MAX`.
    final_responses: Vec<FinalResponse>,
}

impl Receiving {
    /// Whether a transfer is waiting for space in a batch.
    pub(in crate::core) fn needs_batch_space(&self) -> bool {
        let unrecorded = |incoming: &Incoming| incoming.log.as_ref().is_some_and(|log| !log.waiting.is_empty());
        self.incoming.iter().any(|incoming| unrecorded(incoming) || incoming.needs_members())
    }

    pub(in crate::core) fn next_deadline(&self, cx: &Context) -> Option<Instant> {
        let config = &cx.config;
        let stalled = self.incoming.iter().map(|incoming| incoming.progress_at.after(config.snapshot_timeout));
        let reminders =
            self.installing.iter().map(|installing| installing.reminded_at.after(reminder_interval(config)));
        let permit = self.reservations.waits_for_permit().then(|| cx.now.after(TICK));
        stalled.chain(reminders).chain(self.budget.next_deadline()).chain(permit).min()
    }

    /// Rejects the request for a berth that a leader has made for a group.
    pub(super) fn reject_request(&mut self, links: &mut Outbox<'_>, row: Row) {
        self.reservations.reject(links, row);
    }

    pub(in crate::core) fn push(&mut self, incoming: Incoming) {
        self.incoming.push(incoming);
    }

    /// The number of bytes received so far in a transfer, and their checksum.
    pub(super) fn received(&self, link: LinkId, transfer: TransferId) -> Option<(u64, u32)> {
        self.find(link, transfer).map(|index| (self.incoming[index].received, self.incoming[index].checksum))
    }

    /// Detaches transfers and berth requests from a connection that has closed.
    pub(super) fn note_broken(&mut self, link: LinkId) {
        self.reservations.cancel(link, None);
        for incoming in self.incoming.iter_mut().filter(|incoming| incoming.link == Some(link)) {
            incoming.link = None;
        }
    }

    /// Whether a group receives or installs a snapshot from that node.
    fn has_from(&self, row: Row, node: NodeId) -> bool {
        self.incoming.iter().any(|other| (other.row, other.sender.node) == (row, node))
            || self.installing.iter().any(|other| (other.row, other.sender.node) == (row, node))
    }

    fn find(&self, link: LinkId, transfer: TransferId) -> Option<usize> {
        self.incoming.iter().position(|incoming| incoming.link == Some(link) && incoming.begin.transfer == transfer)
    }
}

fn reminder_interval(config: &CoreConfig) -> Duration {
    config.snapshot_timeout / REMINDERS
}

impl Snapshots {
    /// Sends the final response to a transfer, and keeps it in case the sender is unreachable now.
    fn send_final_response(
        &mut self,
        cx: &mut Context,
        links: &mut Outbox<'_>,
        sender: Sender,
        begin: SnapshotBegin,
        said: TransferState,
    ) {
        send_snapshot_answer(
            cx,
            links,
            &mut self.imports,
            sender,
            begin.group,
            &SnapshotAnswer { transfer: begin.transfer, said },
        );
        let answered = &mut self.receiving.final_responses;
        if answered.len() == FINAL_RESPONSES_MAX {
            answered.remove(0);
        }
        answered.push(FinalResponse { sender, begin, said, at: cx.now });
    }

    /// Resends responses to a core that is reachable again. The responses, and the accompanying Raft replies, may have been lost,
    /// and the transfers would time out without them.
    pub(in crate::core) fn resend_responses(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        links: &mut Outbox<'_>,
        now: Instant,
        node: NodeId,
        core: Option<CoreId>,
    ) {
        self.receiving.reservations.resend_reports(links, node);
        for index in 0..self.receiving.incoming.len() {
            let incoming = &self.receiving.incoming[index];
            if incoming.sender.node == node {
                let taken = incoming.acknowledged;
                self.send_status(cx, links, index, TransferState::Taken(taken));
            }
        }
        let timeout = cx.config.snapshot_timeout * INSTALL_TIMEOUTS;
        self.receiving.final_responses.retain(|answered| answered.at.after(timeout) > now);

        let there = |answered: &mut FinalResponse| {
            answered.sender.node == node && links.core_hosting(node, answered.begin.group) == core
        };
        let again: Vec<FinalResponse> = self.receiving.final_responses.extract_if(.., there).collect();
        for FinalResponse { sender, begin, said, .. } in again {
            let row = replicas.index.get(&begin.group).copied();
            let here = row.filter(|&row| {
                let replica = &replicas[row];
                replica.runs() && replica.raft.replica() == begin.to && replica.raft.term() == begin.term
            });
            // The disk may have lost the snapshot since. The protocol would then treat it as installed, with an empty state
            // machine.
            let has_it = here.is_none_or(|row| has(&replicas[row].raft, begin.base.position));
            let said = if said == TransferState::Done && !has_it { TransferState::Failed } else { said };
            send_snapshot_answer(
                cx,
                links,
                &mut self.imports,
                sender,
                begin.group,
                &SnapshotAnswer { transfer: begin.transfer, said },
            );
            if let Some(row) = here.filter(|_| said == TransferState::Done) {
                notify_protocol(cx, replicas, links, now, sender, row, &begin);
            }
        }
    }

    /// Whether a snapshot is being received for this group.
    pub(super) fn is_receiving(&self, row: Row) -> bool {
        self.receiving.incoming.iter().any(|incoming| incoming.row == row)
    }

    pub(super) fn end_receiving_of(&mut self, view: &mut SnapshotView<'_>, row: Row) {
        while let Some(index) = self.receiving.incoming.iter().position(|incoming| incoming.row == row) {
            self.fail_receiving(view, index);
        }
        while let Some(index) = self.receiving.installing.iter().position(|installing| installing.row == row) {
            let Installing { sender, begin, .. } = self.receiving.installing.swap_remove(index);
            self.send_final_response(view.cx, &mut view.links, sender, begin, TransferState::Failed);
        }
    }

    pub(super) fn end_stalled_receiving(&mut self, view: &mut SnapshotView<'_>, now: Instant) {
        self.remind_senders(view.cx, &mut view.links, now);
        let timeout = view.cx.config.snapshot_timeout;
        while let Some(index) =
            self.receiving.incoming.iter().position(|incoming| incoming.progress_at.after(timeout) <= now)
        {
            self.fail_receiving(view, index);
        }
    }

    fn fail_receiving(&mut self, view: &mut SnapshotView<'_>, index: usize) {
        self.abort_receiving(view, index, TransferState::Failed);
    }

    fn abort_receiving(&mut self, view: &mut SnapshotView<'_>, index: usize, said: TransferState) {
        let Incoming { sender, begin, .. } = self.end_receiving(view.cx, view.replicas, view.wal, index);
        self.send_final_response(view.cx, &mut view.links, sender, begin, said);
    }

    /// Drops a partially received snapshot. The state machine and its log are unchanged.
    fn end_receiving(&mut self, cx: &Context, replicas: &ReplicaTable, wal: &mut Wal, index: usize) -> Incoming {
        let incoming = self.receiving.incoming.swap_remove(index);
        wal.abandon_snapshot(incoming.begin.group);
        // Otherwise each new attempt would get another window of chunks past the rate limit.
        self.receiving.budget.charge(cx, incoming.received - incoming.acknowledged);
        if incoming.sink.is_busy() {
            self.stalls.insert(cx, replicas, incoming.row);
        }
        incoming
    }

    fn send_status(&mut self, cx: &mut Context, links: &mut Outbox<'_>, index: usize, said: TransferState) {
        let incoming = &self.receiving.incoming[index];
        let (sender, group) = (incoming.sender, incoming.begin.group);
        let answer = SnapshotAnswer { transfer: incoming.begin.transfer, said };
        if sender.node == cx.config.node {
            return self.imports.answer(cx, group, said);
        }
        let mut body = Vec::new();
        answer.write(&mut body);
        links.send_report(sender.node, group, &incoming.sink.reply(), &body);
    }
}

/// Returns the final response to the sender. After `Done`, the sender waits for the replica's own reply, which a
/// replica does not send for a message that it has rejected.
fn notify_protocol(
    cx: &mut Context,
    replicas: &mut Replicas,
    links: &Links,
    now: Instant,
    sender: Sender,
    row: Row,
    begin: &SnapshotBegin,
) -> TransferState {
    let mut response = TransferState::Done;
    if sender.node == cx.config.node {
        replicas.update(cx, links, row, |replica, _| replica.raft_mut().start_from(now, begin.base.clone()));
        return response;
    }

    let message = begin.message();
    replicas.update(cx, links, row, |replica, cx| {
        if let Err(error) = replica.raft_mut().handle_message(now, sender, message) {
            cx.counters.messages_refused += 1;
            tracing::debug!(node = %sender.node, group = %begin.group, %error, "snapshot refused");
            response = TransferState::Failed;
        }
    });
    response
}

fn send_snapshot_answer(
    cx: &mut Context,
    links: &mut Outbox<'_>,
    imports: &mut Imports,
    sender: Sender,
    group: GroupId,
    answer: &SnapshotAnswer,
) {
    if sender.node == cx.config.node {
        return imports.answer(cx, group, answer.said);
    }
    send_snapshot_report(links, sender.node, group, answer);
}

/// Sends a report to the core of `node` that hosts `group`. A lost report is repeated, or its transfer times out.
pub(super) fn send_snapshot_report(links: &mut Outbox<'_>, node: NodeId, group: GroupId, answer: &SnapshotAnswer) {
    let mut body = Vec::new();
    answer.write(&mut body);
    links.send_report(node, group, &[], &body);
}

/// Whether a replica has everything that is in a snapshot up to `position`.
fn has(raft: &Raft, position: LogPosition) -> bool {
    position.index <= raft.commit() || raft.entry_term(position.index) == Some(position.term)
}
