//! Single-core nodes whose engines count their calls, and can hang at a chosen call.

use crate::harness::{CoreAddr, CoreSetup, SimCluster, Spec, config, group_of_job, member};
use asyncband::oneshot;
use bytes::Bytes;
use raftyard_raft::{Base, Configuration, GroupId, LogPosition, NodeId, Raft, Role};
use raftyard_runtime::core::port::{CoreId, Input};
use raftyard_runtime::engine::{ApplyThreads, Engine, EngineSink};
use raftyard_runtime::group::{Commands, GroupConfig, GroupOptions, Responses, SnapshotSource, StateMachineFactory};
use raftyard_runtime::request::{Reply, Request};
use raftyard_runtime::{Core, CoreConfig};
use raftyard_storage::sim::SimDisk;
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The `snapshot_timeout` of all nodes.
pub(super) const TIMEOUT: Duration = Duration::from_secs(1);
const STEP: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Call {
    Snapshot,
    Restore,
    Write,
}

/// What the engine of one replica has done, and what it is going to do.
#[derive(Default)]
pub(super) struct Probe {
    pub(super) snapshot_bytes: usize,
    /// The engine keeps its state in memory, so compaction saves a snapshot in the log.
    pub(super) in_memory: bool,
    pub(super) snapshots: usize,
    pub(super) restores: usize,
    pub(super) written: usize,
    /// No job of the engine runs.
    pub(super) hung: bool,
    /// The job after this call hangs.
    pub(super) hangs_after: Option<Call>,
}

#[derive(Clone, Default)]
pub(super) struct SharedProbe(Arc<Mutex<Probe>>);

impl SharedProbe {
    pub(super) fn get(&self) -> MutexGuard<'_, Probe> {
        self.0.lock().expect("no engine panics")
    }

    fn call(&self, call: Call) -> MutexGuard<'_, Probe> {
        let mut probe = self.get();
        probe.hung |= probe.hangs_after.take_if(|after| *after == call).is_some();
        probe
    }
}

#[derive(Clone, Default)]
struct Probes(Arc<Mutex<BTreeMap<(u64, u64), SharedProbe>>>);

impl Probes {
    fn of(&self, node: u64, group: u64) -> SharedProbe {
        self.0.lock().expect("no engine panics").entry((node, group)).or_default().clone()
    }
}

struct CountingEngine(SharedProbe, LogPosition);

struct Zeroes(usize);

impl Engine for CountingEngine {
    fn durable(&self) -> io::Result<Option<Base>> {
        let base = Base { position: self.1, ..Base::initial(Arc::new(Configuration::joining())) };
        Ok((!self.0.get().in_memory).then_some(base))
    }

    fn apply(&mut self, commands: Commands<'_>, _: &mut Responses) -> io::Result<()> {
        commands.for_each(|command| self.1 = LogPosition { index: command.index, term: command.term });
        Ok(())
    }

    fn snapshot(&mut self) -> io::Result<Option<Box<dyn SnapshotSource + Send>>> {
        let mut probe = self.0.call(Call::Snapshot);
        probe.snapshots += 1;
        Ok(Some(Box::new(Zeroes(probe.snapshot_bytes))))
    }

    fn restore(&mut self) -> io::Result<Option<Box<dyn EngineSink>>> {
        self.0.call(Call::Restore).restores += 1;
        Ok(Some(Box::new(CountingEngine(self.0.clone(), LogPosition::default()))))
    }
}

impl SnapshotSource for Zeroes {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        let bytes = self.0.min(bytes_max);
        self.0 -= bytes;
        Ok((bytes > 0).then(|| vec![0; bytes].into()))
    }
}

impl EngineSink for CountingEngine {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.0.call(Call::Write).written += chunk.len();
        Ok(())
    }

    fn finish(self: Box<Self>, base: &Base) -> io::Result<Box<dyn Engine>> {
        Ok(Box::new(CountingEngine(self.0, base.position)))
    }
}

/// Single-core nodes with counting engines. The methods take node and group ids as plain numbers.
pub(super) struct SnapshotCluster {
    pub(super) sim: SimCluster,
    probes: Probes,
}

/// The settings that differ between nodes.
pub(super) struct Setup {
    pub(super) config: CoreConfig,
    pub(super) witness: bool,
    /// The `retain_entries` option of all groups.
    pub(super) group_retention: Option<u64>,
}

impl SnapshotCluster {
    pub(super) fn new(nodes: u64, adjust: impl Fn(u64, &mut Setup) + 'static) -> SnapshotCluster {
        let setup_of = Rc::new(move |mut config: CoreConfig| {
            (config.snapshot_timeout, config.entry_bytes_max) = (TIMEOUT, 64 << 10);
            config.raft.uncommitted_bytes_max = 1 << 20;
            let mut setup = Setup { config, witness: false, group_retention: None };
            adjust(setup.config.node.0, &mut setup);
            setup
        });
        let config_of = Rc::clone(&setup_of);
        let setup = Box::new(move |core: &mut CoreSetup| core.config = config_of(core.config.clone()).config);
        let sim = SimCluster::stopped(Spec { cores: 1, tick: STEP, setup, ..Spec::new(nodes) });
        let mut cluster = SnapshotCluster { sim, probes: Probes::default() };
        for node in cluster.sim.nodes() {
            cluster.start(node, &setup_of(CoreConfig { node, ..config() }));
        }
        let probes = cluster.probes.clone();
        cluster.sim.automatic_jobs = Some(Rc::new(move |node, job| !probes.of(node.0, group_of_job(job)).get().hung));
        cluster.advance(STEP * 4);
        cluster
    }

    fn start(&mut self, node: NodeId, setup: &Setup) {
        let (probes, mut options) = (self.probes.clone(), GroupOptions::default());
        (options.witness, options.retain_entries) = (setup.witness, setup.group_retention);
        let engine = move |group: GroupId| Ok(CountingEngine(probes.of(node.0, group.0), LogPosition::default()));
        self.sim.factories.insert(node, Arc::new(ApplyThreads::new(0, engine).with_options(move |_| options)));
        self.sim.start(node);
    }

    pub(super) fn engine(&self, node: u64, group: u64) -> SharedProbe {
        self.probes.of(node, group)
    }

    pub(super) fn core(&self, node: u64) -> &Core {
        &self.sim.cores[&addr(node)]
    }

    pub(super) fn raft(&self, node: u64, group: u64) -> &Raft {
        self.core(node).replica(GroupId(group)).expect("the replica runs")
    }

    pub(super) fn disk(&mut self, node: u64) -> &mut SimDisk {
        self.sim.disk(addr(node))
    }

    pub(super) fn installed(&self, node: u64) -> u64 {
        self.core(node).counters().snapshots_installed
    }

    pub(super) fn request<T>(&mut self, node: u64, request: impl FnOnce(Reply<T>) -> Request) -> oneshot::Receiver<T> {
        self.sim.request(addr(node), request)
    }

    pub(super) fn limit_rate(&mut self, node: u64, bytes_per_second: u64) {
        self.sim.input(addr(node), Input::Mail(Request::LimitSnapshots { bytes_per_second }));
    }

    /// Creates one replica of a group that prefers its first voter as the leader.
    pub(super) fn create(&mut self, node: u64, group: u64, voters: &[u64], learners: &[u64]) {
        let members = |ids: &[u64]| ids.iter().copied().map(member).collect();
        let configuration = Configuration::with_learners(members(voters), members(learners)).expect("distinct nodes");
        let config = GroupConfig { group: GroupId(group), configuration, preferred_leader: Some(NodeId(voters[0])) };
        let created = self.request(node, |reply| Request::CreateGroup { config, reply });
        self.wait(&created, TIMEOUT).expect("the group is new");
    }

    /// Creates a group on `from` and compacts its log, so that the learner on `to` will need a snapshot.
    pub(super) fn create_compacted(&mut self, group: u64, from: u64, to: u64, snapshot_bytes: usize) {
        self.engine(from, group).get().snapshot_bytes = snapshot_bytes;
        self.create(from, group, &[from], &[to]);
        self.advance_until(TIMEOUT, |cluster| cluster.raft(from, group).role() == Role::Leader);
        self.write(from, group, 1);
        let index = self.raft(from, group).applied();
        let compacted = self.request(from, |reply| Request::Compact { group: GroupId(group), index, reply });
        self.wait(&compacted, TIMEOUT).expect("the entry is durable");
    }

    /// Prepares a group and creates its learner. The learner's node stays isolated until [`SnapshotCluster::reconnect_all`].
    pub(super) fn prepare_transfer(&mut self, group: u64, from: u64, to: u64, snapshot_bytes: usize) {
        self.isolate(to);
        self.create_compacted(group, from, to, snapshot_bytes);
        self.create(to, group, &[from], &[to]);
    }

    pub(super) fn write(&mut self, node: u64, group: u64, bytes: usize) {
        let data = vec![0; bytes].into();
        let applied = self.request(node, |reply| Request::Propose { group: GroupId(group), data, reply });
        self.wait(&applied, TIMEOUT).expect("the node leads");
    }

    pub(super) fn isolate(&mut self, node: u64) {
        self.sim.isolate(NodeId(node));
    }

    pub(super) fn reconnect(&mut self, node: u64) {
        self.sim.network.isolated.remove(&NodeId(node));
    }

    /// Ends the isolation of all nodes.
    pub(super) fn reconnect_all(&mut self) {
        self.sim.network.isolated.clear();
    }

    pub(super) fn wait<T>(&mut self, response: &oneshot::Receiver<T>, limit: Duration) -> T {
        let mut result = None;
        self.advance_until(limit, |_| {
            result = response.try_recv().ok();
            result.is_some()
        });
        result.expect("the reply has arrived")
    }

    /// Advances the time by at least one step, until `done` returns true. Returns how long that took.
    #[track_caller]
    pub(super) fn advance_until(
        &mut self,
        limit: Duration,
        mut done: impl FnMut(&SnapshotCluster) -> bool,
    ) -> Duration {
        let start = self.sim.now;
        loop {
            self.advance(STEP);
            if done(self) {
                return self.sim.now.since(start);
            }
            assert!(self.sim.now.since(start) < limit, "the condition did not hold within {limit:?}");
        }
    }

    pub(super) fn advance(&mut self, duration: Duration) {
        self.sim.advance(duration);
    }
}

fn addr(node: u64) -> CoreAddr {
    (NodeId(node), CoreId(0))
}
