//! Clusters of in-memory nodes with real threads or on a simulated clock. The simulator adds random faults.
#![allow(clippy::unwrap_used, reason = "a test may panic")]

#[cfg(feature = "metrics")]
mod admin;
#[cfg(feature = "admin-server")]
mod admin_server;
mod applying;
mod backups;
mod bursts;
#[cfg(feature = "metrics")]
mod commands;
mod conformance;
mod cores;
mod corruptible;
mod creation;
mod cut_links;
mod deadlines;
mod detours;
#[cfg(feature = "metrics")]
mod enrollment;
mod failed_commands;
mod faulty;
mod full_stores;
mod handover;
mod identity;
mod isolation;
mod jobs;
mod large_values;
mod lost_majority;
mod lost_stores;
mod moments;
mod names;
mod nodes;
mod observed;
mod old_copies;
mod operations;
mod pacing;
#[cfg(feature = "metrics")]
mod page;
mod partitioned_node;
mod pressure;
#[cfg(feature = "metrics")]
mod probes;
mod progress;
mod quarantine;
mod quarantine_limits;
mod ranges;
mod reads;
mod recovery;
#[cfg(feature = "metrics")]
mod recovery_command;
mod repair;
mod replicas;
mod rollbacks;
mod senders;
mod sessions;
mod settings;
#[cfg(debug_assertions)]
mod shared_locks;
mod simulated;
mod slow_measurements;
mod slow_nodes;
mod slow_stores;
mod stalls;
#[cfg(feature = "metrics")]
mod status;
mod units;
mod upgrades;
mod verification;
mod workloads;

use raftyard_cluster::simulation::bootstrap_store;
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{
    Cluster, ClusterConfig, ClusterId, ClusterStatus, Descriptor, NodeSpec, OpenError, PartitionStore,
};
use raftyard_node::NodeId;
use raftyard_node::errors::Cause;
use raftyard_node::testing::TestCluster;
use raftyard_testkit::{eventually, wait_until};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

fn spec(id: u64) -> NodeSpec {
    NodeSpec::new(NodeId(id), SocketAddr::from((Ipv4Addr::LOCALHOST, 7000 + id as u16)))
}

/// The settings of a cluster that starts with `nodes` nodes, and with a partition for each letter of `splits`.
fn config(nodes: u64, splits: &str) -> ClusterConfig {
    let mut config = ClusterConfig::new((1..=nodes).map(spec));
    config.initial_splits = splits.bytes().map(|key| vec![key].into()).collect();
    config.policy_interval = Duration::from_millis(100);
    config.partitions.poll_interval = Duration::from_millis(100);
    config
}

/// Three nodes, each of which must create one partition. The cluster gets no identity until all of them have run.
fn config_without_redundancy() -> ClusterConfig {
    let mut config = config(3, "gp");
    config.replicas = 1;
    config
}

/// The settings of a node that only joins, given the addresses of the nodes `members`.
fn join_config(members: &[u64]) -> ClusterConfig {
    let mut config = config(0, "");
    config.join = members.iter().map(|id| spec(*id).address).collect();
    config
}

/// Stores a node's part of a new cluster without asking the other initial nodes, as earlier releases could. Returns
/// settings with which the node creates no other cluster, so that a cluster of one node can grow.
fn bootstrap(id: u64, config: &ClusterConfig, store: &(impl PartitionStore + Clone)) -> ClusterConfig {
    bootstrap_store(NodeId(id), config, store.clone()).unwrap();

    let mut config = config.clone();
    config.partitions.may_bootstrap = false;
    config
}

/// Starts the first nodes of a cluster that was [bootstrapped](bootstrap) without any other initial node.
fn open_bootstrapped(network: &TestCluster, nodes: u64, config: &ClusterConfig) -> (Vec<Cluster>, Vec<MemoryStore>) {
    let stores: Vec<_> = (0..nodes).map(|_| MemoryStore::default()).collect();
    let nodes = (1..).zip(&stores).map(|(id, store)| open(network, id, &bootstrap(id, config, store), store));

    (nodes.collect(), stores)
}

#[track_caller]
fn open_error(network: &TestCluster, id: u64, config: &ClusterConfig, store: &MemoryStore) -> String {
    Cluster::open(network.builder(NodeId(id)), config.clone(), store.clone())
        .expect_err("the node must not start")
        .to_string()
}

/// Returns why a node is refused that only another node can show to be misplaced. The start must fail, unless it has
/// waited a whole second for the other node. In that case, the running node must stop serving.
#[track_caller]
fn refusal(start: impl FnOnce() -> Result<Cluster, OpenError>) -> String {
    let started = Instant::now();
    let node = match start() {
        Ok(node) => node,
        Err(error) => return error.to_string(),
    };
    assert!(started.elapsed() >= Duration::from_secs(1), "the node has not waited for the other nodes");

    let error =
        eventually("a refusal", || node.status().wait().err().filter(|error| error.root_cause() == Cause::WrongData));
    node.shutdown().unwrap();
    error.to_string()
}

/// Waits until this node has stored the cluster's identity, and returns that identity.
#[track_caller]
fn identity(cluster: &Cluster) -> ClusterId {
    let identity = eventually("an identity", || cluster.status().wait().ok()?.identity);
    // The poll that follows has waited for the write.
    wait_until("another poll", || cluster.status().wait().is_ok());
    identity
}

/// Waits until a node's requests fail, or its status does, with an error that contains `text`.
#[track_caller]
fn explains(cluster: &Cluster, text: &str) {
    wait_until(text, || cluster.status().wait().is_err_and(|error| error.to_string().contains(text)));
}

fn open(network: &TestCluster, id: u64, config: &ClusterConfig, store: &MemoryStore) -> Cluster {
    Cluster::open(network.builder(NodeId(id)), config.clone(), store.clone()).expect("the node starts")
}

fn open_all(network: &TestCluster, nodes: u64, config: &ClusterConfig) -> (Vec<Cluster>, Vec<MemoryStore>) {
    let stores: Vec<_> = (0..nodes).map(|_| MemoryStore::default()).collect();
    ((1..).zip(&stores).map(|(id, store)| open(network, id, config, store)).collect(), stores)
}

fn route(cluster: &Cluster, key: &str) -> Descriptor {
    eventually("a route", || cluster.route(key.as_bytes()))
}

#[track_caller]
fn settled(cluster: &Cluster, description: &str, holds: impl Fn(&ClusterStatus) -> bool) -> ClusterStatus {
    eventually(description, || cluster.status().wait().ok().filter(|status| status.is_settled && holds(status)))
}

fn replicas_on(status: &ClusterStatus, node: u64) -> usize {
    status.partitions.iter().filter(|partition| partition.members.member_on(NodeId(node)).is_some()).count()
}
