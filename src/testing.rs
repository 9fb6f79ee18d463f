//! Nodes in the memory of a test: for state machines and engines, and for what a program does with groups.
//!
//! They are the nodes of a real cluster, with the same log, protocol and answers, on disks and connections in memory. So they
//! start within milliseconds, on any system and filesystem, and many tests can run side by side. A node that loses power
//! keeps what it had synced.
//!
//! ```
//! use raftyard::testing::TestCluster;
//! use raftyard::{Commands, GroupId, NodeId, Responses, StateMachine};
//! # use std::time::Duration;
//!
//! struct Last;
//!
//! impl StateMachine for Last {
//!     fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) {
//!         commands.for_each(|command| responses.push(command.data.clone()));
//!     }
//! }
//!
//! let cluster = TestCluster::new(3);
//! let nodes = [1, 2, 3].map(|node| cluster.open(NodeId(node), |_| Last));
//! for node in &nodes {
//!     node.create_group(cluster.group_of_all(GroupId(1))).wait()?;
//! }
//! let leader = nodes[0].group(GroupId(1)).wait_for_leader(Duration::from_secs(10))?.ok_or("nobody leads")?;
//! let applied = nodes[leader.0 as usize - 1].group(GroupId(1)).propose("hello").wait()?;
//! assert_eq!(applied.response, "hello");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

use crate::{Configuration, GroupConfig, GroupId, Member, Node, NodeId, ReplicaId, StateMachineFactory};
use raftyard_runtime::CoreConfig;
use raftyard_runtime::driver::memory::Network;
use raftyard_storage::io::WalId;
use raftyard_storage::wal::{StoreId, WalConfig};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Nodes 1 to `n` of a cluster, their disks, and what connects them.
#[derive(Debug)]
pub struct TestCluster {
    nodes: u64,
    network: Network,
    starts: AtomicU64,
}

impl TestCluster {
    /// A cluster of so many nodes, none of which runs.
    #[must_use]
    pub fn new(nodes: u64) -> TestCluster {
        TestCluster { nodes, network: Network::default(), starts: AtomicU64::new(0) }
    }

    /// Starts a node, with what its disk has. Its answers are those of any node; [`Node::address`] is none.
    ///
    /// # Panics
    /// If it runs already, is none of the cluster's, or can't go on with these state machines.
    pub fn open(&self, node: NodeId, machines: impl StateMachineFactory + 'static) -> Node {
        assert!((1..=self.nodes).contains(&node.0), "the cluster has nodes 1 to {}", self.nodes);
        crate::ending::wait_for_dropped();
        let defaults = CoreConfig::default();
        let mut raft = defaults.raft.clone();
        (raft.election_timeout_min, raft.election_timeout_max) =
            (Duration::from_millis(200), Duration::from_millis(400));
        let config = CoreConfig {
            node,
            store: StoreId(u128::from(node.0)),
            boot: self.starts.fetch_add(1, Ordering::Relaxed) + 1,
            peers: (1..=self.nodes).map(NodeId).filter(|other| *other != node).collect(),
            raft,
            heartbeat_interval: Duration::from_millis(40),
            entry_bytes_max: 64 << 10,
            ..defaults
        };
        let wal = |initialised| WalConfig { initialised, ..WalConfig::new(WalId(0)).with_segment_bytes(1 << 20) };
        let (core, all) =
            self.network.start(config, wal, Arc::new(machines)).expect("it goes on with these state machines");
        Node::in_memory(node, core, all)
    }

    /// A group with all nodes as members, for [`Node::create_group`] on each of them.
    #[must_use]
    pub fn group_of_all(&self, group: GroupId) -> GroupConfig {
        let members = (1..=self.nodes).map(|id| Member { replica: ReplicaId(id), node: NodeId(id) }).collect();
        let configuration = Configuration::new(members).expect("distinct nodes");
        GroupConfig { group, configuration, preferred_leader: None }
    }

    /// Ends a node as a power failure does: its disk has what was synced, and nobody is answered any more. Then it can be
    /// [opened](TestCluster::open) again. An engine that is at work completes the call that it is in, and gets no other.
    pub fn lose_power(&self, node: Node) {
        self.network.lose_power(node.id());
        drop(node.shutdown());
    }

    /// Cuts a node off from the others, or connects it again.
    pub fn cut_off(&self, node: NodeId, cut_off: bool) {
        self.network.cut_off(node, cut_off);
    }
}
