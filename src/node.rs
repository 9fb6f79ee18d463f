//! A node: one process of a cluster. This covers its whole life, from the checks before the start to the end of its
//! last thread.

use crate::config::{ConfigError, NodeConfig};
use crate::creation::CreateGroups;
use crate::ending::{self, Ending};
use crate::group::{self, CreateGroup, GroupHandle, MoveGroup, RemoveGroup};
use crate::options::NodeOptions;
use crate::pending::Pending;
use crate::preflight::{self, DataDirLock, PreflightError};
use crate::statuses::Statuses;
use raftyard_raft::{GroupId, NodeId, ReplicaId};
use raftyard_runtime::core::port::CoreId;
use raftyard_runtime::core::{CoreConfig, Directory, core_of};
use raftyard_runtime::cores::Cores;
use raftyard_runtime::driver::{
    self, CoreLost, CoreRunning, CoreStart, CoreStarting, Resolver, StartError, address_of_core,
};
use raftyard_runtime::group::{CoreStatus, GroupConfig, Joining, StateMachineFactory};
use raftyard_runtime::mail::{Mail, Only};
use raftyard_runtime::mailbox::Mailbox;
use raftyard_runtime::subscription::Events;
use raftyard_storage::device::UringDisk;
use raftyard_storage::io::WalId;
use raftyard_storage::manifest::{ClusterId, Manifest, ManifestError};
use raftyard_storage::redistribute::{Plan, RedistributeError, clear_copies, forget, redistribute};
use raftyard_storage::starts::{Starts, StartsError};
use raftyard_storage::wal::StoreId;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A running node, which hosts replicas of groups. Use [`Node::group`] to get a [`GroupHandle`] for a group.
///
/// # Shutdown
/// Call [`shutdown`](Node::shutdown), or await [`begin_shutdown`](Node::begin_shutdown), if you need to know when the
/// node has stopped.
///
/// Dropping a node also shuts it down, and normally blocks until the shutdown is complete. On an async executor's
/// thread, the shutdown runs in the background instead, and the next [`Node::open`] in this process waits for it.
/// Raftyard treats two kinds of threads as executor threads: threads that tokio started, and threads whose most recent
/// wait for a Raftyard result used `.await`. If the process exits before the shutdown completes, the effect is the same
/// as a crash: no acknowledged command is lost.
///
/// # Examples
///
/// ```
/// # use raftyard::*;
/// # mod example { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doctests/fixture.rs")); }
/// # let (cluster, node) = example::node();
/// // `node` comes from `Node::open`, or from `TestCluster::open` in a test.
/// let configuration = Configuration::new(vec![Member { replica: ReplicaId(1), node: node.id() }])?;
/// node.create_group(GroupConfig { group: GroupId(7), configuration, preferred_leader: None }).wait()?;
///
/// let group = node.group(GroupId(7));
/// group.wait_for_leader(std::time::Duration::from_secs(10))?;
/// group.propose("increment").wait()?;
/// node.shutdown()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Node {
    cores: Vec<CoreRunning>,
    all: Arc<Cores>,
    node: NodeId,
    /// Held until every core has ended. `None`: it has no directory.
    lock: Option<DataDirLock>,
}

/// The result of [`Node::begin_shutdown`].
pub type Shutdown = Pending<Result<(), CoreLost>>;

/// The reason why a node could not start.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The configuration contains an invalid value.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The host or the data directory does not meet the requirements.
    #[error(transparent)]
    Preflight(#[from] PreflightError),
    /// The data directory cannot be opened for the write-ahead log.
    #[error("data_dir = {}: {error}", path.display())]
    Disk {
        /// The directory.
        path: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
    /// The manifest file cannot be read or written.
    #[error("data_dir = {}: {error}", path.display())]
    Manifest {
        /// The directory.
        path: PathBuf,
        /// The cause.
        error: ManifestError,
    },
    /// The data directory belongs to another node.
    #[error("data_dir = {}: the directory belongs to node {found}, but this is node {expected}", path.display())]
    OtherNode {
        /// The directory.
        path: PathBuf,
        /// The node id that is stored in the directory.
        found: NodeId,
        /// The configured node id.
        expected: NodeId,
    },
    /// The data directory belongs to another cluster.
    #[error("data_dir = {}: the directory belongs to cluster {found}, but this is cluster {expected}", path.display())]
    OtherCluster {
        /// The directory.
        path: PathBuf,
        /// The cluster id that is stored in the directory.
        found: u64,
        /// The configured cluster id.
        expected: u64,
    },
    /// The number of cores has changed, and the groups could not be redistributed.
    #[error("data_dir = {}: the groups cannot be redistributed to {cores} cores: {error}", path.display())]
    Redistribute {
        /// The directory.
        path: PathBuf,
        /// The number of cores in the configuration.
        cores: u16,
        /// The cause.
        error: RedistributeError,
    },
    /// The file that records the node's startups cannot be read or written.
    #[error("data_dir = {}: {error}", path.display())]
    Starts {
        /// The directory.
        path: PathBuf,
        /// The cause.
        error: StartsError,
    },
    /// The operating system failed to provide random numbers.
    #[error("cannot get random numbers from the operating system: {0}")]
    Random(io::Error),
    /// A core could not start.
    #[error(transparent)]
    Core(#[from] StartError),
}

impl Node {
    /// Starts a node, and blocks until it is serving.
    ///
    /// The node first checks the configuration, the host and the data directory. It then recovers its groups from the
    /// directory, and calls `machines` to open the state machine of each group.
    ///
    /// A single group can fail during startup. This happens if its state machine cannot be opened, or has lost commands
    /// that are no longer in the log. The other groups keep running. See
    /// [`GroupStatus::failure`](crate::GroupStatus::failure) and [`GroupHandle::restart`].
    ///
    /// # Errors
    /// Returns an error if the node could not start. In that case no part of the node is running, and the failed
    /// attempt has not damaged its data.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # mod example { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doctests/fixture.rs")); }
    /// # use example::Counter;
    /// use raftyard::{GroupId, Node, NodeConfig, NodeId};
    ///
    /// let config = NodeConfig { node: NodeId(1), data_dir: "data".into(), ..NodeConfig::default() };
    /// let node = Node::open(config, |_: GroupId| Counter::default())?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn open(config: NodeConfig, machines: impl StateMachineFactory + 'static) -> Result<Node, OpenError> {
        Node::open_with_options(config, NodeOptions::default(), machines)
    }

    /// Starts a node like [`open`](Node::open), but asks `resolver` for a peer's address on every connection attempt.
    /// This lets you add nodes to a running cluster.
    ///
    /// The node connects to the nodes in [`NodeConfig::peers`] at startup, but ignores the addresses in that map. Any
    /// other node that the resolver knows may connect to this node. This node connects to such a node as soon as the
    /// two share a group.
    ///
    /// This node forgets a peer that is unreachable and no longer shares a group with it. That happens after 5 to 10
    /// times `election_timeout_max`. A node in `peers` is forgotten only if it has responded at least once since
    /// startup.
    ///
    /// # Errors
    /// Returns the same errors as [`open`](Node::open).
    pub fn open_with(
        config: NodeConfig,
        resolver: Arc<dyn Resolver>,
        machines: impl StateMachineFactory + 'static,
    ) -> Result<Node, OpenError> {
        Node::open_with_options(config, NodeOptions { resolver: Some(resolver), ..NodeOptions::default() }, machines)
    }

    /// Starts a node like [`open`](Node::open), with additional settings.
    ///
    /// # Errors
    /// Returns the same errors as [`open`](Node::open).
    pub fn open_with_options(
        config: NodeConfig,
        options: NodeOptions,
        machines: impl StateMachineFactory + 'static,
    ) -> Result<Node, OpenError> {
        config.validate()?;
        options.validate()?;
        options.check_tls(&config)?;
        ending::wait_for_dropped();
        // This is checked before the limit for locked memory. Too many cores exceed that limit too, and their number is
        // what the user must change.
        let cpus = if config.pin { Some(preflight::cpus(config.cores)?) } else { None };
        preflight::check_system(config.cores)?;
        let lock = preflight::take_data_dir(&config.data_dir)?;
        let path = config.data_dir.clone();
        let mut disk = UringDisk::open(path.clone(), MANIFEST_RING_ENTRIES)
            .map_err(|error| OpenError::Disk { path: path.clone(), error })?;
        let found = Manifest::load(&mut disk).map_err(|error| OpenError::Manifest { path: path.clone(), error })?;
        let found = found.map(|manifest| {
            check_manifest(&manifest, &config)?;
            settle(&mut disk, manifest, &config)
        });
        let found = found.transpose()?;
        let starts = Starts::load(&mut disk).map_err(|error| OpenError::Starts { path: path.clone(), error })?;
        let found = match found {
            Some(manifest) if starts.outdated => Some(forget_replicas(&manifest, &config)?),
            found => found,
        };
        let start = begin_start(&mut disk, starts, &path)?;
        let store = match &found {
            Some(manifest) => manifest.store,
            None => StoreId(random()?),
        };
        let (starting, lost) =
            open_cores(&config, store, &start, found.is_some(), cpus.as_deref(), &options, Arc::new(machines))?;
        let forgetful = lost || found.as_ref().is_some_and(|manifest| manifest.forgetful);
        if let Some(manifest) = found.as_ref().filter(|manifest| manifest.forgetful != forgetful) {
            // Record this before any core serves: a group that is created may be one whose replica this node has lost.
            let marked = Manifest { forgetful, ..manifest.clone() };
            if let Err(error) = marked.replace(&mut disk) {
                starting.into_iter().for_each(CoreStarting::abandon);
                return Err(OpenError::Manifest { path, error });
            }
        }
        if found.is_none() {
            // Write the manifest only when every log exists, because it lists them. Write it before any core contacts a
            // peer: peers remember this node's store id, and a crash could otherwise make the node forget it.
            let wals = (0..config.cores).map(WalId).collect();
            let (node, cluster) = (config.node, ClusterId(config.cluster));
            let manifest = Manifest { node, cluster, store, wals, forgetful: false, unsettled: false };
            if let Err(error) = manifest.create(&mut disk) {
                starting.into_iter().for_each(CoreStarting::abandon);
                return Err(OpenError::Manifest { path, error });
            }
        }
        let (cores, all) = serve_cores(starting, forgetful)?;
        tracing::info!(node = %config.node, address = %cores[0].address, cores = cores.len(), "the node is serving");
        Ok(Node { cores, all, node: config.node, lock: Some(lock) })
    }

    /// A node in the memory of a test.
    pub(crate) fn in_memory(node: NodeId, core: CoreRunning, all: Arc<Cores>) -> Node {
        Node { cores: vec![core], all, node, lock: None }
    }

    pub(crate) const fn all(&self) -> &Arc<Cores> {
        &self.all
    }

    /// Returns this node's id.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.node
    }

    /// Returns the address at which core 0 listens for other nodes.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.cores[0].address
    }

    /// Returns the number of cores.
    #[must_use]
    pub fn cores(&self) -> u16 {
        u16::try_from(self.cores.len()).expect("checked when the node was opened")
    }

    /// Creates this node's replica of a new group. Call this on every member's node with the same configuration. The
    /// result resolves when the creation is durable.
    ///
    /// The node reopens its groups automatically after a restart, so you create each group only once.
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # mod example { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doctests/fixture.rs")); }
    /// # let (cluster, node) = example::node();
    /// let config = cluster.group_of_all(GroupId(1));
    /// node.create_group(config.clone()).wait()?;
    /// assert_eq!(node.create_group(config).wait(), Err(CreateGroupError::Exists(GroupId(1))));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn create_group(&self, config: GroupConfig) -> CreateGroup {
        group::create(self.all.mailbox_of(config.group), config)
    }

    /// Creates this node's replicas of many groups. The result resolves when every group has been created or rejected.
    ///
    /// Each core receives one request and creates many groups per fsync, so 100,000 groups take seconds. A request can
    /// contain any number of groups. Existing groups keep serving in the meantime.
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # mod example { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doctests/fixture.rs")); }
    /// # let (cluster, node) = example::node();
    /// let configs = (1..=100).map(|id| cluster.group_of_all(GroupId(id))).collect();
    /// node.create_groups(configs).wait()?;
    /// assert_eq!(node.statuses().wait()?.len(), 100);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn create_groups(&self, configs: Vec<GroupConfig>) -> CreateGroups {
        let mut by_core = vec![Vec::new(); self.cores.len()];
        for config in configs {
            by_core[usize::from(self.all.core_of(config.group).0)].push(config);
        }
        CreateGroups::begin(self.cores.iter().map(|core| &*core.mailbox).zip(by_core))
    }

    /// Creates this node's replica of a group that already exists on other nodes. The result resolves when the creation
    /// is durable.
    ///
    /// The replica stays idle until you add it with [`GroupHandle::change_membership`] on the group's leader. The
    /// leader then brings it up to date. `replica` must be higher than every replica id that the group has ever used
    /// ([`Configuration::highest_replica`](crate::Configuration::highest_replica)).
    pub fn join_group(&self, group: GroupId, replica: ReplicaId) -> CreateGroup {
        group::join(self.all.mailbox_of(group), Joining { group, replica })
    }

    /// Permanently removes this node's replica of a group. The result resolves when the removal is durable.
    ///
    /// Requests in flight fail with [`Unknown::GroupRemoved`](crate::Unknown::GroupRemoved). The node frees the
    /// replica's disk space and calls [`StateMachine::destroy`](crate::StateMachine::destroy). The replica id can never
    /// be used on this node again.
    ///
    /// Remove the replica from the group's membership first. The call fails until this node knows that the membership
    /// change has committed. A replica that missed the change learns of it from the other members. This takes a few
    /// election timeouts, counted from the replica's last contact with the leader.
    ///
    /// If the group's engine hangs (see [`NodeOptions::engine_stall_timeout`]), the call fails with
    /// [`Unavailable::GroupFailed`](crate::Unavailable::GroupFailed). The replica has then stopped, and the removal
    /// completes when the engine responds. If the node stops before that, repeat the removal after the restart.
    pub fn remove_group(&self, group: GroupId) -> RemoveGroup {
        group::remove(self.all.mailbox_of(group), group, false)
    }

    /// Removes this node's replica like [`remove_group`](Node::remove_group), even if it is still a member.
    ///
    /// To the other members, this looks like the loss of this node's disk. Use it when you delete a group on all its
    /// nodes, or after [`force_membership`](GroupHandle::force_membership) on another node.
    pub fn remove_group_anyway(&self, group: GroupId) -> RemoveGroup {
        group::remove(self.all.mailbox_of(group), group, true)
    }

    /// Returns the core that hosts a group on this node. For a group that does not exist, returns the core that would
    /// host it.
    #[must_use]
    pub fn core_of(&self, group: GroupId) -> CoreId {
        self.all.core_of(group)
    }

    /// Moves this node's replica of a group to another core of this node. The result resolves when the replica runs on
    /// the new core.
    ///
    /// The replica keeps serving while its log is copied. It then pauses for a few fsyncs, and resumes on the new core
    /// in the same role. Every pending request receives a result. Commands that are proposed during the move may be
    /// applied in a different order than they were proposed.
    ///
    /// If the replica has an engine, it pauses only after the engine has finished its current calls. If that takes
    /// longer than [`NodeOptions::engine_stall_timeout`], the move fails with
    /// [`MoveError::Restless`](crate::MoveError::Restless).
    pub fn move_group(&self, group: GroupId, core: CoreId) -> MoveGroup {
        group::move_to(self.all.mailbox_of(group), group, core)
    }

    /// Returns a handle to a group. This does not check that the group exists on this node. If it does not exist,
    /// requests through the handle fail.
    #[must_use]
    pub fn group(&self, group: GroupId) -> GroupHandle {
        GroupHandle::new(group, Arc::clone(&self.all))
    }

    /// Returns whether a core has stopped, so that its groups are no longer served on this node. Call
    /// [`shutdown`](Node::shutdown) to get the reason.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.cores.iter().any(CoreRunning::has_ended)
    }

    /// Returns the status of every group on this node.
    ///
    /// This sends one request to each core, and the groups keep serving. For 100,000 groups it takes a fraction of a
    /// second.
    pub fn statuses(&self) -> Statuses {
        self.ask_for_statuses(Only::Everybody)
    }

    /// Returns the status of the groups on this node that need attention. The list is empty on a healthy node.
    ///
    /// A group is listed in any of these cases:
    ///
    /// - It has no known leader.
    /// - This node's replica has failed or was lost.
    /// - This node leads it, and a member is [down](crate::GroupStatus::down_replicas), is
    ///   [unreachable](crate::GroupStatus::unreachable) or [needs a snapshot](crate::GroupStatus::pending_replicas).
    /// - Its state machine is [stalled](crate::ApplyState::Stalled) on this node. If this node is the leader, a stalled
    ///   state machine on another member also counts. See [`GroupHandle::apply_status`].
    pub fn unhealthy_groups(&self) -> Statuses {
        self.ask_for_statuses(Only::Unhealthy)
    }

    /// The former name of [`unhealthy_groups`](Node::unhealthy_groups).
    #[doc(hidden)]
    #[deprecated(note = "it is called unhealthy_groups")]
    pub fn ailing_groups(&self) -> Statuses {
        self.unhealthy_groups()
    }

    /// Returns each core's pending work and its busiest groups.
    pub fn load(&self) -> Statuses<CoreStatus> {
        Statuses::begin(self.mailboxes(), |reply| Mail::Load { reply })
    }

    /// Limits the snapshot bandwidth of this node, to leave network and disk capacity for reads and writes.
    ///
    /// The limit applies separately to sending and to receiving. Exports count as sent bytes, and imports count as
    /// received bytes. The limit is divided equally among the cores, and each core divides its share equally among its
    /// transfers.
    ///
    /// The limit takes effect immediately, including for transfers in progress, and lasts until the node stops. The
    /// default is 100 MiB per second per core.
    pub fn limit_snapshots(&self, bytes_per_second: u64) {
        let bytes_per_second = bytes_per_second.div_ceil(self.cores.len() as u64).max(1);
        self.notify_cores(|| Mail::LimitSnapshots { bytes_per_second });
    }

    /// Starts or stops draining. A draining node transfers all its leaderships to other voters. Drain a node before you
    /// stop or remove it.
    ///
    /// This method returns immediately. To follow the progress, watch [`CoreStatus::leads`] in [`load`](Node::load).
    /// Proposals wait during a transfer, and then fail with an error that names the new leader. Draining stops when you
    /// pass `false` or restart the node.
    ///
    /// A draining node still votes and replicates, and it keeps leading a group that no other member can lead. It
    /// normally starts no elections. It does start an election if no other member has won within twice
    /// `election_timeout_max`, or if a candidate is missing entries that this node has.
    ///
    /// A core whose disk is full transfers its leaderships automatically.
    pub fn set_draining(&self, draining: bool) {
        self.notify_cores(|| Mail::Drain { draining });
    }

    /// Permanently bans a node that was removed from the cluster. **This cannot be undone.**
    ///
    /// This node closes its connections to `node`, never connects to it again, and rejects its connections. It also
    /// discards what it has recorded about that node's data directory. Groups that still have a member on `node` treat
    /// that member as down.
    ///
    /// The method returns immediately, and the ban becomes durable with each core's next write. A crash before that
    /// write loses the ban, so repeat the call after every startup. Repeating the call is harmless. Passing this node's
    /// own id has no effect.
    pub fn retire_node(&self, node: NodeId) {
        self.notify_cores(|| Mail::Retire { node });
    }

    fn notify_cores(&self, mail: impl Fn() -> Mail) {
        for mailbox in self.mailboxes() {
            // A core that is gone has nothing left to change.
            drop(mailbox.post(mail()));
        }
    }

    /// Subscribes to this node's [events](crate::Event), such as leader changes, membership changes, group failures,
    /// snapshots and peer connections.
    ///
    /// There can be any number of subscribers, and a slow subscriber never delays the node. The subscription includes
    /// only future events. To get the current state without a gap, subscribe first and then call
    /// [`statuses`](Node::statuses).
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # mod example { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doctests/fixture.rs")); }
    /// # let (cluster, node) = example::node();
    /// let mut events = node.events();
    /// node.create_group(cluster.group_of_all(GroupId(1))).wait()?;
    /// while let Some(event) = events.wait() {
    ///     if let Event::LeaderChanged { group, leader: Some(leader), .. } = event {
    ///         println!("node {leader} leads group {group}");
    ///         break;
    ///     }
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn events(&self) -> Events {
        self.all.events().subscribe()
    }

    fn ask_for_statuses(&self, only: Only) -> Statuses {
        Statuses::of_groups(self.all(), only)
    }

    pub(crate) fn mailboxes(&self) -> impl Iterator<Item = &Mailbox> {
        self.cores.iter().map(|core| &*core.mailbox)
    }

    /// Shuts the node down, and blocks until all cores have stopped.
    ///
    /// The node rejects new proposals and completes the proposals in flight. A proposal that does not complete in time
    /// fails with `Unknown`.
    ///
    /// An engine on an apply thread finishes its current call, however long that takes. An engine that runs on a core
    /// gets ten seconds to finish. If it is still waiting for a future after that, Raftyard cancels the call by
    /// unwinding the engine's stack. To bound the wait, use [`begin_shutdown`](Node::begin_shutdown) with
    /// [`Pending::wait_timeout`].
    ///
    /// # Errors
    /// Returns an error if a core failed before or during the shutdown. The other cores have still been shut down.
    pub fn shutdown(mut self) -> Result<(), CoreLost> {
        self.begin_to_end().wait()
    }

    /// Shuts the node down like [`shutdown`](Node::shutdown), but without blocking. Use this on an async executor.
    ///
    /// When the result resolves, the node has stopped and another node can use its data directory and ports. The
    /// shutdown completes even if you drop the result.
    pub fn begin_shutdown(mut self) -> Shutdown {
        let (reply, answer) = oneshot::channel();
        self.begin_to_end().in_background(move |ended| drop(reply.send(ended)));
        Pending::sent(answer, || Err(CoreLost::ThreadPanicked))
    }

    /// Asks all cores before it waits for any, so that they end in parallel.
    fn begin_to_end(&mut self) -> Ending {
        self.cores.iter().for_each(CoreRunning::shut_down);
        Ending { cores: std::mem::take(&mut self.cores), all: Arc::clone(&self.all), _lock: self.lock.take() }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if self.cores.is_empty() {
            return;
        }
        let log = |ended: Result<(), CoreLost>| ended.unwrap_or_else(|lost| tracing::error!("{lost}"));
        let ending = self.begin_to_end();
        if !ending::must_not_block() {
            log(ending.wait());
        } else if let Some(thread) = ending.in_background(log) {
            ending::add_dropped(thread);
        }
    }
}

/// The manifest is read and written with one operation at a time.
const MANIFEST_RING_ENTRIES: u32 = 4;

fn check_manifest(manifest: &Manifest, config: &NodeConfig) -> Result<(), OpenError> {
    let path = config.data_dir.clone();
    if manifest.cluster.0 != config.cluster {
        return Err(OpenError::OtherCluster { path, found: manifest.cluster.0, expected: config.cluster });
    }
    if manifest.node != config.node {
        return Err(OpenError::OtherNode { path, found: manifest.node, expected: config.node });
    }
    Ok(())
}

/// Redistributes the groups if the directory was last used with another number of cores.
fn settle(disk: &mut UringDisk, manifest: Manifest, config: &NodeConfig) -> Result<Manifest, OpenError> {
    let (path, cores) = (config.data_dir.clone(), config.cores);
    let failed = |error| OpenError::Redistribute { path: path.clone(), cores, error };
    if manifest.wals.len() == usize::from(cores) && !manifest.unsettled {
        clear_copies(disk, &manifest).map_err(failed)?;
        return Ok(manifest);
    }
    tracing::warn!(
        logs = manifest.wals.len(),
        cores,
        "the number of cores has changed; redistributing the groups, which may take a while"
    );
    with_logs(config, |disk, plan| redistribute(disk, &manifest, plan))
}

/// Gives this start a random name, and records it after those of earlier starts.
fn begin_start(disk: &mut UringDisk, starts: Starts, path: &Path) -> Result<(u64, Starts), OpenError> {
    let boot = random()? as u64;
    let begun = starts.begin_next(disk, boot).map_err(|error| OpenError::Starts { path: path.to_owned(), error })?;
    Ok((boot, begun))
}

/// Discards the replicas of a data directory that is an older copy.
fn forget_replicas(manifest: &Manifest, config: &NodeConfig) -> Result<Manifest, OpenError> {
    tracing::warn!(
        data_dir = %config.data_dir.display(),
        "the data directory is an older copy of this node's data; its replicas are discarded and re-replicated \
         from the other nodes"
    );
    with_logs(config, |disk, plan| forget(disk, manifest, plan))
}

/// Changes the logs of a node while none of its cores is running.
fn with_logs(
    config: &NodeConfig,
    change: impl FnOnce(&mut UringDisk, &Plan<'_>) -> Result<Manifest, RedistributeError>,
) -> Result<Manifest, OpenError> {
    let (path, cores) = (config.data_dir.clone(), config.cores);
    // This uses a device of its own, which closes all files that are opened here when it is dropped.
    let disk = UringDisk::open(path.clone(), MANIFEST_RING_ENTRIES);
    let mut disk = disk.map_err(|error| OpenError::Disk { path: path.clone(), error })?;
    let plan = Plan {
        logs: cores,
        config: &|wal, initialised| config.wal(CoreId(wal.0), initialised),
        home: &|group| WalId(core_of(group, cores).0),
        seed: random()? as u64,
    };
    change(&mut disk, &plan).map_err(|error| OpenError::Redistribute { path, cores, error })
}

/// Opens the logs of all cores in parallel. No core serves yet. Returns whether a log may have lost replicas without a
/// trace. On an error, all cores are ended.
fn open_cores(
    config: &NodeConfig,
    store: StoreId,
    (boot, starts): &(u64, Starts),
    initialised: bool,
    cpus: Option<&[usize]>,
    options: &NodeOptions,
    machines: Arc<dyn StateMachineFactory>,
) -> Result<(Vec<CoreStarting>, bool), OpenError> {
    let mut starting = Vec::with_capacity(usize::from(config.cores));
    let mut failed = None;
    let resolver = &options.resolver.clone().unwrap_or_else(|| Arc::new(config.peers.clone()));
    let shared = options.shared();
    for number in 0..config.cores {
        let core = CoreId(number);
        let others = Arc::clone(resolver);
        let directory = Directory(Some(Arc::new(move |node| others.address(node, CoreId(0)).is_some())));
        let core_start = CoreStart {
            config: CoreConfig { directory, ..config.core(shared.clone(), core, store, *boot, starts) },
            wal: config.wal(core, initialised),
            data_dir: config.data_dir.clone(),
            listen: address_of_core(config.listen, core).expect("validated: every core has a port"),
            resolver: Arc::clone(resolver),
            pin: cpus.map(|cpus| cpus[usize::from(number)]),
            machines: Arc::clone(&machines),
            mailbox_max: config.mailbox_max,
            mailbox_bytes_max: config.mailbox_bytes_max,
            connect_timeout: config.connect_timeout,
            seed: random()? as u64,
        };
        match driver::start_with(core_start, options.driver()) {
            Ok(core) => starting.push(core),
            Err(error) => {
                failed = Some(error);
                break;
            }
        }
    }
    let opened = failed.map_or_else(|| driver::opened(&mut starting), Err);
    match opened {
        Ok(forgetful) => Ok((starting, forgetful)),
        Err(error) => {
            starting.into_iter().for_each(CoreStarting::abandon);
            Err(error.into())
        }
    }
}

/// Lets all cores serve. On an error, all cores are ended.
fn serve_cores(starting: Vec<CoreStarting>, forgetful: bool) -> Result<(Vec<CoreRunning>, Arc<Cores>), OpenError> {
    let all = driver::cores(&starting);
    let mut serving = Vec::with_capacity(starting.len());
    let mut failed = None;
    for core in starting {
        match core.serve(forgetful, &all) {
            Ok(core) => serving.push(core),
            Err(error) => {
                failed.get_or_insert(error);
            }
        }
    }
    let Some(error) = failed else { return Ok((serving, all)) };
    serving.iter().for_each(CoreRunning::shut_down);
    for core in serving {
        if let Err(lost) = core.join() {
            tracing::error!("{lost}");
        }
    }
    Err(error.into())
}

fn random() -> Result<u128, OpenError> {
    let mut bytes = [0; 16];
    let got = rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty())
        .map_err(|error| OpenError::Random(error.into()))?;
    // The system returns up to 256 bytes completely or not at all.
    assert_eq!(got, bytes.len(), "getrandom gives small requests whole");
    Ok(u128::from_le_bytes(bytes))
}
