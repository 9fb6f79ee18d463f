//! Decides which peers are sent a snapshot now, and drives the transfers in progress.

use super::requests::Request;
use super::{BACKOFF_MAX, CHECKED_MAX, Outgoing, Receiver, Wanted};
use crate::core::group::life::Life;
use crate::core::host::Host;
use crate::core::ids::Slot;
use crate::core::snapshot::Snapshots;
use raftyard_raft::planted::{Bug, planted};
use raftyard_raft::{NodeId, ReplicaId, Term};
use std::ops::Bound;

impl Snapshots {
    /// Handles the protocol's report that a peer needs entries that the log no longer has.
    pub(in crate::core) fn want_snapshot(
        &mut self,
        host: &mut Host,
        slot: Slot,
        node: NodeId,
        to: ReplicaId,
        term: Term,
    ) {
        let receiver = Receiver { slot, to, node, term };
        let outrun = self.sending.due.iter().any(|due| {
            let is_outrun = due.catching_up.is_some_and(|snapshot| host.has_outrun(slot, snapshot.index));
            due.receiver.is(slot, to) && due.receiver.term == term && is_outrun
        });
        self.sending.cancel(host, |other| other.is(slot, to));
        if outrun {
            self.back_off_after_outrun(host, receiver);
        } else {
            self.sending.want(receiver);
        }
    }

    /// Starts the transfers that can start, and sends more chunks of the transfers and exports in progress.
    pub(in crate::core) fn send_snapshots(&mut self, host: &mut Host) {
        self.make_requests(host);
        self.advance_requests(host);
        let shares = self.sending.outgoing.iter_mut().map(|out| &mut out.share);
        self.sending.budget.distribute(&host.cx, shares);
        self.export_snapshots(host);
        for out in std::mem::take(&mut self.sending.outgoing) {
            self.advance_transfer(host, out);
        }
    }

    /// Turns waiting peers into requests, in round-robin order.
    fn make_requests(&mut self, host: &mut Host) {
        for _ in 0..self.sending.wanted.len().min(CHECKED_MAX) {
            let free = self.sending.free_slots(&host.cx.config);
            if free == 0 {
                return;
            }
            let after = (Bound::Excluded(self.sending.hand), Bound::Unbounded);
            let next = self.sending.wanted.range(after).next().or_else(|| self.sending.wanted.iter().next());
            let Some((&(slot, to), &Wanted { node, term })) = next else { return };
            self.sending.hand = (slot, to);
            if self.make_request(host, Receiver { slot, to, node, term }, free) {
                self.sending.wanted.remove(&(slot, to));
            }
        }
    }

    /// Returns true if a request was made or is no longer needed.
    fn make_request(&mut self, host: &mut Host, receiver: Receiver, free_slots: usize) -> bool {
        let group = &host.groups[receiver.slot];
        if matches!(group.life, Life::Moving(_) | Life::Stranded(_)) && !planted(Bug::WaitForgotten) {
            // The group is paused for a move to another core. It stays here if the move is abandoned.
            return false;
        }
        if !group.runs() || !host.leads(receiver) || !host.needs_snapshot(receiver) {
            return true;
        }
        let Some(link) = host.links.snapshot_link(receiver.node, group.raft.group()) else { return false };
        // One receiving core is not asked for more slots than this core could use.
        let waiting = self.sending.requests.iter().filter(|request| request.link == link && !request.has_slot());
        if waiting.count() >= free_slots || self.stalls.contains(host, receiver.slot) {
            return false;
        }
        let transfer = self.sending.next_id();
        self.sending.requests.push_back(Request::new(host, receiver, transfer, link));
        true
    }

    fn advance_transfer(&mut self, host: &mut Host, mut out: Outgoing) {
        let slot = out.receiver.slot;
        if !host.leads(out.receiver) {
            // The new leader sends the peer what it needs.
            host.cx.counters.snapshots_failed += 1;
            return host.abort(&out);
        }
        if !host.needs_snapshot(out.receiver) {
            // The peer's report is late or lost, or the peer installed an earlier snapshot after all.
            host.abort(&out);
            return self.finish_sending(host, &out);
        }
        if !out.ended && host.has_outrun(slot, out.begin.base.position.index) {
            host.cx.counters.snapshots_failed += 1;
            host.abort(&out);
            return self.back_off_after_outrun(host, out.receiver);
        }
        host.resume(&mut out, &mut self.sending.budget);
        out.permit.take_if(|_| out.patience > 0);
        match host.send_more(&mut out, &mut self.sending.budget) {
            Ok(()) => self.sending.outgoing.push(out),
            Err(failed) => {
                host.abort(&out);
                if !self.fail(host, slot, failed) {
                    self.fail_sending(host, out.receiver, host.cx.now, BACKOFF_MAX);
                }
            }
        }
    }
}
