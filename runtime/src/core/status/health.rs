//! Aggregates the health of a core while a status query visits its groups.

use super::StatusView;
use crate::apply::ApplyState;
use crate::core::apply::ApplyTracker;
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::ids::Row;
use crate::core::liveness::replicas::Replicas;
use crate::core::transport::Links;
use crate::group::CoreStatus;
use crate::health::{ApplyHealth, CoreHealth, DiskHealth, GroupCounts, GroupProblem, PeerHealth, UnhealthyGroup};
use raftyard_raft::{DiskLoss, NodeId, Role};

/// The health of a core, as far as its groups have been counted.
#[derive(Debug)]
pub(super) struct HealthCount(pub(super) CoreHealth);

impl HealthCount {
    /// The health of a core before any of its groups is counted.
    pub(super) fn begin(view: &StatusView<'_>, load: CoreStatus, disk: DiskHealth) -> HealthCount {
        let mut health = HealthCount(CoreHealth {
            load,
            groups: GroupCounts::default(),
            unhealthy: Vec::new(),
            peers: Vec::new(),
            apply: ApplyHealth { handovers: view.watch.handovers, ..ApplyHealth::default() },
            disk,
            snapshots_sent: view.cx.counters.snapshots_sent,
            snapshots_failed: view.cx.counters.snapshots_failed,
            snapshots_installed: view.cx.counters.snapshots_installed,
            proposal_latency: view.cx.latencies.proposals,
            apply_latency: view.cx.latencies.applies,
        });
        let mut up = view.links.up();
        // The connections to a hung or partitioned node stay open for a long time, so require a recent heartbeat too.
        up.retain(|&(node, core)| {
            let heard = view.replicas.pairing_with_core(node, core).map(|pairing| pairing.heard);
            heard.is_some_and(|heard| view.cx.now.since(heard) <= view.cx.settings.election_timeout_max)
        });
        for &node in view.links.peers.keys() {
            health.peer(node).connected = up.iter().any(|&(connected, _)| connected == node);
        }
        health
    }

    pub(super) fn count(&mut self, view: &StatusView<'_>, row: Row) {
        let replica = &view.replicas[row];
        let problem = if replica.state().failure().is_some() {
            self.0.groups.failed += 1;
            Some(GroupProblem::Failed)
        } else if replica.is_former_member() {
            self.0.groups.removed += 1;
            Some(GroupProblem::Removed)
        } else if replica.raft.limit() == DiskLoss::Amnesia {
            self.0.groups.failed += 1;
            Some(GroupProblem::Lost)
        } else if replica.raft.role() == Role::Leader {
            self.0.groups.led += 1;
            self.count_followers(view.cx, view.replicas, view.links, row)
        } else if replica.raft.leader().is_some() {
            self.0.groups.followed += 1;
            None
        } else {
            self.0.groups.leaderless += 1;
            Some(GroupProblem::Leaderless)
        };
        if let Some(problem) =
            problem.into_iter().chain(self.count_apply_progress(view.replicas, view.watch, row)).min()
        {
            let group = UnhealthyGroup { problem, group: replica.raft.group() };
            self.0.unhealthy.insert(self.0.unhealthy.partition_point(|worse| *worse < group), group);
            self.0.unhealthy.truncate(UnhealthyGroup::NAMED_MAX);
        }
    }

    fn count_apply_progress(
        &mut self,
        replicas: &ReplicaTable,
        watch: &ApplyTracker,
        row: Row,
    ) -> Option<GroupProblem> {
        let (replica, state) = (&replicas[row], watch.state(row));
        if !replica.runs() {
            return None;
        }
        self.0.apply += ApplyHealth {
            stalled: u64::from(state == ApplyState::Stalled),
            lagging: u64::from(state == ApplyState::Lagging),
            lag_entries_max: replica.apply_lag(),
            waiting_for_max: watch.waiting_for(row),
            handovers: 0,
        };
        (state == ApplyState::Stalled).then_some(GroupProblem::EngineStalled)
    }

    /// Counts a leader's followers, and returns the worst problem among them.
    fn count_followers(&mut self, cx: &Context, replicas: &Replicas, links: &Links, row: Row) -> Option<GroupProblem> {
        let commit = replicas[row].raft.commit();
        let problems = replicas.peers_of(cx, links, row).into_iter().filter_map(|follower| {
            let peer = self.peer(follower.node);
            peer.replicas += 1;
            // A follower does not respond while its engine installs a snapshot, but it keeps that transfer alive.
            let is_stalled_in_snapshot = replicas.lagging.state(row, follower.replica) == ApplyState::Stalled
                && replicas[row].raft.is_sending_snapshot_to(follower.replica);
            if follower.down_for.is_some() && !is_stalled_in_snapshot || !follower.reachable {
                peer.replicas_down += 1;
                return Some(GroupProblem::ReplicaDown(peer.node));
            }
            let mut problem = None;
            if follower.pending || commit.0.saturating_sub(follower.match_index.0) > PeerHealth::LAG_ENTRIES_MAX {
                peer.replicas_lagging += 1;
                problem = Some(GroupProblem::ReplicaLagging(peer.node));
            }
            if let Some(report) = replicas.lagging.report(row, follower.replica) {
                peer.apply_lag_entries_max = peer.apply_lag_entries_max.max(commit.0.saturating_sub(report.applied.0));
                if report.state == ApplyState::Stalled {
                    peer.replicas_stalled += 1;
                    problem = Some(GroupProblem::ReplicaStalled(peer.node));
                }
            }
            problem
        });
        problems.min()
    }

    fn peer(&mut self, node: NodeId) -> &mut PeerHealth {
        let index = self.0.peers.binary_search_by_key(&node, |peer| peer.node).unwrap_or_else(|index| {
            let new = PeerHealth {
                node,
                connected: false,
                replicas: 0,
                replicas_down: 0,
                replicas_lagging: 0,
                replicas_stalled: 0,
                apply_lag_entries_max: 0,
            };
            self.0.peers.insert(index, new);
            index
        });
        &mut self.0.peers[index]
    }
}
