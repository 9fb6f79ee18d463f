//! A cluster of real nodes in the test's process, with loopback sockets and directories on a disk.
//!
//! A test that needs neither sockets, files, several cores nor custom node settings should use the in-memory
//! `raftyard::testing::TestCluster`, which starts faster and can simulate partitions and power failures.

mod groups;
mod host;

pub use groups::{group_config, member};
pub use host::{guard_spawn, temp_dir};

use crate::{eventually, free_port_ranges};
use raftyard_node::errors::OpenError;
use raftyard_node::machine::StateMachineFactory;
use raftyard_node::settings::{NodeConfig, NodeOptions};
use raftyard_node::{GroupConfig, GroupHandle, GroupId, Node, NodeBuilder, NodeId};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use tempfile::TempDir;

/// The number of ports that are reserved for each node. It needs one per core if a peer runs 0.1.5.
const PORTS_PER_NODE: u16 = 4;

type OpenNode = dyn Fn(NodeConfig, NodeOptions) -> Result<Node, OpenError> + Send + Sync;

/// The nodes 1 to N, each with its own settings, address and data directory.
///
/// By default, a node has one unpinned core, segments of 1 MiB and an election timeout of 400 to 800 ms. A node can
/// have up to four cores.
///
/// The cluster owns the nodes that it [starts](Self::start), and shuts them down when it is dropped. A test that needs to
/// own a node calls [`open`](Self::open) or [`take`](Self::take).
///
/// Methods that do not return a `Result` panic on failure, including when they need a running node and it is stopped.
///
/// # Examples
///
/// ```no_run
/// use raftyard_node::GroupId;
/// use raftyard_testkit::cluster::{Cluster, group_config};
/// use raftyard_testkit::doc_examples::Counter;
///
/// let mut cluster = Cluster::new(3, |_node| |_group| Counter::default()).with_config(|config| config.cores = 2).started();
/// cluster.create_group(&group_config(GroupId(1), &[1, 2, 3], &[]));
/// let leader = cluster.leader(GroupId(1));
/// cluster.stop(leader);
/// assert_ne!(cluster.leader(GroupId(1)), leader);
/// cluster.start(leader);
/// ```
pub struct Cluster {
    /// Declared first, so that the nodes stop before their directories are removed.
    running: BTreeMap<u64, Node>,
    settings: BTreeMap<u64, (NodeConfig, NodeOptions)>,
    open_node: Box<OpenNode>,
    dir: TempDir,
}

impl Cluster {
    /// Creates a cluster of `size` stopped nodes. Whenever a node starts, `machines` receives the node's id and returns
    /// the factory of its state machines or engines.
    #[must_use]
    pub fn new<F>(size: u64, machines: impl Fn(u64) -> F + Send + Sync + 'static) -> Cluster
    where
        F: StateMachineFactory + 'static,
    {
        let open_node = move |config: NodeConfig, options| {
            let machines = machines(config.node.0);
            NodeBuilder::from_settings(config, options).open(machines)
        };
        Cluster::with_opener(size, Box::new(open_node))
    }

    /// The part of [`new`](Self::new) that is not generic, and is therefore compiled only once.
    fn with_opener(size: u64, open_node: Box<OpenNode>) -> Cluster {
        let dir = temp_dir();
        let peers: BTreeMap<_, _> = (1..).map(NodeId).zip(free_port_ranges(size as usize, PORTS_PER_NODE)).collect();
        let settings = peers.iter().map(|(&node, &listen)| {
            let config = NodeConfig {
                node,
                data_dir: dir.path().join(format!("node-{node}")),
                listen,
                peers: peers.clone(),
                pin: false,
                election_timeout_min: Duration::from_millis(400),
                election_timeout_max: Duration::from_millis(800),
                heartbeat_interval: Duration::from_millis(50),
                ..NodeConfig::default()
            };
            (node.0, (config.with_segment_bytes(1 << 20), NodeOptions::default()))
        });
        Cluster { running: BTreeMap::new(), settings: settings.collect(), open_node, dir }
    }

    /// Changes the configuration of every node.
    #[must_use]
    pub fn with_config(mut self, change: impl Fn(&mut NodeConfig)) -> Cluster {
        self.settings.values_mut().for_each(|(config, _)| change(config));
        self
    }

    /// Changes the options of every node.
    #[must_use]
    pub fn with_options(mut self, change: impl Fn(&mut NodeOptions)) -> Cluster {
        self.settings.values_mut().for_each(|(_, options)| change(options));
        self
    }

    /// Uses the product's longer election timeouts and heartbeat interval. This suits a test that fails if load on the
    /// host causes an election.
    #[must_use]
    pub fn with_default_timeouts(self) -> Cluster {
        let defaults = NodeConfig::default();
        self.with_config(|config| {
            config.election_timeout_min = defaults.election_timeout_min;
            config.election_timeout_max = defaults.election_timeout_max;
            config.heartbeat_interval = defaults.heartbeat_interval;
        })
    }

    /// Keeps each leader in place, by disabling leader balancing and using election timeouts of 2 to 4 s. Proposals
    /// time out only after a minute. This suits a test that keeps a handle on the leader, which would otherwise fail if the
    /// host stalls for a second.
    #[must_use]
    pub fn with_stable_leaders(self) -> Cluster {
        self.with_config(|config| {
            config.election_timeout_min = Duration::from_secs(2);
            config.election_timeout_max = Duration::from_secs(4);
            config.leader_handovers_per_second = 0;
            config.proposal_timeout = Duration::from_secs(60);
        })
    }

    /// Starts all nodes and returns the cluster.
    #[must_use]
    #[track_caller]
    pub fn started(mut self) -> Cluster {
        self.start_all();
        self
    }

    /// Returns the configuration with which a node starts.
    #[must_use]
    #[track_caller]
    pub fn config(&self, node: u64) -> &NodeConfig {
        &self.settings[&node].0
    }

    /// Returns a node's configuration. Changes take effect when the node next starts.
    #[track_caller]
    pub fn config_mut(&mut self, node: u64) -> &mut NodeConfig {
        &mut self.settings.get_mut(&node).expect("the node is part of the cluster").0
    }

    /// Returns a node's options. Changes take effect when the node next starts.
    #[track_caller]
    pub fn options_mut(&mut self, node: u64) -> &mut NodeOptions {
        &mut self.settings.get_mut(&node).expect("the node is part of the cluster").1
    }

    /// Returns the address of each node's first core.
    #[must_use]
    pub fn addresses(&self) -> BTreeMap<NodeId, SocketAddr> {
        self.settings.values().map(|(config, _)| (config.node, config.listen)).collect()
    }

    /// Returns the directory that contains the data directories. A test may store its own files there.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Opens a node, which the caller then owns.
    ///
    /// # Errors
    ///
    /// Returns the error of [`NodeBuilder::open`].
    pub fn open(&self, node: u64) -> Result<Node, OpenError> {
        let (config, options) = self.settings[&node].clone();
        // Wait until no child process holds a copy of the lock or the sockets of this node's previous incarnation.
        guard_spawn(|| ());
        (self.open_node)(config, options)
    }

    /// Starts a stopped node. If the node has run before, it recovers its groups from its directory.
    #[track_caller]
    pub fn start(&mut self, node: u64) {
        match self.open(node) {
            Ok(opened) => self.running.insert(node, opened),
            Err(error) => panic!("node {node} failed to start: {error}"),
        };
    }

    /// Starts all stopped nodes.
    #[track_caller]
    pub fn start_all(&mut self) {
        for node in 1..=self.settings.len() as u64 {
            if !self.running.contains_key(&node) {
                self.start(node);
            }
        }
    }

    /// Shuts a running node down, and asserts that the shutdown is clean.
    #[track_caller]
    pub fn stop(&mut self, node: u64) {
        self.take(node).shutdown().expect("the node shuts down cleanly");
    }

    /// Shuts all running nodes down.
    #[track_caller]
    pub fn stop_all(&mut self) {
        while let Some(&node) = self.running.keys().next() {
            self.stop(node);
        }
    }

    /// Passes the ownership of a running node to the caller. The cluster then treats the node as stopped.
    #[must_use]
    #[track_caller]
    pub fn take(&mut self, node: u64) -> Node {
        self.running.remove(&node).expect("the node is running")
    }

    /// Returns a running node.
    #[must_use]
    #[track_caller]
    pub fn node(&self, node: u64) -> &Node {
        self.running.get(&node).expect("the node is running")
    }

    /// Returns the running nodes, in ascending order of id.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> + Clone {
        self.running.values()
    }

    /// Returns a running node's handle for a group.
    #[must_use]
    #[track_caller]
    pub fn group(&self, node: u64, group: GroupId) -> GroupHandle {
        self.node(node).group(group)
    }

    /// Creates a group on each running node that is one of its members.
    #[track_caller]
    pub fn create_group(&self, config: &GroupConfig) {
        for node in self.nodes().filter(|node| is_member(config, node)) {
            node.create_group(config.clone()).wait().expect("the group is created");
        }
    }

    /// Like [`create_group`](Self::create_group), but with one request per node. The nodes work concurrently.
    #[track_caller]
    pub fn create_groups(&self, configs: &[GroupConfig]) {
        let configs_of = |node| configs.iter().filter(|config| is_member(config, node)).cloned().collect();
        let requests: Vec<_> = self.nodes().map(|node| node.create_groups(configs_of(node))).collect();
        for request in requests {
            request.wait().expect("the groups are created");
        }
    }

    /// Proposes the command `x` to each running node until a node applies it, and returns that node's id. The command
    /// can be applied more than once if the leader changes.
    #[track_caller]
    pub fn leader(&self, group: GroupId) -> u64 {
        let applies = |node: &&Node| node.group(group).propose("x").wait().is_ok();
        eventually("a leader that applies a command", || self.nodes().find(applies)).id().0
    }
}

fn is_member(config: &GroupConfig, node: &Node) -> bool {
    config.configuration.members().iter().any(|member| member.node == node.id())
}
