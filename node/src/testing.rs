//! In-memory clusters for testing state machines, engines and code that manages groups.
//!
//! The nodes run the same log and protocol code as a real cluster, and return the same results. Only their disks and
//! network connections are simulated in memory. The nodes therefore start within milliseconds and do not need io_uring
//! or a particular filesystem. Many tests can run in parallel. See [`TestCluster`] for an example.

use crate::cores::CoreId;
use crate::errors::OpenError;
use crate::label::Provenance;
use crate::machine::StateMachineFactory;
use crate::settings::node_settings::NodeSettings;
use crate::{Configuration, GroupConfig, GroupId, Member, Node, NodeBuilder, NodeId, ReplicaId};
use raftyard_runtime::core::CoreConfig;
use raftyard_runtime::driver::StartError;
use raftyard_runtime::driver::memory::Network;
use raftyard_runtime::sync::lock;
use raftyard_storage::wal::StoreId;
use std::collections::BTreeMap;
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::panic::{AssertUnwindSafe, RefUnwindSafe, UnwindSafe};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

pub use raftyard_runtime::engine::{EngineJournal, JournaledEngines};
pub use raftyard_runtime::store::{JournaledStore, StoreJournal};

/// A cluster of in-memory nodes, together with their disks and their network.
///
/// Each node has one core. [`new`](TestCluster::new) uses short timeouts and small limits, and
/// [`with_settings`](TestCluster::with_settings) uses the settings of your program.
///
/// # Examples
///
/// ```
/// use raftyard::testing::TestCluster;
/// use raftyard::{Commands, GroupId, NodeId, Responses, StateMachine};
///
/// struct Echo;
///
/// impl StateMachine for Echo {
///     fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) {
///         commands.for_each(|command| responses.push(command.data.clone()));
///     }
/// }
///
/// let cluster = TestCluster::new(3);
/// let nodes = [1, 2, 3].map(|id| cluster.open(NodeId(id), |_| Echo));
/// for node in &nodes {
///     node.create_group(cluster.group_of_all(GroupId(1))).wait()?;
/// }
///
/// // Only the leader accepts the proposal. Repeating this command is harmless, so try each node until one succeeds.
/// let applied = nodes.iter().cycle().find_map(|node| node.group(GroupId(1)).propose("hello").wait().ok());
/// assert_eq!(applied.ok_or("no nodes")?.response, "hello");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct TestCluster {
    nodes: u64,
    configure: Box<dyn Fn(NodeBuilder) -> NodeBuilder + Send + Sync + RefUnwindSafe + UnwindSafe>,
    simulation: Simulation,
}

impl TestCluster {
    /// Creates a cluster with the node ids 1 to `nodes`. No node runs until you [open](TestCluster::open) it.
    ///
    /// To keep tests fast, the election timeout is 200 to 400 ms and the heartbeat interval is 40 ms. A command can be at most
    /// 64 KiB.
    #[must_use]
    pub fn new(nodes: u64) -> TestCluster {
        TestCluster::with_settings(nodes, |builder| {
            builder
                .election_timeout_min(Duration::from_millis(200))
                .election_timeout_max(Duration::from_millis(400))
                .heartbeat_interval(Duration::from_millis(40))
                .segment_bytes(1 << 20)
                .entry_bytes_max(64 << 10)
        })
    }

    /// Creates a cluster whose nodes have the defaults of a real node, changed by `configure`. Pass the function that
    /// configures your program's nodes, so that the test runs with the same limits and timeouts.
    ///
    /// `configure` receives the result of [`Node::builder`] each time that a node is opened. The cluster then adds its nodes
    /// to the peers. [`builder`](TestCluster::builder) lists the settings that have no effect in memory.
    ///
    /// # Examples
    ///
    /// ```
    /// use raftyard::testing::TestCluster;
    /// use raftyard::{NodeBuilder, NodeId};
    ///
    /// fn production_settings(builder: NodeBuilder) -> NodeBuilder {
    ///     builder.leases(true).retain_entries(1000)
    /// }
    ///
    /// let cluster = TestCluster::with_settings(3, production_settings);
    /// assert_eq!(cluster.builder(NodeId(1)).config().entry_bytes_max, 8 << 20);
    /// ```
    #[must_use]
    pub fn with_settings(
        nodes: u64,
        configure: impl Fn(NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
    ) -> TestCluster {
        // Programs may use a cluster inside `catch_unwind`.
        let configure = AssertUnwindSafe(configure);
        TestCluster {
            nodes,
            configure: Box::new(move |builder| (*configure)(builder)),
            simulation: Simulation::default(),
        }
    }

    /// Starts a node. If the node has run before, it recovers its groups from its simulated disk.
    ///
    /// The returned node works like any other, except that [`Node::address`] is not a real address.
    ///
    /// # Panics
    /// Panics if the node is already running, if it is not part of the cluster, or if opening it fails.
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # use raftyard_testkit::doc_examples as example;
    /// # use {example::Counter, raftyard::testing::TestCluster};
    /// let cluster = TestCluster::new(1);
    /// let node = cluster.open(NodeId(1), |_| Counter::default());
    /// node.create_group(cluster.group_of_all(GroupId(1))).wait()?;
    /// node.shutdown()?;
    ///
    /// // The node recovers the group from its simulated disk.
    /// let node = cluster.open(NodeId(1), |_| Counter::default());
    /// assert_eq!(node.statuses().wait()?.len(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn open(&self, node: NodeId, machines: impl StateMachineFactory + 'static) -> Node {
        self.builder(node).open(machines).expect("cannot open the node with these state machines")
    }

    /// Returns a builder for a node of this cluster. Use it instead of [`open`](TestCluster::open) to change settings, to
    /// set group options, or to open engines. The builder starts with the cluster's timeouts and limits.
    ///
    /// An in-memory node has one core, and no files or sockets. It ignores these settings:
    ///
    /// - `cores`, `placement_cores`, `pin` and `busy_poll`
    /// - `listen`, the addresses in `peers`, `resolver`, `tls`, `connect_timeout` and `wal_dirs`
    /// - `engine_open_timeout` and `engine_close_timeout`
    ///
    /// # Panics
    /// Panics if the node is not part of the cluster. Opening the node panics if it is already running.
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard_testkit::doc_examples as example;
    /// # use example::Counter;
    /// use raftyard::testing::TestCluster;
    /// use raftyard::NodeId;
    ///
    /// let cluster = TestCluster::new(1);
    /// // A short log makes the test exercise snapshots.
    /// let node = cluster.builder(NodeId(1)).retain_entries(10).open(|_| Counter::default())?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn builder(&self, node: NodeId) -> NodeBuilder {
        assert!((1..=self.nodes).contains(&node.0), "the cluster has nodes 1 to {}", self.nodes);
        // The directory and the address are never used, but they must pass validation.
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        (self.configure)(Node::builder(node, "in-memory"))
            .listen(address)
            .peers((1..=self.nodes).map(|peer| (NodeId(peer), address)))
            .simulated(self.simulation.clone())
    }

    /// Returns a group configuration in which every node is a voter. Pass it to [`Node::create_group`] on each node.
    #[must_use]
    pub fn group_of_all(&self, group: GroupId) -> GroupConfig {
        let members = (1..=self.nodes).map(|id| Member { replica: ReplicaId(id), node: NodeId(id) }).collect();
        let configuration = Configuration::new(members).expect("distinct nodes");
        GroupConfig { group, configuration, preferred_leader: None }
    }

    /// Stops a node as a power failure would. Its disk keeps the data that was fsynced, and pending requests do not
    /// complete. You can then [open](TestCluster::open) the node again.
    ///
    /// Unlike in a real power failure, an engine finishes the call that it is executing. The engine then receives no
    /// further calls. Use a [`StoreJournal`] or an [`EngineJournal`] to drop your storage's unsynced writes as well.
    ///
    /// # Examples
    ///
    /// ```
    /// # use {raftyard::{testing::TestCluster, *}, std::time::Duration};
    /// # struct Echo;
    /// # impl StateMachine for Echo {
    /// #     fn apply(&mut self, all: Commands<'_>, out: &mut Responses) { all.for_each(|c| out.push(c.data.clone())) }
    /// # }
    /// # let cluster = TestCluster::new(1);
    /// let node = cluster.open(NodeId(1), |_| Echo);
    /// node.create_group(cluster.group_of_all(GroupId(1))).wait()?;
    /// cluster.lose_power(node);
    ///
    /// // The creation was acknowledged, so the group has survived.
    /// let node = cluster.open(NodeId(1), |_| Echo);
    /// assert!(node.group(GroupId(1)).status().wait().is_ok());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn lose_power(&self, mut node: Node) {
        node.abort_service();
        self.simulation.network.lose_power(node.id());
        drop(node.stop_after(None).wait());
    }

    /// Partitions a node from all other nodes if `cut_off` is true, and reconnects it if `cut_off` is false.
    ///
    /// # Examples
    ///
    /// ```
    /// # use {raftyard::{testing::TestCluster, *}, std::time::Duration};
    /// # struct Echo;
    /// # impl StateMachine for Echo {
    /// #     fn apply(&mut self, all: Commands<'_>, out: &mut Responses) { all.for_each(|c| out.push(c.data.clone())) }
    /// # }
    /// let cluster = TestCluster::new(3);
    /// let nodes = [1, 2, 3].map(|id| cluster.open(NodeId(id), |_| Echo));
    /// cluster.cut_off(NodeId(1), true);
    /// for node in &nodes {
    ///     node.create_group(cluster.group_of_all(GroupId(1))).wait()?;
    /// }
    ///
    /// // The other two nodes are a majority, so they elect a leader.
    /// let leader = nodes[1].group(GroupId(1)).wait_for_leader(Duration::from_secs(30))?;
    /// assert!(matches!(leader, Some(NodeId(2 | 3))));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn cut_off(&self, node: NodeId, cut_off: bool) {
        self.simulation.network.cut_off(node, cut_off);
    }

    /// Partitions two nodes from each other if `is_cut` is true, and reconnects them if `is_cut` is false. Both nodes can still
    /// reach all other nodes. This is independent of [`cut_off`](TestCluster::cut_off).
    pub fn cut_link(&self, one: NodeId, other: NodeId, is_cut: bool) {
        self.simulation.network.cut_link(one, other, is_cut);
    }

    /// Replaces the disk of a stopped node with an empty disk. This does not delete the files of your engines.
    ///
    /// As in a real cluster, the nodes that knew the old disk reject the node when you open it again. Replace its replicas
    /// with replicas on a node that has another id.
    ///
    /// # Panics
    /// Panics if the node is running.
    pub fn erase_disk(&self, node: NodeId) {
        self.simulation.network.erase_disk(node);
        *self.simulation.erasures().entry(node).or_default() += 1;
        *lock(&self.simulation.provenance(node)) = Provenance::default();
    }
}

impl fmt::Debug for TestCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TestCluster")
            .field("nodes", &self.nodes)
            .field("simulation", &self.simulation)
            .finish_non_exhaustive()
    }
}

/// The simulated disks and network that the nodes of a [`TestCluster`] share.
#[derive(Clone, Debug, Default)]
pub(crate) struct Simulation {
    network: Network,
    /// The number of startups of all nodes, which gives each startup a unique id.
    startups: Arc<AtomicU64>,
    /// How often the disk of each node was erased, which gives each disk a unique id.
    erasures: Arc<Mutex<BTreeMap<NodeId, u64>>>,
    labels: Arc<Mutex<BTreeMap<NodeId, Arc<Mutex<Provenance>>>>>,
}

impl Simulation {
    /// Starts an in-memory node. The caller must have validated the settings.
    pub(crate) fn start(
        &self,
        settings: &NodeSettings,
        machines: Arc<dyn StateMachineFactory>,
    ) -> Result<Node, OpenError> {
        crate::node::shutdown::wait_for_background_shutdowns();

        let config = settings.config.clone();
        let (node, boot) = (config.node, self.startups.fetch_add(1, Ordering::Relaxed) + 1);
        let store = StoreId(u128::from(*self.erasures().entry(node).or_default()) << 64 | u128::from(node.0));
        let core = CoreConfig { cores: 1, placement_cores: None, store, boot, ..settings.core() };
        let trace = settings.options.trace.clone();

        let wal = move |initialised| config.wal(CoreId(0), initialised);
        let (core, router) =
            self.network.start(core, trace, wal, machines).map_err(StartError::Core).map_err(OpenError::of_core)?;
        lock(&self.provenance(node)).is_used = true;
        Ok(Node::in_memory(node, core, router))
    }

    pub(crate) fn provenance(&self, node: NodeId) -> Arc<Mutex<Provenance>> {
        Arc::clone(lock(&self.labels).entry(node).or_default())
    }

    fn erasures(&self) -> MutexGuard<'_, BTreeMap<NodeId, u64>> {
        lock(&self.erasures)
    }
}
