//! Single-core nodes whose engines count their calls, and can hang at a chosen call.

use crate::rig::config;
use bytes::Bytes;
use raftyard_raft::{Base, Configuration, GroupId, Instant, LogPosition, Member, NodeId, Raft, ReplicaId, Role};
use raftyard_runtime::core::jobs::Job;
use raftyard_runtime::core::port::{Input, LinkId, Output};
use raftyard_runtime::engine::{ApplyThreads, Engine, EngineSink};
use raftyard_runtime::group::{Commands, GroupConfig, GroupOptions, Responses, SnapshotSource, StateMachineFactory};
use raftyard_runtime::mail::{Mail, Reply};
use raftyard_runtime::{Core, CoreConfig};
use raftyard_storage::io::WalId;
use raftyard_storage::sim::SimDisk;
use raftyard_storage::wal::{StoreId, Wal, WalConfig};
use std::collections::BTreeMap;
use std::io;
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
pub(super) struct Shared(Arc<Mutex<Probe>>);

impl Shared {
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
struct Probes(Arc<Mutex<BTreeMap<(u64, u64), Shared>>>);

impl Probes {
    fn of(&self, node: u64, group: u64) -> Shared {
        self.0.lock().expect("no engine panics").entry((node, group)).or_default().clone()
    }
}

struct Counting(Shared, LogPosition);
struct Zeroes(usize);

impl Engine for Counting {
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
        Ok(Some(Box::new(Counting(self.0.clone(), LogPosition::default()))))
    }
}

impl SnapshotSource for Zeroes {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        let bytes = self.0.min(bytes_max);
        self.0 -= bytes;
        Ok((bytes > 0).then(|| vec![0; bytes].into()))
    }
}

impl EngineSink for Counting {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.0.call(Call::Write).written += chunk.len();
        Ok(())
    }

    fn finish(self: Box<Self>, base: &Base) -> io::Result<Box<dyn Engine>> {
        Ok(Box::new(Counting(self.0, base.position)))
    }
}

struct Node {
    core: Core,
    disk: SimDisk,
    jobs: Vec<Job>,
}

pub(super) struct Cluster {
    pub(super) now: Instant,
    nodes: BTreeMap<u64, Node>,
    probes: Probes,
    /// The other end of each connection.
    ends: BTreeMap<(u64, LinkId), (u64, LinkId)>,
    accepted: u64,
    /// Nodes that receive no input and take no turns. Their connections stay open.
    pub(super) frozen: Vec<u64>,
    /// Nodes that have no connections.
    isolated: Vec<u64>,
}

/// The settings that differ between nodes.
pub(super) struct Setup {
    pub(super) config: CoreConfig,
    pub(super) wire_version: u8,
    pub(super) witness: bool,
    pub(super) retention_budget: Option<u64>,
    /// The `retain_entries` option of all groups.
    pub(super) group_retention: Option<u64>,
}

impl Cluster {
    pub(super) fn new(count: u64, adjust: impl Fn(u64, &mut Setup)) -> Cluster {
        let probes = Probes::default();
        let open = |id: u64| {
            let mut config = CoreConfig {
                node: NodeId(id),
                store: StoreId(id.into()),
                boot: id,
                peers: (1..=count).filter(|peer| *peer != id).map(NodeId).collect(),
                heartbeat_interval: Duration::from_millis(20),
                snapshot_timeout: TIMEOUT,
                entry_bytes_max: 64 << 10,
                log_bytes_max: 64 << 20,
                leader_handovers_per_second: 0,
                ..config()
            };
            config.raft.uncommitted_bytes_max = 1 << 20;
            let mut setup =
                Setup { config, wire_version: u8::MAX, witness: false, retention_budget: None, group_retention: None };
            adjust(id, &mut setup);
            let (mut disk, probes, mut options) = (SimDisk::new(), probes.clone(), GroupOptions::default());
            (options.witness, options.retain_entries) = (setup.witness, setup.group_retention);
            let wal = WalConfig { initialised: false, ..WalConfig::new(WalId(0)).with_segment_bytes(1 << 20) };
            let (wal, recovered) = Wal::open(&mut disk, wal, 7).expect("the disk is intact");
            let engine = move |group: GroupId| Ok(Counting(probes.of(id, group.0), LogPosition::default()));
            let engines = Arc::new(ApplyThreads::new(0, engine).with_options(move |_| options));
            let mut load = |wal: &Wal, group| wal.load_snapshot(&mut disk, group);
            let opened = Core::open(setup.config, wal, recovered, engines, &mut load, Instant(0), id);
            let mut core = opened.expect("an empty log opens");
            core.limit_wire_version(setup.wire_version);
            if let Some(bytes) = setup.retention_budget {
                core.set_retention_budget(bytes);
            }
            (id, Node { core, disk, jobs: Vec::new() })
        };
        let nodes = (1..=count).map(open).collect();
        let (ends, frozen, isolated) = Default::default();
        let mut cluster = Cluster { now: Instant(0), nodes, probes, ends, accepted: 0, frozen, isolated };
        cluster.pass(STEP * 4);
        cluster
    }

    pub(super) fn engine(&self, node: u64, group: u64) -> Shared {
        self.probes.of(node, group)
    }

    pub(super) fn core(&self, node: u64) -> &Core {
        &self.nodes[&node].core
    }

    pub(super) fn raft(&self, node: u64, group: u64) -> &Raft {
        self.core(node).replica(GroupId(group)).expect("the replica runs")
    }

    pub(super) fn disk(&mut self, node: u64) -> &mut SimDisk {
        &mut self.nodes.get_mut(&node).expect("the node exists").disk
    }

    pub(super) fn installed(&self, node: u64) -> u64 {
        self.core(node).counters().snapshots_installed
    }

    pub(super) fn ask<T>(&mut self, node: u64, mail: impl FnOnce(Reply<T>) -> Mail) -> oneshot::Receiver<T> {
        let (reply, answer) = oneshot::channel();
        self.input(node, Input::Mail(mail(reply)));
        answer
    }

    pub(super) fn limit(&mut self, node: u64, bytes_per_second: u64) {
        self.input(node, Input::Mail(Mail::LimitSnapshots { bytes_per_second }));
    }

    /// Creates one replica of a group that prefers its first voter as the leader.
    pub(super) fn create(&mut self, node: u64, group: u64, voters: &[u64], learners: &[u64]) {
        let members = |ids: &[u64]| ids.iter().map(|&id| Member { replica: ReplicaId(id), node: NodeId(id) }).collect();
        let configuration = Configuration::with_learners(members(voters), members(learners)).expect("distinct nodes");
        let config = GroupConfig { group: GroupId(group), configuration, preferred_leader: Some(NodeId(voters[0])) };
        let created = self.ask(node, |reply| Mail::CreateGroup { config, reply });
        self.wait(&created, TIMEOUT).expect("the group is new");
    }

    /// Creates a group on `from` and compacts its log, so that the learner on `to` will need a snapshot.
    pub(super) fn prepare(&mut self, group: u64, from: u64, to: u64, snapshot_bytes: usize) {
        self.engine(from, group).get().snapshot_bytes = snapshot_bytes;
        self.create(from, group, &[from], &[to]);
        self.until(TIMEOUT, |cluster| cluster.raft(from, group).role() == Role::Leader);
        self.write(from, group, 1);
        let index = self.raft(from, group).applied();
        let compacted = self.ask(from, |reply| Mail::Compact { group: GroupId(group), index, reply });
        self.wait(&compacted, TIMEOUT).expect("the entry is durable");
    }

    /// Prepares a group and creates its learner. The learner's node stays isolated until [`Cluster::connect`].
    pub(super) fn copy(&mut self, group: u64, from: u64, to: u64, snapshot_bytes: usize) {
        self.isolate(to, true);
        self.prepare(group, from, to, snapshot_bytes);
        self.create(to, group, &[from], &[to]);
    }

    pub(super) fn write(&mut self, node: u64, group: u64, bytes: usize) {
        let data = vec![0; bytes].into();
        let applied = self.ask(node, |reply| Mail::Propose { group: GroupId(group), data, reply });
        self.wait(&applied, TIMEOUT).expect("the node leads");
    }

    pub(super) fn isolate(&mut self, node: u64, isolated: bool) {
        self.isolated.retain(|other| *other != node);
        if isolated {
            self.isolated.push(node);
            let broken = self.ends.extract_if(.., |here, there| here.0 == node || there.0 == node);
            for ((node, link), _) in broken.collect::<Vec<_>>() {
                self.input(node, Input::LinkDown(link));
            }
        }
    }

    /// Ends the isolation of all nodes.
    pub(super) fn connect(&mut self) {
        self.isolated.clear();
    }

    pub(super) fn wait<T>(&mut self, answer: &oneshot::Receiver<T>, limit: Duration) -> T {
        let mut result = None;
        self.until(limit, |_| {
            result = answer.try_recv().ok();
            result.is_some()
        });
        result.expect("the reply has arrived")
    }

    /// Advances the time by at least one step, until `done` returns true. Returns how long that took.
    #[track_caller]
    pub(super) fn until(&mut self, limit: Duration, mut done: impl FnMut(&Cluster) -> bool) -> Duration {
        let start = self.now;
        loop {
            self.pass(STEP);
            if done(self) {
                return self.now.since(start);
            }
            assert!(self.now.since(start) < limit, "the condition did not hold within {limit:?}");
        }
    }

    pub(super) fn pass(&mut self, duration: Duration) {
        let (end, ids) = (self.now.after(duration), self.nodes.keys().copied().collect::<Vec<_>>());
        while self.now < end {
            self.now = self.now.after(STEP);
            ids.iter().for_each(|&id| self.input(id, Input::Deadline));
            let settled = (0..1_000).any(|_| !ids.iter().fold(false, |busy, &id| self.turn(id) | busy));
            assert!(settled, "the cores stay busy although no time passes");
        }
    }

    fn input(&mut self, node: u64, input: Input<'_>) {
        if !self.frozen.contains(&node) {
            self.nodes.get_mut(&node).expect("the node exists").core.handle(self.now, input);
        }
    }

    fn turn(&mut self, id: u64) -> bool {
        if self.frozen.contains(&id) {
            return false;
        }
        let node = self.nodes.get_mut(&id).expect("the node exists");
        node.core.end_turn();
        let outputs: Vec<Output> = std::iter::from_fn(|| node.core.poll_output()).collect();
        let mut busy = !outputs.is_empty() || node.core.has_work();
        outputs.into_iter().for_each(|output| self.carry_out(id, output));
        let node = self.nodes.get_mut(&id).expect("the node exists");
        for job in std::mem::take(&mut node.jobs) {
            // A lane shows its group only in its debug output.
            let digits: String = format!("{:?}", job.lane()).chars().filter(char::is_ascii_digit).collect();
            if self.probes.of(id, digits.parse().expect("a group id")).get().hung {
                node.jobs.push(job);
            } else {
                node.core.handle(self.now, Input::Mail(Mail::Done(job.run())));
                busy = true;
            }
        }
        busy
    }

    fn carry_out(&mut self, id: u64, output: Output) {
        let node = self.nodes.get_mut(&id).expect("the node exists");
        match output {
            Output::Io { id: io, op } => {
                node.disk.submit(io, op);
                let result = node.disk.complete(io);
                self.input(id, Input::IoDone { id: io, result });
            }
            Output::Dial { link, node, .. } if self.isolated.contains(&id) || self.isolated.contains(&node.0) => {
                self.input(id, Input::LinkDown(link));
            }
            Output::Dial { link, node, .. } => {
                self.accepted += 1;
                let there = (node.0, LinkId::accepted(self.accepted));
                self.ends.extend([((id, link), there), (there, (id, link))]);
                self.input(there.0, Input::LinkUp(there.1));
                self.input(id, Input::LinkUp(link));
            }
            Output::Send { link, buffer } => {
                if let Some(&(there, other)) = self.ends.get(&(id, link)) {
                    self.input(there, Input::Bytes { link: other, bytes: &buffer });
                    self.input(id, Input::Sent { link, buffer });
                }
            }
            Output::Close(link) => {
                if let Some(there) = self.ends.remove(&(id, link)) {
                    self.ends.remove(&there);
                    self.input(there.0, Input::LinkDown(there.1));
                }
            }
            Output::Job(job) => node.jobs.push(job),
            Output::Answer(answer) => answer.deliver(),
            Output::Notice(notice) => panic!("unexpected notice: {notice}"),
            _ => {}
        }
    }
}
