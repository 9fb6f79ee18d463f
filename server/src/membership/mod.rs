//! Tracks which nodes the cluster has, and which nodes host and lead each group.
//!
//! The [`topology`] assigns groups to nodes. It is stored in a dedicated group, whose leader commits each new epoch
//! ([`coordinator`]). Every node polls every other node for a report ([`gossip`]). From the reports, it learns the
//! newest topology and the leaders of the groups that it does not host. Each leader moves its groups to their assigned
//! nodes ([`reconcile`]). None of this is on the path of a client request.

mod admission;
mod calls;
pub(super) mod capacity;
mod changes;
pub(super) mod client;
mod cluster_state;
mod contradiction;
mod coordinator;
mod data_dir;
mod exports;
mod gossip;
mod migrate;
mod placement;
pub(super) mod previous_release;
pub(super) mod protocol;
mod reconcile;
pub(super) mod recovery;
mod replay;
mod requests;
mod resharding;
mod rollback_guard;
#[cfg(test)]
mod simulation;
mod startup;
mod status;
pub(super) mod survey;
pub(super) mod topology;
mod trust;
mod view;

pub(super) use data_dir::DataDir;
pub(super) use startup::Progress;
pub(super) use view::{NodeView, View};

use super::error::ServeError;
use super::layout::Boundary;
use super::nodes::Nodes;
use client::Access;
use cluster_state::ClusterState;
use data_dir::Record;
use exports::Exports;
use protocol::Failure;
use raftyard_beacon::Directory;
use raftyard_node::requests::CallReply;
use raftyard_node::{Node, NodeId};
use serde::{Deserialize, Serialize};
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};
use topology::{NodeState, Topology};

const LOG_TARGET: &str = "raftyard::serve::membership";

/// The base interval at which a node polls its groups, and the time that each group adds to the interval.
const TICK: Duration = Duration::from_millis(100);
const TICK_PER_GROUP: Duration = Duration::from_micros(50);

/// The stage of a node's lifecycle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Phase {
    /// The node does not belong to a cluster yet, for the given reason.
    Waiting(String),
    /// The node is reading its logs.
    Loading,
    Serving,
    /// The node is transferring leadership to other nodes and will then shut down.
    Leaving,
}

/// This node's knowledge of its cluster, shared by all threads.
#[derive(Debug)]
pub(super) struct ServerMembership {
    nodes: Nodes,
    /// Resolves the members' addresses for the library's node.
    resolver: Arc<Directory>,
    data_dir: DataDir,
    /// Whether the logs already existed when this version first opened the directory.
    inherited: bool,
    /// Whether there are logs that may contain groups. Release 0.1.0 has ignored the record when it wrote logs.
    may_have_groups: AtomicBool,
    /// The record that is currently stored in the data directory.
    saved: tokio::sync::Mutex<Record>,
    /// The contradiction that is currently stored in the data directory.
    saved_contradiction: Mutex<Option<contradiction::Contradiction>>,
    cluster_state: Mutex<ClusterState>,
    access: Mutex<Access>,
    node: Mutex<Weak<Node>>,
    exports: Exports,
    monitor: std::sync::OnceLock<tokio::sync::mpsc::Sender<survey::ProblemQuery>>,
    /// The boundary that the previous process knew. It is only displayed.
    pub(super) earlier_boundary: Boundary,
    executor: tokio::runtime::Handle,
    /// When the last poll of the groups started.
    last_poll: tokio::sync::Mutex<Instant>,
    view: Mutex<Arc<View>>,
    own: AtomicU64,
    pub(super) boundary: Arc<Boundary>,
    pub(super) memory: Arc<super::memory::Memory>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns a random number that is not suitable for secrets.
pub(super) fn random() -> u64 {
    RandomState::new().hash_one(())
}

/// Runs blocking work on a separate thread, so that it does not stall the executor.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work).await.expect("it is not cancelled, and doesn't panic")
}

impl ServerMembership {
    /// This node's id. While the node waits for admission, this is the id that it requests, or zero.
    pub(super) fn own(&self) -> NodeId {
        NodeId(self.own.load(Ordering::Relaxed))
    }

    pub(super) fn phase(&self) -> Phase {
        self.cluster_state().own.phase.clone()
    }

    pub(super) fn set_phase(&self, phase: Phase) {
        self.cluster_state().own.phase = phase;
        self.publish();
    }

    pub(super) fn set_access(&self, access: Access) {
        *lock(&self.access) = access;
    }

    /// Runs a future that needs timers on this thread.
    pub(super) fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.executor.block_on(future)
    }

    pub(super) fn nodes(&self) -> &Nodes {
        &self.nodes
    }

    /// Returns a recent, cached view of the cluster.
    pub(super) fn view(&self) -> Arc<View> {
        Arc::clone(&lock(&self.view))
    }

    /// Returns a view with the current state of this node's groups. Some clients query the cluster only once after a
    /// node fails, so they must not get a stale view.
    pub(super) async fn fresh_view(self: &Arc<Self>) -> Arc<View> {
        let this = Arc::clone(self);
        drop(self.executor.spawn(async move { this.poll_groups().await }).await);
        self.view()
    }

    /// Sends a call to the server on another node. Returns `None` if this node is not running.
    pub(super) fn call(&self, peer: NodeId, data: Vec<u8>) -> Option<CallReply> {
        lock(&self.node).upgrade().map(|node| node.call(peer, data))
    }

    /// Whether the node is serving, has caught up since it started, and is in contact with a majority.
    pub(super) fn is_ready(&self) -> bool {
        self.cluster_state().is_ready()
    }

    /// Whether this node has been removed from the cluster.
    pub(super) fn is_removed(&self) -> bool {
        self.topology().is_some_and(|topology| topology.removed.contains(&self.own().0))
    }

    /// Keeps this node's groups in line with the topology, until this future is dropped.
    pub(super) async fn maintain(self: &Arc<Self>, node: &Node) {
        let follow = async {
            let (mut applied, mut unsaved) = (None, false);
            while let Some(topology) = self.topology() {
                if applied.replace(topology.epoch) != Some(topology.epoch) {
                    // The bans need not be durable, because they are repeated after every start.
                    topology.removed.iter().for_each(|id| drop(node.begin_retire_node(NodeId(*id))));
                    let own = topology.nodes.get(&node.id().0);
                    node.set_draining(own.is_some_and(|own| own.state != NodeState::Active));
                }
                match self.save().await {
                    Err(error) if !std::mem::replace(&mut unsaved, true) => {
                        tracing::warn!(target: LOG_TARGET, "{error}");
                    }
                    saved => unsaved = saved.is_err(),
                }
                tokio::time::sleep(TICK).await;
            }
        };
        let reconcile = async {
            let mut reconciler = reconcile::Reconciler::default();
            while let Some(topology) = self.topology() {
                self.poll_groups().await;
                self.exports.expire();
                reconciler.run(&mut self.cluster_state(), node);
                tokio::time::sleep(TICK + TICK_PER_GROUP * topology.topology_group_index() as u32).await;
            }
        };
        tokio::join!(follow, reconcile, self.coordinate());
    }

    /// Writes the node's id and the topology to the data directory, if they have changed.
    pub(super) async fn save(self: &Arc<Self>) -> Result<(), ServeError> {
        // A cancelled caller must not release the lock while the file is being written.
        let this = Arc::clone(self);
        let task = self.executor.spawn(async move { this.write_record().await });
        task.await.expect("it is not cancelled, and doesn't panic")
    }

    async fn write_record(self: &Arc<Self>) -> Result<(), ServeError> {
        let mut saved = self.saved.lock().await;
        let mut record = saved.clone();
        self.cluster_state().update_record(&mut record);
        if record.topology.is_some() && record != *saved {
            let this = Arc::clone(self);
            *saved = blocking(move || this.data_dir.save(&record).map(|()| record)).await?;
            self.cluster_state().own.mark = saved.marks.last().copied();
        }
        Ok(())
    }

    fn cluster_state(&self) -> MutexGuard<'_, ClusterState> {
        lock(&self.cluster_state)
    }

    fn topology(&self) -> Option<Arc<Topology>> {
        self.cluster_state().own.topology.clone()
    }

    /// Returns the running node. Shutdown waits until the result is dropped, so do not hold it across an await.
    fn running(&self) -> Result<(Arc<Node>, Arc<Topology>), Failure> {
        let node = lock(&self.node).upgrade();
        node.zip(self.topology()).ok_or_else(|| self.cluster_state().not_running())
    }

    /// Polls the cores for the status of their groups. All callers that arrive during one poll share the next poll.
    async fn poll_groups(&self) {
        let asked_at = Instant::now();
        let mut last_poll = self.last_poll.lock().await;
        if *last_poll > asked_at {
            return;
        }
        *last_poll = Instant::now();
        let Ok(statuses) = self.running().map(|(node, _)| node.statuses()) else { return };
        if let Ok(statuses) = statuses.await {
            self.cluster_state().observe(statuses, Instant::now());
        }
        self.publish();
    }

    /// Publishes the current cluster state to the other threads.
    fn publish(&self) {
        let mut cluster_state = self.cluster_state();
        if cluster_state.locate(&self.nodes) {
            let present = cluster_state.addresses.iter().filter(|(id, _)| !cluster_state.is_superseded(**id));
            let addresses = present.map(|(id, ports)| (NodeId(*id), ports.node_address(None)));
            self.resolver.set_others(addresses.collect());
        }
        cluster_state.own.beacon_trouble = self.nodes.beacon_trouble();
        self.own.store(cluster_state.own.node, Ordering::Relaxed);
        let view = Arc::new(View::new(&cluster_state, &self.view(), Instant::now()));
        *lock(&self.view) = view;
    }
}
