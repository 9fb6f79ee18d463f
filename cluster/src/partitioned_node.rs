//! The calls of a `Node` whose groups are range partitions.

use crate::catalog::CATALOG;
use crate::config::PartitionConfig;
use crate::controller::{self, store_first_partition, sync_and_split};
use crate::environment::Operation;
use crate::error::{OpenError, OperationError, Rejection, RequestError};
use crate::local::{BlockingStore, Local};
use crate::partition::{Members, Record};
use crate::problem::Problem;
use crate::quarantine::QuarantinedReplica;
use crate::range::{Descriptor, KeyRange};
use crate::requests::Requests;
use crate::router::{GroupClient, Router, unavailable_problem};
use crate::service::PartitionService;
use crate::startup::{check_lost_store, logged_members};
use crate::store::PartitionStore;
use bytes::Bytes;
use raftyard_node::errors::Cause;
use raftyard_node::{GroupConfig, GroupId, Node, NodeBuilder};
use std::sync::Arc;
use std::time::Duration;

/// Adds splits, merges and requests by key to [`Node`], for programs that have their own placement service.
///
/// Start the node with [`open_partitions`](PartitionedNode::open_partitions). The node then creates the replicas of a split's child,
/// removes those of a merge's source, and syncs the store when it shuts down. Your program chooses group ids and changes memberships.
/// It also has these duties, which a [`Cluster`](crate::Cluster) performs automatically:
///
/// - A node that has caught up by a snapshot may have skipped a split. Call `join_group` there, with the replica id that the child's
///   configuration has for that node.
/// - Remove the replicas that are no longer members, and those of a source on nodes that do not host its target. A node defers every
///   snapshot that overlaps such a replica.
/// - Restart the replicas that have failed. Replace a replica that fails because it lacks the source of a merge.
/// - Replace the replicas that are [quarantined](PartitionedNode::quarantined_partitions) because their store has reported
///   corruption, or because a command has had another effect on them.
/// - Send each request, split and merge to a node that has a replica of the partition. Other nodes may not know where it is.
///
/// The node uses [`Node::calls`] for its own messages, so your program must not receive calls.
///
/// A node that was opened without partitions has no routes, and its requests return [`RequestError::Failed`]. The node of a `Cluster`
/// returns that error for splits and merges, because they must go through the cluster.
///
/// # Examples
///
/// ```
/// use raftyard_cluster::{PartitionConfig, PartitionedNode, testing::MemoryStore};
/// use raftyard_node::{GroupId, Node, NodeId, testing::TestCluster};
///
/// let network = TestCluster::new(1);
/// let (builder, first) = (network.builder(NodeId(1)), network.group_of_all(GroupId(2)));
/// let node = Node::open_partitions(builder, PartitionConfig::default(), &first, MemoryStore::default())?;
/// node.propose("pear", "green").wait()?;
///
/// let all = node.route(b"pear").ok_or("no partition")?;
/// let (left, right) = node.split(&all, "m", GroupId(3)).wait()?;
/// assert_eq!(node.read("pear", "").wait()?, "green");
/// assert_eq!(node.merge(&left, &right).wait()?.range(), all.range());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub trait PartitionedNode: sealed::Sealed {
    /// Starts a node. `first` describes the first partition, which has all keys. Pass the same `first` on all of its
    /// members.
    ///
    /// A member with a new store and a new log creates that partition only after every other member has replied that it
    /// has never had it, or after a member has replied that it has the partition with the same members. Nodes that have
    /// lost their disks therefore create no second partition. This call does not wait for the replies, but requests do.
    ///
    /// A node that is the only member of `first` asks no other node. When you add more nodes, list them in `first` too.
    ///
    /// If the store is empty or older than the start of the log, the node copies its replicas from the other members.
    ///
    /// # Errors
    /// Returns an error if a setting is invalid, if the store fails, or if the node does not start. Returns
    /// [`OpenError::Mismatch`] if the store has lost its records, and either still has data or was the only copy.
    fn open_partitions(
        builder: NodeBuilder,
        config: PartitionConfig,
        first: &GroupConfig,
        store: impl PartitionStore,
    ) -> Result<Node, OpenError>;

    /// Returns a handle whose commands and queries have this timeout instead of `request_timeout`.
    #[must_use]
    fn with_timeout(&self, timeout: Duration) -> Requests;

    /// Applies a command on the partition that has `key`, and returns the response of [`WriteBatch::apply`](crate::WriteBatch::apply).
    ///
    /// The command follows leader changes, splits and merges. It is applied **at most once**.
    ///
    /// # Errors
    /// After [`RequestError::Unknown`], the command may have been applied. After any other error, it has not been applied.
    fn propose(&self, key: impl Into<Bytes>, command: impl Into<Bytes>) -> Operation<Result<Bytes, RequestError>>;

    /// Applies a command like [`propose`](PartitionedNode::propose), but also retries it if a leader fails. The partition stores the
    /// response, and applies the command only once, even across splits and merges. This costs one more record per command.
    ///
    /// # Errors
    /// Returns [`RequestError::Unknown`] only if `request_timeout` expires, if this node stops or is removed, if the response is too
    /// large to be forwarded, or if the partition has evicted the response before a retry, because of `sessions_max` or of a `Cluster`'s
    /// other limits on sessions.
    fn propose_exactly_once(
        &self,
        key: impl Into<Bytes>,
        command: impl Into<Bytes>,
    ) -> Operation<Result<Bytes, RequestError>>;

    /// Performs a linearizable read on the partition that has `key`, and returns the response of [`PartitionStore::read`].
    ///
    /// # Errors
    /// Returns an error if no leader responds in time. Returns [`RequestError::Failed`] if the query fails on every replica,
    /// or if a [concurrent](PartitionStore::accepts_concurrent_reads) query still runs after the node's `proposal_timeout`.
    /// It is always safe to repeat a read.
    fn read(&self, key: impl Into<Bytes>, query: impl Into<Bytes>) -> Operation<Result<Bytes, RequestError>>;

    /// Returns the newest descriptor that this node knows of the partition that has `key`. It may be outdated, and is `None` while
    /// the node has not learned of that partition.
    #[must_use]
    fn route(&self, key: &[u8]) -> Option<Descriptor>;

    /// Returns the partitions whose data is on this node, in the order of their keys.
    #[must_use]
    fn local_partitions(&self) -> Vec<Descriptor>;

    /// Returns the partitions whose replica on this node is quarantined. Such a replica hands over its leadership, and
    /// serves nothing until it is replaced.
    #[must_use]
    fn quarantined_partitions(&self) -> Vec<(Descriptor, QuarantinedReplica)>;

    /// Lets this node's replica of a partition serve again. Use this only if no sound replica exists.
    ///
    /// # Errors
    /// Returns an error if the store fails. The node of a `Cluster` rejects this call, and has
    /// [`trust_replica`](crate::Cluster::trust_replica) instead.
    fn end_quarantine(&self, partition: &Descriptor) -> Operation<Result<(), RequestError>>;

    /// Splits a partition, and returns both parts. The keys from `key` on move to the new group `child`, which has the same members.
    /// No data is copied. The cluster must **never have used** the id `child`.
    ///
    /// # Errors
    /// Returns a [`Rejection`] if the key is outside the range, the descriptor is outdated, the partition is busy, or this node knows
    /// the id `child`. After [`RequestError::Unknown`], the split may still happen, so do not use that id for another split.
    fn split(
        &self,
        partition: &Descriptor,
        key: impl Into<Bytes>,
        child: GroupId,
    ) -> Operation<Result<(Descriptor, Descriptor), OperationError>>;

    /// Merges a partition with its right neighbour, and returns the result. Both must have their replicas on the same nodes. Once
    /// the merge has started, the left partition's leader completes or aborts it, even if this node fails.
    ///
    /// # Errors
    /// Returns a [`Rejection`] if the partitions are not adjacent or not on the same nodes, if a descriptor is outdated, or if a
    /// partition is busy. If a replica does not respond within `merge_timeout`, the error is [`Rejection::Aborted`]. After
    /// [`OperationError::InProgress`] or [`RequestError::Unknown`], the merge may still complete.
    fn merge(&self, left: &Descriptor, right: &Descriptor) -> Operation<Result<Descriptor, OperationError>>;
}

mod sealed {
    /// Only `Node` can implement the trait, so a later release can add methods to it.
    pub trait Sealed {}

    impl Sealed for raftyard_node::Node {}
}

impl PartitionedNode for Node {
    fn open_partitions(
        builder: NodeBuilder,
        config: PartitionConfig,
        first: &GroupConfig,
        store: impl PartitionStore,
    ) -> Result<Node, OpenError> {
        config.validate().and(config.check_node(&builder)).map_err(OpenError::Config)?;
        let stack_bytes = builder.options().apply_stack_bytes;
        builder.validate().map_err(|error| OpenError::Config(error.to_string()))?;
        if first.group <= CATALOG || first.configuration.is_joint() {
            return Err(OpenError::Config(
                "the first partition needs a group id above 1, and a configuration that is not joint".to_owned(),
            ));
        }
        let (local, _) = Local::load(builder.config().node, false, Box::new(store))?;
        let is_store_new = local.is_store_new();
        let may_be_lost = is_store_new && builder.label().read()?.is_used;
        let has_unrecorded_data = may_be_lost && local.store().has_data(&KeyRange::default())?;
        local.prepare(|_| ())?;

        let proposal_timeout = builder.config().proposal_timeout;
        let entry_bytes_max = builder.config().entry_bytes_max;
        let node = builder.open_store(Arc::clone(&local))?;

        let mut awaited = None;
        if may_be_lost && let Some(members) = logged_members(&node)? {
            check_lost_store(local.node_id(), &members, has_unrecorded_data)?;
        } else if is_store_new && config.may_bootstrap && first.configuration.member_on(local.node_id()).is_some() {
            let record = first_record(first, config.sessions_max);

            if first.configuration.members().len() == 1 {
                local.write_durably(|transaction| {
                    store_first_partition(transaction, record, true);
                    Ok(())
                })?;
            } else {
                // The program may start the other members only after this call has returned.
                local.routes().learn_record(&record);
                awaited = Some(record);
            }
        }

        let start = |node, environment| {
            let router = Arc::new(Router::new(node, local, environment, config, proposal_timeout));
            (Arc::clone(&router), controller::for_partitioned_node(&router, awaited, entry_bytes_max))
        };
        Ok(PartitionService::start(node, stack_bytes, start)?)
    }

    fn with_timeout(&self, timeout: Duration) -> Requests {
        Requests::new(router(self), timeout)
    }

    fn propose(&self, key: impl Into<Bytes>, command: impl Into<Bytes>) -> Operation<Result<Bytes, RequestError>> {
        match router(self) {
            Ok(router) => router.write(&key.into(), &command.into(), None),
            Err(error) => Operation::new(std::future::ready(Err(error))),
        }
    }

    fn propose_exactly_once(
        &self,
        key: impl Into<Bytes>,
        command: impl Into<Bytes>,
    ) -> Operation<Result<Bytes, RequestError>> {
        match router(self) {
            Ok(router) => router.write_once(None, key.into(), command.into(), None),
            Err(error) => Operation::new(std::future::ready(Err(error))),
        }
    }

    fn read(&self, key: impl Into<Bytes>, query: impl Into<Bytes>) -> Operation<Result<Bytes, RequestError>> {
        match router(self) {
            Ok(router) => router.read(&key.into(), &query.into(), None),
            Err(error) => Operation::new(std::future::ready(Err(error))),
        }
    }

    fn route(&self, key: &[u8]) -> Option<Descriptor> {
        router(self).ok()?.local().routes().descriptor_of(key).cloned()
    }

    fn local_partitions(&self) -> Vec<Descriptor> {
        let Ok(router) = router(self) else { return Vec::new() };
        router.local().table().owners().map(|hosted| hosted.record.descriptor.clone()).collect()
    }

    fn quarantined_partitions(&self) -> Vec<(Descriptor, QuarantinedReplica)> {
        router(self).map(|router| router.local().quarantined_partitions()).unwrap_or_default()
    }

    fn end_quarantine(&self, partition: &Descriptor) -> Operation<Result<(), RequestError>> {
        let router = router_without_catalog(self);
        let range = partition.range.clone();

        Operation::new(async move {
            let router = router?;
            router.local().end_quarantine(&range);

            let stored = router.storage().unblock(BlockingStore::sync_with_marks).await;
            stored.map_err(|error| Problem::new(Cause::MachineFailed, error).into_unknown())
        })
    }

    fn split(
        &self,
        partition: &Descriptor,
        key: impl Into<Bytes>,
        child: GroupId,
    ) -> Operation<Result<(Descriptor, Descriptor), OperationError>> {
        let (router, partition, key) = (router_without_catalog(self), partition.clone(), key.into());
        Operation::new(async move {
            let router = router?;
            let groups = GroupClient::new(&router);
            groups.check_split(&partition, &key)?;
            let is_known = router.local().routes().descriptor(child).is_some();
            let location = router.node().group(child).locate().await.map_err(|error| match error.is_retryable() {
                true => unavailable_problem(error).into_unavailable(),
                false => unavailable_problem(error).into_failed(),
            })?;
            if child <= CATALOG || is_known || location != raftyard_node::requests::GroupLocation::Unknown {
                return Err(Rejection::GroupExists(child).into());
            }
            sync_and_split(&groups, &partition, &key, child).await
        })
    }

    fn merge(&self, left: &Descriptor, right: &Descriptor) -> Operation<Result<Descriptor, OperationError>> {
        let (router, left, right) = (router_without_catalog(self), left.clone(), right.clone());
        Operation::new(async move {
            let groups = GroupClient::new(&router?);
            groups.check_merge(&left, &right)?;
            groups.merge(&left, &right).await
        })
    }
}

fn router(node: &Node) -> Result<Arc<Router>, RequestError> {
    let problem =
        || Problem::new(Cause::InvalidRequest, "this node has no partitions; start it with Node::open_partitions");
    let service = node.service::<PartitionService>().ok_or_else(|| problem().into_failed())?;
    Ok(Arc::clone(&service.router))
}

/// A catalog allocates the ids of children, and moves partitions together for a merge. A caller must not bypass it.
fn router_without_catalog(node: &Node) -> Result<Arc<Router>, RequestError> {
    let router = router(node)?;
    if router.local().has_catalog() {
        let problem =
            "this node belongs to a Cluster; call Cluster::split, Cluster::merge or Cluster::trust_replica instead";
        return Err(Problem::new(Cause::InvalidRequest, problem).into_failed());
    }
    Ok(router)
}

fn first_record(first: &GroupConfig, sessions_max: u32) -> Record {
    let descriptor = Descriptor { group: first.group, range: KeyRange::default(), generation: 1, next: None };
    let members = match first.preferred_leader {
        Some(node) => first.configuration.clone().preferring(node),
        None => first.configuration.clone(),
    };

    Record::new(descriptor, Members::initial(members), sessions_max)
}
