//! How a core is doing, in figures whose size does not depend on its number of groups. Counts of what happened begin at
//! zero with each start of the node.

use crate::group::CoreStatus;
use raftyard_raft::{GroupId, NodeId};
use std::ops::AddAssign;
use std::time::Duration;

/// How a core is doing.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct CoreHealth {
    /// Its number, the work under way, and its busiest groups.
    pub load: CoreStatus,
    /// Its groups.
    pub groups: GroupCounts,
    /// The worst of those that need attention, worst first: at most [`UnhealthyGroup::NAMED_MAX`].
    pub unhealthy: Vec<UnhealthyGroup>,
    /// The other nodes that it knows, ordered by id.
    pub peers: Vec<PeerHealth>,
    /// Its state machines.
    pub apply: ApplyHealth,
    /// Its log.
    pub disk: DiskHealth,
    /// Snapshots that it has sent to other nodes.
    pub snapshots_sent: u64,
    /// Snapshots that it could not send.
    pub snapshots_failed: u64,
    /// Snapshots that it has installed.
    pub snapshots_installed: u64,
}

/// Groups by the state of their replica here. Each is counted once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct GroupCounts {
    /// This node leads them.
    pub led: u64,
    /// Another node leads them.
    pub followed: u64,
    /// No leader is known.
    pub leaderless: u64,
    /// The replica is stopped, or the disk lost it.
    pub failed: u64,
    /// The replica is no longer a member of its group, and has not been deleted yet.
    pub removed: u64,
}

impl AddAssign for GroupCounts {
    fn add_assign(&mut self, other: GroupCounts) {
        self.led += other.led;
        self.followed += other.followed;
        self.leaderless += other.leaderless;
        self.failed += other.failed;
        self.removed += other.removed;
    }
}

/// Whether the state machines of the running replicas keep up with their logs. See
/// [`ApplyState`](crate::apply::ApplyState).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct ApplyHealth {
    /// The number of replicas that are stalled.
    pub stalled: u64,
    /// The number of replicas that are lagging but not stalled.
    pub lagging: u64,
    /// The largest number of committed entries that one replica has not applied.
    pub lag_entries_max: u64,
    /// The longest time that one replica has been working on its current backlog.
    pub waiting_for_max: Duration,
    /// The number of leadership transfers that were started because the leader was stalled.
    pub handovers: u64,
}

impl AddAssign for ApplyHealth {
    fn add_assign(&mut self, other: ApplyHealth) {
        self.stalled += other.stalled;
        self.lagging += other.lagging;
        self.lag_entries_max = self.lag_entries_max.max(other.lag_entries_max);
        self.waiting_for_max = self.waiting_for_max.max(other.waiting_for_max);
        self.handovers += other.handovers;
    }
}

/// A group that needs attention. The worse of two is the smaller one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct UnhealthyGroup {
    /// The worst that is wrong with it.
    pub problem: GroupProblem,
    /// The group.
    pub group: GroupId,
}

impl UnhealthyGroup {
    /// How many are named; the others are only counted.
    pub const NAMED_MAX: usize = 16;
}

/// What is wrong with a group, worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[cfg_attr(feature = "serde", derive(serde::Serialize), serde(rename_all = "snake_case"))]
#[non_exhaustive]
pub enum GroupProblem {
    /// The replica is stopped; the group's status says why.
    #[error("failed on this node")]
    Failed,
    /// This node's disk lost the replica.
    #[error("lost by this node's disk")]
    Lost,
    /// No leader is known.
    #[error("no leader")]
    Leaderless,
    /// The state machine on this node is [stalled](crate::apply::ApplyState::Stalled).
    #[error("state machine stalled on this node")]
    EngineStalled,
    /// See [`PeerHealth::replicas_down`].
    #[error("down on node {0}")]
    ReplicaDown(NodeId),
    /// See [`PeerHealth::replicas_stalled`].
    #[error("state machine stalled on node {0}")]
    ReplicaStalled(NodeId),
    /// See [`PeerHealth::replicas_lagging`].
    #[error("lagging on node {0}")]
    ReplicaLagging(NodeId),
    /// The replica is no longer a member of its group. `Node::remove_group` deletes it.
    #[error("removed from the group, and not deleted yet")]
    Removed,
}

/// Another node. Only a leader knows how the other replicas of its group are doing, so the sums over all nodes of a
/// cluster count each follower once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct PeerHealth {
    /// The node.
    pub node: NodeId,
    /// Whether there is a connection to it, and its last heartbeat is at most `election_timeout_max` old.
    pub connected: bool,
    /// Its replicas of the groups that are led here.
    pub replicas: u64,
    /// Those that can't be reached, or have not answered for `election_timeout_max`.
    pub replicas_down: u64,
    /// Those that answer, but need a snapshot or lack more than [`LAG_ENTRIES_MAX`](Self::LAG_ENTRIES_MAX) entries.
    pub replicas_lagging: u64,
    /// The replicas that respond, but whose state machines are [stalled](crate::apply::ApplyState::Stalled).
    pub replicas_stalled: u64,
    /// The largest number of committed entries that one of its lagging or stalled replicas had not applied at its last
    /// report. Zero if all are current, or if the node runs a release that does not report apply progress.
    pub apply_lag_entries_max: u64,
}

impl PeerHealth {
    /// How many committed entries a replica may lack before it counts as lagging.
    pub const LAG_ENTRIES_MAX: u64 = 1000;
}

/// The log of a core.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct DiskHealth {
    /// Why it failed. The core then serves no group until the node is started again.
    pub failure: Option<String>,
    /// Whether the disk has no room for another segment, so that proposals are refused.
    pub full: bool,
    /// Bytes of its files.
    pub file_bytes: u64,
    /// Bytes of the records in them that are still needed.
    pub live_bytes: u64,
    /// Entries that were appended, as a leader or as a follower.
    pub appended_entries: u64,
    /// Their bytes.
    pub appended_bytes: u64,
    /// How long its batches took to become durable.
    pub writes: WriteLatency,
    /// How long the oldest batch that is not durable yet has been under way; zero if there is none.
    pub pending_for: Duration,
}

/// A histogram of the durations of durable writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct WriteLatency {
    /// For each of [`BOUNDS_MICROS`](Self::BOUNDS_MICROS) the writes that took at most so long, and longer than the
    /// bound before it. The last one counts all slower writes.
    pub counts: [u64; WriteLatency::BOUNDS_MICROS.len() + 1],
    /// The sum of all durations.
    pub sum: Duration,
}

impl WriteLatency {
    /// The upper bounds of the buckets, in microseconds.
    pub const BOUNDS_MICROS: [u64; 15] = [
        50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 5_000_000,
    ];

    pub(crate) fn record(&mut self, duration: Duration) {
        self.counts[Self::BOUNDS_MICROS.partition_point(|&bound| Duration::from_micros(bound) < duration)] += 1;
        self.sum += duration;
    }
}
