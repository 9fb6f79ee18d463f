//! Raftyard is a thread-per-core multi-Raft runtime. It hosts many thousands of Raft groups in one process, and
//! includes the write-ahead log and the network transport.
//!
//! The library has three layers. Start with the highest one that fits your data:
//!
//! | Your data | You implement | Raftyard provides |
//! |---|---|---|
//! | An ordered key space | Two functions for `lsm::LsmStore`, or `cluster::PartitionStore` | A `cluster::Cluster`, which routes requests by key, and places, splits, merges and repairs the partitions |
//! | One database for the groups that you manage | [`store::Store`] | Replication, with one write for the commands of many groups |
//! | Separate data for each group | [`machine::Engine`], or [`StateMachine`] if it never blocks | Replication of each group |
//!
//! Requests return a future. Await it on any executor, or call its method `wait` to block.
//!
//! # Partitions
//!
//! This example runs a cluster of one node in memory, with a store that is meant for tests. The tutorial in
//! `docs/library/tutorial.md` runs three nodes with the durable `lsm::LsmStore`.
//!
//! ```
//! # #[cfg(feature = "cluster")] {
//! use raftyard::NodeId;
//! use raftyard::cluster::{Cluster, ClusterConfig, NodeSpec, testing::MemoryStore};
//! use raftyard::testing::TestCluster;
//!
//! let address = "127.0.0.1:7000".parse()?;
//! let builder = TestCluster::new(1).builder(NodeId(1));
//! let cluster = Cluster::open(builder, ClusterConfig::join([address]), MemoryStore::default())?;
//! cluster.create([NodeSpec::new(NodeId(1), address)]).wait()?;
//!
//! cluster.propose("pear", "green").wait()?;
//! assert_eq!(cluster.read("pear", "").wait()?, "green");
//! cluster.shutdown()?;
//! # }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Groups that you manage
//!
//! The two lower layers use these types:
//!
//! - A [`Node`] is one process of a cluster. It runs one thread per core. Each core has its own write-ahead log and
//!   sockets, and each group lives on one core. [`Node::builder`] configures and starts a node.
//! - A [`GroupHandle`] proposes commands and reads state, from any thread or async executor.
//! - A [`SessionClient`](sessions::SessionClient) retries commands safely after a leader change or a timeout.
//! - A [`TestCluster`](testing::TestCluster) runs a cluster in memory for your tests.
//!
//! The module [`store`] describes one database for all groups. This example uses the lowest layer, and replicates a counter in
//! a group with one member. See [`NodeBuilder`] for a node with a data directory.
//!
//! ```
//! use raftyard::testing::TestCluster;
//! use raftyard::{Bytes, Commands, GroupId, NodeId, ReadMode, Responses, StateMachine};
//! use std::time::Duration;
//!
//! struct Counter(u64);
//!
//! impl StateMachine for Counter {
//!     fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) {
//!         for _command in commands {
//!             self.0 += 1;
//!             responses.push(self.0.to_string().into());
//!         }
//!     }
//!
//!     fn read(&mut self, _query: &Bytes) -> Bytes {
//!         self.0.to_string().into()
//!     }
//! }
//!
//! let cluster = TestCluster::new(1);
//! let node = cluster.open(NodeId(1), |_group| Counter(0));
//! node.create_group(cluster.group_of_all(GroupId(1))).wait()?;
//!
//! let group = node.group(GroupId(1));
//! group.wait_for_leader(Duration::from_secs(10))?;
//! assert_eq!(group.propose("increment").wait()?.response, "1");
//! assert_eq!(group.read(ReadMode::Index, "").wait()?.response, "1");
//! node.shutdown()?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Where to find things
//!
//! The crate root has the names that almost every program needs. The modules have the rest:
//!
//! | Task | Modules |
//! |---|---|
//! | Build a partitioned database | `cluster`, `lsm` |
//! | Configure a node | [`settings`], [`cores`] |
//! | Write a store or an engine, or support snapshots | [`store`], [`machine`], [`entries`], [`files`] |
//! | Send requests and handle their results | [`requests`], [`errors`], [`sessions`] |
//! | Send your own messages to other nodes | [`calls`] |
//! | Monitor a node | [`health`], [`status`], `metrics`, [`baseline`] |
//! | Back up and recover data | [`backup`], [`offline`] |
//! | Test a program | [`testing`] |
//!
//! # Cargo features
//!
//! | Feature | Enables |
//! |---|---|
//! | `cluster` | The module `cluster`. |
//! | `lsm` | The module `lsm`, with a ready-made store for a cluster. |
//! | `metrics` | The module `metrics`, with OpenMetrics text and a status page. |
//! | `admin-server` | `cluster::admin::Admin::serve`, an HTTP server with TLS for operators and probes. |
//! | `tls` | TLS 1.3 between nodes. |
//! | `serde` | `Serialize` for the status and health types. |
//! | `executor` | Async tasks and engines on the cores' threads, using glommio. |
//! | `beacon` | The gRPC-based configuration service. |
//!
//! The default features are `cluster` and `lsm`, which need no C compiler. The `raftyard` binary is in the package
//! `raftyard-cli`.
#![forbid(unsafe_code)]

#[cfg(doctest)]
mod guide;

#[cfg(feature = "beacon")]
#[doc(inline)]
pub use raftyard_beacon as beacon;
#[cfg(feature = "cluster")]
#[doc(inline)]
pub use raftyard_cluster as cluster;
#[cfg(feature = "lsm")]
#[doc(inline)]
pub use raftyard_lsm as lsm;
#[cfg(feature = "executor")]
#[doc(no_inline)]
pub use raftyard_node::glommio;
#[cfg(feature = "metrics")]
#[doc(inline)]
pub use raftyard_node::metrics;
#[doc(inline)]
pub use raftyard_node::{
    Bytes, Commands, Configuration, GroupConfig, GroupHandle, GroupId, Member, Node, NodeBuilder, NodeId, Pending,
    ReadMode, ReplicaId, Responses, StateMachine,
};
#[doc(inline)]
pub use raftyard_node::{
    backup, baseline, calls, cores, entries, errors, files, health, machine, offline, requests, sessions, settings,
    status, store, testing,
};

/// Compiles the README's example with the documentation tests.
#[cfg(all(doctest, feature = "lsm"))]
#[doc = include_str!("../README.md")]
struct ReadmeExamples;

/// Compiles the examples of the beacon's page.
#[cfg(all(doctest, feature = "beacon"))]
#[doc = include_str!("../docs/beacon.md")]
struct BeaconExamples;
