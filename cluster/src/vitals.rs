//! The evidence about a node's health: what the node reports about itself and its peers, and what the catalog's leader concludes.

use raftyard_node::service::store_reserve_bytes;
use raftyard_node::{GroupId, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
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
    /// The node cannot keep up although its peers can, or even its small writes are slow. It hands over its leaders,
    /// and keeps its replicas, which may fall behind.
    Slow,
    /// The store has rejected the latest snapshots. The node gets no new replicas.
    Full,
    /// The node's polls do not arrive.
    Silent,
    /// The node polls, but most other nodes cannot connect to it.
    Unreachable,
    /// Most of the node's replicas do not keep up with their leaders, and the node makes no progress.
    Lagging,
    /// The store or the log fails to write.
    Failing,
    /// A call to the store does not return.
    Hung,
    /// The store advances, but its load or a copy makes other work wait. This is not a fault.
    Busy,
    /// Some of the node's voters are behind their leaders, and advance. This is not a fault.
    CatchingUp,
}

/// A conclusion of the catalog's leader that something has failed.
#[cfg(feature = "simulation")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    /// So many nodes have failed that no data moves.
    Outage,
    /// The node does not work, or rejects copies.
    Failed(NodeId, NodeCondition),
    /// The node is being marked as down.
    Down(NodeId),
    /// The node works, but one of its replicas or links does not.
    Impaired(NodeId),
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
    /// Some voters that have not responded to this node for `down_after`, although their nodes run.
    pub(crate) unresponsive: Vec<(NodeId, GroupId)>,
    /// The last [`Verdicts::memory`] that this node has received, unless that was long ago.
    pub(crate) remembered: Memory,
    /// It travels as an extension.
    #[serde(skip)]
    pub(crate) progress: Progress,
    /// It travels as an extension, which release 0.1.5 does not send.
    #[serde(skip)]
    pub(crate) pace: Option<Pace>,
    /// By how much the replicas of a node in trouble exceed the current sizes of their partitions. It is zero unless
    /// the store is low on space, and travels as an extension.
    #[serde(skip)]
    pub(crate) outdated_bytes: u64,
}

/// How well a node and the followers of its groups have kept up during the last few seconds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Pace {
    /// Whether the store has hardly been idle, and its batches were long enough to delay their writers.
    pub(crate) is_store_saturated: bool,
    /// The same for the log.
    pub(crate) is_log_saturated: bool,
    /// Whether a batch has taken long only because it has waited for a call on a partition or a copy.
    pub(crate) was_blocked: bool,
    /// The mean time that the store has needed for a command.
    pub(crate) command_time: Option<Duration>,
    /// The mean time until a batch of the log has been durable.
    pub(crate) log_time: Option<Duration>,
    /// The nodes with a following voter that is behind and advances. The reporter covers its store and its peers' logs.
    pub(crate) behind: BTreeSet<NodeId>,
    /// By how many entries the lag of each node's following voters has grown.
    pub(crate) lag_growth: Vec<(NodeId, i64)>,
    /// The voters of the groups with the most entries that wait for the store, each with the number of those entries.
    pub(crate) waiting: Vec<(Vec<NodeId>, u64)>,
    /// Whether the last verdicts have named this node as slow. A new leader of the catalog continues from that.
    pub(crate) was_judged_slow: bool,
}

/// The evidence that a node and the followers of its groups advance.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// Whether the store has long calls, and completes them in a time that suits their size.
    pub(crate) is_busy: bool,
    /// Whether the store has recently worked on reading, receiving, installing or hashing a copy.
    pub(crate) is_copying: bool,
    /// Whether several batches in a row have recently exceeded `slow_after`.
    pub(crate) is_saturated: bool,
    /// The speed at which the store applies commands.
    pub(crate) bytes_per_second: Option<u64>,
    /// The nodes with a voter that is behind or needs a snapshot, or with a learner that is behind and advances.
    pub(crate) behind: BTreeSet<NodeId>,
    /// Some of the replicas that are behind, and have advanced.
    pub(crate) advancing: Vec<(NodeId, GroupId)>,
    /// Some of the reachable followers that are learners or lack their data. They depend on the work on copies.
    pub(crate) filling: Vec<(NodeId, GroupId)>,
}

/// What the catalog's leader tells all nodes about their health.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Verdicts {
    pub(crate) memory: Memory,
    /// The nodes that some node cannot reach. All other nodes then try to reach them too.
    pub(crate) suspected: Vec<NodeId>,
    /// The nodes that should hand over their leaders.
    pub(crate) slow: Vec<NodeId>,
}

/// What the next leader of the catalog continues from. The nodes carry it, because a write to the catalog for each change would be too costly.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Memory {
    /// The nodes that do not work, each with the time since its trouble has started. A node in maintenance is listed
    /// a second time with zero, which is the time that applies if its maintenance ends during an election.
    pub(crate) troubled: Vec<(NodeId, Duration)>,
    /// Some of the links that have been cut for a while. The second node cannot reach the first one.
    pub(crate) cuts: Vec<(NodeId, NodeId)>,
    /// How much longer the cluster waits after an outage.
    pub(crate) outage_for: Duration,
    pub(crate) handover: Handover,
    /// The nodes that are known never to have polled. The list travels as an extension.
    #[serde(skip)]
    pub(crate) unstarted: Vec<NodeId>,
}

/// The fields of a [`Memory`] that travel as an extension.
#[derive(Serialize, Deserialize)]
pub(crate) struct MemoryExtension {
    accounts: Vec<(NodeId, SpaceAccount, Duration)>,
    filling: BTreeSet<NodeId>,
    unstarted: Vec<NodeId>,
}

/// The scheduler's part of the [`Memory`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Handover {
    /// The nodes that receive copies, each with the time since it has last made progress.
    pub(crate) receiving: Vec<(NodeId, Duration)>,
    /// Earlier versions of the catalog, each with its age. An entry that has not changed since is at least that old.
    pub(crate) versions: Vec<(u64, Duration)>,
    /// The nodes that neither work nor have a replica.
    pub(crate) vacant: Vec<NodeId>,
    /// The nodes whose free space may not show their moves yet, each with the age of its last departure. The list
    /// travels as an extension.
    #[serde(skip)]
    pub(crate) accounts: Vec<(NodeId, SpaceAccount, Duration)>,
    /// The nodes that the balancer is filling. They travel in the same extension.
    #[serde(skip)]
    pub(crate) filling: BTreeSet<NodeId>,
}

/// How the moves change the used space of a node, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SpaceAccount {
    /// The used space in the last report, and in the lowest report since a replica has last left.
    pub(crate) used: u64,
    pub(crate) used_min: u64,
    /// The used space when the store shows all of its copies.
    pub(crate) expected: u64,
    /// The copies that are in flight, and the copies that have recently finished.
    pub(crate) incoming: u64,
    pub(crate) arrived: u64,
    /// The replicas that are moving away, and the replicas that have left but still use space.
    pub(crate) outgoing: u64,
    pub(crate) unfreed: u64,
}

/// Is added to a node's clock, so that an inherited time can reach back to before the node's start.
pub(crate) const EPOCH: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

impl Memory {
    pub(crate) fn extension(&self) -> MemoryExtension {
        MemoryExtension {
            accounts: self.handover.accounts.clone(),
            filling: self.handover.filling.clone(),
            unstarted: self.unstarted.clone(),
        }
    }

    pub(crate) fn set_extension(&mut self, extension: MemoryExtension) {
        self.handover.accounts = extension.accounts;
        self.handover.filling = extension.filling;
        self.unstarted = extension.unstarted;
    }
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

    /// Returns whether the disk will soon be so full that its partitions accept no new data. A store should then free
    /// its obsolete data, even if that costs more work than usual.
    #[must_use]
    pub fn is_low(&self) -> bool {
        self.free < 2 * self.reserve()
    }

    /// The space that clients must not fill, so that deletions, compactions and copies keep working.
    pub(crate) fn reserve(&self) -> u64 {
        store_reserve_bytes(self.capacity)
    }

    /// The space that copies leave free. A node would have to pass on a copy that comes close to its reserve.
    pub(crate) fn kept_from_copies(&self) -> u64 {
        self.reserve() + self.reserve() / 2
    }

    /// The free space beyond the reserve.
    pub(crate) fn usable(&self) -> u64 {
        self.free.saturating_sub(self.reserve())
    }

    /// A store becomes full a little inside its reserve, so that small changes do not switch the result back and forth.
    pub(crate) fn is_full(&self, was_full: bool) -> bool {
        let reserve = self.reserve();
        self.free < if was_full { reserve } else { reserve - reserve / 8 }
    }

    pub(crate) fn used_percent(&self) -> usize {
        (u128::from(self.used()) * 100 / u128::from(self.capacity.max(1))) as usize
    }
}

impl NodeCondition {
    /// Returns whether the node's replicas count towards their majorities. Otherwise they are replaced after `down_after`.
    #[must_use]
    pub const fn is_working(self) -> bool {
        matches!(self, Self::Healthy | Self::Slow | Self::Full) || self.is_busy()
    }

    /// Returns whether the node is busy or catching up. It then needs time, but no attention.
    #[must_use]
    pub const fn is_busy(self) -> bool {
        matches!(self, Self::Busy | Self::CatchingUp)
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
            Self::Busy => "busy",
            Self::CatchingUp => "catching up",
        })
    }
}
