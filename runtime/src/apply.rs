//! How far the state machines of a group's replicas have applied its log.

use raftyard_raft::{GroupId, LogIndex, NodeId, ReplicaId};
use std::time::Duration;

/// Whether a replica's state machine keeps up with its log. The variants are ordered from best to worst.
///
/// The variant depends on how long the state machine keeps work waiting, not on the number of unapplied entries. Every
/// call into an [`Engine`](crate::engine::Engine) counts as work. The waiting time includes the wait for a free apply
/// thread.
///
/// A replica returns to a better variant only when its state machine finishes a whole backlog of work. The new variant
/// depends on how long the state machine took to finish that backlog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "serde", derive(serde::Serialize), serde(rename_all = "snake_case"))]
#[non_exhaustive]
pub enum ApplyState {
    /// The state machine is idle or completes its work promptly.
    #[default]
    Current,
    /// The state machine has kept work waiting for at least a quarter of `engine_stall_timeout`. The replica is not
    /// chosen as a leader while another replica's state is `Current`.
    Lagging,
    /// The state machine has kept work waiting for at least `engine_stall_timeout`. If the replica is the leader, it
    /// transfers the leadership to a replica that is not stalled.
    Stalled,
}

/// The apply progress of one group, as seen from this node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct ApplyStatus {
    /// The group.
    pub group: GroupId,
    /// The highest index that this replica knows to be committed.
    pub commit_index: LogIndex,
    /// The highest index that this replica's state machine has applied.
    pub applied_index: LogIndex,
    /// The number of committed entries that this replica has not applied.
    pub lag_entries: u64,
    /// Whether this replica's state machine keeps up.
    pub state: ApplyState,
    /// How long the state machine has been working on its current backlog. The value is updated once per heartbeat
    /// interval.
    pub waiting_for: Duration,
    /// The other members. Empty unless this replica is the leader.
    pub peers: Vec<PeerApplyStatus>,
}

/// The apply progress of another member of a group.
///
/// The optional fields are `None` if the member did not reply within `election_timeout_min`, or if its node runs a
/// release that does not report apply progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct PeerApplyStatus {
    /// The member's replica.
    pub replica: ReplicaId,
    /// The member's node.
    pub node: NodeId,
    /// The highest index that the member's state machine has applied.
    pub applied_index: Option<LogIndex>,
    /// The number of entries that the member must still apply to reach [`ApplyStatus::commit_index`].
    pub lag_entries: Option<u64>,
    /// Whether the member's state machine keeps up.
    pub state: Option<ApplyState>,
}
