//! In-memory clusters for testing state machines, engines and code that manages groups.
//!
//! The nodes run the same log and protocol code as a real cluster, and return the same results. Only their disks and
//! network connections are simulated in memory. The nodes therefore start within milliseconds and do not need io_uring
//! or a particular filesystem. Many tests can run in parallel. See [`TestCluster`] for an example.

use crate::cores::CoreId;
use crate::errors::{OpenError, StartError};
use crate::machine::StateMachineFactory;
use crate::settings::{NodeConfig, NodeOptions};
use crate::{Configuration, GroupConfig, GroupId, Member, Node, NodeBuilder, NodeId, ReplicaId};
use raftyard_runtime::driver::memory::Network;
use raftyard_storage::incarnations::Incarnations;
use raftyard_storage::wal::StoreId;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A cluster of in-memory nodes, together with their disks and their network.
///
/// Each node has one core. To keep tests fast, the election timeout is 200 to 400 ms and the heartbeat interval is 40
/// ms. A command can be at most 64 KiB.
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
#[derive(Debug)]
pub struct TestCluster {
    nodes: u64,
    simulation: Simulation,
}

impl TestCluster {
    /// Creates a cluster with the node ids 1 to `nodes`. No node runs until you [open](TestCluster::open) it.
    #[must_use]
    pub fn new(nodes: u64) -> TestCluster {
        TestCluster { nodes, simulation: Simulation::default() }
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
    /// - `cores`, `pin`, `busy_poll`, `mailbox_max` and `mailbox_bytes_max`
    /// - `listen`, the addresses in `peers`, `resolver`, `tls`, `connect_timeout` and `wal_dirs`
    /// - `retain_bytes_per_core`, `wal_index_bytes_max` and `trace`
    /// - `engine_stall_timeout`, `engine_open_timeout` and `engine_close_timeout`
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
        Node::builder(node, "in-memory")
            .listen(address)
            .peers((1..=self.nodes).map(|peer| (NodeId(peer), address)))
            .election_timeout_min(Duration::from_millis(200))
            .election_timeout_max(Duration::from_millis(400))
            .heartbeat_interval(Duration::from_millis(40))
            .segment_bytes(1 << 20)
            .entry_bytes_max(64 << 10)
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
    /// further calls.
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
    pub fn lose_power(&self, node: Node) {
        self.simulation.network.lose_power(node.id());
        drop(node.shutdown());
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
}

/// The simulated disks and network that the nodes of a [`TestCluster`] share.
#[derive(Clone, Debug, Default)]
pub(crate) struct Simulation {
    network: Network,
    /// The number of startups of all nodes, which gives each startup a unique id.
    startups: Arc<AtomicU64>,
}

impl Simulation {
    /// Starts an in-memory node. The caller must have validated the settings.
    pub(crate) fn start(
        &self,
        config: &NodeConfig,
        options: &NodeOptions,
        machines: Arc<dyn StateMachineFactory>,
    ) -> Result<Node, OpenError> {
        crate::shutdown::wait_for_background_shutdowns();
        let config = NodeConfig { cores: 1, ..config.clone() };
        let (node, boot) = (config.node, self.startups.fetch_add(1, Ordering::Relaxed) + 1);
        let core =
            config.core(options.shared(), CoreId(0), StoreId(u128::from(node.0)), boot, &Incarnations::default());
        let wal = move |initialised| config.wal(CoreId(0), initialised);
        let (core, router) = self.network.start(core, wal, machines).map_err(StartError::Core)?;
        Ok(Node::in_memory(node, core, router))
    }
}
