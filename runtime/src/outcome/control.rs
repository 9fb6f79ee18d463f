//! The error of the requests that administer a group.

use super::{Unavailable, leader_hint};
use crate::core::port::CoreId;
use raftyard_raft::{CampaignError, GroupId, Instant, NodeId, ReplicaId};
use raftyard_storage::device::ALLOW_IO_URING;

/// The reason why an administrative request failed.
///
/// These requests are a leadership transfer, a campaign, a consistency check, a move to another core, the removal of a replica, the
/// export or import of a snapshot, and a task on a core. Each variant names the requests that can return it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ControlError {
    /// The group cannot process requests on this node. For a move, this may also be the state of the target core.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    /// A transfer or a consistency check needs the leader, and this replica is not the leader.
    #[error("not the leader{}", leader_hint(.leader))]
    NotLeader {
        /// The leader's node, if known.
        leader: Option<NodeId>,
    },
    /// The target of a transfer, or the replica that should campaign, is already the leader.
    #[error("this node is already the leader")]
    AlreadyLeads,

    /// The group has no voter on the target of a transfer, or that voter is about to be demoted or removed.
    #[error("node {0} is not a voter in this group")]
    TargetNotVoter(NodeId),
    /// A transfer to another target is in progress. This error also occurs if about a thousand callers already wait for
    /// a transfer to the same target.
    #[error("a leadership transfer to replica {to} is already in progress")]
    TransferInProgress {
        /// The target of that transfer.
        to: ReplicaId,
    },
    /// The target of a transfer did not take over in time, or is not ready to lead. A target is not ready while it waits for a
    /// snapshot or while its state machine lags. This node is still the leader.
    #[error(
        "the target of the leadership transfer has not caught up or did not take over in time; this node is still the \
         leader"
    )]
    TimedOut,
    /// A node other than the target of a transfer became the leader, or this node stepped down and no leader was elected in time.
    #[error("{}", match leader {
        Some(node) => format!("node {node} became the leader instead of the target"),
        None => "this node lost its leadership, and no new leader is known yet".to_owned(),
    })]
    LeaderChanged {
        /// The leader's node, if known.
        leader: Option<NodeId>,
    },

    /// The replica cannot campaign, because it is not a voter.
    #[error("this replica is not a voter in its group")]
    NotVoter,
    /// It is too early for a campaign. Whenever a follower receives a message from its leader, it promises to wait for some time
    /// before it starts an election. A replica may also have to wait after a restart, in case it made such a promise before it
    /// stopped.
    #[error("this replica has promised a leader not to start an election yet")]
    Promised {
        /// The time at which the promise expires, on the core's clock.
        until: Instant,
    },
    /// The replica cannot campaign, because its disk lost data that it may have acknowledged, and it has not been repaired yet.
    #[error("this replica's disk lost part of its log, and the replica has not been repaired yet")]
    Restricted,
    /// The replica cannot campaign, because the term has reached its maximum value.
    #[error("the term has reached its maximum value")]
    LastTerm,

    /// The node does not have the core to which the group should move.
    #[error("no core {}: this node has cores 0 to {}", core.0, cores - 1)]
    NoSuchCore {
        /// The requested core.
        core: CoreId,
        /// The number of cores.
        cores: u16,
    },
    /// The group is already being moved.
    #[error("the group is already being moved")]
    MoveInProgress,
    /// The group was too busy to move, and stays on its core. Either its log was compacted or replaced too many times while the log
    /// was being copied to the target core, or its engine did not finish its current work within `engine_stall_timeout`.
    #[error(
        "the group was not moved: its log was compacted or replaced too often while the log was being copied to the \
         target core, or the group's engine is stalled; try again"
    )]
    Restless,

    /// The replica was not removed, because as far as this node knows, it is still a member of the group. First remove the replica
    /// from the membership with `GroupHandle::change_membership`. `Node::remove_group_anyway` skips this check. If you skip the
    /// check, the other members behave as if this node's disk had lost the replica.
    #[error(
        "replica {replica} is a member of group {group}; first remove the replica from the group by calling \
         change_membership, or use remove_group_anyway"
    )]
    StillMember {
        /// The group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
    },
    /// The removal must wait for the engine or for the replacement of a lost replica, and can be repeated.
    #[error(
        "the removal is delayed, because the group's engine has not deleted its data yet, or because the node is \
         replacing a lost replica of the group; try again"
    )]
    RemovalDelayed,

    /// The state machine returned no snapshot to export. Either the state machine is not ready to produce a snapshot, or it does
    /// not support snapshots.
    #[error("the state machine returned no snapshot")]
    NoSnapshot,
    /// The replica did not catch up with a leader that has a majority within `snapshot_timeout`, so the replica may lack acknowledged
    /// writes.
    #[error(
        "the export could lack acknowledged writes, because this replica has not caught up with a leader that has a \
         majority; try again, or call force_membership first if the majority is permanently lost"
    )]
    NoMajority,
    /// An export or import cannot start, because the core has reached its limit of concurrent snapshots (`snapshots_max`).
    #[error("the core has reached its limit of concurrent snapshots (snapshots_max); try again later")]
    TooManySnapshots,
    /// An export or import made no progress for too long, or a newer attempt replaced it.
    #[error("the snapshot was interrupted; try again")]
    SnapshotInterrupted,
    /// The file cannot be imported, because the group already has state or was created from a different file.
    #[error("the group already has state; a file can only be imported into a new group")]
    HasState,
    /// The state machine did not accept the imported snapshot.
    #[error("the state machine did not accept the snapshot; see this node's log messages")]
    SnapshotRejected,

    /// A task of `Node::spawn_on` did not complete, because it panicked, its core stopped first, or the node does not use io_uring.
    #[error(
        "the task did not complete: it panicked, its core stopped first, or the node does not use io_uring (set io_driver \
         = io_uring; {ALLOW_IO_URING})"
    )]
    TaskLost,
}

impl ControlError {
    /// Returns the error of a removal that the group cannot process.
    pub(crate) fn of_removal(reason: Unavailable) -> ControlError {
        match reason {
            // A failed replica can be removed, so it rejects a removal only while it is being replaced or moved.
            Unavailable::GroupFailed => ControlError::RemovalDelayed,
            reason => ControlError::Unavailable(reason),
        }
    }

    pub(crate) fn of_campaign(reason: CampaignError) -> ControlError {
        match reason {
            CampaignError::Leads => ControlError::AlreadyLeads,
            CampaignError::NotVoter => ControlError::NotVoter,
            CampaignError::Promised { until } => ControlError::Promised { until },
            CampaignError::Limited => ControlError::Restricted,
            CampaignError::LastTerm => ControlError::LastTerm,
        }
    }
}
