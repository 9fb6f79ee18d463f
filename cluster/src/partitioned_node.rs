//! A node whose groups are range partitions.

use crate::catalog::CATALOG;
use crate::config::PartitionConfig;
use crate::controller::{Controller, sync_and_split};
use crate::environment::{BoxFuture, Environment, Host, Operation};
use crate::error::{OpenError, OperationError, Rejection, RequestError};
use crate::local::Local;
use crate::lock;
use crate::partition::{Members, Record};
use crate::range::{Descriptor, KeyRange};
use crate::router::{Membership, Router, check_merge, check_split};
use crate::store::PartitionStore;
use bytes::Bytes;
use futures_lite::FutureExt;
use raftyard_node::errors::CoreLost;
use raftyard_node::store::Store;
use raftyard_node::{GroupConfig, GroupId, Node, NodeBuilder};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::{fmt, io};

/// A [`Node`] whose groups are range partitions, for programs that have their own placement service.
///
/// It splits and merges partitions, creates the replicas of a split's child, and removes those of a merge's source. Your program
/// chooses group ids and changes memberships, with the methods of [`node`](PartitionedNode::node). It also has two duties that a
/// [`Cluster`](crate::Cluster) performs automatically:
///
/// - A node that has caught up by a snapshot may have skipped a split. Call `join_group` there, with the replica id that the child's
///   configuration has for that node.
/// - Remove the replicas that are no longer members, and those of a source on nodes that do not host its target. A node defers every
///   snapshot that overlaps such a replica.
///
/// The node uses [`Node::calls`] for its own messages, so your program must not receive calls.
pub struct PartitionedNode {
    router: Arc<Router>,
    // The fields are dropped in this order, so the controller stops before the node.
    controller: Option<ControllerThread>,
    node: Node,
}

impl PartitionedNode {
    /// Starts a node. If `store` is new and `first` has a member on this node, the node creates the first partition, which has all
    /// keys. Pass the same `first` on all of its members. Clear [`may_bootstrap`](PartitionConfig::may_bootstrap) afterwards.
    ///
    /// # Errors
    /// Returns an error if a setting is invalid, if the store fails, or if the node does not start.
    pub fn open(
        builder: NodeBuilder,
        config: PartitionConfig,
        first: &GroupConfig,
        store: impl PartitionStore,
    ) -> Result<PartitionedNode, OpenError> {
        config.validate()?;
        builder.validate().map_err(|error| OpenError::Config(error.to_string()))?;
        if first.group <= CATALOG || first.configuration.is_joint() {
            return Err(OpenError::Config(
                "the first partition needs a group id above 1, and a configuration that is not joint".to_owned(),
            ));
        }
        let (local, _) = Local::load(builder.config().node, false, Box::new(store))?;
        local.write(|transaction| {
            if transaction.is_store_new() && config.may_bootstrap && first.configuration.member_on(local.own).is_some()
            {
                let descriptor =
                    Descriptor { group: first.group, range: KeyRange::default(), generation: 1, next: None };
                let members = first
                    .preferred_leader
                    .into_iter()
                    .fold(first.configuration.clone(), |members, node| members.preferring(node));
                transaction.create(Record::new(descriptor, Members::initial(members), config.sessions_max));
            }
            Ok(())
        })?;
        local.sync()?;
        let node = builder.open_store(Arc::clone(&local))?;
        let start = |node, environment| {
            let router = Arc::new(Router::new(node, local, environment, config));
            (Arc::clone(&router), Controller::new(router, None).run())
        };
        Ok(PartitionedNode::start(node, start)?)
    }

    /// Runs the controller that `create` returns on a new thread.
    pub(crate) fn start(
        node: Node,
        create: impl FnOnce(Node, Arc<dyn Environment>) -> (Arc<Router>, BoxFuture<()>),
    ) -> io::Result<PartitionedNode> {
        let ((stop, stopped), (in_use, released)) = (flume::bounded::<()>(0), flume::bounded::<()>(0));
        let (router, controller) = create(node.detached(), Arc::new(Host::new(&in_use)));
        let stopping = Arc::clone(&router);
        let thread = std::thread::Builder::new().name("raftyard-cluster".to_owned()).spawn(move || {
            futures_lite::future::block_on(async { stopped.recv_async().await.unwrap_or_default() }.or(controller));
            *lock(&stopping.membership) = Membership::Stopped;
            drop((stopping, in_use));
            let _ = released.recv();
        })?;
        Ok(PartitionedNode { router, controller: Some(ControllerThread(Some((stop, thread)))), node })
    }

    /// Wraps a node whose controller the caller runs.
    pub(crate) const fn without_thread(node: Node, router: Arc<Router>) -> PartitionedNode {
        PartitionedNode { router, controller: None, node }
    }

    /// Returns the underlying node, for status queries, events and membership changes.
    #[must_use]
    pub const fn node(&self) -> &Node {
        &self.node
    }

    /// Applies a command on the partition that has `key`, and returns the response of [`WriteBatch::apply`](crate::WriteBatch::apply).
    ///
    /// The command follows leader changes, splits and merges. It is applied **at most once**.
    ///
    /// # Errors
    /// After [`RequestError::Unknown`], the command may have been applied. After any other error, it has not been applied.
    pub fn propose(&self, key: impl Into<Bytes>, command: impl Into<Bytes>) -> Operation<Result<Bytes, RequestError>> {
        let (router, key, command) = (Arc::clone(&self.router), key.into(), command.into());
        Operation::new(async move { router.write(key, command).await })
    }

    /// Applies a command like [`propose`](PartitionedNode::propose), but also retries it if a leader fails. The partition stores the
    /// response, and applies the command only once, even across splits and merges. This costs one more record per command.
    ///
    /// # Errors
    /// Returns [`RequestError::Unknown`] only if `request_timeout` expires, if this node stops or is removed, if the response is too
    /// large to be forwarded, or if more than `sessions_max` other clients have used the partition since the command was first sent.
    pub fn propose_exactly_once(
        &self,
        key: impl Into<Bytes>,
        command: impl Into<Bytes>,
    ) -> Operation<Result<Bytes, RequestError>> {
        let (router, key, command) = (Arc::clone(&self.router), key.into(), command.into());
        Operation::new(async move { router.write_exactly_once(key, command).await })
    }

    /// Performs a linearizable read on the partition that has `key`, and returns the response of [`PartitionStore::read`].
    ///
    /// # Errors
    /// Returns an error if no leader responds in time. It is always safe to repeat a read.
    pub fn read(&self, key: impl Into<Bytes>, query: impl Into<Bytes>) -> Operation<Result<Bytes, RequestError>> {
        let (router, key, query) = (Arc::clone(&self.router), key.into(), query.into());
        Operation::new(async move { router.read(key, query).await })
    }

    /// Returns the newest descriptor that this node knows of the partition that has `key`. It may be outdated, and is `None` while
    /// the node has not learned of that partition.
    #[must_use]
    pub fn route(&self, key: &[u8]) -> Option<Descriptor> {
        self.router.local.routes().descriptor_of(key).cloned()
    }

    /// Returns the partitions whose data is on this node, in the order of their keys.
    #[must_use]
    pub fn local_partitions(&self) -> Vec<Descriptor> {
        self.router.local.table().owners().map(|hosted| hosted.record.descriptor.clone()).collect()
    }

    /// Splits a partition, and returns both parts. The keys from `key` on move to the new group `child`, which has the same members.
    /// No data is copied. The cluster must **never have used** the id `child`.
    ///
    /// # Errors
    /// Returns a [`Rejection`] if the key is outside the range, the descriptor is outdated, or the partition is busy.
    pub fn split(
        &self,
        partition: &Descriptor,
        key: impl Into<Bytes>,
        child: GroupId,
    ) -> Operation<Result<(Descriptor, Descriptor), OperationError>> {
        let (router, partition, key) = (Arc::clone(&self.router), partition.clone(), key.into());
        Operation::new(async move {
            check_split(&router.local, &partition, &key)?;
            let is_known = router.local.routes().descriptor(child).is_some();
            let location =
                router.node.group(child).locate().await.map_err(|error| RequestError::Failed(error.to_string()))?;
            if child <= CATALOG || is_known || location != raftyard_node::requests::GroupLocation::Unknown {
                return Err(Rejection::GroupExists(child).into());
            }
            sync_and_split(&router, &partition, &key, child).await
        })
    }

    /// Merges a partition with its right neighbour, and returns the result. Both must have their replicas on the same nodes. Once
    /// the merge has started, the left partition's leader completes or aborts it, even if this node fails.
    ///
    /// # Errors
    /// Returns a [`Rejection`] if the partitions are not adjacent or not on the same nodes, if a descriptor is outdated, or if a
    /// partition is busy. If a replica does not respond within `merge_timeout`, the error is [`Rejection::Aborted`].
    pub fn merge(&self, left: &Descriptor, right: &Descriptor) -> Operation<Result<Descriptor, OperationError>> {
        let (router, left, right) = (Arc::clone(&self.router), left.clone(), right.clone());
        Operation::new(async move {
            check_merge(&router.local, &left, &right)?;
            router.merge(&left, &right).await
        })
    }

    /// Stops the background work, and returns the node. Use this to pass the node to `TestCluster::lose_power`. Pending operations
    /// fail as they do after a shutdown.
    #[must_use]
    pub fn into_node(self) -> Node {
        drop(self.controller);
        self.node
    }

    /// Stops the node, blocks until it has stopped, and syncs the store. The store is dropped when the last [`Operation`] is
    /// dropped.
    ///
    /// # Errors
    /// Returns the errors of [`Node::shutdown`]. A failed sync is only logged, because the node's log still has the writes.
    pub fn shutdown(self) -> Result<(), CoreLost> {
        let local = Arc::clone(&self.router.local);
        self.into_node().shutdown()?;
        // A restart would replay the unsynced writes from the log, but a recovery reads only the store.
        if let Err(error) = local.sync() {
            tracing::warn!(%error, "cannot sync the store, so it may lack the latest writes until the node restarts");
        }
        Ok(())
    }
}

impl fmt::Debug for PartitionedNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PartitionedNode").field("node", &self.node.id()).finish_non_exhaustive()
    }
}

/// Dropping this stops the controller, and waits for its calls to the store.
struct ControllerThread(Option<(flume::Sender<()>, JoinHandle<()>)>);

impl Drop for ControllerThread {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            drop(thread.join());
        }
    }
}
