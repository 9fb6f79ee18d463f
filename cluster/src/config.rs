//! The settings of partitions and of a cluster.

use crate::controller::FRESH_FOR;
use crate::error::OpenError;
use crate::partition::KEY_BYTES_MAX;
use bytes::Bytes;
use raftyard_node::{Configuration, NodeId, ReadMode};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

/// Maximum number of nodes in a cluster.
pub(crate) const NODES_MAX: usize = 256;
/// Maximum number of replicas of a partition. A group needs space for as many learners as voters while it moves.
pub(crate) const REPLICAS_MAX: usize = Configuration::MEMBERS_MAX / 2;
/// Maximum length of a zone's name.
pub(crate) const ZONE_BYTES_MAX: usize = 128;
const DURATION_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// A node of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeSpec {
    /// The node's id.
    pub id: NodeId,
    /// The address at which other nodes reach the node.
    pub address: SocketAddr,
    /// The node's failure domain, such as a rack. A partition's replicas are spread over zones. Default: empty, which is a zone
    /// that no other node shares.
    pub zone: String,
}

impl NodeSpec {
    /// Describes a node without a zone.
    #[must_use]
    pub const fn new(id: NodeId, address: SocketAddr) -> NodeSpec {
        NodeSpec { id, address, zone: String::new() }
    }

    /// Sets the zone, whose name can have up to 128 bytes.
    #[must_use]
    pub fn in_zone(self, zone: impl Into<String>) -> NodeSpec {
        NodeSpec { zone: zone.into(), ..self }
    }
}

/// The settings of a node's partitions. Start from the default, and assign the fields that you need.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionConfig {
    /// How long a request is retried. An attempt that has started may take the node's `proposal_timeout` longer. Default: 30 s.
    pub request_timeout: Duration,
    /// How reads are confirmed. Default: [`ReadMode::Index`].
    pub read_mode: ReadMode,
    /// How long a merge waits for its replicas before it is aborted. The right partition does not serve during part of this time.
    /// A split waits at most this long for its members to sync their stores, and then proceeds. Default: 2 s.
    pub merge_timeout: Duration,
    /// The pause between two attempts of the background work, and between two polls of the catalog. Default: 250 ms.
    pub poll_interval: Duration,
    /// Maximum number of clients whose last command a partition remembers, for `propose_exactly_once`. Each request in flight is
    /// one client. The value is stored when the first partition is created, and must be the same on the initial nodes.
    /// Default: 1,024.
    pub sessions_max: u32,
    /// Whether an initial node with an empty store creates the first partitions. Set this to false once they exist. Otherwise, if a
    /// majority of the initial nodes lose their disks and start again, they create new, empty partitions and accept writes.
    /// Default: true.
    pub may_bootstrap: bool,
    /// The longest time between a write to the store and the start of its fsync. This bounds how far a snapshot of the filesystem
    /// lags. Durability does not depend on it, because the log has the writes. Default: 5 s.
    pub sync_interval: Duration,
}

impl Default for PartitionConfig {
    fn default() -> PartitionConfig {
        PartitionConfig {
            request_timeout: Duration::from_secs(30),
            read_mode: ReadMode::Index,
            merge_timeout: Duration::from_secs(2),
            poll_interval: Duration::from_millis(250),
            sessions_max: 1024,
            may_bootstrap: true,
            sync_interval: Duration::from_secs(5),
        }
    }
}

impl PartitionConfig {
    pub(crate) fn validate(&self) -> Result<(), OpenError> {
        check_duration("request_timeout", self.request_timeout)?;
        check_duration("merge_timeout", self.merge_timeout)?;
        check_duration("poll_interval", self.poll_interval)?;
        check_duration("sync_interval", self.sync_interval)?;
        require(self.sessions_max > 0, "sessions_max must be greater than zero")
    }
}

/// The settings of a cluster. Use the same values on all nodes. Initial nodes whose `initial_nodes`, `initial_splits`,
/// `replicas` or `sessions_max` differ at their first start do not form groups with each other.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterConfig {
    /// The nodes that bootstrap the cluster. A node that is not listed here contacts these nodes to join, and waits until
    /// [`Cluster::add_node`](crate::Cluster::add_node) has added it. After its first start, a node also uses the addresses
    /// that it has stored.
    pub initial_nodes: Vec<NodeSpec>,
    /// The keys at which a new cluster is already split, in ascending order. Default: none, which gives one partition.
    pub initial_splits: Vec<Bytes>,
    /// The number of replicas of each partition in a new cluster. Use [`Cluster::set_replicas`](crate::Cluster::set_replicas) to
    /// change it later. Default: 3.
    pub replicas: usize,
    /// A partition that is larger than this is split. Default: 256 MiB.
    pub split_bytes: u64,
    /// A partition that serves more requests per second than this is split. Default: 20,000.
    pub split_load: u64,
    /// Two neighbours are merged if together they are smaller than this, and have less than a quarter of `split_load`. It must be
    /// at most half of `split_bytes`. Zero disables automatic merges. Default: 32 MiB.
    pub merge_bytes: u64,
    /// How long a partition stays unchanged before it is merged automatically. Default: 1 hour.
    pub merge_after: Duration,
    /// How long a node is silent before its replicas are replaced on other nodes. It must be at least eight times
    /// `partitions.poll_interval`. Default: 5 minutes.
    pub down_after: Duration,
    /// How often load is measured and the placement is reviewed. The review slows down by 1 ms per partition. Default: 5 s.
    pub policy_interval: Duration,
    /// The settings of requests and merges.
    pub partitions: PartitionConfig,
}

impl ClusterConfig {
    /// Returns the default settings for a cluster that starts with these nodes.
    pub fn new(initial_nodes: impl IntoIterator<Item = NodeSpec>) -> ClusterConfig {
        ClusterConfig {
            initial_nodes: initial_nodes.into_iter().collect(),
            initial_splits: Vec::new(),
            replicas: 3,
            split_bytes: 256 << 20,
            split_load: 20_000,
            merge_bytes: 32 << 20,
            merge_after: Duration::from_secs(3600),
            down_after: Duration::from_secs(300),
            policy_interval: Duration::from_secs(5),
            partitions: PartitionConfig::default(),
        }
    }

    pub(crate) fn validate(&self) -> Result<(), OpenError> {
        let nodes = &self.initial_nodes;
        require((1..=NODES_MAX).contains(&nodes.len()), format!("initial_nodes must list 1 to {NODES_MAX} nodes"))?;
        let ids: BTreeSet<_> = nodes.iter().map(|node| node.id).filter(|id| id.0 > 0).collect();
        require(ids.len() == nodes.len(), "initial_nodes must have distinct ids above 0")?;
        let addresses: BTreeSet<_> = nodes.iter().map(|node| node.address).collect();
        require(addresses.len() == nodes.len(), "initial_nodes must have distinct addresses")?;
        nodes.iter().try_for_each(|node| check_zone(&node.zone)).map_err(OpenError::Config)?;
        let is_valid = |key: &Bytes| (1..=KEY_BYTES_MAX).contains(&key.len());
        require(
            self.initial_splits.is_sorted_by(|left, right| left < right) && self.initial_splits.iter().all(is_valid),
            format!("initial_splits must be distinct keys of 1 to {KEY_BYTES_MAX} bytes, in ascending order"),
        )?;
        check_replicas(self.replicas).map_err(OpenError::Config)?;
        require(self.split_bytes > 0 && self.split_load > 0, "split_bytes and split_load must be greater than zero")?;
        require(
            self.merge_bytes <= self.split_bytes / 2,
            format!("merge_bytes must be at most half of split_bytes, which is {}", self.split_bytes / 2),
        )?;
        check_duration("merge_after", self.merge_after)?;
        check_duration("down_after", self.down_after)?;
        check_duration("policy_interval", self.policy_interval)?;
        self.partitions.validate()?;
        // A poll is a node's only sign of life, and one lost poll must not mark the node as down.
        require(
            self.down_after >= self.partitions.poll_interval * FRESH_FOR,
            format!("down_after must be at least {FRESH_FOR} times poll_interval"),
        )
    }
}

pub(crate) fn check_zone(zone: &str) -> Result<(), String> {
    let problem = || format!("the name of a zone can have at most {ZONE_BYTES_MAX} bytes");
    (zone.len() <= ZONE_BYTES_MAX).then_some(()).ok_or_else(problem)
}

pub(crate) fn check_replicas(replicas: usize) -> Result<(), String> {
    let problem = || format!("replicas must be from 1 to {REPLICAS_MAX}");
    (1..=REPLICAS_MAX).contains(&replicas).then_some(()).ok_or_else(problem)
}

fn check_duration(name: &str, value: Duration) -> Result<(), OpenError> {
    require((Duration::from_millis(1)..=DURATION_MAX).contains(&value), format!("{name} must be from 1 ms to 10 years"))
}

fn require(holds: bool, problem: impl Into<String>) -> Result<(), OpenError> {
    holds.then_some(()).ok_or_else(|| OpenError::Config(problem.into()))
}
