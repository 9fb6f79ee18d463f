//! Health information about a core. Its size does not depend on the number of groups. Counters restart from zero when
//! the node restarts.

use crate::group::CoreStatus;
use raftyard_raft::{GroupId, NodeId};
use std::ops::AddAssign;
use std::time::Duration;

/// The health of a core.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct CoreHealth {
    /// The core's number, its pending work and its busiest groups.
    pub load: CoreStatus,
    /// The number of groups in each state.
    pub groups: GroupCounts,
    /// Up to [`UnhealthyGroup::NAMED_MAX`] groups that need attention, with the most severe problem first.
    pub unhealthy: Vec<UnhealthyGroup>,
    /// The other nodes that this core knows, ordered by id.
    pub peers: Vec<PeerHealth>,
    /// The apply progress of the core's state machines.
    pub apply: ApplyHealth,
    /// The state of the core's write-ahead log.
    pub disk: DiskHealth,
    /// The number of snapshots sent to other nodes.
    pub snapshots_sent: u64,
    /// The number of snapshots that could not be sent.
    pub snapshots_failed: u64,
    /// The number of snapshots installed.
    pub snapshots_installed: u64,
    /// The time from accepting a proposal to applying it. If a group applies several proposals together, only the oldest one is
    /// counted.
    pub proposal_latency: WriteLatency,
    /// The time from passing committed entries to an engine or a store until it has applied them, including the wait for an apply
    /// thread. A `StateMachine` applies within its core's turn, and is not measured.
    pub apply_latency: WriteLatency,
}

/// The number of groups in each state, based on the state of this node's replica. Each group is counted once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct GroupCounts {
    /// Groups that this node leads.
    pub led: u64,
    /// Groups that another node leads.
    pub followed: u64,
    /// Groups without a known leader.
    pub leaderless: u64,
    /// Groups whose local replica has stopped or was lost from disk.
    pub failed: u64,
    /// Groups whose local replica is no longer a member but has not been deleted yet.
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

/// A group that needs attention. Groups with more severe problems sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct UnhealthyGroup {
    /// The group's most severe problem.
    pub problem: GroupProblem,
    /// The group.
    pub group: GroupId,
}

impl UnhealthyGroup {
    /// Maximum number of unhealthy groups that a health report lists. Further groups appear only in the counts.
    pub const NAMED_MAX: usize = 16;
}

/// A problem with a group. More severe problems sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[cfg_attr(feature = "serde", derive(serde::Serialize), serde(rename_all = "snake_case"))]
#[non_exhaustive]
pub enum GroupProblem {
    /// The replica has stopped. The group's status contains the reason.
    #[error("failed on this node")]
    Failed,
    /// This node's disk lost the replica's data.
    #[error("lost by this node's disk")]
    Lost,
    /// No leader is known.
    #[error("no leader")]
    Leaderless,
    /// The state machine on this node is [stalled](crate::apply::ApplyState::Stalled).
    #[error("state machine stalled on this node")]
    EngineStalled,
    /// The replica on the given node is down. See [`PeerHealth::replicas_down`].
    #[error("down on node {0}")]
    ReplicaDown(NodeId),
    /// See [`PeerHealth::replicas_stalled`].
    #[error("state machine stalled on node {0}")]
    ReplicaStalled(NodeId),
    /// The replica on the given node is lagging. See [`PeerHealth::replicas_lagging`].
    #[error("lagging on node {0}")]
    ReplicaLagging(NodeId),
    /// The replica is no longer a member of its group. `Node::remove_group` deletes it.
    #[error("removed from the group, and not deleted yet")]
    Removed,
}

/// The health of another node, as seen from this node.
///
/// The replica counts cover only the groups that this node leads, because only a leader knows the state of its
/// followers. If you add up the counts from all nodes, each follower is therefore counted once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct PeerHealth {
    /// The node.
    pub node: NodeId,
    /// Whether the peer is connected and has sent a heartbeat within the last `election_timeout_max`.
    pub connected: bool,
    /// The number of the peer's replicas in groups that this node leads.
    pub replicas: u64,
    /// The number of the peer's replicas that are unreachable, or have not responded for `election_timeout_max`. A replica
    /// that is silent because its state machine hangs in a snapshot counts as stalled instead.
    pub replicas_down: u64,
    /// The number of the peer's replicas that respond but are lagging. A replica is lagging if it needs a snapshot or
    /// is missing more than [`LAG_ENTRIES_MAX`](Self::LAG_ENTRIES_MAX) entries.
    pub replicas_lagging: u64,
    /// The number of the peer's replicas that are not down, but whose state machines are
    /// [stalled](crate::apply::ApplyState::Stalled).
    pub replicas_stalled: u64,
    /// The largest number of committed entries that one of the peer's replicas has not applied. The value is based on
    /// the latest reports from the replicas that are lagging or stalled. The value is zero if all replicas keep up, or
    /// if the peer runs a release that does not report apply progress.
    pub apply_lag_entries_max: u64,
}

impl PeerHealth {
    /// Maximum number of committed entries that a replica can be missing without counting as lagging.
    pub const LAG_ENTRIES_MAX: u64 = 1000;
}

/// The state of a core's write-ahead log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct DiskHealth {
    /// The reason why the log has failed, if it has. After a failure, the core serves no groups until the node
    /// restarts.
    pub failure: Option<String>,
    /// Whether the disk has no space for another segment (a file of the write-ahead log). Proposals are rejected while
    /// this is true. It is false while an operation that the log has retried for lack of space hangs, which
    /// [`pending_for`](DiskHealth::pending_for) shows. Proposals are still rejected then.
    pub full: bool,
    /// The total size of the log's files.
    pub file_bytes: u64,
    /// The total size of the records that are still needed.
    pub live_bytes: u64,
    /// The approximate amount of memory that the log's index uses to locate the records that are still needed.
    pub index_bytes: u64,
    /// The total size of the batches that the log has written since the node started. The total includes padding,
    /// checkpoints and rewritten records. It excludes the zeroes that the log writes to prepare new segments.
    pub batch_bytes: u64,
    /// The number of entries appended, as a leader or as a follower.
    pub appended_entries: u64,
    /// The total size of the appended entries.
    pub appended_bytes: u64,
    /// A histogram of how long each batch of log records took to become durable.
    pub writes: WriteLatency,
    /// The age of the oldest write that is not durable yet, or zero if no write is in flight.
    pub pending_for: Duration,
}

/// A histogram of the durations of durable writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct WriteLatency {
    /// The number of writes in each bucket. [`BOUNDS_MICROS`](Self::BOUNDS_MICROS) lists the inclusive upper bound of
    /// each bucket. The counts are not cumulative. The last bucket counts the writes that took longer than the highest
    /// bound.
    pub counts: [u64; WriteLatency::BOUNDS_MICROS.len() + 1],
    /// The sum of all durations.
    pub sum: Duration,
}

impl WriteLatency {
    /// The upper bounds of the buckets, in microseconds.
    pub const BOUNDS_MICROS: [u64; 15] = [
        50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 5_000_000,
    ];

    #[inline]
    pub(crate) fn record(&mut self, duration: Duration) {
        self.record_nanos(duration.as_nanos().try_into().unwrap_or(u64::MAX));
    }

    #[inline]
    pub(crate) fn record_nanos(&mut self, nanos: u64) {
        self.counts[Self::BOUNDS_MICROS.partition_point(|&bound| bound * 1000 < nanos)] += 1;
        self.sum += Duration::from_nanos(nanos);
    }
}
