//! Which nodes the cluster has, and which of them hold and lead each group.
//!
//! The [`topology`] says where groups belong. The leader of its own group commits each new epoch ([`coordinator`]). Every
//! node asks every other for a report ([`gossip`]), which brings it the newest topology and the leaders of groups that it
//! doesn't hold. Each leader moves its own groups to where they belong ([`reconcile`]). None of this is on the way of a
//! client's request.

mod admission;
mod calls;
mod changes;
pub(super) mod client;
mod compatibility;
mod coordinator;
mod data_dir;
mod exports;
mod gossip;
mod knowledge;
mod marks;
mod opening;
mod placement;
pub(super) mod protocol;
mod reconcile;
pub(super) mod recovery;
mod replay;
mod requests;
#[cfg(test)]
mod simulation;
mod status;
mod steps;
pub(super) mod topology;
mod trust;
mod view;

pub(super) use data_dir::DataDir;
pub(super) use opening::Progress;
pub(super) use view::{NodeView, View};

use super::ServeError;
use super::nodes::Nodes;
use client::Access;
use data_dir::Record;
use exports::Exports;
use knowledge::Knowledge;
use protocol::Failure;
use raftyard::beacon::{Address, Directory};
use raftyard::{Node, NodeId};
use serde::{Deserialize, Serialize};
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};
use topology::{NodeState, Topology};

/// How often a node looks at its groups, and how much longer it waits for each that there is.
const TICK: Duration = Duration::from_millis(100);
const TICK_PER_GROUP: Duration = Duration::from_micros(50);

/// How far a node is in its life.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Phase {
    /// It belongs to no cluster yet, for this reason.
    Waiting(String),
    /// It reads its logs.
    Loading,
    Serving,
    /// It hands its leaderships over, and will end.
    Leaving,
}

/// This node's knowledge of its cluster, for all threads.
#[derive(Debug)]
pub(super) struct Membership {
    nodes: Nodes,
    /// Where the members are, for the library's node.
    resolver: Arc<Directory>,
    data_dir: DataDir,
    /// Whether the logs were there before this version first saw the directory.
    inherited: bool,
    /// Whether there are logs that may hold groups. A node of level 1 writes them whatever the record says.
    may_have_groups: AtomicBool,
    /// What the data directory has.
    saved: tokio::sync::Mutex<Record>,
    knowledge: Mutex<Knowledge>,
    access: Mutex<Access>,
    older_peers: Mutex<trust::OlderPeers>,
    node: Mutex<Weak<Node>>,
    exports: Exports,
    executor: tokio::runtime::Handle,
    /// When the last look at the groups began.
    looked: tokio::sync::Mutex<Instant>,
    view: Mutex<Arc<View>>,
    own: AtomicU64,
    all_upgraded: AtomicBool,
    all_metered: AtomicBool,
    all_extended: AtomicBool,
    pub(super) memory: Arc<super::memory::Memory>,
    pub(super) applied_rules: Arc<super::machine::AppliedRules>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Not for secrets.
fn random() -> u64 {
    RandomState::new().hash_one(())
}

/// Runs something that blocks, beside the executor.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work).await.expect("it is not cancelled, and doesn't panic")
}

impl Membership {
    /// This node. Zero, or the id that it asks for, while it waits.
    pub(super) fn own(&self) -> NodeId {
        NodeId(self.own.load(Ordering::Relaxed))
    }

    pub(super) fn phase(&self) -> Phase {
        self.knowledge().own.phase.clone()
    }

    pub(super) fn set_phase(&self, phase: Phase) {
        self.knowledge().own.phase = phase;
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

    /// The cluster as of a moment ago.
    pub(super) fn view(&self) -> Arc<View> {
        Arc::clone(&lock(&self.view))
    }

    /// The cluster with this node's groups as of now: some clients ask once when a node has gone, and never again.
    pub(super) async fn fresh_view(self: &Arc<Self>) -> Arc<View> {
        let this = Arc::clone(self);
        drop(self.executor.spawn(async move { this.look().await }).await);
        self.view()
    }

    /// Where clients reach a group on a node.
    pub(super) fn client_address(&self, node: NodeId, place: usize) -> Option<Address> {
        self.view().client_address(node, place)
    }

    /// Whether the node serves, has caught up since its start, and is in touch with a majority.
    pub(super) fn is_ready(&self) -> bool {
        self.knowledge().is_ready()
    }

    /// Whether all nodes can meter scripts.
    pub(super) fn all_metered(&self) -> bool {
        self.all_metered.load(Ordering::Relaxed)
    }

    /// Whether all nodes can rename and copy keys, and restrict scripts when memory is full.
    pub(super) fn all_extended(&self) -> bool {
        self.all_extended.load(Ordering::Relaxed)
    }

    /// Whether all nodes know the topology, and the commands that came with it.
    pub(super) fn all_upgraded(&self) -> bool {
        self.all_upgraded.load(Ordering::Relaxed)
    }

    /// The members that have said that they are about to end.
    pub(super) fn ending(&self) -> Vec<NodeId> {
        let knowledge = self.knowledge();
        knowledge.serving().filter(|report| report.phase == Phase::Leaving).map(|report| NodeId(report.node)).collect()
    }

    /// Whether this node is no member any more.
    pub(super) fn is_removed(&self) -> bool {
        self.topology().is_some_and(|topology| topology.removed.contains(&self.own().0))
    }

    /// Keeps this node's groups in line with the topology, until this future is dropped.
    pub(super) async fn maintain(self: &Arc<Self>, node: &Node) {
        let follow = async {
            let (mut applied, mut unsaved) = (None, false);
            while let Some(topology) = self.topology() {
                if applied.replace(topology.epoch) != Some(topology.epoch) {
                    topology.removed.iter().for_each(|id| node.retire_node(NodeId(*id)));
                    let own = topology.nodes.get(&node.id().0);
                    node.set_draining(own.is_some_and(|own| own.state != NodeState::Active));
                }
                match self.save().await {
                    Err(error) if !std::mem::replace(&mut unsaved, true) => tracing::warn!("{error}"),
                    saved => unsaved = saved.is_err(),
                }
                tokio::time::sleep(TICK).await;
            }
        };
        let reconcile = async {
            while let Some(topology) = self.topology() {
                self.look().await;
                self.exports.expire();
                reconcile::run(&self.knowledge(), node);
                tokio::time::sleep(TICK + TICK_PER_GROUP * topology.own_place() as u32).await;
            }
        };
        tokio::join!(follow, reconcile, self.coordinate());
    }

    /// Writes the node's id and the topology to the data directory, if they have changed.
    pub(super) async fn save(self: &Arc<Self>) -> Result<(), ServeError> {
        let mut saved = self.saved.lock().await;
        let mut record = saved.clone();
        self.knowledge().fill(&mut record);
        if record != *saved {
            let this = Arc::clone(self);
            *saved = blocking(move || this.data_dir.save(&record).map(|()| record)).await?;
            self.knowledge().own.mark = saved.marks.last().copied();
        }
        Ok(())
    }

    fn knowledge(&self) -> MutexGuard<'_, Knowledge> {
        lock(&self.knowledge)
    }

    fn topology(&self) -> Option<Arc<Topology>> {
        self.knowledge().own.topology.clone()
    }

    /// The running node. Its shutdown waits for this to be dropped, so don't keep it across an await.
    fn running(&self) -> Result<(Arc<Node>, Arc<Topology>), Failure> {
        let node = lock(&self.node).upgrade();
        node.zip(self.topology()).ok_or_else(|| self.knowledge().not_running())
    }

    /// Asks the cores for their groups. All who call this during one look share the next.
    async fn look(&self) {
        let asked_at = Instant::now();
        let mut looked = self.looked.lock().await;
        if *looked > asked_at {
            return;
        }
        *looked = Instant::now();
        let Ok(statuses) = self.running().map(|(node, _)| node.statuses()) else { return };
        if let Ok(statuses) = statuses.await {
            self.knowledge().observe(statuses, Instant::now());
        }
        self.publish();
    }

    /// Hands what is known to the other threads.
    fn publish(&self) {
        let mut knowledge = self.knowledge();
        if knowledge.locate(&self.nodes) {
            let present = knowledge.addresses.iter().filter(|(id, _)| !knowledge.is_superseded(**id));
            let places = present.map(|(id, ports)| (NodeId(*id), ports.place(None)));
            self.resolver.set_others(places.collect());
        }
        knowledge.own.log_level = self.log_level();
        self.own.store(knowledge.own.node, Ordering::Relaxed);
        self.all_metered.store(knowledge.below(topology::METER_LEVEL).is_empty(), Ordering::Relaxed);
        self.all_extended.store(knowledge.below(topology::EXTENDED_LEVEL).is_empty(), Ordering::Relaxed);
        self.all_upgraded.store(knowledge.not_upgraded().is_empty(), Ordering::Relaxed);
        let view = Arc::new(View::new(&knowledge, &self.view(), Instant::now()));
        *lock(&self.view) = view;
    }
}
