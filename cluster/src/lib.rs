//! Range partitions for storage engines.
//!
//! You implement [`PartitionStore`] for your database. Raftyard divides its keys into partitions, replicates each partition as a
//! Raft group, and splits and merges partitions without copying data.
//!
//! | Type | Use it if |
//! |---|---|
//! | [`Cluster`] | Raftyard should place, route, split, merge and repair the partitions. |
//! | `Node`, with the trait [`PartitionedNode`] | You have your own placement service, and need only splits and merges. |
//!
//! `docs/library/partitions.md` is the guide, and `docs/internals/partitions.md` explains why the protocols are safe.
//!
//! # Examples
//!
//! ```
//! use raftyard_cluster::testing::MemoryStore;
//! use raftyard_cluster::{Cluster, ClusterConfig, NodeSpec};
//! use raftyard_node::{NodeId, testing::TestCluster};
//!
//! let address = "127.0.0.1:7000".parse()?;
//! let cluster = Cluster::open(TestCluster::new(1).builder(NodeId(1)), ClusterConfig::join([address]), MemoryStore::default())?;
//! cluster.create([NodeSpec::new(NodeId(1), address)]).wait()?;
//! cluster.propose("pear", "green").wait()?;
//!
//! let partition = cluster.route(b"pear").ok_or("no partition")?;
//! let (left, right) = cluster.split(&partition, "m").wait()?;
//! assert!(right.range().contains(b"pear") && !left.range().contains(b"pear"));
//! assert_eq!(cluster.read("pear", "").wait()?, "green");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
#![forbid(unsafe_code)]

#[cfg(feature = "metrics")]
pub mod admin;
pub mod conformance;
pub mod placement;
pub mod reconcile;
pub mod recovery;
pub mod steps;
pub mod testing;

mod addresses;
mod audit;
mod backup;
mod catalog;
mod cluster;
mod codec;
mod config;
mod context;
mod controller;
mod display;
#[cfg_attr(not(feature = "simulation"), allow(unreachable_pub))]
mod environment;
mod erased;
mod error;
mod health;
mod identity;
mod job_status;
#[cfg(test)]
mod layering;
mod local;
mod lock;
mod migrate;
mod partition;
mod partitioned_node;
mod pending;
mod previous_release;
mod problem;
mod quarantine;
mod range;
mod requests;
mod router;
mod routes;
mod scheduler;
mod service;
mod settings;
#[cfg_attr(not(feature = "simulation"), allow(unreachable_pub))]
mod startup;
mod status;
mod store;
#[cfg(feature = "metrics")]
mod tasks;
mod vitals;

pub use backup::{Backup, BackupError, Consistency, JobKind, JobStatus};
pub use catalog::{NodeState, Usage};
pub use cluster::Cluster;
#[doc(hidden)]
pub use codec::buffers::Buffers;
pub use config::{ClusterConfig, NodeSpec, PartitionConfig};
pub use controller::{ClusterEvent, Verification};
pub use environment::Operation;
pub use error::{OpenError, OperationError, Rejection, RequestError};
pub use identity::ClusterId;
pub use partition::Page;
pub use partitioned_node::PartitionedNode;
pub use pending::PendingCluster;
pub use problem::Problem;
pub use quarantine::{QuarantineReason, QuarantinedReplica};
pub use range::{Descriptor, Direction, KeyRange};
pub use requests::Requests;
pub use requests::scan::Scan;
pub use scheduler::{OperationReason, OperationState, OperationStatus};
pub use settings::SharedSettings;
pub use status::{
    CatalogStatus, ClusterProblem, ClusterStatus, NodeStatus, PartitionProblem, PartitionStatus, ProblemKind,
};
pub use store::error::StoreErrorKind;
pub use store::events::PartitionEvent;
pub use store::{PairVisitor, PartitionSink, PartitionStore, RecordChange, Request, Size, WriteBatch, checksum_of};
pub use vitals::{NodeCondition, Space};

/// The parts that the simulator needs to run a cluster without threads. They are not part of the supported API.
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub mod simulation {
    pub use crate::backup::simulation::{pack_backup, unpack_backup};
    pub use crate::environment::{BoxFuture, Environment};
    pub use crate::local::simulation::{
        ApplicationVersions, DedupTables, StoredPartition, stored_application_versions, stored_catalog_members,
        stored_partitions, uses_newest_format,
    };
    pub use crate::scheduler::model::Model;
    pub use crate::startup::simulation::bootstrap_store;
    pub use crate::startup::{NodeSetup, PreparedCluster};
    pub use crate::vitals::Finding;
}
