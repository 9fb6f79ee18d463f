//! The evidence about a node's health: what the node reports about itself and its peers, and what the catalog's leader concludes.

use raftyard_node::{GroupId, NodeId};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// The capacity and the free space of a store, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Space {
    /// The size of the disk, or the store's quota.
    pub capacity: u64,
    /// The bytes that the store can still use.
    pub free: u64,
}

/// A node's health, according to the catalog's leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum NodeCondition {
    /// Nothing is known to be wrong.
    #[default]
    Healthy,
    /// The store's writes or fsyncs take too long. The node hands over its leaders, and keeps its replicas.
    Slow,
    /// The store has rejected the latest snapshots. The node gets no new replicas.
    Full,
    /// The node's polls do not arrive.
    Silent,
    /// The node polls, but most other nodes cannot connect to it.
    Unreachable,
    /// Most of the node's replicas do not keep up with their leaders.
    Lagging,
    /// The store or the log fails to write.
    Failing,
    /// A call to the store does not return.
    Hung,
}

/// What a node reports with each poll. The lists are empty in a healthy cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Vitals {
    /// The condition of the node's store and log.
    pub(crate) storage: NodeCondition,
    /// The last error of the store or the log, unless they are healthy.
    pub(crate) error: String,
    pub(crate) space: Option<Space>,
    /// The number of the node's replicas that do not lead.
    pub(crate) followers: u64,
    /// The nodes that do not reply to this node's calls.
    pub(crate) unreachable: Vec<NodeId>,
    /// For each peer, the number of its replicas that are down or stalled in the groups that this node leads.
    pub(crate) behind: Vec<(NodeId, u64)>,
    /// Some of the groups whose replica on this node has kept failing for `down_after`.
    pub(crate) broken: Vec<GroupId>,
    /// The last [`Verdicts::troubled`] that this node has received. A new leader of the catalog continues these times.
    pub(crate) remembered: Vec<(NodeId, Duration)>,
}

/// What the catalog's leader tells all nodes about their health.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Verdicts {
    /// The nodes that do not work, each with the time since it has last worked.
    pub(crate) troubled: Vec<(NodeId, Duration)>,
    /// The nodes that some node cannot reach. All other nodes then try to reach them too.
    pub(crate) suspected: Vec<NodeId>,
    /// The nodes that should hand over their leaders.
    pub(crate) slow: Vec<NodeId>,
}

impl Space {
    /// Describes a store's space. Free space above the capacity is ignored.
    #[must_use]
    pub fn new(capacity: u64, free: u64) -> Space {
        Space { capacity, free: free.min(capacity) }
    }

    /// Returns the bytes that are in use, by the store or by other files.
    #[must_use]
    pub const fn used(&self) -> u64 {
        self.capacity.saturating_sub(self.free)
    }
}

impl NodeCondition {
    /// Returns whether the node's replicas count towards their majorities. Otherwise they are replaced after `down_after`.
    #[must_use]
    pub const fn is_working(self) -> bool {
        matches!(self, Self::Healthy | Self::Slow | Self::Full)
    }
}

impl fmt::Display for NodeCondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Healthy => "healthy",
            Self::Slow => "slow",
            Self::Full => "full",
            Self::Silent => "silent",
            Self::Unreachable => "unreachable",
            Self::Lagging => "lagging",
            Self::Failing => "failing",
            Self::Hung => "hung",
        })
    }
}
