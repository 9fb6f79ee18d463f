//! Decides which peers are sent a snapshot now, and drives the transfers in progress.

use super::frames::{abort_transfer, resume_transfer, send_chunks};
use super::holding::is_compacted_past;
use super::requests::BerthRequest;
use super::{BACKOFF_MAX, CHECKED_MAX, Outgoing, Receiver, WaitingPeer, blocks_commits, needs_snapshot, still_leads};
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::group::state::ReplicaState;
use crate::core::ids::Row;
use crate::core::machine::FailureKind;
use crate::core::snapshot::Snapshots;
use crate::core::snapshot::views::SnapshotView;
use crate::core::transport::outbox::Outbox;
use raftyard_raft::{NodeId, Raft, ReplicaId, Term};
use std::ops::Bound;

impl Snapshots {
    /// Handles the protocol's report that a peer needs entries that the log no longer has.
    pub(in crate::core) fn queue_snapshot(
        &mut self,
        view: &mut SnapshotView<'_>,
        row: Row,
        node: NodeId,
        to: ReplicaId,
        term: Term,
    ) {
        let receiver = Receiver { row, to, node, term };
        let outrun = self.sending.due.iter().any(|due| {
            let is_outrun =
                due.catching_up.is_some_and(|snapshot| is_compacted_past(view.replicas, row, snapshot.index));
            due.receiver.is(row, to) && due.receiver.term == term && is_outrun
        });
        self.sending.cancel(&mut view.links, |other| other.is(row, to));
        if outrun {
            self.back_off_after_outrun(view.cx, view.replicas, receiver);
        } else {
            self.sending.want(receiver);
        }
    }

    /// Starts the transfers that can start, and sends more chunks of the transfers and exports in progress.
    pub(in crate::core) fn send_snapshots(&mut self, view: &mut SnapshotView<'_>) {
        self.make_requests(view.cx, view.replicas, &mut view.links);
        self.advance_requests(view);
        let shares = self.sending.outgoing.iter_mut().map(|out| &mut out.share);
        self.sending.budget.distribute(view.cx, shares);
        self.export_snapshots(view);
        for out in std::mem::take(&mut self.sending.outgoing) {
            self.advance_transfer(view, out);
        }
    }

    /// Turns waiting peers into requests, in round-robin order.
    fn make_requests(&mut self, cx: &Context, replicas: &ReplicaTable, links: &mut Outbox<'_>) {
        for _ in 0..self.sending.wanted.len().min(CHECKED_MAX) {
            let free = self.sending.free_berths(&cx.config);
            if free == 0 {
                return;
            }
            let after = (Bound::Excluded(self.sending.cursor), Bound::Unbounded);
            let next = self.sending.wanted.range(after).next().or_else(|| self.sending.wanted.iter().next());
            let Some((&(row, to), &WaitingPeer { node, term })) = next else { return };
            self.sending.cursor = (row, to);
            if self.make_request(cx, replicas, links, Receiver { row, to, node, term }, free) {
                self.sending.wanted.remove(&(row, to));
            }
        }
    }

    /// Returns true if a request was made or is no longer needed.
    fn make_request(
        &mut self,
        cx: &Context,
        replicas: &ReplicaTable,
        links: &mut Outbox<'_>,
        receiver: Receiver,
        free_berths: usize,
    ) -> bool {
        let group = &replicas[receiver.row];
        if matches!(group.state(), ReplicaState::Moving(_) | ReplicaState::Stranded(_)) {
            // The group is paused for a move to another core. It stays here if the move is abandoned.
            return false;
        }
        if !group.runs() || !still_leads(replicas, receiver) || !needs_snapshot(replicas, receiver) {
            return true;
        }
        let Some(link) = links.snapshot_link(receiver.node, group.raft.group()) else { return false };
        // One receiving core is not asked for more berths than this core could use.
        let waiting = self.sending.requests.iter().filter(|request| request.link == link && !request.has_berth());
        if waiting.count() >= free_berths || self.must_wait(replicas, receiver) {
            return false;
        }
        let transfer = self.sending.next_id();
        self.sending.requests.push_back(BerthRequest::new(cx, receiver, transfer, link));
        true
    }

    /// Whether a snapshot for this peer cannot start yet. The peer then waits without a berth.
    pub(super) fn must_wait(&self, replicas: &ReplicaTable, receiver: Receiver) -> bool {
        self.stalls.contains(replicas, receiver.row)
            || awaits_addition(&replicas[receiver.row].raft, receiver.to)
            || awaits_successor(replicas, receiver)
    }

    fn advance_transfer(&mut self, view: &mut SnapshotView<'_>, mut out: Outgoing) {
        let row = out.receiver.row;
        if !still_leads(view.replicas, out.receiver) {
            // The new leader sends the peer what it needs.
            view.cx.counters.snapshots_failed += 1;
            return abort_transfer(&mut view.links, &out);
        }
        if !needs_snapshot(view.replicas, out.receiver) {
            // The peer's report is late or lost, or the peer installed an earlier snapshot after all.
            abort_transfer(&mut view.links, &out);
            return self.finish_sending(view.cx, view.replicas, &out);
        }
        if !out.ended && is_compacted_past(view.replicas, row, out.begin.base.position.index) {
            view.cx.counters.snapshots_failed += 1;
            abort_transfer(&mut view.links, &out);
            return self.back_off_after_outrun(view.cx, view.replicas, out.receiver);
        }
        resume_transfer(view.cx, view.replicas, &mut view.links, &mut out, &mut self.sending.budget);
        out.permit.take_if(|_| out.patience > 0);
        match send_chunks(view.cx, &mut view.links, &mut out, &mut self.sending.budget) {
            Ok(()) => self.sending.outgoing.push(out),
            Err(failed) => {
                abort_transfer(&mut view.links, &out);
                if failed.kind == FailureKind::Withdrawn || !self.fail(view, row, failed) {
                    self.fail_sending(view.cx, view.replicas, out.receiver, view.cx.now, BACKOFF_MAX);
                }
            }
        }
    }
}

/// Whether the leader must apply the addition of a new member first. With an earlier snapshot, the member would apply commands that
/// precede its addition. A voter does not wait while its addition is uncommitted, because the commit may need that voter.
fn awaits_addition(raft: &Raft, member: ReplicaId) -> bool {
    let is_committed = raft.committed_configuration().0.node_of(member).is_some();
    (is_committed || raft.configuration().is_learner(member))
        && raft.base_at(raft.applied()).is_some_and(|base| base.configuration.node_of(member).is_none())
}

/// Whether a leadership transfer is in progress that would abort the snapshot, and does not depend on it.
fn awaits_successor(replicas: &ReplicaTable, receiver: Receiver) -> bool {
    replicas[receiver.row].raft.transferee().is_some_and(|to| to != receiver.to) && !blocks_commits(replicas, receiver)
}
