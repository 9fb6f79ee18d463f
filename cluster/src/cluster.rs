//! A node of a cluster that places, routes, splits and merges its partitions automatically.

use crate::audit::logged;
use crate::backup::{self, Backup, BackupError, Earlier, JobKind, JobStatus, Jobs, OpenInput};
use crate::catalog::controls::Boundaries;
use crate::catalog::{Amendment, Catalog, Command, NodeChange, NodeState};
use crate::config::{ClusterConfig, NodeSpec, RETAIN_BYTES_PER_CORE, check_nodes};
use crate::controller::{self, Handles, Verification, View, explain_large_id, replacing};
#[cfg(feature = "simulation")]
use crate::environment::BoxFuture;
use crate::environment::{Environment, Operation};
use crate::error::{OpenError, OperationError, Rejection, RequestError};
use crate::identity::ClusterId;
use crate::partition::Page;
use crate::partitioned_node::PartitionedNode;
use crate::problem::Problem;
use crate::range::{Descriptor, Direction, KeyRange};
use crate::recovery::PartialRecovery;
use crate::requests::Requests;
use crate::requests::scan::Scan;
use crate::router::{Membership, Router};
use crate::service::PartitionService;
use crate::settings::SharedSettings;
use crate::startup::{NodeSetup, PreparedCluster, logged_members};
use crate::status::{ClusterStatus, Gatherer};
use crate::store::PartitionStore;
#[cfg(feature = "metrics")]
use crate::tasks::Tasks;
use bytes::Bytes;
use raftyard_node::errors::{Cause, CoreLost};
use raftyard_node::service::{NameCache, Ticket};
use raftyard_node::settings::HostPort;
use raftyard_node::{Node, NodeBuilder, NodeId};
use std::fmt;
use std::io::{Read, Seek, Write};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// A node whose data may belong to another cluster waits this long for the nodes in its settings before it starts.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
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
    pub(crate) router: Arc<Router>,
    pub(crate) parts: Handles,
    pub(crate) jobs: Jobs,
    #[cfg(feature = "metrics")]
    pub(crate) tasks: Tasks,
    pub(crate) node: Node,
    pub(crate) id_source: IdSource,
}

/// Where a node's id comes from. The nodes of a cluster usually share their settings, so only a node that has no id
/// in its settings expects that other nodes wait for one.
#[derive(Clone)]
pub(crate) enum IdSource {
    Settings,
    Stored,
    /// The node runs under a ticket.
    Awaited {
        /// Receives the node that runs under the real id.
        successor: Arc<OnceLock<Cluster>>,
        /// Whether the settings of that node allow `create`.
        may_create: bool,
    },
}

impl Cluster {
    /// Starts a node. With an empty store, the node then waits in the background until [`create`](Cluster::create) or
    /// [`add_node`](Cluster::add_node) lists it, or until it has created the cluster with the other `initial_nodes`. The call waits for
    /// other nodes for at most a second, and only if they may show that this node must not start. It also waits at most
    /// a second for host names to resolve, and starts even if they do not.
    ///
    /// If the directories name this node as the cluster's only voter, they may be an old copy. The node then serves
    /// only after the other nodes in its settings have replied, except those that the cluster has removed.
    ///
    /// The builder needs a listening address but no peers, because the cluster knows their addresses. If the builder has a
    /// resolver, the addresses from that resolver take precedence. Otherwise, the node logs a warning if it listens on another
    /// address than the cluster has for it.
    ///
    /// # Errors
    /// Returns an error if a setting is invalid, if the store fails or has data that no node has written, or if the node does not start.
    /// Returns [`OpenError::Mismatch`] if the store or the log directory belongs to another cluster, or if the node is too old for it.
    /// A node with an empty store and a used log copies its replicas, and returns that error if no other node has any.
    pub fn open(builder: NodeBuilder, config: ClusterConfig, store: impl PartitionStore) -> Result<Cluster, OpenError> {
        let builder = builder.with_default_retention(RETAIN_BYTES_PER_CORE);
        builder.validate().map_err(|error| OpenError::Config(error.to_string()))?;
        config.partitions.check_node(&builder).map_err(OpenError::Config)?;
        let builder = builder.with_default_cores(store.accepts_concurrent_batches())?;
        let stack_bytes = builder.options().apply_stack_bytes;

        // With a resolver, the catalog's addresses need not be used.
        let has_sockets = builder.config().listen.port() != TEST_CLUSTER_PORT;
        let listen = (has_sockets && builder.options().resolver.is_none()).then_some(builder.config().listen);
        let setup = NodeSetup {
            id: builder.config().node,
            entry_bytes_max: builder.config().entry_bytes_max,
            proposal_timeout: builder.config().proposal_timeout,
            label: builder.label(),
            resolver: builder.options().resolver.clone(),
            listen,
            names: NameCache::default(),
            nonce: crate::environment::nonce(),
        };
        let mut prepared = PreparedCluster::new(setup, config, store)?;
        let node = builder.resolver(prepared.resolver()).open_store(Arc::clone(&prepared.local))?;
        if prepared.may_be_lost {
            prepared.check_log(logged_members(&node)?)?;
        }

        let addresses = Arc::clone(&prepared.addresses);
        if has_sockets {
            addresses.watch_open_files(node.cores());
        }

        let jobs = Jobs::default();
        let mut created = None;
        let node = PartitionService::start(node, stack_bytes, |node, environment| {
            let router = prepared.router(node, environment);
            let (parts, work) = controller::for_cluster(&router, prepared, jobs.lister());
            created = Some((Arc::clone(&router), parts));
            (router, work)
        })?;
        let (router, parts) = created.expect("the controller was created");

        if let Some(listen) = listen {
            addresses.set_listen(router.context().node_id(), listen);
        }
        Cluster::new(router, parts, jobs, node).check_with_peers()
    }

    /// Creates a new cluster of `nodes`, and returns its identity. Call this once, on any of those nodes. All of them must be running
    /// with empty stores and the same settings from [`ClusterConfig::join`], and must include every address in those settings.
    /// Nodes that [wait for an id](crate::PendingCluster) get the ids in the list.
    ///
    /// # Errors
    /// Returns [`Rejection::ClusterExists`] if one of the nodes already belongs to a cluster, so a repeated call is harmless. Returns
    /// another [`Rejection`] if the settings differ, or if a node runs an earlier release.
    /// After [`OperationError::InProgress`], the creation completes when all nodes run.
    /// With [`adopt_data`](ClusterConfig::adopt_data), an interrupted call may leave a cluster of only this node. Complete it with
    /// [`add_node`](Cluster::add_node).
    pub fn create(&self, nodes: impl IntoIterator<Item = NodeSpec>) -> Operation<Result<ClusterId, OperationError>> {
        let cluster = self.detached();
        let nodes: Vec<_> = nodes.into_iter().collect();

        logged("create a cluster", async move {
            cluster.assign_initial_ids(&nodes).await?;
            cluster.current().parts.bootstrap.create(nodes).await
        })
    }

    /// Returns the highest [`application_version`](ClusterConfig::application_version) that every node supports, including the nodes
    /// that are down. Propose a new kind of command only if this version is high enough. The version never decreases, and a node with
    /// a lower version can no longer start or connect. It is zero until this node has learned it.
    #[must_use]
    pub fn application_version(&self) -> u64 {
        self.router.local().manifest().map_or(0, |manifest| manifest.versions.application)
    }

    /// Returns the underlying node, for its health, its events and the status of its replicas.
    #[must_use]
    pub const fn node(&self) -> &Node {
        &self.node
    }

    /// Returns a handle whose commands and queries have this timeout instead of `request_timeout`.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Requests {
        Requests::new(Ok(Arc::clone(&self.router)), timeout)
    }

    /// Applies a command at most once. See [`PartitionedNode::propose`].
    pub fn propose(&self, key: impl Into<Bytes>, command: impl Into<Bytes>) -> Operation<Result<Bytes, RequestError>> {
        self.propose_borrowed(&key.into(), &command.into())
    }

    /// Saves the C library a copy of each command. This is not part of the supported API.
    #[doc(hidden)]
    pub fn propose_borrowed(&self, key: &[u8], command: &[u8]) -> Operation<Result<Bytes, RequestError>> {
        Arc::clone(&self.router).write(key, command, None)
    }

    /// Applies a command exactly once, even if its leader fails. See [`PartitionedNode::propose_exactly_once`].
    pub fn propose_exactly_once(
        &self,
        key: impl Into<Bytes>,
        command: impl Into<Bytes>,
    ) -> Operation<Result<Bytes, RequestError>> {
        Arc::clone(&self.router).write_once(None, key.into(), command.into(), None)
    }

    /// Applies a command once, however often it is proposed with the same `id` and `key` through any node. A repetition returns the
    /// first response. Use this if your own clients retry, and give each request a unique id, such as a
    /// UUID. The partition remembers the id for at least [`session_timeout`](ClusterConfig::session_timeout).
    ///
    /// # Errors
    /// An empty id is rejected. So is a different command with a remembered id, with the cause `RequestIdReused`.
    ///
    /// After any error, it is safe to start another call within that time of the first call. If a call is delayed until the
    /// partition may have forgotten the id, it fails with [`RequestError::Unknown`] and is not applied again. The same
    /// holds for a repetition whose response was evicted because of
    /// [`session_bytes_max`](ClusterConfig::session_bytes_max). The error is [`RequestError::Unavailable`] while the
    /// partition's ids exceed 32 times that size.
    pub fn propose_with_id(
        &self,
        id: impl Into<Bytes>,
        key: impl Into<Bytes>,
        command: impl Into<Bytes>,
    ) -> Operation<Result<Bytes, RequestError>> {
        Arc::clone(&self.router).write_once(Some(id.into()), key.into(), command.into(), None)
    }

    /// Performs a linearizable read. See [`PartitionedNode::read`].
    pub fn read(&self, key: impl Into<Bytes>, query: impl Into<Bytes>) -> Operation<Result<Bytes, RequestError>> {
        Arc::clone(&self.router).read(&key.into(), &query.into(), None)
    }

    /// Iterates over the keys and values in a range, which it reads with [`scan_page`](Cluster::scan_page).
    ///
    /// A key that exists throughout the scan appears exactly once, even if partitions split, merge or move. **The scan
    /// is not atomic across partitions or pages,** so it may see a concurrent write and miss an earlier concurrent
    /// write.
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard_cluster::{Cluster, Direction, KeyRange, RequestError};
    /// # fn print_newest(cluster: &Cluster) -> Result<(), RequestError> {
    /// for pair in cluster.scan(KeyRange::with_prefix("orders/"), Direction::Backward).limit(10) {
    ///     let (key, value) = pair?;
    ///     println!("{key:?}: {value:?}");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn scan(&self, range: KeyRange, direction: Direction) -> Scan {
        let router = Arc::clone(&self.router);
        let read_page = move |range, limit| Arc::clone(&router).scan_page(range, direction, limit, None);

        Scan::new(range, direction, Box::new(read_page))
    }

    /// Reads the first page of a range, in one linearizable read of one partition. The page has at most `limit` pairs,
    /// and at most 256 KiB unless its only pair is larger. To continue, pass [`Page::rest`] to any node.
    ///
    /// # Errors
    /// Returns the errors of [`read`](Cluster::read). The cause is `Unsupported` if the store lacks
    /// [`scan_pairs`](PartitionStore::scan_pairs).
    pub fn scan_page(
        &self,
        range: KeyRange,
        direction: Direction,
        limit: usize,
    ) -> Operation<Result<Page, RequestError>> {
        Arc::clone(&self.router).scan_page(range, direction, limit, None)
    }

    /// Deletes all keys in a range with [`WriteBatch::clear`](crate::WriteBatch::clear), one partition at a time and in
    /// ascending order. Each partition has its own `request_timeout`.
    ///
    /// A successful call has deleted each key exactly once, even if partitions split, merge or move, and never affects
    /// a later write. **It is not atomic across partitions,** so a reader may see a partly deleted range.
    ///
    /// # Errors
    /// After [`RequestError::Unknown`], a part of the range may have been deleted, and the step in flight may still be
    /// applied. The other errors mean that nothing was deleted. The cause is `TooLarge` if a bound has more than 4,096
    /// bytes.
    pub fn delete_range(&self, range: KeyRange) -> Operation<Result<(), RequestError>> {
        Arc::clone(&self.router).delete_range(range, None)
    }

    /// Returns the partition that has `key`, as far as this node knows. See [`PartitionedNode::route`].
    #[must_use]
    pub fn route(&self, key: &[u8]) -> Option<Descriptor> {
        self.node.route(key)
    }

    /// Returns the node that leads the partition of `key`, as far as this node knows. A client that sends its requests to that node
    /// saves a hop. The result is only a hint, because every node accepts every request.
    ///
    /// A node without a replica of the partition learns the leader from its own requests, and returns `None` before the first one.
    /// If it has only sent follower reads, it may return another voter.
    #[must_use]
    pub fn leader_of(&self, key: &[u8]) -> Option<NodeId> {
        self.router.local().leader_of(key).map(|(_, leader)| leader)
    }

    /// Returns the partitions whose data is on this node, in the order of their keys.
    #[must_use]
    pub fn local_partitions(&self) -> Vec<Descriptor> {
        self.node.local_partitions()
    }

    /// Splits a partition at `key`, and returns both parts. No data is copied.
    ///
    /// # Errors
    /// Returns a [`Rejection`] if the key is outside the range or inside a [unit](PartitionStore::unit_length), the
    /// descriptor is outdated, or the partition is being merged.
    pub fn split(
        &self,
        partition: &Descriptor,
        key: impl Into<Bytes>,
    ) -> Operation<Result<(Descriptor, Descriptor), OperationError>> {
        let catalog = Arc::clone(&self.parts.catalog);
        let groups = self.parts.views.groups.clone();
        let splitter = Arc::clone(&self.parts.splitter);
        let partition = partition.clone();
        let key = key.into();

        logged(format!("split partition {}", partition.group), async move {
            groups.check_split(&partition, &key)?;
            let is_merging = |view: &View| {
                view.entries.get(partition.group).is_some_and(|entry| Catalog::is_merging(&view.entries, entry))
            };
            if is_merging(&catalog.view()) {
                return Err(Rejection::Conflict(partition.group).into());
            }
            splitter.split(&partition, &key).await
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
    /// A merge is also rejected if more replicas share a zone in the left partition than in the right partition.
    /// Returns [`OperationError::InProgress`] if the merge takes longer than `request_timeout`, or if this node stops meanwhile.
    /// Returns [`RequestError::Unknown`] if the cluster has given up the merge after three aborted attempts, or
    /// because it would fill a node or reduce the spread over zones.
    pub fn merge(&self, left: &Descriptor, right: &Descriptor) -> Operation<Result<Descriptor, OperationError>> {
        let catalog = Arc::clone(&self.parts.catalog);
        let groups = self.parts.views.groups.clone();
        let left = left.clone();
        let right = right.clone();

        let change = format!("merge the partitions {} and {}", left.group, right.group);
        logged(change, async move { controller::request_merge(&catalog, &groups, &left, &right).await })
    }

    /// Compares the [checksums](PartitionStore::checksum) of a partition's replicas at one log position. The partition keeps serving. A
    /// replica that differs from a majority is [quarantined](crate::QuarantinedReplica), and is then replaced automatically.
    /// If no checksum has a majority, all compared voters are quarantined until another replica or the operator decides.
    ///
    /// # Errors
    /// Returns an error if the partition was merged away, or has no leader within `request_timeout`.
    pub fn verify(&self, partition: &Descriptor) -> Operation<Result<Verification, OperationError>> {
        let groups = self.parts.views.groups.clone();
        let partition = partition.clone();

        Operation::new(async move { controller::verify(&groups, &partition).await })
    }

    /// Discards a partition's replica on `node`. The cluster then copies the partition to that node again, and the partition has one
    /// replica fewer until the [`status`](Cluster::status) is settled.
    ///
    /// # Errors
    /// Returns a [`Rejection`] if the partition's range has changed, if the node has no such replica, if the partition already lacks a
    /// replica, or if the other replicas are not a healthy majority or are all known to be faulty.
    pub fn replace_replica(&self, partition: &Descriptor, node: NodeId) -> Operation<Result<(), OperationError>> {
        let verifier = Arc::clone(&self.parts.verifier);
        let partition = partition.clone();

        let change = format!("replace the replica of partition {} on node {node}", partition.group);
        logged(change, async move { verifier.replace_replica(&partition, node).await })
    }

    /// Decides that the replica on `node` has the right data, for a partition that has
    /// [no sound copy](crate::PartitionProblem::NoSoundCopy). That replica serves again. **The cluster then replaces every
    /// replica that differs from it,** including those that are down now, so copy their stores first if you can.
    ///
    /// # Errors
    /// Returns a [`Rejection`] if the partition's range has changed, if the node has no running voter of the partition,
    /// or if another running voter is sound. Returns [`RequestError::Unknown`] if the other voters first need a
    /// snapshot that takes longer than `request_timeout`. Repeat the call in that case.
    pub fn trust_replica(&self, partition: &Descriptor, node: NodeId) -> Operation<Result<(), OperationError>> {
        let verifier = Arc::clone(&self.parts.verifier);
        let partition = partition.clone();

        let change = format!("trust the replica of partition {} on node {node}", partition.group);
        logged(change, async move { verifier.trust_replica(&partition, node).await })
    }

    /// Returns the ranges that [`recover_partitions`](Cluster::recover_partitions) would recover now, and what they
    /// may lose. Nothing is changed.
    ///
    /// # Errors
    /// Returns a [`Rejection`] if a `lost` node responds or another node does not, if the catalog has lost its
    /// majority, or during a restore.
    pub fn plan_recovery(
        &self,
        lost: impl IntoIterator<Item = NodeId>,
    ) -> Operation<Result<PartialRecovery, OperationError>> {
        let catalog = Arc::clone(&self.parts.catalog);
        let groups = self.parts.views.groups.clone();
        let lost = lost.into_iter().collect();

        Operation::new(async move { controller::plan_recovery(&catalog, &groups, &lost).await })
    }

    /// **Permanently bans the `lost` nodes,** and recovers the partitions that have no majority without them. Each such
    /// range continues from its newest surviving copy, or starts empty, so **it can lose acknowledged writes.** All
    /// other partitions keep serving. The cluster then replicates the recovered ranges in the background.
    ///
    /// # Errors
    /// Returns the errors of [`plan_recovery`](Cluster::plan_recovery). After [`RequestError::Unknown`], or if the call
    /// is interrupted, repeat it on any node. The result of that call omits the ranges that are already recovered.
    pub fn recover_partitions(
        &self,
        lost: impl IntoIterator<Item = NodeId>,
    ) -> Operation<Result<PartialRecovery, OperationError>> {
        let catalog = Arc::clone(&self.parts.catalog);
        let groups = self.parts.views.groups.clone();
        let lost = lost.into_iter().collect();

        logged("recover the partitions of lost nodes", async move {
            controller::recover_partitions(&catalog, &groups, &lost).await
        })
    }

    /// Writes a backup of the whole cluster to a new file on this host. The cluster keeps serving. The backup contains every write that
    /// was acknowledged before the call. The file gets its name only when it is complete and fsynced. The backup has no
    /// sessions and no settings. Each partition is checked against a second replica if that is possible, which
    /// [`Backup::is_checked`] reports.
    ///
    /// If the store has [cheap snapshots](crate::PartitionStore::has_cheap_snapshots), all partitions are from one
    /// moment. The commands of all nodes wait briefly for that, and for less than a second in any case. If no such
    /// moment can be captured, the backup continues partition by partition, and [`Backup::consistency`] has the reason.
    ///
    /// Until then, the file's name ends in `.raftyard.partial`. If this node crashes or stops, that file stays for
    /// [`resume_backup`](Cluster::resume_backup). Any other error deletes it, and so does dropping the operation.
    ///
    /// # Errors
    /// Returns an error if the file exists or cannot be written, or if a partition has no leader within `request_timeout`.
    pub fn backup(&self, path: impl Into<PathBuf>) -> Operation<Result<Backup, BackupError>> {
        self.backup_to_file(path.into(), Earlier::Replace)
    }

    /// Continues an interrupted [`backup`](Cluster::backup) of this cluster, and copies only the partitions that its
    /// partial file lacks. Without such a file, it starts a new backup. **The backup contains the writes that were
    /// acknowledged before its first call,** and may lack later writes. Its partitions are not from one moment.
    ///
    /// # Errors
    /// See `backup`. The partial file stays for the next call, unless the job is [cancelled](Cluster::cancel_backup).
    pub fn resume_backup(&self, path: impl Into<PathBuf>) -> Operation<Result<Backup, BackupError>> {
        self.backup_to_file(path.into(), Earlier::Resume)
    }

    /// Restores a backup into this cluster, which must be new but may have any number of nodes. Its store must accept the snapshots of
    /// the store that was copied. The whole file is checked first. The cluster then serves no requests until the restore has completed,
    /// so start the clients afterwards. If the call is interrupted, repeat it with the same backup on any node.
    /// That call skips the partitions that are complete.
    ///
    /// # Errors
    /// Returns an error if the backup is incomplete or corrupt, if the cluster has data or a lower `application_version` than the
    /// backup, or if a partition is unavailable. Returns [`Rejection::AlreadyRestored`] if an earlier call has completed the restore.
    pub fn restore(&self, path: impl Into<PathBuf>) -> Operation<Result<Backup, BackupError>> {
        let path = path.into();
        self.restore_input(Box::new(move || Ok(Box::new(backup::open_file(&path)?))))
    }

    /// Writes a backup like [`backup`](Cluster::backup), but to any writer, such as an upload. The writer may block. Afterwards,
    /// make its data durable yourself.
    ///
    /// # Errors
    /// See `backup`. After an error, the data that was written is recognised as incomplete.
    pub fn backup_to(&self, writer: impl Write + Send + 'static) -> Operation<Result<Backup, BackupError>> {
        let cluster = backup::ClusterClient::new(&self.parts);
        let job = self.jobs.start(JobKind::Backup);

        logged("write a backup", async move {
            backup::announced(&cluster, &job, backup::write(&cluster, &job, Box::new(writer))).await
        })
    }

    /// Resumes a backup without a file. This is not part of the supported API.
    #[cfg(feature = "simulation")]
    #[doc(hidden)]
    pub fn resume_backup_to(
        &self,
        earlier: Bytes,
        writer: Box<dyn Write + Send>,
    ) -> Operation<Result<Backup, BackupError>> {
        let cluster = backup::ClusterClient::new(&self.parts);
        let job = self.jobs.start(JobKind::Backup);

        Operation::new(async move { backup::simulation::resume(&cluster, &job, earlier, writer).await })
    }

    /// Restores a backup like [`restore`](Cluster::restore), but from any reader. The backup must start at the reader's offset 0.
    ///
    /// # Errors
    /// See `restore`.
    pub fn restore_from(&self, reader: impl Read + Seek + Send + 'static) -> Operation<Result<Backup, BackupError>> {
        self.restore_input(Box::new(|| Ok(Box::new(reader))))
    }

    /// Returns the progress of the backups and restores that run on this node, from the oldest to the newest. A job is
    /// listed from its call until its operation has completed or is dropped.
    #[must_use]
    pub fn jobs(&self) -> Vec<JobStatus> {
        self.jobs.list()
    }

    /// Cancels the backup with this [id](JobStatus::id), and returns whether it runs on this node. Its operation
    /// deletes the partial file and fails with [`BackupError::Cancelled`], unless it has already written everything.
    pub fn cancel_backup(&self, id: u64) -> bool {
        self.jobs.cancel(|job| job.id == id && job.kind == JobKind::Backup)
    }

    /// Cancels a restore that runs on any node or was interrupted, and **deletes all data of the cluster.** The cluster
    /// then serves requests, and accepts any backup. If no restore has started, the call deletes nothing.
    ///
    /// # Errors
    /// Returns [`Rejection::AlreadyRestored`] if the restore has completed. After any other error, repeat the call
    /// on any node.
    pub fn cancel_restore(&self) -> Operation<Result<(), BackupError>> {
        let cluster = backup::ClusterClient::new(&self.parts);
        let jobs = self.jobs.clone();

        logged("cancel the restore", async move { backup::cancel_restore(&cluster, &jobs).await })
    }

    /// Adds a node, which then receives its share of the partitions. Start it before or after this call, with an empty directory and
    /// an empty store.
    ///
    /// # Errors
    /// Returns a [`Rejection`] if the id was used before, if another node has the address, or while a member lists only
    /// itself in `initial_nodes` and so would create a second cluster from an empty directory. A host name is stored
    /// in a second step, so repeat the call after any other error.
    pub fn add_node(&self, node: NodeSpec) -> Operation<Result<(), OperationError>> {
        let cluster = self.detached();
        let id = node.id;

        logged(format!("add node {id} at {}", node.host_port()), async move {
            cluster.parts.bootstrap.check_addition(id).await?;
            cluster.parts.naming.add_node(node).await?;
            cluster.offer_id(id).await
        })
    }

    /// Adds the node that runs at `address`, and returns its id. A node that [waits for an id](crate::PendingCluster)
    /// gets an id that the cluster has never used. Pass an empty `zone` for none.
    ///
    /// If a member has had this address and has stopped, it stays listed until you [remove](Cluster::remove_node) it.
    ///
    /// # Errors
    /// Returns the errors of [`add_node`](Cluster::add_node), and an error if no node replies within `request_timeout`,
    /// or if the node has the data of a removed node. It is safe to repeat the call.
    pub fn add_node_at(&self, address: HostPort, zone: impl Into<String>) -> Operation<Result<NodeId, OperationError>> {
        let parts = self.parts.clone();
        let zone = zone.into();

        logged(format!("add the node at {address}"), async move {
            parts.enrollment.add(address, &zone, |id| parts.bootstrap.check_addition(id)).await
        })
    }

    /// Starts to move all replicas away from a node, which may be dead. The node disappears from the [`status`](Cluster::status) when
    /// that is done, and its id can never be used again. To replace a node, add the new node and then remove the old one.
    ///
    /// The removal waits for a node that keeps each partition spread over its zones. If the cluster has no such node,
    /// for example because this is the last node of its zone, the replicas move to the remaining zones.
    ///
    /// # Errors
    /// Returns a [`Rejection`] if the node has a voter, and fewer nodes than replicas would remain.
    pub fn remove_node(&self, node: NodeId) -> Operation<Result<(), OperationError>> {
        logged(format!("remove node {node}"), self.change_nodes(NodeChange::SetState(node, NodeState::Leaving)))
    }

    /// Adds the node `new` with the address and the zone of the stopped node `old`, and starts to
    /// [remove](Cluster::remove_node) `old`. Use this for a host that has lost its disk. Start the new node before or
    /// after this call, with an empty directory and an empty store.
    ///
    /// # Errors
    /// Returns a [`Rejection`] if `old` is running, if the id `new` was used before, if the cluster has fewer nodes
    /// than replicas, or while a member lists only itself in `initial_nodes`. After any other error, repeat the call.
    pub fn replace_node(&self, old: NodeId, new: NodeId) -> Operation<Result<(), OperationError>> {
        let cluster = self.detached();
        let change = format!("replace node {old} with node {new}");

        logged(change, async move {
            let parts = &cluster.parts;
            let check_addition = parts.bootstrap.check_addition(new);

            replacing::replace_node(&parts.catalog, &parts.naming, old, new, check_addition).await?;
            cluster.offer_id(new).await
        })
    }

    /// Starts to move leaders and replicas away from a node, without removing it. It keeps the replicas that no other
    /// node can take without reducing their spread over zones. This does not undo
    /// [`remove_node`](Cluster::remove_node).
    ///
    /// # Errors
    /// Returns a [`Rejection`] if no active node would remain.
    pub fn drain_node(&self, node: NodeId) -> Operation<Result<(), OperationError>> {
        logged(format!("drain node {node}"), self.change_nodes(NodeChange::SetState(node, NodeState::Drained)))
    }

    /// Undoes [`drain_node`](Cluster::drain_node), or a [`remove_node`](Cluster::remove_node) that has not completed.
    ///
    /// # Errors
    /// Returns a [`Rejection`] if the node is not part of the cluster.
    pub fn activate_node(&self, node: NodeId) -> Operation<Result<(), OperationError>> {
        logged(format!("activate node {node}"), self.change_nodes(NodeChange::SetState(node, NodeState::Active)))
    }

    /// Starts or ends a node's maintenance, for a restart or an upgrade. The node hands over its leaders and gets no new replicas, but
    /// keeps its data. If it stops working meanwhile, its replicas are replaced only after 12 times `down_after`.
    ///
    /// # Errors
    /// Returns a [`Rejection`] if the node is not part of the cluster.
    pub fn set_maintenance(&self, node: NodeId, is_in_maintenance: bool) -> Operation<Result<(), OperationError>> {
        let verb = if is_in_maintenance { "start" } else { "end" };
        let change = format!("{verb} the maintenance of node {node}");

        logged(change, self.amend(Amendment::Maintenance(node, is_in_maintenance)))
    }

    /// Pauses or resumes the moves that only improve the balance, and automatic merges. Copies in flight complete, and the cluster
    /// still repairs, drains and splits.
    ///
    /// # Errors
    /// Returns an error if this node cannot reach the catalog.
    pub fn pause_balancing(&self, is_paused: bool) -> Operation<Result<(), OperationError>> {
        let change = if is_paused { "pause the balancing" } else { "resume the balancing" };
        logged(change, self.amend(Amendment::PauseBalancing(is_paused)))
    }

    /// Sets whether automatic merges keep the boundary at the start of each of these partitions. Use this after a manual split, or
    /// with all partitions of a new cluster to keep its `initial_splits`. [`merge`](Cluster::merge) still removes a kept boundary.
    ///
    /// # Errors
    /// Returns a [`Rejection`] if the kept boundaries would form more than 2,048 runs of consecutive group ids.
    pub fn keep_boundaries<'a>(
        &self,
        partitions: impl IntoIterator<Item = &'a Descriptor>,
        keeps: bool,
    ) -> Operation<Result<(), OperationError>> {
        let groups: Vec<_> = partitions.into_iter().map(Descriptor::group).collect();
        let verb = if keeps { "keep" } else { "release" };
        let change = match groups[..] {
            [group] => format!("{verb} the boundary of partition {group}"),
            _ => format!("{verb} the boundaries of {} partitions", groups.len()),
        };

        logged(change, self.amend(Amendment::Keep(Boundaries::new(groups), keeps)))
    }

    /// Changes the address at which the other nodes connect to a node, before or after that node restarts on it. The address is
    /// `IP:PORT` or `NAME:PORT`. Every node resolves a name again whenever it has to reconnect.
    ///
    /// # Errors
    /// Returns a [`Rejection`] if the address is invalid, cannot be resolved on this node or belongs to another node.
    pub fn set_node_address(&self, node: NodeId, address: impl Into<String>) -> Operation<Result<(), OperationError>> {
        let naming = self.parts.naming.clone();
        let address = address.into();

        let change = format!("move node {node} to the address {address:?}");
        logged(change, async move { naming.set_address(node, &address).await })
    }

    /// Changes the number of replicas of each partition. A cluster with fewer nodes keeps one replica on each node.
    ///
    /// # Errors
    /// Returns a [`Rejection`] unless the number is from 1 to 16.
    pub fn set_replicas(&self, replicas: usize) -> Operation<Result<(), OperationError>> {
        logged(format!("set the replicas to {replicas}"), self.change_nodes(NodeChange::SetReplicas(replicas)))
    }

    /// Changes the settings of all nodes. `change` receives the settings that are in effect, and only the fields that it changes are
    /// stored. The new values reach the other nodes within about a poll interval.
    ///
    /// # Errors
    /// Returns a [`Rejection`] if a value is invalid.
    pub fn change_settings(
        &self,
        change: impl FnOnce(&mut SharedSettings) + Send + 'static,
    ) -> Operation<Result<(), OperationError>> {
        let config = Arc::clone(&self.parts.config);
        let catalog = Arc::clone(&self.parts.catalog);

        logged("change the settings", async move {
            let old = catalog.current_manifest().await?.settings;
            let mut new = old;
            change(&mut new);
            config.check_shared(&new).map_err(Rejection::Invalid)?;

            let names = SharedSettings::names(old.differences(new)).join(", ");
            tracing::info!(?old, ?new, "changing the settings: {names}");
            catalog.amend(Amendment::Set(old.change_to(new))).await
        })
    }

    /// Returns the state of the cluster. It includes every change of the catalog that has completed before this call. A split does not
    /// wait for the catalog, so it appears here a moment after it has returned. The call asks every node about the groups that it leads.
    ///
    /// # Errors
    /// Returns an error if this node cannot reach the catalog's leader within `request_timeout`, or if it has stopped or was removed.
    pub fn status(&self) -> Operation<Result<ClusterStatus, RequestError>> {
        let gatherer = Gatherer::new(&self.parts);
        Operation::new(async move { gatherer.current().await })
    }

    /// Returns the [`status`](Cluster::status) if possible, and never fails. Use it for displays and health checks.
    ///
    /// After four seconds without the catalog's leader, it returns the nodes and the partitions that this node has last
    /// known, with the leaders and the nodes that it can reach now. [`ClusterStatus::catalog`] has the age of that
    /// state. A node that is not a member of a cluster returns only its [problem](ClusterStatus::problems).
    pub fn last_known_status(&self) -> Operation<ClusterStatus> {
        let gatherer = Gatherer::new(&self.parts);
        Operation::new(async move { gatherer.current_or_last_known().await })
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
        drop(self.parts);
        drop(self.router);
        self.node.shutdown()
    }

    /// Hands this node's leaders to other nodes, waits for that for at most `timeout`, and then stops the node. Writers
    /// on other nodes then need not wait for elections. See [`Node::shutdown_gracefully`].
    ///
    /// # Errors
    /// Returns the errors of [`shutdown`](Cluster::shutdown). An expired timeout is only logged.
    pub fn shutdown_gracefully(self, timeout: Duration) -> Result<(), CoreLost> {
        self.into_node().shutdown_gracefully(timeout)
    }

    fn new(router: Arc<Router>, parts: Handles, jobs: Jobs, node: Node) -> Cluster {
        Cluster {
            router,
            parts,
            jobs,
            #[cfg(feature = "metrics")]
            tasks: Tasks::default(),
            node,
            id_source: IdSource::Settings,
        }
    }

    /// Returns a handle that an operation can own. It does not keep the node running, and lacks `route` and
    /// `local_partitions`.
    pub(crate) fn detached(&self) -> Cluster {
        Cluster {
            router: Arc::clone(&self.router),
            parts: self.parts.clone(),
            jobs: self.jobs.clone(),
            #[cfg(feature = "metrics")]
            tasks: self.tasks.clone(),
            node: self.node.detached(),
            id_source: self.id_source.clone(),
        }
    }

    /// Returns the node that runs under the id for which this node has waited, or else this node.
    pub(crate) fn current(&self) -> &Cluster {
        match &self.id_source {
            IdSource::Awaited { successor, .. } => successor.get().unwrap_or(self),
            IdSource::Settings | IdSource::Stored => self,
        }
    }

    pub(crate) const fn awaits_id(&self) -> bool {
        matches!(self.id_source, IdSource::Awaited { .. })
    }

    /// This node takes its id first, so that a repeated call can tell an interrupted creation from a lost volume.
    async fn assign_initial_ids(&self, nodes: &[NodeSpec]) -> Result<(), OperationError> {
        if matches!(self.id_source, IdSource::Settings) || self.current().parts.catalog.view().head.is_some() {
            return Ok(());
        }

        check_nodes("the new cluster", nodes).map_err(Rejection::Invalid)?;
        if let Some(node) = nodes.iter().find(|node| node.id.0 > Ticket::ID_MAX) {
            return Err(Rejection::Invalid(explain_large_id(node.id)).into());
        }

        if self.current().awaits_id() {
            if matches!(self.id_source, IdSource::Awaited { may_create: false, .. }) {
                let problem = "this node takes no part in create; start it with may_bootstrap and no identity";
                return Err(Rejection::Invalid(problem.to_owned()).into());
            }

            self.parts.bootstrap.check_create(nodes).await?;
            self.parts.enrollment.take_initial_id(nodes).await?;
        }

        let context = self.router.context();
        let mut backoff = context.backoff(context.request_timeout());
        while self.current().awaits_id() {
            if !backoff.pause().await {
                let details = "this node has not restarted under its id yet; see its log, and repeat the command";
                return Err(Problem::new(Cause::NotReady, details).into_unavailable().into());
            }
        }

        self.current().parts.bootstrap.check_create(nodes).await?;
        self.current().parts.enrollment.offer_initial_ids(nodes).await
    }

    /// Passes the id of a node that was just added to its address, where a node may wait for it.
    async fn offer_id(&self, id: NodeId) -> Result<(), OperationError> {
        if matches!(self.id_source, IdSource::Settings) {
            return Ok(());
        }

        match self.parts.naming.host_port(id).await? {
            Some(address) => self.parts.enrollment.offer_if_waiting(id, &address).await,
            None => Ok(()),
        }
    }

    /// Takes only the first step of [`replace_node`](Cluster::replace_node).
    #[cfg(feature = "metrics")]
    pub(crate) fn add_successor(&self, old: NodeId, new: NodeSpec) -> Operation<Result<(), OperationError>> {
        let cluster = self.detached();
        let id = new.id;

        logged(format!("add node {id} at the address of node {old}"), async move {
            replacing::add_successor(&cluster.parts.catalog, &cluster.parts.naming, old, new).await?;
            cluster.offer_id(id).await
        })
    }

    /// Gives the other nodes a moment to show that this node must not start. The same checks continue in the background.
    fn check_with_peers(self) -> Result<Cluster, OpenError> {
        let started = Instant::now();
        let candidacy_timeout = PROBE_TIMEOUT.min(self.router.context().poll_interval());

        loop {
            self.parts.discovery.check_membership();
            if let Membership::Refused(reason) = self.router.membership().state() {
                // The mismatch is the error that the caller needs.
                let _ = self.shutdown();
                return Err(OpenError::Mismatch(reason));
            }

            let is_probing = !self.parts.discovery.doubted_seeds().is_empty() && started.elapsed() < PROBE_TIMEOUT;
            let is_voting = self.parts.bootstrap.is_candidate() && started.elapsed() < candidacy_timeout;
            if !is_probing && !is_voting {
                return Ok(self);
            }
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    fn backup_to_file(&self, path: PathBuf, earlier: Earlier) -> Operation<Result<Backup, BackupError>> {
        let cluster = backup::ClusterClient::new(&self.parts);
        let job = self.jobs.start(JobKind::Backup);

        logged("write a backup", async move {
            backup::announced(&cluster, &job, backup::write_file(&cluster, &job, path, earlier)).await
        })
    }

    fn restore_input(&self, open: OpenInput) -> Operation<Result<Backup, BackupError>> {
        let cluster = backup::ClusterClient::new(&self.parts);
        let splitter = Arc::clone(&self.parts.splitter);
        let job = self.jobs.start(JobKind::Restore);

        logged("restore a backup", async move { backup::restore(&cluster, &splitter, &job, open).await })
    }

    fn amend(&self, amendment: Amendment) -> Operation<Result<(), OperationError>> {
        let catalog = Arc::clone(&self.parts.catalog);
        Operation::new(async move {
            catalog.current_manifest().await?;
            catalog.amend(amendment).await
        })
    }

    fn change_nodes(&self, change: NodeChange) -> Operation<Result<(), OperationError>> {
        let catalog = Arc::clone(&self.parts.catalog);
        Operation::new(async move { catalog.checked_command(&Command::Node(change)).await.map(drop) })
    }
}

impl PreparedCluster {
    /// Returns the cluster, and the future of its background work.
    #[cfg(feature = "simulation")]
    pub fn start(self, node: Node, environment: Arc<dyn Environment>) -> (Cluster, BoxFuture<()>) {
        let router = self.router(node.detached(), environment);
        let jobs = Jobs::default();
        let (parts, work) = controller::for_cluster(&router, self, jobs.lister());

        let node = node.with_service(PartitionService::without_thread(Arc::clone(&router)));
        (Cluster::new(router, parts, jobs, node), work)
    }

    fn router(&self, node: Node, environment: Arc<dyn Environment>) -> Arc<Router> {
        let config = self.config.partitions.clone();
        Arc::new(Router::new(node, Arc::clone(&self.local), environment, config, self.setup.proposal_timeout))
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("node", &self.node().id()).finish_non_exhaustive()
    }
}
