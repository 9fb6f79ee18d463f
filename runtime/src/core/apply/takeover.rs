//! Keeps a follower from becoming the leader before its state machine is ready.
//!
//! The leader's knowledge can be out of date, and an idle engine may be unable to get a thread, so the follower makes the final
//! decision. It delays a `TimeoutNow` message until its state machine has proved that it is responsive and has caught up. To Raft
//! this is the same as a slow network. A lagging follower also delays its own campaigns, but only for a bounded time: a group
//! must never stay without a leader because all its replicas lag.

use super::backlog::{LAG_DIVISOR, PendingWork};
use super::{ApplyTracker, ApplyView};
use crate::apply::ApplyState;
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::ids::Row;
use crate::core::liveness::replicas::Replicas;
use crate::core::log::Log;
use crate::core::transport::Links;
use crate::wire::ApplyReport;
use raftyard_raft::{Body, Instant, LogPosition, Message, Role, Sender};

/// The number of election timeouts for which a lagging replica leaves an election to the others.
const ABSTAIN_FOR: u32 = 2;
/// Maximum number of unapplied entries with which a state machine on the core takes over immediately.
const UNAPPLIED_MAX: u64 = 1024;

/// A `TimeoutNow` message that waits for the state machine.
pub(super) struct Takeover {
    sender: Sender,
    message: Message<'static>,
    mark: PendingWork,
    expires: Instant,
}

impl Takeover {
    pub(super) fn has_expired(&self, now: Instant) -> bool {
        now >= self.expires
    }
}

impl ApplyTracker {
    /// Keeps a `TimeoutNow` message until the state machine is ready. Returns false if the caller should deliver it now.
    #[cold]
    pub(in crate::core) fn delay_takeover(
        &mut self,
        view: &mut ApplyView<'_>,
        sender: Sender,
        row: Row,
        message: &Message<'_>,
    ) -> bool {
        let Message { group, from, to, term, body: Body::TimeoutNow { last } } = *message else { return false };
        let (replica, now) = (&view.replicas[row], view.cx.now);
        let from_leader =
            replica.raft.leader().is_some_and(|leader| (leader.replica, leader.node) == (from, sender.node));
        let unapplied = replica.raft.commit().0.saturating_sub(replica.applied_index().0);
        let may_lag = replica.has_engine() || unapplied > if replica.is_watched() { 0 } else { UNAPPLIED_MAX };
        if !replica.runs() || !from_leader || replica.raft.term() != term || !may_lag {
            return false;
        }
        let message = Message { group, from, to, term, body: Body::TimeoutNow { last } };
        let earlier = self.takeovers.get_mut(&row);
        if let Some(earlier) = earlier.filter(|earlier| earlier.message.term == term && !earlier.has_expired(now)) {
            earlier.message = message;
            return true;
        }
        // A healthy leader resumes after an election timeout, and a much later campaign would only disturb it.
        let leader_stalled = self.entries.get(&row).is_some_and(|watched| now < watched.leader_stalled_until);
        let patience = view.cx.stall_timeout() / if leader_stalled { 1 } else { LAG_DIVISOR };
        let expires = now.after(patience.max(view.cx.settings.election_timeout_min));
        let mut mark = PendingWork::of(replica);
        view.replicas.update(view.cx, &view.links, row, |replica, _| {
            if replica.engine().is_some_and(|engine| engine.is_idle()) {
                replica.ask_engine();
                mark = mark.with_next_job();
            }
        });
        self.takeovers.insert(row, Takeover { sender, message, mark, expires });
        true
    }

    /// Lets a replica take over as soon as it is no worse than its busy leader, which has sent `report`. Under load,
    /// a slow state machine would never complete its whole backlog before the request expires.
    pub(super) fn relax_takeover(&mut self, view: &mut ApplyView<'_>, row: Row, report: ApplyReport) {
        let (held, now, state) = (&view.replicas[row], view.cx.now, self.state(row));
        let Some(takeover) = self.takeovers.get_mut(&row) else { return };
        takeover.mark = match (report.state, state) {
            (ApplyState::Stalled, ApplyState::Current) => return,
            // One more job shows that this state machine does not hang as well.
            (ApplyState::Stalled, _) => takeover.mark.reduced(held, report.applied, 1),
            (_, ApplyState::Stalled) => return,
            _ => takeover.mark.reduced(held, report.applied, 0),
        };
        takeover.expires = takeover.expires.max(now.after(view.cx.settings.election_timeout_min));
        view.replicas.poll_again(view.cx, &view.links, row);
    }

    /// Whether any replica of this core has delayed a `TimeoutNow` message.
    #[inline]
    pub(in crate::core) fn has_takeovers(&self) -> bool {
        !self.takeovers.is_empty()
    }

    /// Delivers a delayed `TimeoutNow` message if the state machine is ready. Called after each poll of a replica
    /// while any message is delayed.
    pub(in crate::core) fn resume_takeover(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        log: &Log,
        links: &Links,
        row: Row,
    ) {
        let (replica, now) = (&replicas[row], cx.now);
        if !self.takeovers.get(&row).is_some_and(|takeover| takeover.mark.is_reached(replica)) {
            return;
        }
        let Some(takeover) = self.takeovers.remove(&row) else { return };
        let is_current = replica.runs() && replica.raft.term() == takeover.message.term && !takeover.has_expired(now);
        if is_current && !log.is_stalled(cx) {
            replicas.update(cx, links, row, |replica, _| {
                replica.raft_mut().handle_message(now, takeover.sender, takeover.message).is_ok()
            });
        }
    }

    /// Whether a replica that would campaign now leaves the election to the others because its state machine lags.
    pub(in crate::core) fn abstains_for_lag(&mut self, cx: &Context, replicas: &ReplicaTable, row: Row) -> bool {
        let (raft, now) = (&replicas[row].raft, cx.now);
        let Some(watched) = self.entries.get_mut(&row) else { return false };
        if watched.backlog.state() == ApplyState::Current || raft.role() != Role::Follower || raft.is_alone() {
            return false;
        }
        let since = watched.abstains.filter(|(term, _)| *term == raft.term()).map_or(now, |(_, since)| since);
        watched.abstains = Some((raft.term(), since));
        since != Instant(0) && now.since(since) < cx.settings.election_timeout_max * ABSTAIN_FOR
    }

    /// Notes a pre-vote from a candidate whose log ends at `last`. Returns whether this replica lags, in which case it must
    /// not reject the candidate for a lower priority. If this replica has the longer log it stops abstaining, because it
    /// may be the only one that can win.
    #[cold]
    pub(in crate::core) fn yields_to_candidate(
        &mut self,
        cx: &Context,
        replicas: &ReplicaTable,
        row: Row,
        last: LogPosition,
    ) -> bool {
        let raft = &replicas[row].raft;
        let Some(watched) = self.entries.get_mut(&row) else { return false };
        let lags = watched.backlog.state() != ApplyState::Current;
        if lags && cx.now >= raft.promise() && (last.term, last.index) < (raft.last().term, raft.last().index) {
            watched.abstains = Some((raft.term(), Instant(0)));
        }
        lags
    }
}
