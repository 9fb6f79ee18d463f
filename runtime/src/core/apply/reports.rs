//! Sends and receives reports of apply progress.
//!
//! A follower reports when its state or its leader's term changes, and repeats the report while it lags. A leader asks for
//! reports by sending its own. Reports may be lost, so a leader asks again when it holds an old report of a lagging follower.

use super::{ApplyTracker, ApplyView, WatchedReplica};
use crate::apply::ApplyState;
use crate::core::group::ReplicaTable;
use crate::core::ids::{CoreId, Row};
use crate::core::transport::Links;
use crate::core::transport::accepted::RemoteCore;
use crate::core::transport::error::LinkError;
use crate::core::transport::outbox::Outbox;
use crate::wire::{ApplyReport, FrameKind};
use raftyard_raft::{NodeId, Role};

/// Maximum number of reports in one frame.
const FRAME_REPORTS_MAX: usize = 2048;

impl ApplyTracker {
    /// Handles the body of a frame with reports.
    pub(in crate::core) fn handle_apply_reports(
        &mut self,
        view: &mut ApplyView<'_>,
        remote: RemoteCore,
        body: &[u8],
    ) -> Result<(), LinkError> {
        let node = remote.from.node;
        for report in ApplyReport::read_all(body)? {
            let Some(&row) = view.replicas.index.get(&report.group) else { continue };
            let (runs, raft) = (view.replicas[row].runs(), &view.replicas[row].raft);
            if !runs {
                continue;
            }
            let from_leader =
                raft.leader().is_some_and(|leader| (leader.replica, leader.node) == (report.replica, node));
            if raft.role() == Role::Leader && raft.configuration().node_of(report.replica) == Some(node) {
                self.handle_follower_report(view, row, report);
            } else if from_leader {
                if report.state == ApplyState::Stalled {
                    self.watched(view.replicas, row).leader_stalled_until = view.cx.now.after(view.cx.stall_timeout());
                }
                if !report.wants_reply {
                    self.relax_takeover(view, row, report);
                }
            }
            if report.wants_reply {
                self.queue_report(view.replicas, row, self.state(row), (node, remote.core), false);
            }
        }
        self.flush_reports(&mut view.links);
        Ok(())
    }

    /// Sends a follower's state to its leader if that is due.
    pub(super) fn report_to_leader(&mut self, view: &ApplyView<'_>, row: Row, watched: &mut WatchedReplica) {
        let (raft, now, state) = (&view.replicas[row].raft, view.cx.now, watched.backlog.state());
        let term = raft.term();
        let is_due = watched.reported.map_or(state != ApplyState::Current, |(reported, in_term, at)| {
            // A leader that throttles its writers needs the current position.
            let has_news = view.cx.jobs.gauge().is_some() && watched.backlog.hung_for(now).is_zero();
            has_news || (reported, in_term) != (state, term) || now.since(at) >= view.cx.settings.election_timeout_max
        });
        if !is_due {
            return;
        }
        let sent = raft
            .leader()
            .is_some_and(|leader| self.send_report(view.replicas, &view.links, row, state, leader.node, false));
        watched.reported = (sent && state != ApplyState::Current).then_some((state, term, now));
    }

    /// Queues this replica's report for the group's replica on `node`. Returns false if that node cannot receive it.
    pub(super) fn send_report(
        &mut self,
        replicas: &ReplicaTable,
        links: &Links,
        row: Row,
        state: ApplyState,
        node: NodeId,
        wants_reply: bool,
    ) -> bool {
        let group = replicas[row].raft.group();
        let Some(core) = links.core_hosting(node, group).filter(|_| links.reaches(node, group)) else { return false };

        self.queue_report(replicas, row, state, (node, core), wants_reply);
        true
    }

    fn queue_report(
        &mut self,
        replicas: &ReplicaTable,
        row: Row,
        state: ApplyState,
        to: (NodeId, CoreId),
        wants_reply: bool,
    ) {
        let hosted = &replicas[row];
        let (group, replica, applied) = (hosted.raft.group(), hosted.raft.replica(), hosted.applied_index());
        ApplyReport { group, replica, applied, state, wants_reply }.write(self.outbox.entry(to).or_default());
    }

    /// Sends the queued reports. They arrive before the Raft messages that are polled later in this turn.
    pub(super) fn flush_reports(&mut self, links: &mut Outbox<'_>) {
        while let Some(((node, core), records)) = self.outbox.pop_first() {
            for body in records.chunks(FRAME_REPORTS_MAX * ApplyReport::BYTES) {
                links.send_to_core(node, core, FrameKind::ApplyReports, &[], body);
            }
        }
    }
}
