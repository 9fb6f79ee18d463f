//! Aggregates the health of a core while a status query visits its groups.

use crate::apply::ApplyState;
use crate::core::host::Host;
use crate::core::ids::Slot;
use crate::group::CoreStatus;
use crate::health::{ApplyHealth, CoreHealth, GroupCounts, GroupProblem, PeerHealth, UnhealthyGroup};
use raftyard_raft::{DiskLoss, NodeId, Role};

impl CoreHealth {
    /// The health of a core before any of its groups is counted.
    pub(in crate::core) fn begin(host: &Host, load: CoreStatus) -> CoreHealth {
        let mut health = CoreHealth {
            load,
            groups: GroupCounts::default(),
            unhealthy: Vec::new(),
            peers: Vec::new(),
            apply: ApplyHealth { handovers: host.watch.handovers, ..ApplyHealth::default() },
            disk: host.log.meter.health(&host.log.wal, host.cx.now),
            snapshots_sent: host.cx.counters.snapshots_sent,
            snapshots_failed: host.cx.counters.snapshots_failed,
            snapshots_installed: host.cx.counters.snapshots_installed,
        };
        let mut up = host.links.up();
        // The connections to a hung or partitioned node stay open for a long time, so require a recent heartbeat too.
        up.retain(|&(node, core)| {
            let heard = host.heartbeats.find(node, core).map(|place| host.heartbeats.sessions[place].heard);
            heard.is_some_and(|heard| host.cx.now.since(heard) <= host.cx.settings.election_timeout_max)
        });
        for &node in host.links.peers.keys() {
            health.peer(node).connected = up.iter().any(|&(connected, _)| connected == node);
        }
        health
    }

    pub(in crate::core) fn count(&mut self, host: &Host, slot: Slot) {
        let held = &host.groups[slot];
        let problem = if held.life.failure().is_some() {
            self.groups.failed += 1;
            Some(GroupProblem::Failed)
        } else if held.is_former_member() {
            self.groups.removed += 1;
            Some(GroupProblem::Removed)
        } else if held.raft.limit() == DiskLoss::Amnesia {
            self.groups.failed += 1;
            Some(GroupProblem::Lost)
        } else if held.raft.role() == Role::Leader {
            self.groups.led += 1;
            self.count_followers(host, slot)
        } else if held.raft.leader().is_some() {
            self.groups.followed += 1;
            None
        } else {
            self.groups.leaderless += 1;
            Some(GroupProblem::Leaderless)
        };
        if let Some(problem) = problem.into_iter().chain(self.count_apply_progress(host, slot)).min() {
            let group = UnhealthyGroup { problem, group: held.raft.group() };
            self.unhealthy.insert(self.unhealthy.partition_point(|worse| *worse < group), group);
            self.unhealthy.truncate(UnhealthyGroup::NAMED_MAX);
        }
    }

    fn count_apply_progress(&mut self, host: &Host, slot: Slot) -> Option<GroupProblem> {
        let (held, state) = (&host.groups[slot], host.watch.state(slot));
        if !held.runs() {
            return None;
        }
        self.apply += ApplyHealth {
            stalled: u64::from(state == ApplyState::Stalled),
            lagging: u64::from(state == ApplyState::Lagging),
            lag_entries_max: held.apply_lag(),
            waiting_for_max: host.watch.waiting_for(slot),
            handovers: 0,
        };
        (state == ApplyState::Stalled).then_some(GroupProblem::EngineStalled)
    }

    /// Counts a leader's followers, and returns the worst problem among them.
    fn count_followers(&mut self, host: &Host, slot: Slot) -> Option<GroupProblem> {
        let commit = host.groups[slot].raft.commit();
        let problems = host.peers_of(slot).into_iter().filter_map(|follower| {
            let peer = self.peer(follower.node);
            peer.replicas += 1;
            if follower.down_for.is_some() || !follower.reachable {
                peer.replicas_down += 1;
                return Some(GroupProblem::ReplicaDown(peer.node));
            }
            let mut problem = None;
            if follower.pending || commit.0.saturating_sub(follower.match_index.0) > PeerHealth::LAG_ENTRIES_MAX {
                peer.replicas_lagging += 1;
                problem = Some(GroupProblem::ReplicaLagging(peer.node));
            }
            if let Some(report) = host.watch.lagging_peer(slot, follower.replica) {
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
        let place = self.peers.binary_search_by_key(&node, |peer| peer.node).unwrap_or_else(|place| {
            let new = PeerHealth {
                node,
                connected: false,
                replicas: 0,
                replicas_down: 0,
                replicas_lagging: 0,
                replicas_stalled: 0,
                apply_lag_entries_max: 0,
            };
            self.peers.insert(place, new);
            place
        });
        &mut self.peers[place]
    }
}
