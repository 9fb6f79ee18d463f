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

/// A running node. Its groups are used through [`GroupHandle`]s.
///
/// Dropping the node shuts it down, and blocks until that is complete, except on a thread of an async executor: one that
/// tokio started, or one that awaited its last answer from a node. Then the node ends in the background, and the next
/// [`Node::open`] of this process waits for that. If the process ends first, nothing that was acknowledged is lost, as after a
/// crash. To know when the node has ended call [`shutdown`](Node::shutdown), or await
/// [`begin_shutdown`](Node::begin_shutdown).
#[derive(Debug)]
pub struct Node {
    cores: Vec<CoreRunning>,
    all: Arc<Cores>,
    node: NodeId,
    /// Held until every core has ended. `None`: it has no directory.
    lock: Option<DataDirLock>,
}

/// The answer to [`Node::begin_shutdown`].
pub type Shutdown = Pending<Result<(), CoreLost>>;

/// Why a node could not start.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The configuration contains an invalid value.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The machine or the data directory does not meet the requirements.
    #[error(transparent)]
    Preflight(#[from] PreflightError),
    /// The data directory can't be opened for the log.
    #[error("data_dir = {}: {error}", path.display())]
    Disk {
        /// The directory.
        path: PathBuf,
        /// The system's error.
        error: io::Error,
    },
    /// The manifest can't be read or written.
    #[error("data_dir = {}: {error}", path.display())]
    Manifest {
        /// The directory.
        path: PathBuf,
        /// What is wrong.
        error: ManifestError,
    },
    /// The data directory belongs to another node.
    #[error("data_dir = {}: it belongs to node {found}, this is node {expected}", path.display())]
    OtherNode {
        /// The directory.
        path: PathBuf,
        /// The node that it belongs to.
        found: NodeId,
        /// This node.
        expected: NodeId,
    },
    /// The data directory belongs to another cluster.
    #[error("data_dir = {}: it belongs to cluster {found}, this is cluster {expected}", path.display())]
    OtherCluster {
        /// The directory.
        path: PathBuf,
        /// The cluster that it belongs to.
        found: u64,
        /// This cluster.
        expected: u64,
    },
    /// The groups can't be redistributed to another number of cores.
    #[error("data_dir = {}: its groups can't be given to {cores} cores: {error}", path.display())]
    Redistribute {
        /// The directory.
        path: PathBuf,
        /// The number of cores in the configuration.
        cores: u16,
        /// What is wrong.
        error: RedistributeError,
    },
    /// The record of the node's starts can't be read or written.
    #[error("data_dir = {}: {error}", path.display())]
    Starts {
        /// The directory.
        path: PathBuf,
        /// What is wrong.
        error: StartsError,
    },
    /// The system returned no random numbers.
    #[error("no random numbers: {0}")]
    Random(io::Error),
    /// A core could not start.
    #[error(transparent)]
    Core(#[from] StartError),
}

impl Node {
    /// Starts a node: checks the configuration, the machine and the data directory, recovers what the directory holds,
    /// and serves. Blocks until the node is serving. `machines` creates the state machine of each group in the log. A
    /// group whose state machine can't be opened, or lost what its log no longer has, fails alone
    /// ([`GroupStatus::failure`](crate::GroupStatus::failure), [`GroupHandle::restart`]).
    ///
    /// # Errors
    /// The node could not start. No part of it is running, and its data is as usable as before.
    pub fn open(config: NodeConfig, machines: impl StateMachineFactory + 'static) -> Result<Node, OpenError> {
        Node::open_with_options(config, NodeOptions::default(), machines)
    }

    /// Starts a node like [`open`](Node::open), but `resolver` provides the addresses of the other nodes, anew for each
    /// connection. Of [`NodeConfig::peers`] only the ids are used: these nodes are dialled from the beginning. Others that
    /// the resolver finds are dialled as soon as a group names them, and may connect. So nodes can be added to a cluster
    /// that runs. One that is gone, and that no group names any more, is forgotten after 5 to 10 times
    /// `election_timeout_max`; one of `peers` only if it has answered since the start.
    ///
    /// # Errors
    /// The same as for `open`.
    pub fn open_with(
        config: NodeConfig,
        resolver: Arc<dyn Resolver>,
        machines: impl StateMachineFactory + 'static,
    ) -> Result<Node, OpenError> {
        Node::open_with_options(config, NodeOptions { resolver: Some(resolver), ..NodeOptions::default() }, machines)
    }

    /// Starts a node like [`open`](Node::open), with further settings.
    ///
    /// # Errors
    /// The same as for `open`.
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
        tracing::info!(node = %config.node, address = %cores[0].address, cores = cores.len(), "the node serves");
        Ok(Node { cores, all, node: config.node, lock: Some(lock) })
    }

    /// A node in the memory of a test.
    pub(crate) fn in_memory(node: NodeId, core: CoreRunning, all: Arc<Cores>) -> Node {
        Node { cores: vec![core], all, node, lock: None }
    }

    pub(crate) const fn all(&self) -> &Arc<Cores> {
        &self.all
    }

    /// This node's id.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.node
    }

    /// The address at which the first core listens for other nodes.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.cores[0].address
    }

    /// The number of cores.
    #[must_use]
    pub fn cores(&self) -> u16 {
        u16::try_from(self.cores.len()).expect("checked when the node was opened")
    }

    /// Creates this node's replica of a group. Every member's node must be given the same configuration. The answer
    /// comes when the creation is durable.
    pub fn create_group(&self, config: GroupConfig) -> CreateGroup {
        group::create(self.all.mailbox_of(config.group), config)
    }

    /// Creates this node's replicas of many groups, with a single message to each core and many creations in each
    /// durable write: a hundred thousand groups take seconds. One answer comes when every group is created or refused.
    /// No group is refused because there are too many. Existing groups continue to be served meanwhile.
    pub fn create_groups(&self, configs: Vec<GroupConfig>) -> CreateGroups {
        let mut by_core = vec![Vec::new(); self.cores.len()];
        for config in configs {
            by_core[usize::from(self.all.core_of(config.group).0)].push(config);
        }
        CreateGroups::begin(self.cores.iter().map(|core| &*core.mailbox).zip(by_core))
    }

    /// Creates this node's replica of a group that exists on other nodes. The replica does nothing until a change of
    /// members on the group's leader adds it ([`GroupHandle::change_membership`]); then the leader brings it up to
    /// date. `replica` must be higher than every replica id that the group has ever had
    /// ([`Configuration::highest_replica`](crate::Configuration)). The answer comes when the creation is durable.
    pub fn join_group(&self, group: GroupId, replica: ReplicaId) -> CreateGroup {
        group::join(self.all.mailbox_of(group), Joining { group, replica })
    }

    /// Removes this node's replica of a group permanently. Requests under way are answered with
    /// [`Unknown::GroupRemoved`](crate::Unknown), its disk space is freed, its state machine is told to delete its data
    /// ([`StateMachine::destroy`](crate::StateMachine::destroy)), and its replica id can't be used on this node again. The removal is refused while the replica is a member, as far as this node knows the committed
    /// members: change the members first. A replica that did not receive the change that removed it learns of it from
    /// the other members, within a few election time-outs after its last contact with the leader. The answer comes when
    /// the removal is durable.
    ///
    /// If the group's engine hangs (see [`NodeOptions::engine_stall_timeout`]), the call fails with
    /// [`Unavailable::GroupFailed`](crate::Unavailable::GroupFailed). The replica has stopped, and the removal completes when
    /// the engine responds. If the node stops before that, repeat the removal after the restart.
    pub fn remove_group(&self, group: GroupId) -> RemoveGroup {
        group::remove(self.all.mailbox_of(group), group, false)
    }

    /// Removes this node's replica like [`remove_group`](Node::remove_group), even if it is a member. For the other
    /// members this is the same as losing this node's disk. Use it for a group that is abandoned on all its nodes, or
    /// after [`force_membership`](GroupHandle::force_membership) on another node.
    pub fn remove_group_anyway(&self, group: GroupId) -> RemoveGroup {
        group::remove(self.all.mailbox_of(group), group, true)
    }

    /// The core that hosts a group on this node, or would host it.
    #[must_use]
    pub fn core_of(&self, group: GroupId) -> CoreId {
        self.all.core_of(group)
    }

    /// Moves this node's replica of a group to another core of the node while it serves. Its log is copied first. Then
    /// the replica pauses for a few durable writes, and continues on the other core in the same role. All waiting
    /// requests are answered. Commands proposed during the move may be applied in a different order. The answer comes
    /// when the replica runs on the other core.
    ///
    /// A replica with an engine keeps running until the engine has finished its current calls. If that takes longer than
    /// [`NodeOptions::engine_stall_timeout`], the move fails with [`MoveError::Restless`](crate::MoveError::Restless).
    pub fn move_group(&self, group: GroupId, core: CoreId) -> MoveGroup {
        group::move_to(self.all.mailbox_of(group), group, core)
    }

    /// A handle of a group. Whether the group exists on this node is only known from the first answer.
    #[must_use]
    pub fn group(&self, group: GroupId) -> GroupHandle {
        GroupHandle::new(group, Arc::clone(&self.all))
    }

    /// Whether a core was lost, so that its groups are no longer served on this node. [`shutdown`](Node::shutdown)
    /// returns the reason.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.cores.iter().any(CoreRunning::has_ended)
    }

    /// The status of all groups on this node. This is one query to each core, however many groups there are, and the
    /// groups continue to be served. For a hundred thousand groups it takes a fraction of a second.
    pub fn statuses(&self) -> Statuses {
        self.ask_for_statuses(Only::Everybody)
    }

    /// The groups on this node that need attention: those without a known leader, those that failed or were lost on
    /// this node, and those led here with a member that is down, unreachable, or needs a snapshot
    /// ([`down_replicas`](crate::GroupStatus::down_replicas), [`unreachable`](crate::GroupStatus::unreachable),
    /// [`pending_replicas`](crate::GroupStatus::pending_replicas)). Groups with a
    /// [stalled](crate::ApplyState::Stalled) state machine are included too; see [`GroupHandle::apply_status`]. A healthy
    /// node has none.
    pub fn unhealthy_groups(&self) -> Statuses {
        self.ask_for_statuses(Only::Unhealthy)
    }

    /// The former name of [`unhealthy_groups`](Node::unhealthy_groups).
    #[deprecated(note = "it is called unhealthy_groups")]
    pub fn ailing_groups(&self) -> Statuses {
        self.unhealthy_groups()
    }

    /// How much work each core has under way, and which groups it works for most.
    pub fn load(&self) -> Statuses<CoreStatus> {
        Statuses::begin(self.mailboxes(), |reply| Mail::Load { reply })
    }

    /// Lets this node send at most so many bytes of snapshots to others in a second, and take as many from them, so that
    /// those who read and write keep the network and the disk. It holds from now on, also for transfers under way, and
    /// until the node ends. Without it the limit is 100 MiB for each core. The cores share it equally.
    pub fn limit_snapshots(&self, bytes_per_second: u64) {
        let bytes_per_second = bytes_per_second.div_ceil(self.cores.len() as u64).max(1);
        self.notify_cores(|| Mail::LimitSnapshots { bytes_per_second });
    }

    /// Hands all leaderships of this node to other voters, before it is stopped or removed; `false` ends that, and so does a
    /// restart. Returns at once: watch [`CoreStatus::leads`] in [`load`](Node::load). Proposals wait during a transfer, and
    /// are answered with the new leader.
    ///
    /// A draining node still votes and replicates. It keeps a group that no other member can lead, and campaigns only where
    /// nobody else has won within twice `election_timeout_max`, or where a candidate lacks entries that it has. A core whose
    /// disk is full hands over by itself.
    pub fn set_draining(&self, draining: bool) {
        self.notify_cores(|| Mail::Drain { draining });
    }

    /// Disconnects another node, and never dials it or lets it in again: for one that was removed from the cluster for good.
    /// What this node remembers of its data directory is dropped. Groups that still name it count it as down.
    ///
    /// This can't be undone. It returns at once, and is durable with each core's next write. A crash may come before that,
    /// so call it again after each start. A repeated call does nothing, nor does one with this node's own id.
    pub fn retire_node(&self, node: NodeId) {
        self.notify_cores(|| Mail::Retire { node });
    }

    fn notify_cores(&self, mail: impl Fn() -> Mail) {
        for mailbox in self.mailboxes() {
            // A core that is gone has nothing left to change.
            drop(mailbox.post(mail()));
        }
    }

    /// Subscribes to what happens on this node from now on: leaders and members that change, groups that fail or are
    /// restarted, snapshots, peers that connect or can't be reached. For any number of subscribers; nobody waits for a
    /// slow one. It begins without the present state, so ask for [`statuses`](Node::statuses) after this call.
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

    /// Stops the node: accepts no more proposals, completes those under way, and waits until all cores have ended.
    /// Proposals that can't be completed in time are answered with `Unknown`. An engine on an apply thread completes the
    /// call that it is in, however long that takes; one that still awaits on its core after ten seconds is unwound. To
    /// bound the wait, use [`begin_shutdown`](Node::begin_shutdown) with [`Pending::wait_timeout`].
    ///
    /// # Errors
    /// A core was lost, before or during the shutdown. The others were shut down.
    pub fn shutdown(mut self) -> Result<(), CoreLost> {
        self.begin_to_end().wait()
    }

    /// Stops the node like [`shutdown`](Node::shutdown), without blocking this thread: for programs that run on an async
    /// executor. The answer comes when the node has ended, and another one can be opened on its directory and port. The
    /// node ends also if nobody waits for that.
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
        "the groups are given to another number of cores; this takes time"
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
        "the data directory is an older copy of what this node had; the other nodes refill its replicas"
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
