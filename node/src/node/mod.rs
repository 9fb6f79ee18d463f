//! A running node: the calls that manage its groups, and its shutdown.

pub(crate) mod create_groups;
mod founding;
pub(crate) mod handover;
pub(crate) mod shutdown;
mod siblings;
pub(crate) mod statuses;
#[cfg(feature = "executor")]
pub(crate) mod tasks;

use crate::builder::NodeBuilder;
use crate::delivery::pending::Pending;
use crate::delivery::send_request;
use crate::group::GroupHandle;
use crate::node::create_groups::CreateGroups;
use crate::node::handover::{Drain, Handover};
use crate::node::shutdown::StoppingNode;
use crate::node::statuses::Statuses;
use crate::requests::{CloseGroup, CreateGroup, MoveGroup, RemoveGroup};
use crate::service::Service;
use crate::settings::IoDriver;
use crate::settings::node_settings::NodeSettings;
use crate::startup::error::OpenError;
use crate::startup::preflight::DataDirLock;
use crate::startup::{self, Started};
use asyncband::oneshot;
use raftyard_raft::{GroupId, LogPosition, NodeId, ReplicaId};
use raftyard_runtime::core::port::CoreId;
use raftyard_runtime::cores::Cores;
use raftyard_runtime::driver::{CoreLost, CoreRunning};
use raftyard_runtime::group::{CoreStatus, GroupConfig, Joining, StateMachineFactory};
use raftyard_runtime::mailbox::Mailbox;
use raftyard_runtime::request::{Request, StatusFilter, Unavailable};
use raftyard_runtime::subscription::Events;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const LOG_TARGET: &str = "raftyard::node";

/// A running node, which hosts replicas of groups. Use [`Node::group`] to get a [`GroupHandle`] for a group.
///
/// # Shutdown
/// Call [`shutdown`](Node::shutdown), or await [`begin_shutdown`](Node::begin_shutdown), if you need to know when the
/// node has stopped. [`shutdown_gracefully`](Node::shutdown_gracefully) first hands the node's leaders to other nodes.
///
/// Dropping a node also shuts it down, and normally blocks until the shutdown is complete. On an async executor's
/// thread, the shutdown runs in the background instead, and the next node that this process opens waits for it.
/// A thread counts as an executor's thread if tokio started it. It also counts if it used `.await` the last time that
/// it waited for a Raftyard result. If the process exits before the shutdown completes, the effect is the same as a
/// crash: no acknowledged command is lost.
///
/// # Examples
///
/// ```
/// # use raftyard::*;
/// # use raftyard_testkit::doc_examples as example;
/// # let (cluster, node) = example::node();
/// // `node` comes from `Node::builder`, or from `TestCluster::open` in a test.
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
    /// Finds the mailbox of each group's core.
    router: Arc<Cores>,
    node: NodeId,
    /// Held until every core has stopped. It is `None` if the node has no data directory.
    lock: Option<DataDirLock>,
    /// Maximum time that a shutdown waits. It is `None` if the node has no engines.
    close_timeout: Option<Duration>,
    /// Whether the node has ever lost log records.
    pub(crate) forgetful: bool,
    pub(crate) startup_rank: u16,
    pub(crate) io_driver: Option<IoDriver>,
    pub(crate) service: Option<Box<dyn Service>>,
    /// Shared with the [detached](Node::detached) nodes.
    pub(crate) drain: Arc<Mutex<Drain>>,
}

/// The result of [`Node::begin_shutdown`].
pub type Shutdown = Pending<Result<(), CoreLost>>;

impl Node {
    /// Returns a builder that configures and starts a node.
    ///
    /// `node` must be unique in the cluster, and must not be 0. `data_dir` is the directory for the node's write-ahead
    /// logs, which the node creates if it is missing. Its filesystem must not be an
    /// in-memory filesystem such as tmpfs.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # use raftyard_testkit::doc_examples as example;
    /// # use example::Counter;
    /// use raftyard::{Node, NodeId};
    ///
    /// let node = Node::builder(NodeId(1), "/var/lib/example").open(|_group| Counter::default())?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn builder(node: NodeId, data_dir: impl Into<PathBuf>) -> NodeBuilder {
        NodeBuilder::new(node, data_dir.into())
    }

    /// Starts a node on this host's disks and network. The caller must have validated the settings.
    pub(crate) fn start(settings: &NodeSettings, machines: Arc<dyn StateMachineFactory>) -> Result<Node, OpenError> {
        let close_timeout = machines.apply_threads().map(|_| settings.options.engine_close_timeout);
        let Started { cores, router, lock, forgetful, startup_rank, io_driver } = startup::start(settings, machines)?;
        Ok(Node {
            cores,
            router,
            node: settings.config.node,
            lock: Some(lock),
            close_timeout,
            forgetful,
            startup_rank,
            io_driver: Some(io_driver),
            service: None,
            drain: Arc::default(),
        })
    }

    /// Creates an in-memory node for tests.
    pub(crate) fn in_memory(node: NodeId, core: CoreRunning, router: Arc<Cores>) -> Node {
        let mut node = Node::without_cores(node, router);
        node.cores.push(core);
        node
    }

    /// Creates a node that owns no threads and no data directory.
    pub(crate) fn without_cores(node: NodeId, router: Arc<Cores>) -> Node {
        Node {
            cores: Vec::new(),
            router,
            node,
            lock: None,
            close_timeout: None,
            forgetful: false,
            startup_rank: 0,
            io_driver: None,
            service: None,
            drain: Arc::default(),
        }
    }

    pub(crate) const fn router(&self) -> &Arc<Cores> {
        &self.router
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
        self.router.count()
    }

    /// Returns the I/O driver that the node uses, or `None` if the node runs in memory.
    #[must_use]
    pub fn io_driver(&self) -> Option<IoDriver> {
        self.io_driver
    }

    /// Returns whether this node's disk has ever lost log records. Creating or joining a group on such a node fails with
    /// [`CreateGroupError::Forgetful`](crate::errors::CreateGroupError::Forgetful), so choose other nodes as the initial
    /// members of a new group, and add this node with a membership change.
    #[must_use]
    pub fn has_lost_records(&self) -> bool {
        self.forgetful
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
    /// # use raftyard::errors::CreateGroupError;
    /// # use raftyard_testkit::doc_examples as example;
    /// # let (cluster, node) = example::node();
    /// let config = cluster.group_of_all(GroupId(1));
    /// node.create_group(config.clone()).wait()?;
    /// assert_eq!(node.create_group(config).wait(), Err(CreateGroupError::Exists(GroupId(1))));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn create_group(&self, config: GroupConfig) -> CreateGroup {
        send_request(self.router.mailbox_of(config.group), |reply| Request::CreateGroup { config, reply })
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
    /// # use raftyard_testkit::doc_examples as example;
    /// # let (cluster, node) = example::node();
    /// let configs = (1..=100).map(|id| cluster.group_of_all(GroupId(id))).collect();
    /// node.create_groups(configs).wait()?;
    /// assert_eq!(node.statuses().wait()?.len(), 100);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn create_groups(&self, configs: Vec<GroupConfig>) -> CreateGroups {
        let mut by_core = vec![Vec::new(); self.cores().into()];
        for config in configs {
            by_core[usize::from(self.router.core_of(config.group).0)].push(config);
        }
        CreateGroups::send(self.mailboxes().zip(by_core))
    }

    /// Creates this node's replica of a group that already exists on other nodes. The result resolves when the creation
    /// is durable.
    ///
    /// The replica stays idle until you add it to the membership with [`GroupHandle::change_membership`] on the group's
    /// leader. The leader then brings the replica up to date. `replica` must be higher than every replica id that the
    /// group has ever used ([`Configuration::highest_replica`](crate::Configuration::highest_replica)).
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # use raftyard_testkit::doc_examples as example;
    /// # let (cluster, _node_1) = example::leader();
    /// # let node_2 = example::open(&cluster, NodeId(2));
    /// node_2.join_group(GroupId(1), ReplicaId(2)).wait()?;
    /// // The replica knows no leader until the leader adds it to the membership.
    /// assert_eq!(node_2.group(GroupId(1)).status().wait()?.leader, None);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn join_group(&self, group: GroupId, replica: ReplicaId) -> CreateGroup {
        send_request(self.router.mailbox_of(group), |reply| Request::JoinGroup {
            joining: Joining { group, replica },
            reply,
        })
    }

    /// Permanently removes this node's replica of a group. The result resolves when the removal is durable.
    ///
    /// Requests in flight fail with [`Unknown::GroupRemoved`](crate::errors::Unknown::GroupRemoved). The node frees the
    /// replica's disk space and calls [`StateMachine::destroy`](crate::StateMachine::destroy). The replica id can never
    /// be used on this node again.
    ///
    /// Remove the replica from the group's membership first. This method fails if this node does not yet know that the
    /// membership change has committed. If the replica missed the change, the other members inform it a few election
    /// timeouts after its last contact with the leader.
    ///
    /// # Errors
    /// The call fails with the retryable error [`ControlError::RemovalDelayed`](crate::errors::ControlError::RemovalDelayed) in two cases:
    ///
    /// - The node is replacing a lost replica of the group. Nothing has been removed.
    /// - The group's engine hangs (see [`NodeOptions::engine_stall_timeout`](crate::settings::NodeOptions::engine_stall_timeout)). The replica has stopped, so a repeated call reports
    ///   that the group does not exist. The removal completes when the engine responds. If the node stops before that, repeat the
    ///   removal after the restart.
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # use raftyard::errors::ControlError;
    /// # use raftyard_testkit::doc_examples as example;
    /// # let (cluster, node) = example::leader();
    /// # let (group, node_2) = (node.group(GroupId(1)), example::open(&cluster, NodeId(2)));
    /// node_2.join_group(GroupId(1), ReplicaId(2)).wait()?;
    /// // The replica on node 2 is not a member, so it can be removed.
    /// node_2.remove_group(GroupId(1)).wait()?;
    /// assert!(node_2.statuses().wait()?.is_empty());
    ///
    /// // The replica on node 1 is a member.
    /// assert!(matches!(node.remove_group(group.id()).wait(), Err(ControlError::StillMember { .. })));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn remove_group(&self, group: GroupId) -> RemoveGroup {
        send_request(self.router.mailbox_of(group), |reply| Request::RemoveGroup { group, anyway: false, reply })
    }

    /// Removes this node's replica like [`remove_group`](Node::remove_group), even if it is still a member.
    ///
    /// To the other members, this looks like the loss of this node's disk. Use this method when you delete a group on
    /// all its nodes. Also use it after you have called [`force_membership`](GroupHandle::force_membership) on another
    /// node.
    pub fn remove_group_anyway(&self, group: GroupId) -> RemoveGroup {
        send_request(self.router.mailbox_of(group), |reply| Request::RemoveGroup { group, anyway: true, reply })
    }

    /// Creates this node's replica of a new group over data that already exists. The group's log starts after `position`.
    ///
    /// Call this on every initial member, with the same arguments. Each member must have **the same data**, which Raftyard cannot
    /// check. The data must be fsynced, and the state machine must report exactly `position` when it opens. Both the index and the
    /// term must be above zero. A state machine that stores no terms may report term 0 instead. Members that you add later
    /// receive the data as a snapshot.
    ///
    /// # Errors
    /// Returns the errors of [`create_group`](Node::create_group). If the state machine reports another position or is
    /// in memory, the error is [`Machine`](crate::errors::CreateGroupError::Machine). If it reports other members, the
    /// error is [`OtherHistory`](crate::errors::CreateGroupError::OtherHistory). In both cases, nothing is changed.
    pub fn adopt_group(&self, config: GroupConfig, position: LogPosition) -> CreateGroup {
        let mailbox = self.router.mailbox_of(config.group);
        send_request(mailbox, |reply| Request::AdoptGroup { config: Box::new(config), position, reply })
    }

    /// Stops this node's replica of a group without deleting it, for example because the disk with its data has failed.
    ///
    /// Pending requests fail, and a leader asks another voter to take over. The state machine is dropped. An engine or a store
    /// first receives the calls that were already queued, and those calls may run after this request has completed. The replica then
    /// appears as failed, until [`GroupHandle::restart`] or the node's next start opens it again.
    ///
    /// # Errors
    /// Returns an error if the group does not exist on this node, or if the replica is being restarted or repaired.
    pub fn close_group(&self, group: GroupId) -> CloseGroup {
        send_request(self.router.mailbox_of(group), |reply| Request::CloseGroup { group, reply })
    }

    /// Returns the core that hosts a group on this node. If this node has no replica of the group, returns the core
    /// that would host a new replica.
    #[must_use]
    pub fn core_of(&self, group: GroupId) -> CoreId {
        self.router.core_of(group)
    }

    /// Moves this node's replica of a group to another core of this node. The result resolves when the replica runs on
    /// the new core.
    ///
    /// The replica keeps serving while its log is copied. The replica then pauses for the duration of a few fsyncs, and
    /// resumes on the new core in the same role. Every pending request receives a result. Commands that are proposed
    /// during the move may be applied in a different order than they were proposed.
    ///
    /// If the replica has an engine, the pause begins only after the engine has finished its current calls. If those
    /// calls take longer than [`NodeOptions::engine_stall_timeout`](crate::settings::NodeOptions::engine_stall_timeout), the move fails with
    /// [`ControlError::Restless`](crate::errors::ControlError::Restless).
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # use raftyard::cores::CoreId;
    /// # use raftyard_testkit::doc_examples as example;
    /// # let (_directory, config) = example::config(2);
    /// # let node = NodeBuilder::from_settings(config, Default::default()).open(|_| example::Counter::default())?;
    /// # node.create_group(testing::TestCluster::new(1).group_of_all(GroupId(1))).wait()?;
    /// // This node has two cores.
    /// let other = CoreId(1 - node.core_of(GroupId(1)).0);
    /// node.move_group(GroupId(1), other).wait()?;
    /// assert_eq!(node.core_of(GroupId(1)), other);
    /// # node.shutdown()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn move_group(&self, group: GroupId, core: CoreId) -> MoveGroup {
        send_request(self.router.mailbox_of(group), |reply| Request::MoveGroup { group, to: core, reply })
    }

    /// Returns a handle to a group. This does not check that the group exists on this node. If the group does not exist
    /// here, requests through the handle fail.
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # use raftyard_testkit::doc_examples as example;
    /// # let (_cluster, node) = example::leader();
    /// assert_eq!(node.group(GroupId(1)).propose("increment").wait()?.response, "1");
    /// // This node has no group 2.
    /// assert!(node.group(GroupId(2)).propose("increment").wait().is_err());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn group(&self, group: GroupId) -> GroupHandle {
        GroupHandle::new(group, Arc::clone(&self.router))
    }

    /// Returns whether any core has stopped. This node no longer serves the groups of a stopped core. Call
    /// [`shutdown`](Node::shutdown) to get the reason.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.cores.iter().any(CoreRunning::has_ended)
    }

    /// Returns the status of every group on this node.
    ///
    /// This sends one request to each core, and the groups keep serving. For 100,000 groups it takes a fraction of a
    /// second.
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # use raftyard::status::RoleName;
    /// # use raftyard_testkit::doc_examples as example;
    /// # let (_cluster, node) = example::leader();
    /// let statuses = node.statuses().wait()?;
    /// assert_eq!(statuses.iter().filter(|status| status.role == RoleName::Leader).count(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn statuses(&self) -> Statuses {
        self.query_statuses(StatusFilter::Everybody)
    }

    /// Returns the status of the groups on this node that need attention. The list is empty on a healthy node.
    ///
    /// A group is listed in any of these cases:
    ///
    /// - It has no known leader.
    /// - This node's replica has failed or was lost.
    /// - This node leads it, and a member is [down](crate::status::GroupStatus::down_replicas), is
    ///   [unreachable](crate::status::GroupStatus::unreachable) or [needs a
    ///   snapshot](crate::status::GroupStatus::pending_replicas).
    /// - Its state machine is [stalled](crate::status::ApplyState::Stalled) on this node. If this node is the leader, a
    ///   stalled state machine on another member also counts. See [`GroupHandle::apply_status`].
    pub fn unhealthy_groups(&self) -> Statuses {
        self.query_statuses(StatusFilter::Unhealthy)
    }

    /// Returns each core's pending work and its busiest groups.
    pub fn load(&self) -> Statuses<CoreStatus> {
        Statuses::query(self.mailboxes(), |reply| Request::Load { reply })
    }

    /// Limits the snapshot bandwidth of this node, to leave network and disk capacity for reads and writes.
    ///
    /// The limit applies separately to sending and to receiving. Imported snapshot files count toward the receiving
    /// limit. Exports are not limited. The limit is divided equally among the cores, and each core divides its share
    /// equally among its transfers.
    ///
    /// The limit takes effect immediately, including for transfers in progress, and lasts until the node stops. The
    /// default is 100 MiB per second per core.
    pub fn limit_snapshots(&self, bytes_per_second: u64) {
        let bytes_per_second = bytes_per_second.div_ceil(self.cores().into()).max(1);
        self.notify_cores(|| Request::LimitSnapshots { bytes_per_second });
    }

    /// Starts or stops draining. A draining node transfers all its leaderships to other voters. Its shutdown waits up
    /// to five seconds for that. [`shutdown_gracefully`](Node::shutdown_gracefully) does both with your own timeout.
    ///
    /// This method returns immediately. To follow the progress, watch [`CoreStatus::leads`] in [`load`](Node::load).
    /// While a group's leadership is being transferred, its proposals wait. After the transfer, those proposals fail
    /// with an error that names the new leader. Draining stops when you pass `false` or restart the node.
    ///
    /// A draining node still votes and replicates, and it keeps leading a group that no other member can lead. It
    /// starts an election in only two cases. The first is that no other member has won an election within twice
    /// `election_timeout_max`. The second is that a candidate is missing entries that this node has.
    ///
    /// Even without this call, a core transfers its leaderships when its disk is full.
    pub fn set_draining(&self, draining: bool) {
        self.update_drain(|_| if draining { Drain::Application } else { Drain::Off });
    }

    /// Permanently bans a node that was removed from the cluster. **This cannot be undone.**
    ///
    /// This node closes its connections to `node`, never connects to it again, and rejects its connections. This node
    /// also discards its record of which data directory belongs to `node`. Groups that still have a member on `node`
    /// treat that member as down.
    ///
    /// The call blocks until the ban is durable, so it waits while the disk is full. On an async executor or on a
    /// core's thread, use [`begin_retire_node`](Node::begin_retire_node) instead. Repeating the call is harmless.
    /// Passing this node's own id has no effect.
    ///
    /// # Errors
    /// Fails if a core has stopped or its log has failed. Repeat the call after the node has restarted.
    pub fn retire_node(&self, node: NodeId) -> Result<(), Unavailable> {
        self.begin_retire_node(node).wait()
    }

    /// Like [`retire_node`](Node::retire_node), but does not block. The ban takes effect even if you drop the result.
    pub fn begin_retire_node(&self, node: NodeId) -> Pending<Result<(), Unavailable>> {
        let (reply, receiver) = oneshot::channel();
        self.router().retire(node, reply);
        Pending::sent(receiver, || Err(Unavailable::Stopped))
    }

    pub(crate) fn notify_cores(&self, build_request: impl Fn() -> Request) {
        for mailbox in self.mailboxes() {
            // A core that has stopped does not need the notification.
            drop(mailbox.post(build_request()));
        }
    }

    /// Subscribes to this node's [events](crate::status::Event), such as leader changes, membership changes, group
    /// failures, snapshots and peer connections.
    ///
    /// There can be any number of subscribers, and a slow subscriber never delays the node. The subscription includes
    /// only future events. To get the current state without a gap, subscribe first and then call
    /// [`statuses`](Node::statuses).
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # use raftyard::status::Event;
    /// # use raftyard_testkit::doc_examples as example;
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
        self.router.events().subscribe()
    }

    pub(crate) fn query_statuses(&self, only: StatusFilter) -> Statuses {
        Statuses::of_groups(self.router(), only)
    }

    pub(crate) fn mailboxes(&self) -> impl Iterator<Item = &Mailbox> {
        (0..self.cores()).map(|core| self.router.mailbox(CoreId(core)))
    }

    /// Shuts the node down, and blocks until all cores have stopped.
    ///
    /// The node rejects new proposals and completes the proposals in flight. A proposal that does not complete in time
    /// fails with `Unknown`. A [draining](Node::set_draining) node first gets five seconds to hand over its leaders.
    ///
    /// An engine that runs on the thread pool finishes its current call. An engine that runs on a core gets ten seconds
    /// to finish. If the engine is still waiting for a future after those ten seconds, Raftyard cancels the call by
    /// unwinding the engine's stack.
    ///
    /// # Errors
    /// Returns an error if a core failed before or during the shutdown. The other cores have still been shut down.
    ///
    /// Also returns an error if the engines have not closed within [`NodeOptions::engine_close_timeout`](crate::settings::NodeOptions::engine_close_timeout). Its cause is
    /// [`EngineTimedOut`](crate::errors::Cause::EngineTimedOut). The shutdown then continues in the background, and the data directory stays locked until it completes. It is safe to exit the
    /// process.
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # use raftyard_testkit::doc_examples as example;
    /// # let (_cluster, node) = example::leader();
    /// let group = node.group(GroupId(1));
    /// node.shutdown()?;
    /// // A handle can outlive its node, but its requests then fail.
    /// assert!(group.propose("increment").wait().is_err());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn shutdown(mut self) -> Result<(), CoreLost> {
        self.stop_cores().wait()
    }

    /// Shuts the node down like [`shutdown`](Node::shutdown), but fails the requests in flight at once, and does not
    /// wait for a handover. Use this if the other nodes may have stopped first.
    ///
    /// A proposal that fails with `Unknown` may still be applied. The node still closes its log and its engines
    /// cleanly.
    ///
    /// # Errors
    /// Returns the errors of [`shutdown`](Node::shutdown).
    ///
    /// # Examples
    ///
    /// ```
    /// # let (_cluster, node) = raftyard_testkit::doc_examples::leader();
    /// node.shutdown_now()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn shutdown_now(mut self) -> Result<(), CoreLost> {
        // A detached handle stops nothing.
        if !self.cores.is_empty() {
            self.notify_cores(|| Request::HurryShutdown);
        }
        self.stop_after(None).wait()
    }

    /// Shuts the node down like [`shutdown`](Node::shutdown), but without blocking. Use this on an async executor.
    ///
    /// When the result resolves to `Ok`, the node has stopped and another node can use its data directory and ports. The
    /// shutdown completes even if you drop the result.
    pub fn begin_shutdown(mut self) -> Shutdown {
        let (reply, receiver) = oneshot::channel();
        self.stop_cores().wait_in_background(move |result| drop(reply.send(result)));
        Pending::sent(receiver, || Err(CoreLost::ThreadPanicked))
    }

    fn stop_cores(&mut self) -> StoppingNode {
        let handover = if self.cores.is_empty() { None } else { self.due_handover() };
        self.stop_after(handover)
    }

    /// Without a handover, the cores are asked to stop at once.
    pub(crate) fn stop_after(&mut self, handover: Option<Handover>) -> StoppingNode {
        let mut stopping = StoppingNode {
            handover,
            cores: std::mem::take(&mut self.cores),
            router: Arc::clone(&self.router),
            service: self.service.take(),
            _lock: self.lock.take(),
            timeout: self.close_timeout,
        };

        if stopping.handover.is_none() {
            stopping.request_stop();
        }
        stopping
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if self.cores.is_empty() {
            return;
        }
        let log = |result: Result<(), CoreLost>| {
            result.unwrap_or_else(|lost| {
                tracing::error!(target: LOG_TARGET, "{lost}");
            })
        };
        let stopping = self.stop_cores();
        if !shutdown::must_not_block() {
            log(stopping.wait());
        } else if let Some(thread) = stopping.wait_in_background(log) {
            shutdown::register_background_shutdown(thread);
        }
    }
}
