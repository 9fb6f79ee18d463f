//! The settings of partitions and of a cluster.

use crate::addresses::names::{Names, stand_in};
use crate::identity::ClusterId;
use crate::partition::KEY_BYTES_MAX;
use bytes::Bytes;
use raftyard_node::settings::HostPort;
use raftyard_node::settings::table::{Parsed, count, host_port, list};
use raftyard_node::{Configuration, NodeBuilder, NodeId, ReadMode};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

/// A node counts as alive, and its copy as current, for this many poll intervals after a poll.
pub(crate) const FRESH_FOR: u32 = 8;
/// Maximum number of nodes in a cluster.
pub(crate) const NODES_MAX: usize = 256;
/// Maximum number of replicas of a partition. A group needs space for as many learners as voters while it moves.
pub(crate) const REPLICAS_MAX: usize = Configuration::MEMBERS_MAX / 2;
/// Maximum length of a zone's name.
pub(crate) const ZONE_BYTES_MAX: usize = 128;
/// The retention budget of a node whose program has not chosen its retention.
pub(crate) const RETAIN_BYTES_PER_CORE: u64 = 256 << 20;
const DURATION_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// A node of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeSpec {
    /// The node's id.
    pub id: NodeId,
    /// The address at which other nodes reach the node. If the node has a [host name](NodeSpec::at), this is the
    /// last address that the cluster has found for that name, or a placeholder in `100::/64`.
    pub address: SocketAddr,
    /// The node's failure domain, such as a rack. A partition's replicas are spread over zones. Default: empty, which is a zone
    /// that no other node shares.
    pub zone: String,
    /// The catalog and the bootstrap plans never have this value, because their formats have no space for it.
    #[serde(skip)]
    pub(crate) name: Option<HostPort>,
}

impl NodeSpec {
    /// Describes a node without a zone.
    #[must_use]
    pub const fn new(id: NodeId, address: SocketAddr) -> NodeSpec {
        NodeSpec { id, address, zone: String::new(), name: None }
    }

    /// Describes a node whose address may have a host name. The cluster stores the name, and each node resolves it
    /// again whenever it has to reconnect. The name need not resolve yet. Serialising the result omits the name.
    #[must_use]
    pub fn at(id: NodeId, address: HostPort) -> NodeSpec {
        match address.socket_addr() {
            Some(address) => NodeSpec::new(id, address),
            None => NodeSpec { id, address: stand_in(&address), zone: String::new(), name: Some(address) },
        }
    }

    /// Returns the node's host name and port if it has a name, and otherwise its address.
    #[must_use]
    pub fn host_port(&self) -> HostPort {
        self.name.clone().unwrap_or(self.address.into())
    }

    /// Sets the zone, whose name can have up to 128 bytes.
    #[must_use]
    pub fn in_zone(self, zone: impl Into<String>) -> NodeSpec {
        NodeSpec { zone: zone.into(), ..self }
    }

    /// Parses a list such as `1=10.0.0.1:7000/east, 2=10.0.0.2:7000`. This is not part of the supported API.
    #[doc(hidden)]
    pub fn parse_list(text: &str) -> Parsed<Vec<NodeSpec>> {
        let nodes = list(NodeSpec::parse)(text)?;

        let ids: BTreeSet<_> = nodes.iter().map(|node| node.id).collect();
        require(ids.len() == nodes.len(), "a list that has each node id only once")?;
        Ok(nodes)
    }

    fn parse(entry: &str) -> Parsed<NodeSpec> {
        let allowed = "a list of ID=HOST:PORT with ids above 0, such as 1=10.0.0.1:7000,2=10.0.0.2:7000";
        let (id, rest) = entry.split_once('=').ok_or(allowed)?;
        let id = count(id).ok().filter(|id| *id > 0).ok_or(allowed)?;

        let (address, zone) = rest.split_once('/').unwrap_or((rest, ""));
        Ok(NodeSpec::at(NodeId(id), host_port(address)?).in_zone(zone.trim()))
    }

    pub(crate) fn without_name(self) -> NodeSpec {
        NodeSpec { name: None, ..self }
    }
}

/// The settings of a node's partitions. Start from the default, and assign the fields that you need.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionConfig {
    /// The deadline of a command or a query, unless it is sent through `with_timeout`. Other operations are retried for this
    /// long, and finish an attempt that has started. Default: 30 s.
    pub request_timeout: Duration,
    /// How reads are confirmed. With `Follower`, a voter of the partition serves the read itself. `Lease` needs the
    /// node's setting `leases`. Default: Index.
    pub read_mode: ReadMode,
    /// How long a merge waits for its replicas before it is aborted. The right partition does not serve during part of this time.
    /// A split waits at most this long for its members to sync their stores, and then proceeds. Default: 2 s.
    pub merge_timeout: Duration,
    /// The pause between two attempts of the background work, and between two polls of the catalog. Default: 250 ms.
    pub poll_interval: Duration,
    /// Maximum number of clients whose last command a partition remembers, for `propose_exactly_once`. Each request in flight is
    /// one client. It must be the same on the initial nodes. Default: 1,024.
    pub sessions_max: u32,
    /// Whether a node with an empty store may take part in creating a cluster. Without a `Cluster`, it is whether the
    /// node may take part in creating the first partition. Default: true.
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
    /// Checks the settings that depend on those of the node.
    pub(crate) fn check_node(&self, node: &NodeBuilder) -> Result<(), String> {
        require(
            !node.options().start_closed && !node.options().replay_on_open,
            "start_closed and replay_on_open cannot be used with partitions, which open automatically; remove the setting",
        )?;
        require(
            self.read_mode != ReadMode::Lease || node.config().leases,
            "read_mode is Lease, but the node's leases are disabled; enable leases on all nodes, or use another read_mode",
        )
    }

    pub(crate) fn validate(&self) -> Result<(), String> {
        check_duration("request_timeout", self.request_timeout)?;
        check_duration("merge_timeout", self.merge_timeout)?;
        check_duration("poll_interval", self.poll_interval)?;
        check_duration("sync_interval", self.sync_interval)?;
        require(self.sessions_max > 0, "sessions_max must be greater than zero")
    }
}

/// The settings of a cluster. Start from [`ClusterConfig::join`], and use the same values on all nodes.
///
/// The catalog stores the settings that are also in [`SharedSettings`](crate::SharedSettings), and its values take
/// precedence. The initial nodes must agree on `initial_nodes`, `initial_splits`, `replicas` and `sessions_max`, or they
/// do not create a cluster together.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterConfig {
    /// The nodes that create the cluster automatically, when all of them run and have empty stores. A node that is not
    /// listed here contacts these nodes, and waits until [`Cluster::add_node`](crate::Cluster::add_node) has added it.
    /// Default: empty.
    pub initial_nodes: Vec<NodeSpec>,
    /// The keys at which a new cluster is already split, in ascending order. Without any, it has one partition. Default: empty.
    pub initial_splits: Vec<Bytes>,
    /// The number of replicas of each partition in a new cluster. Use [`Cluster::set_replicas`](crate::Cluster::set_replicas) to
    /// change it later. Default: 3.
    pub replicas: usize,
    /// A partition that is larger than this is split. A smaller partition is split too if another copy of it would
    /// not fit on its leader's volume. Default: 256 MiB.
    pub split_bytes: u64,
    /// A partition that serves more requests per second than this is split, if that would divide its load. Default: 20,000.
    pub split_load: u64,
    /// Two neighbours are merged if together they are smaller than this, and have at most a quarter of `split_load`. It must be
    /// at most half of `split_bytes`. Zero disables automatic merges. Default: 32 MiB.
    pub merge_bytes: u64,
    /// How long after its last split a partition waits before it is merged automatically. Every partition is also measured at this
    /// interval. Default: 1 h.
    pub merge_after: Duration,
    /// How long a node is silent, unreachable or failing before its replicas are replaced on other nodes. It must be at least eight
    /// times `partitions.poll_interval`. Default: 5 min.
    pub down_after: Duration,
    /// How often load and free space are measured, and the balance is reviewed. Default: 5 s.
    pub policy_interval: Duration,
    /// The settings of requests and merges. Default: its defaults.
    pub partitions: PartitionConfig,
    /// The addresses of some members. An empty node joins only a cluster that has a node at one of them. Default: empty.
    pub join: Vec<SocketAddr>,
    /// Further addresses for `join`, which may have host names. The names need not resolve yet. Default: empty.
    pub join_hosts: Vec<HostPort>,
    /// The identity that the cluster must have, as its [status](crate::ClusterStatus::identity) shows it. A node with this setting
    /// never creates a cluster, and joins that cluster whatever its addresses are. Default: None.
    pub identity: Option<ClusterId>,
    /// Whether data that the store has before its first start becomes the data of a new cluster. Otherwise such a store is rejected.
    /// This node must create the cluster, and the other nodes then receive copies. The setting has no effect on an empty store.
    /// Default: false.
    pub adopt_data: bool,
    /// The newest version of your commands and data that this node understands. See
    /// [`Cluster::application_version`](crate::Cluster::application_version). Default: 0.
    pub application_version: u64,
    /// Maximum size of the keys and responses that a partition remembers for `propose_exactly_once`. The same limit applies separately
    /// to the responses of `propose_with_id` that exceed 32 bytes. The ids, with their keys and shorter responses, may
    /// use 32 times as much. Default: 8 MiB.
    pub session_bytes_max: u64,
    /// A partition remembers the response to an exactly-once command for at least this long, and for about twice as long at most.
    /// Default: 1 min.
    pub session_timeout: Duration,
    /// How often the replicas of each partition are compared, if the store has [checksums](crate::PartitionStore::checksum). Zero
    /// disables the background comparison. Default: 24 h.
    pub verify_interval: Duration,
    /// The average rate at which each node compares the partitions that it leads. Default: 8 MiB.
    pub verify_bytes_per_second: u64,
    /// A node receives no replica that would fill its store beyond this percentage, if the store reports its
    /// [space](crate::PartitionStore::space). Five points above it, the node gives up replicas. The status warns
    /// from this percentage on. The reserve of a disk is kept free whatever the value is. Default: 85.
    pub fill_percent_max: u64,
    /// A node hands over its leaders if even small writes keep taking longer than this, or fsyncs eight times as long.
    /// If its load explains the time, the node is only [busy](crate::NodeCondition::Busy), unless its peers keep
    /// up with that load. Default: 250 ms.
    pub slow_after: Duration,
}

impl ClusterConfig {
    /// Returns the default settings for a node that never creates a cluster by itself. It waits until
    /// [`Cluster::create`](crate::Cluster::create) or [`Cluster::add_node`](crate::Cluster::add_node) lists it.
    pub fn join(members: impl IntoIterator<Item = SocketAddr>) -> ClusterConfig {
        ClusterConfig { join: members.into_iter().collect(), ..ClusterConfig::new([]) }
    }

    /// Returns the same settings as [`join`](ClusterConfig::join()), but also accepts host names.
    pub fn join_hosts(members: impl IntoIterator<Item = HostPort>) -> ClusterConfig {
        ClusterConfig { join_hosts: members.into_iter().collect(), ..ClusterConfig::new([]) }
    }

    /// Returns the default settings for a cluster that these nodes create as soon as each of them has replied that it
    /// has no cluster. Later starts need only a majority.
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
            join: Vec::new(),
            join_hosts: Vec::new(),
            identity: None,
            adopt_data: false,
            application_version: 0,
            session_bytes_max: 8 << 20,
            session_timeout: Duration::from_secs(60),
            verify_interval: Duration::from_secs(24 * 3600),
            verify_bytes_per_second: 8 << 20,
            fill_percent_max: 85,
            slow_after: Duration::from_millis(250),
        }
    }

    /// The addresses in `join` and `join_hosts`.
    pub(crate) fn seeds(&self) -> Vec<HostPort> {
        self.join.iter().copied().map(HostPort::from).chain(self.join_hosts.iter().cloned()).collect()
    }

    pub(crate) const fn is_join_only(&self) -> bool {
        self.initial_nodes.is_empty()
    }

    pub(crate) const fn may_create(&self) -> bool {
        self.partitions.may_bootstrap && self.identity.is_none()
    }

    /// Whether the node `own` creates a cluster from an empty directory without asking any other node.
    pub(crate) fn creates_alone(&self, own: NodeId) -> bool {
        self.may_create() && matches!(&self.initial_nodes[..], [only] if only.id == own)
    }

    /// Checks the settings that the catalog does not store.
    pub(crate) fn validate_unshared(&self) -> Result<(), String> {
        if self.seeds().is_empty() {
            check_nodes("initial_nodes", &self.initial_nodes)?;
        } else {
            require(self.is_join_only(), "initial_nodes and join exclude each other; remove one of them")?;
            require(self.seeds().len() <= NODES_MAX, format!("join can have at most {NODES_MAX} addresses"))?;
        }
        require(
            !self.adopt_data || self.initial_nodes.len() <= 1,
            "with adopt_data, initial_nodes must list only this node; add the other nodes afterwards, or use Cluster::create",
        )?;
        let is_valid = |key: &Bytes| (1..=KEY_BYTES_MAX).contains(&key.len());
        require(
            self.initial_splits.is_sorted_by(|left, right| left < right) && self.initial_splits.iter().all(is_valid),
            format!("initial_splits must be distinct keys of 1 to {KEY_BYTES_MAX} bytes, in ascending order"),
        )?;
        check_replicas(self.replicas)?;
        check_duration("policy_interval", self.policy_interval)?;
        check_duration("slow_after", self.slow_after)?;
        self.partitions.validate()
    }
}

pub(crate) fn names_of(nodes: &[NodeSpec]) -> Names {
    nodes.iter().filter_map(|node| Some((node.id, node.name.clone()?))).collect()
}

pub(crate) fn check_nodes(name: &str, nodes: &[NodeSpec]) -> Result<(), String> {
    require((1..=NODES_MAX).contains(&nodes.len()), format!("{name} must list 1 to {NODES_MAX} nodes"))?;
    let ids: BTreeSet<_> = nodes.iter().map(|node| node.id).filter(|id| id.0 > 0).collect();
    require(ids.len() == nodes.len(), format!("{name} must have distinct ids above 0"))?;
    let addresses: BTreeSet<_> = nodes.iter().map(|node| node.address).collect();
    require(addresses.len() == nodes.len(), format!("{name} must have distinct addresses"))?;
    nodes.iter().try_for_each(|node| check_zone(&node.zone))
}

pub(crate) fn check_zone(zone: &str) -> Result<(), String> {
    let problem = || format!("the name of a zone can have at most {ZONE_BYTES_MAX} bytes");
    (zone.len() <= ZONE_BYTES_MAX).then_some(()).ok_or_else(problem)
}

pub(crate) fn check_replicas(replicas: usize) -> Result<(), String> {
    let problem = || format!("replicas must be from 1 to {REPLICAS_MAX}");
    (1..=REPLICAS_MAX).contains(&replicas).then_some(()).ok_or_else(problem)
}

pub(crate) fn check_duration(name: &str, value: Duration) -> Result<(), String> {
    let is_valid = (Duration::from_millis(1)..=DURATION_MAX).contains(&value);
    is_valid.then_some(()).ok_or_else(|| format!("{name} must be from 1 ms to 10 years"))
}

pub(crate) fn require(holds: bool, problem: impl Into<String>) -> Result<(), String> {
    holds.then_some(()).ok_or_else(|| problem.into())
}
