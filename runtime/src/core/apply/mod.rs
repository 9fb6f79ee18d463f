//! Watches whether state machines keep up with their logs, on this core and on the peers of the groups that it leads.
//!
//! Only replicas with outstanding work are watched, and they are sampled once per heartbeat interval, so idle groups
//! cost nothing. A follower reports to its leader only while it lags. Safety must never depend on anything here: the
//! results only start, delay or skip ordinary leadership transfers, campaigns and promotions, and delay proposals and
//! appends.

mod backlog;
pub(super) mod batching;
pub(super) mod deferred;
pub(super) mod durability;
mod leading;
mod reports;
mod takeover;
mod throttling;

use crate::apply::ApplyState;
use crate::core::config::CoreConfig;
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::group::lagging::LaggingFollowers;
use crate::core::group::replica::Replica;
use crate::core::ids::{CoreId, Row};
use crate::core::liveness::replicas::Replicas;
use crate::core::transport::outbox::Outbox;
use backlog::ApplyBacklog;
use deferred::StatusRequest;
use leading::LeaderApplyState;
use raftyard_raft::{GroupId, Instant, NodeId, ReplicaId, Role, Term};
use rustc_hash::FxHashMap;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use takeover::Takeover;
use throttling::Throttling;

/// Maximum number of replicas that are sampled with one heartbeat. The others follow with the next heartbeats.
const SAMPLED_MAX: usize = 8192;
/// The backlogs may be this many times as large as the entries that the log's volume lets a core retain. That is a
/// third of the log's share, and the garbage may take as much again.
const VOLUME_BUDGETS_PER_BACKLOG: u64 = 2;

/// The apply progress of a core's replicas.
#[derive(Default)]
pub(super) struct ApplyTracker {
    /// The number of leadership transfers that were started because the leader's state machine was stalled.
    pub(super) handovers: u64,
    /// The rows whose replicas are watched, each once.
    list: VecDeque<Row>,
    /// The replicas that still needed watching when they were last sampled. At most one entry per row.
    entries: FxHashMap<Row, WatchedReplica>,
    /// Requests to take over a leadership that wait for the state machine. At most one per row.
    takeovers: FxHashMap<Row, Takeover>,
    /// Status requests that wait for reports from peers. Bounded by `STATUS_REQUESTS_MAX`.
    status_requests: Vec<StatusRequest>,
    /// Encoded reports by destination. Flushed before the input that caused them is complete.
    outbox: BTreeMap<(NodeId, CoreId), Vec<u8>>,
    throttling: Throttling,
}

/// The apply state of one watched replica.
#[derive(Default)]
struct WatchedReplica {
    backlog: ApplyBacklog,
    /// Follower: the last report if it was a report of lag, with the leader's term and the time.
    reported: Option<(ApplyState, Term, Instant)>,
    /// Follower: until when the leader counts as stalled.
    leader_stalled_until: Instant,
    /// Follower: the term in which it started to abstain from campaigning, and when.
    abstains: Option<(Term, Instant)>,
    leading: LeaderApplyState,
}

/// The state that the watch borrows to exchange reports and to start leadership transfers.
pub(super) struct ApplyView<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) replicas: &'a mut Replicas,
    pub(super) links: Outbox<'a>,
}

impl ApplyTracker {
    /// The state of the replica in `row` when it was last sampled.
    pub(super) fn state(&self, row: Row) -> ApplyState {
        self.entries.get(&row).map_or(ApplyState::Current, |watched| watched.backlog.state())
    }

    /// How long the replica in `row` had been working on its backlog when it was last sampled.
    pub(super) fn waiting_for(&self, row: Row) -> Duration {
        self.entries.get(&row).map_or(Duration::ZERO, |watched| watched.backlog.waited())
    }

    /// Whether a follower's state machine is a reason not to transfer the leadership to it. A lagging follower is
    /// acceptable if the leader lags too, or a cluster whose engines are all slow could never move a leader.
    pub(super) fn is_unfit_to_lead(&self, lagging: &LaggingFollowers, row: Row, replica: ReplicaId) -> bool {
        lagging.state(row, replica) > self.state(row).min(ApplyState::Lagging)
    }

    /// Discards the state of a replica that leaves its row.
    pub(super) fn forget(&mut self, row: Row) {
        self.entries.remove(&row);
        self.takeovers.remove(&row);
    }

    /// Samples a replica with each heartbeat from now on, until nothing about it needs attention.
    #[inline]
    pub(super) fn watch_replica(&mut self, replicas: &mut ReplicaTable, row: Row) {
        self.watch(&mut replicas[row], row);
    }

    /// Like [`watch_replica`](Self::watch_replica), for a caller that has borrowed the replica.
    #[inline]
    pub(super) fn watch(&mut self, replica: &mut Replica, row: Row) {
        if replica.join_watch_list() {
            self.list.push_back(row);
        }
    }

    /// Samples the watched replicas. Returns the groups for which a leadership transfer was started.
    /// `volume_budget_bytes` is the size of the entries that the log's volume lets the core retain.
    pub(super) fn sample_replicas(&mut self, view: &mut ApplyView<'_>, volume_budget_bytes: u64) -> Vec<GroupId> {
        let (now, mut handed_over) = (view.cx.now, Vec::new());
        self.takeovers.retain(|_, takeover| !takeover.has_expired(now));
        if !self.list.is_empty() {
            self.throttling.review(view.cx, view.replicas, &self.list);
        }

        for _ in 0..self.list.len().min(SAMPLED_MAX) {
            let Some(row) = self.list.pop_front() else { break };
            // A replica that is paused for a move may resume on this core.
            if view.replicas[row].state().moves().is_some() || self.sample_replica(view, row, &mut handed_over) {
                self.list.push_back(row);
            } else {
                view.replicas[row].leave_watch_list();
            }
        }
        self.flush_reports(&mut view.links);
        view.replicas.lagging.backlog_bytes_max = self.backlog_bytes_max(view.cx, view.replicas, volume_budget_bytes);
        handed_over
    }

    /// No writer waits for a slow store in a minority, so its backlog would fill the memory and the log. The lagging
    /// followers of a core therefore share a budget. The leaders keep the further entries, or send a snapshot.
    fn backlog_bytes_max(&self, cx: &Context, replicas: &ReplicaTable, volume_budget_bytes: u64) -> Option<u64> {
        cx.jobs.gauge()?;
        let budget = backlog_budget_bytes(&cx.config, volume_budget_bytes);

        // The replicas that have just been sampled stand for the whole list.
        let sampled = self.list.iter().rev().take(SAMPLED_MAX);
        let scale = self.list.len().div_ceil(SAMPLED_MAX) as u64;
        let lagging = sampled.filter(|row| self.state(**row) != ApplyState::Current).map(|row| &replicas[*row]);
        let followers = lagging.filter(|replica| replica.runs() && replica.raft.role() != Role::Leader);

        let bytes = followers.clone().map(Replica::backlog_bytes).sum::<u64>() * scale;
        (bytes > budget).then(|| budget / (followers.count() as u64 * scale))
    }

    /// Returns whether the replica must be sampled again.
    fn sample_replica(&mut self, view: &mut ApplyView<'_>, row: Row, handed_over: &mut Vec<GroupId>) -> bool {
        let mut watched = self.entries.remove(&row).unwrap_or_default();
        if !view.replicas[row].runs() {
            view.replicas.lagging.forget(row);
            return false;
        }
        watched.backlog.sample(&view.replicas[row], view.cx.now, view.cx.stall_timeout());
        if view.replicas[row].raft.role() == Role::Leader {
            watched.reported = None;
            self.poll_followers(view, row, &mut watched);
            self.report_to_transferee(view.replicas, &view.links, row, &watched.backlog);
            handed_over.extend(self.hand_over_if_stalled(view, row, &mut watched));
        } else {
            watched.leading.step_down();
            view.replicas.lagging.forget(row);
            self.report_to_leader(view, row, &mut watched);
        }
        let needs_watching = watched.backlog.is_pending()
            || watched.reported.is_some()
            || watched.leading.is_waiting()
            || view.replicas.lagging.has_any(row)
            || view.cx.now < watched.leader_stalled_until;
        if needs_watching {
            self.entries.insert(row, watched);
        }
        needs_watching
    }

    /// The entry of a replica, which is watched from now on.
    fn watched(&mut self, replicas: &mut ReplicaTable, row: Row) -> &mut WatchedReplica {
        self.watch_replica(replicas, row);
        self.entries.entry(row).or_default()
    }
}

/// Maximum size of the backlogs of a core's lagging followers together.
fn backlog_budget_bytes(config: &CoreConfig, volume_budget_bytes: u64) -> u64 {
    let configured = config.retain_bytes_per_core.unwrap_or(u64::MAX).min(config.log_bytes_max as u64) / 2;

    if config.retention_follows_volume {
        configured.min(volume_budget_bytes.saturating_mul(VOLUME_BUDGETS_PER_BACKLOG))
    } else {
        configured
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_volume_limits_the_backlogs_unless_the_program_has_chosen_its_retention() {
        let default = CoreConfig { retain_bytes_per_core: Some(256 << 20), ..CoreConfig::default() };
        assert_eq!(backlog_budget_bytes(&default, u64::MAX), 128 << 20);
        assert_eq!(backlog_budget_bytes(&default, 8 << 20), 16 << 20);

        let chosen = CoreConfig { retention_follows_volume: false, ..default };
        assert_eq!(backlog_budget_bytes(&chosen, 8 << 20), 128 << 20);
    }
}
