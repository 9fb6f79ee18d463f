//! How a leader uses apply progress: it tracks its lagging followers, promotes learners only when they have applied the
//! log, and hands over when its own state machine is stalled.

use super::backlog::ApplyBacklog;
use super::{ApplyTracker, ApplyView, WatchedReplica};
use crate::apply::ApplyState;
use crate::core::context::Phase;
use crate::core::group::ReplicaTable;
use crate::core::ids::Row;
use crate::core::transport::Links;
use crate::wire::{ApplyReport, DrainLevel};
use raftyard_raft::{GroupId, Instant, LogIndex, Member};

/// Maximum number of election timeouts between two attempts of a stalled leader to hand over.
const RETRY_TIMEOUTS_MAX: u32 = 4;
/// The number of election timeouts after which a leader asks a lagging follower that has stopped reporting.
const ASK_AFTER: u32 = 2;
/// The number of heartbeat intervals within which a new leader has received the reports of its lagging followers.
const REPORTED_AFTER: u32 = 3;

/// A leader's view of the state machines in its group.
#[derive(Debug, Default)]
pub(super) struct LeaderApplyState {
    /// The index that a learner must have applied to be promoted, and when that index was chosen.
    promotion: Option<(LogIndex, Instant)>,
    /// The number of attempts to hand over during the current stall.
    attempts: u32,
    next_attempt: Instant,
}

impl LeaderApplyState {
    /// Whether the leader waits for a learner to catch up.
    pub(super) const fn is_waiting(&self) -> bool {
        self.promotion.is_some()
    }

    /// Cancels the wait for a learner. The attempts are kept, because a leader with leases is briefly a candidate
    /// after each failed transfer.
    pub(super) fn step_down(&mut self) {
        self.promotion = None;
    }
}

impl ApplyTracker {
    /// Holds back the automatic promotion of learners until they report that they have applied the log. Call this when a
    /// replica becomes the leader, and when a leader's configuration changes.
    pub(in crate::core) fn hold_promotions(&mut self, replicas: &mut ReplicaTable, row: Row) {
        for learner in promoting_learners(replicas, row) {
            replicas[row].raft.hold_promotion(learner.replica);
            self.watch_replica(replicas, row);
        }
    }

    pub(super) fn handle_follower_report(&mut self, view: &mut ApplyView<'_>, row: Row, report: ApplyReport) {
        let now = view.cx.now;
        self.status_requests.iter_mut().for_each(|request| request.handle_report(report));
        if report.state != ApplyState::Current {
            self.watched(view.replicas, row);
        }
        let Some(WatchedReplica { leading, .. }) = self.entries.get_mut(&row) else { return };
        let mut lagging = view.replicas.lagging.take(row);
        lagging.retain(|(known, _)| known.replica != report.replica);
        if report.state != ApplyState::Current {
            lagging.push((report, now));
        }
        view.replicas.lagging.put(row, lagging);
        let Some((target, _)) = leading.promotion else { return };
        if report.applied >= target && report.state != ApplyState::Stalled {
            view.replicas
                .update(view.cx, &view.links, row, |replica, _| replica.raft_mut().release_promotion(report.replica));
        } else {
            view.replicas[row].raft.hold_promotion(report.replica);
        }
    }

    /// Asks for the reports that a leader is waiting for.
    pub(super) fn poll_followers(&mut self, view: &mut ApplyView<'_>, row: Row, watched: &mut WatchedReplica) {
        let (now, timeout, state) = (view.cx.now, view.cx.settings.election_timeout_max, watched.backlog.state());
        let leading = &mut watched.leading;
        let mut lagging = view.replicas.lagging.take(row);
        lagging.retain_mut(|(report, heard)| {
            let Some(node) = view.replicas[row].raft.configuration().node_of(report.replica) else { return false };
            if now.since(*heard) >= timeout * ASK_AFTER
                && self.send_report(view.replicas, &view.links, row, state, node, true)
            {
                *heard = now;
            }
            true
        });
        view.replicas.lagging.put(row, lagging);
        let learners = promoting_learners(view.replicas, row);
        // Under load a learner never matches the leader at any one moment, so it gets the stall timeout for each target.
        let current = leading.promotion.filter(|(_, chosen)| now.since(*chosen) < view.cx.stall_timeout());
        let applied = view.replicas[row].applied_index();
        leading.promotion = (!learners.is_empty()).then(|| current.unwrap_or((applied, now)));
        for learner in learners {
            self.send_report(view.replicas, &view.links, row, state, learner.node, true);
        }
    }

    /// Reports a busy leader's applied index to the target of a transfer, so that the target only has to catch up that far.
    pub(super) fn report_to_transferee(
        &mut self,
        replicas: &ReplicaTable,
        links: &Links,
        row: Row,
        backlog: &ApplyBacklog,
    ) {
        let (raft, state) = (&replicas[row].raft, backlog.state());
        let node = raft.transferee().and_then(|to| raft.configuration().node_of(to));
        if let Some(node) = node.filter(|_| state != ApplyState::Current || !backlog.waited().is_zero()) {
            self.send_report(replicas, links, row, state, node, false);
        }
    }
}

/// The learners that are waiting for an automatic promotion.
fn promoting_learners(replicas: &ReplicaTable, row: Row) -> Vec<Member> {
    let configuration = replicas[row].raft.configuration();
    let is_promoting = |member: &&Member| configuration.is_promoting(member.replica);
    configuration.members().iter().filter(is_promoting).copied().collect()
}

impl ApplyTracker {
    /// Starts a leadership transfer if the leader's state machine is stalled and another voter can do better. Returns the group
    /// if a transfer was started.
    pub(super) fn hand_over_if_stalled(
        &mut self,
        view: &mut ApplyView<'_>,
        row: Row,
        watched: &mut WatchedReplica,
    ) -> Option<GroupId> {
        let (now, WatchedReplica { backlog, leading, .. }) = (view.cx.now, watched);
        if !backlog.is_overdue(view.cx.stall_timeout()) {
            leading.attempts = 0;
            return None;
        }
        let raft = &view.replicas[row].raft;
        if now < leading.next_attempt || raft.transferee().is_some() || view.cx.phase != Phase::Running {
            return None;
        }
        // The next leader would have to send the snapshot again.
        let completes_jobs = view.cx.jobs.gauge().is_some() && backlog.hung_for(now) < view.cx.stall_timeout();
        if (completes_jobs || view.cx.jobs.is_store_busy()) && view.replicas.has_snapshot_receiver(view.cx, row) {
            return None;
        }
        // Until their reports arrive, a new leader would mistake all its followers for current.
        if now.since(view.replicas[row].leading().since) < view.cx.config.heartbeat_interval * REPORTED_AFTER {
            return None;
        }
        let (group, timeout) = (raft.group(), view.cx.settings.election_timeout_max);
        let successors = successors_of_stalled(view, row, backlog);
        let Some(&to) = successors.get(leading.attempts as usize % successors.len().max(1)) else {
            leading.next_attempt = now.after(view.cx.settings.election_timeout_min);
            return None;
        };
        // The report signals to the successor that it should take over even if it is late.
        self.send_report(view.replicas, &view.links, row, ApplyState::Stalled, to.node, false);
        view.replicas
            .update(view.cx, &view.links, row, |replica, _| replica.raft_mut().transfer_leadership(now, to.replica))
            .ok()?;
        tracing::warn!(%group, to = %to.node, "the leader's state machine is stalled; transferring the leadership");
        leading.attempts = leading.attempts.saturating_add(1);
        leading.next_attempt = now.after(timeout * leading.attempts.min(RETRY_TIMEOUTS_MAX));
        self.handovers += 1;
        Some(group)
    }
}

/// The voters that may take over from a stalled leader, best first. A voter that is not current qualifies only if it
/// has applied more than the leader and the leader is clearly worse off. The leadership therefore stays where it is
/// when all state machines hang at the same entry, or are about equally slow.
fn successors_of_stalled(view: &ApplyView<'_>, row: Row, backlog: &ApplyBacklog) -> Vec<Member> {
    let (hosted, timeout, hung_for) = (&view.replicas[row], view.cx.stall_timeout(), backlog.hung_for(view.cx.now));
    let is_ahead = |report: ApplyReport| match report.state {
        _ if report.applied <= hosted.applied_index() => false,
        ApplyState::Stalled => hung_for >= timeout.saturating_mul(2) && backlog.is_overtaken_at(report.applied),
        _ => hung_for >= timeout || backlog.is_overdue(timeout.saturating_mul(2)),
    };
    // Admission control limits the load to the leader's speed, so a voter that is only slightly faster can be current.
    let is_clearly_slow = hung_for >= timeout / 4 * 3 || backlog.is_overdue(timeout.saturating_mul(2));
    let (mut successors, lagging) = (view.replicas.live_peers(view.cx, &view.links, row), &view.replicas.lagging);
    successors.retain(|(peer, drain_level)| {
        let does_better = lagging.report(row, peer.replica).map_or(is_clearly_slow, is_ahead);
        does_better && *drain_level < DrainLevel::DiskFull && hosted.could_hand_over_to(peer)
    });
    // A stalled voter may be slow or may hang too, so it is the last resort.
    let is_stalled = |replica| lagging.report(row, replica).is_some_and(|peer| peer.state == ApplyState::Stalled);
    if !successors.iter().all(|(peer, _)| is_stalled(peer.replica)) {
        successors.retain(|(peer, _)| !is_stalled(peer.replica));
    }
    successors.sort_by_key(|(peer, drain_level)| {
        let lags = lagging.report(row, peer.replica).is_some();
        (lags, *drain_level, peer.match_index < hosted.raft.commit())
    });
    successors.iter().map(|(peer, _)| Member { replica: peer.replica, node: peer.node }).collect()
}
