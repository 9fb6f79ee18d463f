//! A node of a cluster that places, routes, splits and merges its partitions automatically.

use crate::catalog::{Catalog, Command, Head, NodeChange, NodeState, Usage, bootstrap};
use crate::config::{ClusterConfig, NodeSpec};
use crate::controller::{Addresses, ClusterLink, Controller, View};
use crate::environment::{BoxFuture, Environment, Operation};
use crate::error::{OpenError, OperationError, Rejection, RequestError};
use crate::local::Local;
use crate::partitioned_node::PartitionedNode;
use crate::range::Descriptor;
use crate::router::{OUT_OF_CONTACT, Router, check_merge, check_split};
use crate::service::PartitionService;
use crate::store::PartitionStore;
use bytes::Bytes;
use raftyard_node::cores::CoreId;
use raftyard_node::errors::CoreLost;
use raftyard_node::settings::Resolver;
use raftyard_node::store::Store;
use raftyard_node::{Configuration, Node, NodeBuilder, NodeId};
use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, PoisonError, RwLock};

/// The nodes of a `TestCluster` have no sockets, and their settings have this port as a placeholder.
const TEST_CLUSTER_PORT: u16 = 1;

/// This node's part of a cluster. Any node accepts any request, and every method can be called from any thread.
///
/// The cluster creates and removes replicas, restarts those that have failed or were closed, replaces those of dead nodes, and
/// balances replicas and leaders by zone, size and load. It splits and merges partitions as [`ClusterConfig`] specifies.
///
/// The cluster owns all groups of its node, and uses [`Node::calls`] for its own messages. Do not create groups or receive calls on
/// that node.
pub struct Cluster {
    link: Arc<ClusterLink>,
    node: Node,
}

/// The nodes and the partitions of a cluster, according to its catalog.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// The number of replicas that each partition should have.
    pub replicas: usize,
    /// The nodes, in the order of their ids.
    pub nodes: Vec<NodeStatus>,
    /// The partitions, in the order of their keys. The list may lag behind a split or a merge for a moment.
    pub partitions: Vec<PartitionStatus>,
    /// Whether the placement reflects the current nodes, the partitions cover all keys, every group is on its wanted nodes, and no merge is pending.
    pub is_settled: bool,
}

/// A node of a cluster.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeStatus {
    /// The node's id, address and zone.
    pub spec: NodeSpec,
    /// What the operator has decided about the node.
    pub state: NodeState,
    /// Whether the node has contacted the catalog's leader recently.
    pub is_alive: bool,
    /// Whether the node has been silent for `down_after`, so that its replicas are being replaced.
    pub is_down: bool,
    /// The number of the node's replicas, including the catalog's, that have failed, or that are voters and lack their data. The node
    /// reports this number itself, so it is zero unless the node is alive. The child of a split may count for a moment.
    pub replicas_missing: usize,
}

/// A partition of a cluster.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PartitionStatus {
    /// The partition's group, range and generation.
    pub descriptor: Descriptor,
    /// The partition's members.
    pub members: Arc<Configuration>,
    /// The nodes that the partition is on or is moving to, its preferred leader first.
    pub wanted: Vec<NodeId>,
    /// The size and the load, or `None` if the current range has not been measured yet.
    pub usage: Option<Usage>,
    /// Whether the partition is about to absorb its right neighbour.
    pub is_merging: bool,
}

impl Cluster {
    /// Starts a node. On its first start, a node that is among the `initial_nodes` bootstraps the cluster, and any other node joins
    /// it. The call does not wait for other nodes.
    ///
    /// The builder needs a listening address but no peers, because the cluster knows their addresses. If the builder has a
    /// resolver, the addresses from that resolver take precedence. Otherwise, the node logs a warning if it listens on another
    /// address than the cluster has for it.
    ///
    /// # Errors
    /// Returns an error if a setting is invalid, if the store fails or belongs to another node, or if the node does not start.
    pub fn open(builder: NodeBuilder, config: ClusterConfig, store: impl PartitionStore) -> Result<Cluster, OpenError> {
        builder.validate().map_err(|error| OpenError::Config(error.to_string()))?;
        let (own, entry_bytes_max) = (builder.config().node, builder.config().entry_bytes_max);
        let prepared = PreparedCluster::new(own, entry_bytes_max, config, store)?;
        let resolver =
            NodeAddresses { preferred: builder.options().resolver.clone(), known: Arc::clone(&prepared.addresses) };
        // With a resolver, the catalog's addresses need not be used.
        let listen = Some(builder.config().listen)
            .filter(|listen| resolver.preferred.is_none() && listen.port() != TEST_CLUSTER_PORT);
        let node = builder.resolver(Arc::new(resolver)).open_store(Arc::clone(&prepared.local))?;
        let mut link = None;
        let node = PartitionService::start(node, |node, environment| {
            let (created, controller) = prepared.link(node, environment);
            (Arc::clone(&link.insert(created).router), controller)
        })?;
        let link = link.expect("the controller was created");
        listen.into_iter().for_each(|listen| link.expect_address(listen));
        Ok(Cluster { link, node })
    }

    /// Returns the underlying node, for its health, its events and the status of its replicas.
    #[must_use]
    pub const fn node(&self) -> &Node {
        &self.node
    }

    /// Applies a command at most once. See [`PartitionedNode::propose`].
    pub fn propose(&self, key: impl Into<Bytes>, command: impl Into<Bytes>) -> Operation<Result<Bytes, RequestError>> {
        self.node.propose(key, command)
    }

    /// Applies a command exactly once, even if its leader fails. See [`PartitionedNode::propose_exactly_once`].
    pub fn propose_exactly_once(
        &self,
        key: impl Into<Bytes>,
        command: impl Into<Bytes>,
    ) -> Operation<Result<Bytes, RequestError>> {
        self.node.propose_exactly_once(key, command)
    }

    /// Performs a linearizable read. See [`PartitionedNode::read`].
    pub fn read(&self, key: impl Into<Bytes>, query: impl Into<Bytes>) -> Operation<Result<Bytes, RequestError>> {
        self.node.read(key, query)
    }

    /// Returns the partition that has `key`, as far as this node knows. See [`PartitionedNode::route`].
    #[must_use]
    pub fn route(&self, key: &[u8]) -> Option<Descriptor> {
        self.node.route(key)
    }

    /// Returns the partitions whose data is on this node, in the order of their keys.
    #[must_use]
    pub fn local_partitions(&self) -> Vec<Descriptor> {
        self.node.local_partitions()
    }

    /// Splits a partition at `key`, and returns both parts. No data is copied.
    ///
    /// # Errors
    /// Returns a [`Rejection`] if the key is outside the range, the descriptor is outdated, or the partition is being merged.
    pub fn split(
        &self,
        partition: &Descriptor,
        key: impl Into<Bytes>,
    ) -> Operation<Result<(Descriptor, Descriptor), OperationError>> {
        let (link, partition, key) = (Arc::clone(&self.link), partition.clone(), key.into());
        Operation::new(async move {
            check_split(&link.router.local, &partition, &key)?;
            let is_merging = |view: &View| {
                view.entries.get(partition.group).is_some_and(|entry| Catalog::is_merging(&view.entries, entry))
            };
            if is_merging(&link.view()) {
                return Err(Rejection::Conflict(partition.group).into());
            }
            link.split(&partition, &key).await
        })
    }

    /// Merges a partition with its right neighbour, and returns the result. The cluster first moves the right partition to the nodes
    /// of the left one. The merge continues if this node fails, and waits for replicas that are down until they return or are
    /// replaced. Repeating the call waits for the same merge.
    ///
    /// Until the replicas have moved, a split can still cancel the merge, which then returns [`Rejection::Conflict`]. That happens if a
    /// partition outgrows its limits, or if a node splits it before that node has learned of the merge. Success means that the right
    /// partition no longer exists. The returned descriptor may already show later splits.
    ///
    /// # Errors
    /// Returns a [`Rejection`] if the partitions are not adjacent, a descriptor is outdated, or another merge involves one of them.
    /// Returns [`OperationError::InProgress`] if the merge takes longer than `request_timeout`, or if this node stops meanwhile.
    pub fn merge(&self, left: &Descriptor, right: &Descriptor) -> Operation<Result<Descriptor, OperationError>> {
        let (link, left, right) = (Arc::clone(&self.link), left.clone(), right.clone());
        Operation::new(async move {
            let (local, timeout) = (&link.router.local, link.router.config.request_timeout);
            check_merge(local, &left, &right)?;
            // The catalog learns of a split a moment after its caller does.
            let is_listed = |view: &View, descriptor: &Descriptor| {
                let entry = view.entries.get(descriptor.group);
                entry.is_some_and(|entry| entry.descriptor.generation >= descriptor.generation)
                    || view.entries.supersedes(descriptor)
            };
            let listed =
                link.wait_for(timeout, |view| (is_listed(view, &left) && is_listed(view, &right)).then_some(())).await;
            listed.ok_or_else(|| link.router.unavailable_or_failed("the catalog does not list both partitions"))?;
            let version = link.command(&Command::Merge(left.clone(), right.clone()), timeout).await?;
            let outcome = |view: &View| merge_outcome(view, &left, &right, version);
            link.wait_for(timeout, outcome).await.unwrap_or(Err(OperationError::InProgress))
        })
    }

    /// Adds a node, which then receives its share of the partitions. Start it before or after this call, with an empty directory and
    /// an empty store.
    ///
    /// # Errors
    /// Returns a [`Rejection`] if the id was used before, or if another node has the address.
    pub fn add_node(&self, node: NodeSpec) -> Operation<Result<(), OperationError>> {
        self.change_nodes(NodeChange::Add(node))
    }

    /// Starts to move all replicas away from a node, which may be dead. The node disappears from the [`status`](Cluster::status) when
    /// that is done, and its id can never be used again. To replace a node, add the new node and then remove the old one.
    ///
    /// # Errors
    /// Returns a [`Rejection`] if the node has a voter, and fewer nodes than replicas would remain.
    pub fn remove_node(&self, node: NodeId) -> Operation<Result<(), OperationError>> {
        self.change_nodes(NodeChange::SetState(node, NodeState::Leaving))
    }

    /// Starts to move leaders and replicas away from a node, without removing it. It keeps the replicas that no other node can take.
    /// This does not undo [`remove_node`](Cluster::remove_node).
    ///
    /// # Errors
    /// Returns a [`Rejection`] if no active node would remain.
    pub fn drain_node(&self, node: NodeId) -> Operation<Result<(), OperationError>> {
        self.change_nodes(NodeChange::SetState(node, NodeState::Drained))
    }

    /// Undoes [`drain_node`](Cluster::drain_node), or a [`remove_node`](Cluster::remove_node) that has not completed.
    ///
    /// # Errors
    /// Returns a [`Rejection`] if the node is not part of the cluster.
    pub fn activate_node(&self, node: NodeId) -> Operation<Result<(), OperationError>> {
        self.change_nodes(NodeChange::SetState(node, NodeState::Active))
    }

    /// Changes the number of replicas of each partition. A cluster with fewer nodes keeps one replica on each node.
    ///
    /// # Errors
    /// Returns a [`Rejection`] unless the number is from 1 to 16.
    pub fn set_replicas(&self, replicas: usize) -> Operation<Result<(), OperationError>> {
        self.change_nodes(NodeChange::SetReplicas(replicas))
    }

    /// Returns the state of the catalog. It includes every change of the catalog that has completed before this call. A split does not
    /// wait for the catalog, so it appears here a moment after it has returned.
    ///
    /// # Errors
    /// Returns an error if this node cannot reach the catalog's leader within `request_timeout`, or if it has stopped or was removed.
    pub fn status(&self) -> Operation<Result<ClusterStatus, RequestError>> {
        let link = Arc::clone(&self.link);
        Operation::new(async move {
            let (asked_at, timeout) = (link.router.environment.now(), link.router.config.request_timeout);
            let status = link.wait_for(timeout, |view| {
                Some(status_of(view, view.head.as_ref().filter(|_| view.complete_at > Some(asked_at))?))
            });
            status
                .await
                .filter(|_| link.router.permanent_failure().is_none())
                .ok_or_else(|| link.router.unavailable_or_failed(OUT_OF_CONTACT))
        })
    }

    /// Returns the node, which stays a member until it stops. Use this to call [`Node::begin_shutdown`] or `TestCluster::lose_power`.
    #[must_use]
    pub fn into_node(self) -> Node {
        self.node
    }

    /// Stops this node, blocks until it has stopped, and syncs the store. The store is dropped when the last [`Operation`] is dropped.
    ///
    /// # Errors
    /// Returns the errors of [`Node::shutdown`]. The sync counts towards `engine_close_timeout`. A failed sync is only logged, because
    /// the node's log still has the writes.
    pub fn shutdown(self) -> Result<(), CoreLost> {
        drop(self.link);
        self.node.shutdown()
    }

    fn change_nodes(&self, change: NodeChange) -> Operation<Result<(), OperationError>> {
        let link = Arc::clone(&self.link);
        Operation::new(async move {
            link.command(&Command::Node(change), link.router.config.request_timeout).await.map(drop)
        })
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("node", &self.node().id()).finish_non_exhaustive()
    }
}

/// The result of a merge that the catalog has accepted at `version`, or `None` if the view does not show it yet.
pub(crate) fn merge_outcome(
    view: &View,
    left: &Descriptor,
    right: &Descriptor,
    version: u64,
) -> Option<Result<Descriptor, OperationError>> {
    // A partial poll may lack the request, if the target's entry has changed again since.
    let is_partial = view.head.as_ref().is_some_and(|head| head.version > view.version);
    let target = view.entries.get(left.group);
    if view.version < version || is_partial || target.is_some_and(|target| target.absorbs == Some(right.group)) {
        return None;
    }
    let (merged, cancelled) = (left.merge(right), Err(Rejection::Conflict(right.group).into()));
    match (view.entries.get(right.group), target.map(|target| &target.descriptor)) {
        (None, None) => Some(Ok(merged)),
        (None, Some(target)) if *target == merged || target.generation > merged.generation => Some(Ok(target.clone())),
        // A split has cancelled the merge, unless the partition that took the source's keys is not listed yet.
        _ => view.entries.is_complete().then_some(cancelled),
    }
}

fn status_of(view: &View, head: &Head) -> ClusterStatus {
    let is_placed = |members: &Configuration, wanted: &[NodeId]| {
        let voters = members.voters().filter(|voter| wanted.contains(&voter.node)).count();
        voters == wanted.len() && members.members().len() == voters && wanted.iter().all(|node| head.is_staying(*node))
    };
    let is_settled = head.unreviewed.is_none()
        && view.entries.is_complete()
        && is_placed(&head.members.configuration, &head.wanted)
        && view
            .entries
            .values()
            .all(|entry| entry.absorbs.is_none() && is_placed(&entry.members.configuration, &entry.wanted));
    let nodes = head.nodes.values().map(|node| NodeStatus {
        spec: node.spec.clone(),
        state: node.state,
        is_alive: view.alive.contains(&node.spec.id),
        is_down: node.is_down,
        replicas_missing: view.replicas_missing.get(&node.spec.id).copied().unwrap_or(0),
    });
    let partitions = view.entries.values().map(|entry| PartitionStatus {
        descriptor: entry.descriptor.clone(),
        members: Arc::clone(&entry.members.configuration),
        wanted: entry.wanted.clone(),
        usage: entry.usage,
        is_merging: entry.absorbs.is_some(),
    });
    ClusterStatus { replicas: head.replicas, nodes: nodes.collect(), partitions: partitions.collect(), is_settled }
}

/// A cluster's store, before its node has started.
pub struct PreparedCluster {
    local: Arc<Local>,
    config: ClusterConfig,
    entry_bytes_max: usize,
    addresses: Addresses,
    seen_head: Option<Head>,
}

impl PreparedCluster {
    /// Reads the store, and bootstraps it if it is new.
    pub fn new(
        own: NodeId,
        entry_bytes_max: usize,
        config: ClusterConfig,
        store: impl PartitionStore,
    ) -> Result<PreparedCluster, OpenError> {
        config.validate()?;
        let (local, seen_head) = Local::load(own, true, Box::new(store))?;
        local.prepare(|transaction| {
            let is_initial = config.initial_nodes.iter().any(|node| node.id == own);
            if transaction.is_store_new() && is_initial && config.partitions.may_bootstrap {
                transaction.bootstrap(bootstrap(&config), config.partitions.sessions_max);
            }
        })?;
        let seen = seen_head.iter().flat_map(|head| head.nodes.values()).map(|node| &node.spec);
        let addresses = config.initial_nodes.iter().chain(seen).map(|node| (node.id, node.address)).collect();
        // The list is needed only once, and may be long.
        let config = ClusterConfig { initial_splits: Vec::new(), ..config };
        Ok(PreparedCluster { local, config, entry_bytes_max, addresses: Arc::new(RwLock::new(addresses)), seen_head })
    }

    /// The store that the node's cores must use.
    #[must_use]
    pub fn store(&self) -> Arc<dyn Store> {
        Arc::clone(&self.local) as Arc<dyn Store>
    }

    /// Returns the cluster, and the future of its background work.
    #[must_use]
    pub fn start(self, node: Node, environment: Arc<dyn Environment>) -> (Cluster, BoxFuture<()>) {
        let (link, controller) = self.link(node.detached(), environment);
        let node = node.with_service(PartitionService::without_thread(Arc::clone(&link.router)));
        (Cluster { link, node }, controller)
    }

    fn link(self, node: Node, environment: Arc<dyn Environment>) -> (Arc<ClusterLink>, BoxFuture<()>) {
        let PreparedCluster { local, config, entry_bytes_max, addresses, seen_head } = self;
        let router = Arc::new(Router::new(node, local, environment, config.partitions.clone()));
        let link = Arc::new(ClusterLink::new(Arc::clone(&router), config, entry_bytes_max, addresses, seen_head));
        (Arc::clone(&link), Controller::new(router, Some(link)).run())
    }
}

impl fmt::Debug for PreparedCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PreparedCluster").field("node", &self.local.own).finish_non_exhaustive()
    }
}

/// Resolves the nodes that the catalog lists.
struct NodeAddresses {
    preferred: Option<Arc<dyn Resolver>>,
    known: Addresses,
}

impl Resolver for NodeAddresses {
    fn address(&self, node: NodeId, core: CoreId) -> Option<SocketAddr> {
        self.addresses(node, core).first().copied()
    }

    fn addresses(&self, node: NodeId, core: CoreId) -> Vec<SocketAddr> {
        let preferred =
            self.preferred.as_ref().map(|resolver| resolver.addresses(node, core)).filter(|found| !found.is_empty());
        preferred.unwrap_or_else(|| self.known.read().unwrap_or_else(PoisonError::into_inner).addresses(node, core))
    }
}
