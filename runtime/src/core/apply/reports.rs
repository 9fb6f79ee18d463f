//! Sends and receives reports of apply progress.
//!
//! A follower reports when its state or its leader's term changes, and repeats the report while it lags. A leader asks for
//! reports by sending its own. Reports may be lost, so a leader asks again when it holds an old report of a lagging follower.

use super::Watched;
use crate::apply::ApplyState;
use crate::core::host::Host;
use crate::core::ids::{CoreId, Slot};
use crate::core::transport::accepted::Speaker;
use crate::core::transport::error::LinkError;
use crate::wire::{ApplyReport, FrameKind};
use raftyard_raft::{NodeId, Role};

/// Maximum number of reports in one frame.
const FRAME_REPORTS_MAX: usize = 2048;

impl Host {
    /// Handles the body of a frame with reports.
    pub(in crate::core) fn handle_apply_reports(&mut self, speaker: Speaker, body: &[u8]) -> Result<(), LinkError> {
        let node = speaker.from.node;
        for report in ApplyReport::read_all(body)? {
            let Some(&slot) = self.groups.index.get(&report.group) else { continue };
            let (runs, raft) = (self.groups[slot].runs(), &self.groups[slot].raft);
            if !runs {
                continue;
            }
            let from_leader =
                raft.leader().is_some_and(|leader| (leader.replica, leader.node) == (report.replica, node));
            if raft.role() == Role::Leader && raft.configuration().node_of(report.replica) == Some(node) {
                self.handle_follower_report(slot, report);
            } else if from_leader {
                if report.state == ApplyState::Stalled {
                    self.watched(slot).leader_stalled_until = self.cx.now.after(self.stall_timeout());
                }
                if !report.wants_reply {
                    self.relax_takeover(slot, report);
                }
            }
            if report.wants_reply {
                self.queue_report(slot, self.watch.state(slot), (node, speaker.core), false);
            }
        }
        self.flush_reports();
        Ok(())
    }

    /// Sends a follower's state to its leader if that is due.
    pub(super) fn report_to_leader(&mut self, slot: Slot, watched: &mut Watched) {
        let (raft, now, state) = (&self.groups[slot].raft, self.cx.now, watched.backlog.state());
        let term = raft.term();
        let is_due = watched.reported.map_or(state != ApplyState::Current, |(reported, in_term, at)| {
            (reported, in_term) != (state, term) || now.since(at) >= self.cx.settings.election_timeout_max
        });
        if !is_due {
            return;
        }
        let sent = raft.leader().is_some_and(|leader| self.send_report(slot, state, leader.node, false));
        watched.reported = (sent && state != ApplyState::Current).then_some((state, term, now));
    }

    /// Queues this replica's report for the group's replica on `node`. Returns false if that node cannot receive it.
    pub(super) fn send_report(&mut self, slot: Slot, state: ApplyState, node: NodeId, wants_reply: bool) -> bool {
        let group = self.groups[slot].raft.group();
        let core = self.links.core_hosting(node, group).filter(|_| self.links.reaches(node, group));
        core.is_some_and(|core| self.queue_report(slot, state, (node, core), wants_reply))
    }

    fn queue_report(&mut self, slot: Slot, state: ApplyState, to: (NodeId, CoreId), wants_reply: bool) -> bool {
        if !self.links.supports(to.0, ApplyReport::WIRE_VERSION) {
            return false;
        }
        let held = &self.groups[slot];
        let (group, replica, applied) = (held.raft.group(), held.raft.replica(), held.applied_index());
        ApplyReport { group, replica, applied, state, wants_reply }.write(self.watch.outbox.entry(to).or_default());
        true
    }

    /// Sends the queued reports. They arrive before the Raft messages that are polled later in this turn.
    pub(super) fn flush_reports(&mut self) {
        while let Some(((node, core), records)) = self.watch.outbox.pop_first() {
            for body in records.chunks(FRAME_REPORTS_MAX * ApplyReport::BYTES) {
                self.links.send_to_core(node, core, FrameKind::ApplyReports, &[], body);
            }
        }
    }
}
