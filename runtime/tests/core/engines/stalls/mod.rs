//! Engines that hang, fall behind or sync late. A test stalls an engine by not running its jobs, which covers a hang in
//! any call as well as a lack of apply threads.

mod compaction;
mod leadership;
mod moves;
mod promotion;
mod reporting;

use crate::harness::{SimCluster, member, set_timing};
use asyncband::oneshot;
use bytes::Bytes;
use raftyard_raft::{Base, Configuration, GroupId, LogPosition, MemberChange, NodeId, Raft, ReplicaId, Term};
use raftyard_runtime::CoreConfig;
use raftyard_runtime::apply::ApplyStatus;
use raftyard_runtime::core::port::{CoreId, Input};
use raftyard_runtime::engine::{ApplyThreads, Engine};
use raftyard_runtime::group::{Commands, GroupConfig, GroupOptions, Joining, Responses, StateMachineFactory};
use raftyard_runtime::health::{CoreHealth, GroupProblem};
use raftyard_runtime::request::{Reply, Request};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const GROUP: GroupId = GroupId(1);
const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);
const THREE: NodeId = NodeId(3);
const HEARTBEAT_MS: u64 = 20;
/// `election_timeout_max`.
const ELECTION_MS: u64 = 200;
const STALL_MS: u64 = 400;
/// The time within which a stalled leader has handed over.
const HANDOVER_MS: u64 = STALL_MS + 4 * HEARTBEAT_MS;

/// The storage of all engines in a cluster.
#[derive(Default)]
struct Storage {
    /// The engines report as durable what they have applied up to this index.
    synced: AtomicU64,
    /// The number of calls to `durable`.
    durable_calls: AtomicU64,
}

struct Store {
    storage: Arc<Storage>,
    applied: Vec<LogPosition>,
}

impl Engine for Store {
    fn durable(&self) -> io::Result<Option<Base>> {
        self.storage.durable_calls.fetch_add(1, Ordering::Relaxed);
        let synced = self.storage.synced.load(Ordering::Relaxed);
        let position = self.applied.iter().rfind(|position| position.index.0 <= synced).copied().unwrap_or_default();
        Ok(Some(Base { position, ..Base::initial(Arc::new(Configuration::joining())) }))
    }

    fn apply(&mut self, commands: Commands<'_>, _: &mut Responses) -> io::Result<()> {
        self.applied.extend(commands.map(|command| LogPosition { index: command.index, term: command.term }));
        Ok(())
    }
}

/// Nodes with engines, and the pace at which their jobs run.
struct EngineCluster {
    sim: SimCluster,
    storage: Arc<Storage>,
    /// Nodes whose jobs do not run.
    hung: BTreeSet<NodeId>,
    /// Nodes that complete only one job in this many milliseconds.
    slow: BTreeMap<NodeId, u64>,
}

impl Deref for EngineCluster {
    type Target = SimCluster;

    fn deref(&self) -> &SimCluster {
        &self.sim
    }
}

impl DerefMut for EngineCluster {
    fn deref_mut(&mut self) -> &mut SimCluster {
        &mut self.sim
    }
}

impl EngineCluster {
    /// A group on all nodes, with node 1 as its current and preferred leader.
    fn new(nodes: u64) -> EngineCluster {
        let mut cluster = EngineCluster::without_group(nodes, |_| {});
        cluster.create_with_voters(nodes);
        cluster
    }

    fn without_group(nodes: u64, configure: fn(&mut CoreConfig)) -> EngineCluster {
        let sim = SimCluster::with_config(nodes, move |config| {
            set_timing(config, Duration::from_millis(HEARTBEAT_MS), Duration::from_millis(ELECTION_MS / 2));
            config.leader_handovers_per_second = 1000;
            config.engine_stall_timeout = Some(Duration::from_millis(STALL_MS));
            configure(config);
        });
        let mut cluster = EngineCluster { sim, storage: Arc::default(), hung: BTreeSet::new(), slow: BTreeMap::new() };
        (1..=nodes).for_each(|node| cluster.restart(NodeId(node), GroupOptions::default()));
        cluster
    }

    fn restart(&mut self, node: NodeId, options: GroupOptions) {
        let storage = Arc::clone(&self.storage);
        let engines = ApplyThreads::new(0, move |_| Ok(Store { storage: Arc::clone(&storage), applied: Vec::new() }));
        self.factories.insert(node, Arc::new(engines.with_options(move |_| options)));
        self.kill(node);
        self.start(node);
    }

    fn create_with_voters(&mut self, voters: u64) {
        let configuration = Configuration::new((1..=voters).map(member).collect()).expect("distinct nodes");
        for node in (1..=voters).map(NodeId) {
            let config =
                GroupConfig { group: GROUP, configuration: configuration.clone(), preferred_leader: Some(ONE) };
            drop(self.send(node, |reply| Request::CreateGroup { config, reply }));
        }
        self.run(3 * HEARTBEAT_MS);
        assert!(self.write(ONE));
    }

    fn run(&mut self, millis: u64) {
        for _ in 0..millis {
            self.advance(Duration::from_millis(1));
            self.run_due_jobs();
        }
    }

    fn run_due_jobs(&mut self) {
        let now = self.now.0 / 1_000_000;
        let mut served = BTreeSet::new();
        self.sim.run_jobs(|(node, _), _| {
            let is_due = self.slow.get(&node).is_none_or(|pace| now.is_multiple_of(*pace) && served.insert(node));
            is_due && !self.hung.contains(&node)
        });
    }

    fn send<T>(&mut self, node: NodeId, request: impl FnOnce(Reply<T>) -> Request) -> oneshot::Receiver<T> {
        let addr = self.core_hosting(node, GROUP);
        self.request(addr, request)
    }

    /// Sends a request that completes within a few milliseconds.
    fn call<T>(&mut self, node: NodeId, request: impl FnOnce(Reply<T>) -> Request) -> T {
        let response = self.send(node, request);
        self.run(5);
        response.try_recv().expect("the request is answered promptly")
    }

    /// Whether a write succeeds promptly.
    fn write(&mut self, node: NodeId) -> bool {
        let response = self.propose(node, GROUP);
        self.run(5);
        matches!(response.try_recv(), Ok(Ok(_)))
    }

    /// Stalls the engines of these nodes in the middle of a write.
    fn hang(&mut self, nodes: &[NodeId]) {
        self.hung.extend(nodes);
        let leader = self.leader_node();
        self.write(leader);
    }

    fn leader_and_term(&self) -> (NodeId, Term) {
        self.leader(GROUP).expect("the group has a leader")
    }

    fn leader_node(&self) -> NodeId {
        self.leader_and_term().0
    }

    fn replica(&self, node: NodeId) -> &Raft {
        self.raft(node, GROUP).expect("the replica runs")
    }

    fn health(&mut self, node: NodeId) -> CoreHealth {
        self.call(node, |reply| Request::Health { reply }).expect("the core runs").remove(0)
    }

    fn problems(&mut self, node: NodeId) -> Vec<GroupProblem> {
        self.health(node).unhealthy.iter().map(|group| group.problem).collect()
    }

    fn apply_status(&mut self, node: NodeId) -> ApplyStatus {
        self.call(node, |reply| Request::ApplyStatus { group: GROUP, reply }).expect("the replica runs")
    }

    fn drain(&mut self, node: NodeId) {
        (0..2).for_each(|core| self.input((node, CoreId(core)), Input::Mail(Request::Drain { draining: true })));
    }

    fn change(&mut self, change: MemberChange) {
        let (changes, context) = (vec![change], Bytes::new());
        drop(self.send(ONE, |reply| Request::ChangeMembership { group: GROUP, changes, context, reply }));
    }

    fn join(&mut self, node: NodeId) {
        let joining = Joining { group: GROUP, replica: ReplicaId(node.0) };
        self.call(node, |reply| Request::JoinGroup { joining, reply }).expect("a new replica");
    }
}

/// Offers a write to the leader every 5 ms.
fn run_under_load(cluster: &mut EngineCluster, millis: u64) {
    for _ in 0..millis / 5 {
        let leader = cluster.leader(GROUP).map_or(ONE, |(node, _)| node);
        cluster.write(leader);
    }
}
