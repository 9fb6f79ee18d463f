//! The operations of a cluster, as its operator sees them.

use crate::vitals::Handover;
use raftyard_node::{GroupId, NodeId};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// Why the cluster changes a partition. The variants are in the order of their priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum OperationReason {
    /// A copy is missing, or is on a node that is down.
    Repair,
    /// A replica is on a node that is drained or is being removed.
    Drain,
    /// The partition has more replicas than it should have.
    Surplus,
    /// The replicas can be spread over more zones.
    Zones,
    /// A node is running out of space.
    Space,
    /// A node has more data than the others.
    Balance,
    /// Another voter should lead. No data is copied.
    Leader,
    /// The partition absorbs its right neighbour.
    Merge,
}

/// How far an operation has come, or why it has not started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum OperationState {
    /// The operation has started.
    Running,
    /// The nodes are busy with other copies, or a node was added or removed a moment ago.
    Queued,
    /// An attempt has failed, or the only suitable nodes have recently failed to receive a copy.
    BackingOff,
    /// A working replica stays, because another replica of the partition does not work.
    MemberFailed,
    /// Too few of the partition's voters work to change its members.
    NoMajority,
    /// No other node is healthy and has space for the replica, or the move would reduce the spread over zones.
    NoTarget,
    /// At least half of the nodes have failed, so the cluster waits for them instead of moving data.
    Outage,
}

/// An operation that runs or waits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OperationStatus {
    /// The partition, or group 1 for the catalog.
    pub group: GroupId,
    /// Why the operation is needed.
    pub reason: OperationReason,
    /// Whether the operation is running, or why it is waiting.
    pub state: OperationState,
    /// The nodes that receive a copy or the leadership. It is empty until the operation runs.
    pub targets: Vec<NodeId>,
    /// The time until a running operation fails and is retried, unless it makes progress.
    pub remaining: Option<Duration>,
    /// The number of earlier attempts that have failed.
    pub failures: u32,
    /// The part of `bytes` that the targets have received.
    #[serde(skip)]
    pub bytes_done: u64,
    /// The estimated size of the copies of a running operation. It is zero if nothing is copied, or if it is unknown.
    #[serde(skip)]
    pub bytes: u64,
}

/// A summary of the scheduler's state.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Overview {
    /// The most urgent operations in each state.
    pub(crate) operations: Vec<OperationStatus>,
    /// The number of all operations in each state.
    pub(crate) counts: Vec<(OperationState, usize)>,
    /// Whether every group has its copies, and no copy is running or can start.
    pub(crate) is_settled: bool,
    pub(crate) handover: Handover,
}

impl OperationState {
    pub(crate) const ALL: [OperationState; 7] = [
        Self::Running,
        Self::Queued,
        Self::BackingOff,
        Self::MemberFailed,
        Self::NoMajority,
        Self::NoTarget,
        Self::Outage,
    ];

    /// Returns the name that the metrics use.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Queued => "queued",
            Self::BackingOff => "backing_off",
            Self::MemberFailed => "member_failed",
            Self::NoMajority => "no_majority",
            Self::NoTarget => "no_target",
            Self::Outage => "outage",
        }
    }

    /// The displayed text, without its advice.
    pub(crate) const fn description(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Queued => "waiting for other copies",
            Self::BackingOff => "waiting after a failed attempt",
            Self::MemberFailed => "stuck: another replica does not work",
            Self::NoMajority => "stuck: the partition has no working majority",
            Self::NoTarget => "stuck: no other node is healthy and has space in a suitable zone",
            Self::Outage => "held: at least half of the nodes have failed",
        }
    }
}

impl fmt::Display for OperationReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Repair => "restore a copy",
            Self::Drain => "drain a node",
            Self::Surplus => "remove a surplus replica",
            Self::Zones => "spread over zones",
            Self::Space => "free space",
            Self::Balance => "balance data",
            Self::Leader => "move the leader",
            Self::Merge => "merge",
        })
    }
}

impl fmt::Display for OperationState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let advice = match self {
            Self::Running | Self::Queued | Self::BackingOff => "",
            Self::MemberFailed => "; bring its node back, or add a node",
            Self::NoMajority => "; bring its nodes back",
            Self::NoTarget => "; add a node",
            Self::Outage => "; bring them back, or remove them",
        };
        write!(f, "{}{advice}", self.description())
    }
}
