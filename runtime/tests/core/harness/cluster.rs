//! The simulated cluster. It starts and stops nodes, advances the clock, and executes the outputs of their cores.

use super::delays::{Delays, Traffic};
use super::echo::EchoMachines;
use super::network::{Endpoint, Network};
use super::spec::{CoreSetup, Spec, config};
use raftyard_raft::{GroupId, Instant, NodeId};
use raftyard_runtime::core::CoreLayout;
use raftyard_runtime::core::jobs::Job;
use raftyard_runtime::core::port::{CoreId, Input, Notice, Output};
use raftyard_runtime::event::Event;
use raftyard_runtime::group::{GroupOptions, StateMachineFactory};
use raftyard_runtime::request::{Answer, Request};
use raftyard_runtime::{Core, CoreConfig};
use raftyard_storage::io::{IoError, IoId, IoOp, WalId};
use raftyard_storage::sim::{FaultTarget, SimDisk};
use raftyard_storage::wal::{Settled, StoreId, Wal, WalConfig};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// Identifies a core within the cluster.
pub(crate) type CoreAddr = (NodeId, CoreId);

/// Decides whether an engine job may run on a node.
type JobFilter = Rc<dyn Fn(NodeId, &Job) -> bool>;

/// The error number of an injected disk fault.
pub(crate) const EIO: i32 = 5;

/// Maximum number of turns per core and tick. Cores that exceed it are replying to each other in an endless loop.
const TURNS_MAX: usize = 1_000;

thread_local! {
    static IS_RUNNING_JOB: Cell<bool> = const { Cell::new(false) };
}

/// Whether the caller runs within an engine job, as opposed to within a core.
pub(super) fn is_running_job() -> bool {
    IS_RUNNING_JOB.get()
}

/// A disk operation that has been submitted but has not completed.
pub(super) struct PendingIo {
    pub(super) core: CoreAddr,
    id: IoId,
    is_write: bool,
}

/// Nodes whose cores run on the test's thread. Each core has a separate disk.
pub(crate) struct SimCluster {
    spec: Spec,
    pub(crate) now: Instant,
    /// The cores of the running nodes.
    pub(crate) cores: BTreeMap<CoreAddr, Core>,
    /// The cores that need a turn, because they have received input or their last turn was not idle.
    awake: BTreeSet<CoreAddr>,
    /// The number of node startups so far, which serves as the boot id.
    boots: u64,
    /// Nodes that take no turns and whose input is dropped. Their connections stay open.
    pub(crate) frozen: BTreeSet<NodeId>,
    pub(crate) network: Network,
    pub(crate) delays: Delays,

    disks: BTreeMap<CoreAddr, SimDisk>,
    /// Oldest first.
    pub(super) pending_io: VecDeque<PendingIo>,
    /// The core whose disk operations stay pending until [`SimCluster::resume_disk`].
    pub(crate) stalled_disk: Option<CoreAddr>,
    /// The core whose writes reach the disk but are reported as failed.
    pub(super) failing_writes: Option<CoreAddr>,
    /// The cores whose log may fail, because the test has injected a disk fault.
    faulty_disks: BTreeSet<CoreAddr>,
    /// The nodes whose disks were replaced with empty disks.
    replaced_disks: BTreeSet<NodeId>,
    /// The number of writes that all cores have submitted.
    pub(super) disk_writes: usize,

    /// A node's `placement_cores`, from its next startup on.
    pub(crate) placement_cores: BTreeMap<NodeId, u16>,
    /// The default state machines.
    pub(crate) echo: Arc<EchoMachines>,
    /// The options of a node's default state machines, from its next startup on.
    pub(crate) options: BTreeMap<NodeId, GroupOptions>,
    /// Replaces the default state machines of a node, from its next startup on.
    pub(crate) factories: BTreeMap<NodeId, Arc<dyn StateMachineFactory>>,
    /// The pending engine jobs, oldest first.
    pub(crate) jobs: VecDeque<(CoreAddr, Job)>,
    /// If set, the jobs that it accepts run after each turn. Otherwise the test runs the jobs.
    pub(crate) automatic_jobs: Option<JobFilter>,

    pub(crate) events: Vec<(NodeId, Event)>,
    pub(crate) notices: Vec<(NodeId, Notice)>,
}

impl SimCluster {
    /// Starts a cluster with the default [`Spec`]. Leader balancing is disabled.
    pub(crate) fn new(nodes: u64) -> SimCluster {
        SimCluster::with_config(nodes, |_| {})
    }

    /// Like `new`, but each core transfers up to this many groups per second to their preferred leaders.
    pub(crate) fn with_balancing(nodes: u64, handovers_per_second: u32) -> SimCluster {
        SimCluster::with_config(nodes, move |config| config.leader_handovers_per_second = handovers_per_second)
    }

    /// Like `new`, but `configure` adjusts the configuration of each core.
    pub(crate) fn with_config(nodes: u64, configure: impl Fn(&mut CoreConfig) + 'static) -> SimCluster {
        let setup = Box::new(move |setup: &mut CoreSetup| configure(&mut setup.config));
        let mut cluster = SimCluster::stopped(Spec { setup, ..Spec::new(nodes) });
        (1..=nodes).for_each(|node| cluster.start(NodeId(node)));
        cluster
    }

    /// Creates a cluster in which no node has started yet.
    pub(crate) fn stopped(spec: Spec) -> SimCluster {
        SimCluster {
            network: Network::new(spec.scripted_peer),
            spec,
            now: Instant(0),
            cores: BTreeMap::new(),
            awake: BTreeSet::new(),
            boots: 0,
            frozen: BTreeSet::new(),
            delays: Delays::default(),
            disks: BTreeMap::new(),
            pending_io: VecDeque::new(),
            stalled_disk: None,
            failing_writes: None,
            faulty_disks: BTreeSet::new(),
            replaced_disks: BTreeSet::new(),
            disk_writes: 0,
            placement_cores: BTreeMap::new(),
            echo: Arc::default(),
            options: BTreeMap::new(),
            factories: BTreeMap::new(),
            jobs: VecDeque::new(),
            automatic_jobs: None,
            events: Vec::new(),
            notices: Vec::new(),
        }
    }

    /// Returns the ids of all nodes, including the stopped nodes.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeId> + use<> {
        (1..=self.spec.nodes).map(NodeId)
    }

    /// Returns the cores of a node.
    pub(crate) fn cores_of(&mut self, node: NodeId) -> impl Iterator<Item = &mut Core> {
        self.cores.iter_mut().filter(move |(addr, _)| addr.0 == node).map(|(_, core)| core)
    }
}

/// Starting and stopping nodes.
impl SimCluster {
    pub(crate) fn start(&mut self, node: NodeId) {
        let lost = self.start_with_cores(node, self.spec.cores);
        assert_eq!(lost, [], "node {node} has lost groups that moved between its cores");
    }

    /// Starts a node with its first `cores` disks. Returns the groups that moved to a log and are missing there.
    pub(crate) fn start_with_cores(&mut self, node: NodeId, cores: u16) -> Vec<GroupId> {
        self.boots += 1;
        let mut logs = Vec::new();
        for addr in (0..cores).map(|core| (node, CoreId(core))) {
            let CoreSetup { config, wal, seed } = self.core_setup(addr, cores);
            let (wal, recovered) = Wal::open(self.disks.entry(addr).or_default(), wal, 7).expect("the log opens");
            logs.push((addr, config, seed, wal, recovered));
        }
        let placement_cores = self.placement_cores.get(&node).copied();
        let layout = CoreLayout::new(cores, placement_cores);
        let home = |group| WalId(layout.core_of(group).0);
        let places: Vec<_> = logs.iter().map(|(.., wal, _)| wal.places()).collect();
        let settled = Settled::compare(&places).with_displaced(&places, &home);
        let default_machines = || self.echo.factory(node, self.options.get(&node).copied().unwrap_or_default());
        let machines = self.factories.get(&node).cloned().unwrap_or_else(default_machines);
        let (now, mut lost) = (self.now, Vec::new());
        for (addr, config, seed, mut wal, mut recovered) in logs {
            let disk = self.disk(addr);
            lost.extend(wal.settle_moves(disk, &mut recovered, &settled, &home).expect("the disk has no faults"));
            let mut load = |wal: &Wal, group| wal.load_snapshot(disk, group);
            let config = CoreConfig { placement_cores, ..config };
            let core = Core::open(config, wal, recovered, Arc::clone(&machines), &mut load, now, seed);
            let core = core.expect("the stored data is readable");
            self.cores.insert(addr, core);
            self.awake.insert(addr);
        }
        lost
    }

    fn core_setup(&self, (node, core): CoreAddr, cores: u16) -> CoreSetup {
        let config = CoreConfig {
            node,
            core,
            cores,
            store: StoreId(u128::from(node.0) + if self.replaced_disks.contains(&node) { 1_000 } else { 0 }),
            boot: self.boots,
            peers: self.nodes().filter(|peer| *peer != node).collect(),
            heartbeat_interval: Duration::from_millis(20),
            log_bytes_max: 64 << 20,
            leader_handovers_per_second: 0,
            ..config()
        };
        let initialised = self.disks.contains_key(&(node, core));
        let wal = WalConfig { initialised, ..WalConfig::new(WalId(core.0)).with_segment_bytes(1 << 20) };
        let mut setup = CoreSetup { config, wal, seed: self.boots ^ u64::from(core.0) };
        (self.spec.setup)(&mut setup);
        if setup.config.raft.leases {
            setup.wal.promise = setup.config.raft.promise_after_restart();
        }
        setup
    }

    /// Kills a node's process. Its peers see their connections close.
    pub(crate) fn kill(&mut self, node: NodeId) {
        for (_, (peer, link)) in self.kill_silently(node) {
            self.input(peer, Input::LinkDown(link));
        }
    }

    /// Kills a node's process without notifying its peers. Returns the node's connections as pairs of its own endpoint and the
    /// peer's endpoint.
    pub(crate) fn kill_silently(&mut self, node: NodeId) -> Vec<(Endpoint, Endpoint)> {
        self.stop(node, |disk| disk.kill(&mut || 0))
    }

    /// Simulates a power failure. The lowest bit of `random` decides whether data that is not durable survives.
    pub(crate) fn crash(&mut self, node: NodeId, random: u64) {
        self.stop(node, |disk| disk.crash(&mut || random));
    }

    fn stop(&mut self, node: NodeId, interrupt: impl Fn(&mut SimDisk)) -> Vec<(Endpoint, Endpoint)> {
        for (addr, _) in self.cores.extract_if(.., |addr, _| addr.0 == node) {
            interrupt(self.disks.get_mut(&addr).expect("each core has a disk"));
        }
        self.pending_io.retain(|io| io.core.0 != node);
        self.jobs.retain(|(addr, _)| addr.0 != node);
        self.network.remove_connections_of(node)
    }
}

/// Time, inputs and outputs.
impl SimCluster {
    /// Advances the clock. After each tick, the cores run until they are idle.
    pub(crate) fn advance(&mut self, duration: Duration) {
        let (end, addrs) = (self.now.after(duration), self.cores.keys().copied().collect::<Vec<_>>());
        while self.now < end {
            self.advance_clock();
            // Like a real driver, wake only the cores whose deadline has passed.
            for &addr in &addrs {
                if self.cores[&addr].next_deadline().is_some_and(|deadline| deadline <= self.now) {
                    self.input(addr, Input::Deadline);
                }
            }
            let is_idle =
                (0..TURNS_MAX).any(|_| !addrs.iter().fold(false, |busy, &addr| self.turn_if_awake(addr) | busy));
            assert!(is_idle, "the cores stay busy although no time passes");
        }
    }

    /// Advances the clock by one step and wakes all cores, without running a turn.
    pub(super) fn tick(&mut self) {
        self.advance_clock();
        for addr in self.cores.keys().copied().collect::<Vec<_>>() {
            self.input(addr, Input::Deadline);
        }
    }

    fn advance_clock(&mut self) {
        self.now = self.now.after(self.spec.tick);
        self.echo.set_time(self.now);
    }

    fn turn_if_awake(&mut self, addr: CoreAddr) -> bool {
        (self.awake.contains(&addr) || self.automatic_jobs.is_some() && !self.jobs.is_empty()) && self.turn(addr)
    }

    /// Passes an input to a core. Input for a stopped or frozen node is dropped.
    pub(crate) fn input(&mut self, addr: CoreAddr, input: Input<'_>) {
        let Some(input) = self.delays.queue_if_paused(addr, input) else { return };
        if let Some(core) = self.cores.get_mut(&addr).filter(|_| !self.frozen.contains(&addr.0)) {
            core.handle(self.now, input);
            self.awake.insert(addr);
        }
    }

    /// Runs one turn of a core and executes its outputs. Returns false if the core is idle.
    pub(crate) fn turn(&mut self, addr: CoreAddr) -> bool {
        if self.delays.is_paused(addr) || self.frozen.contains(&addr.0) {
            return false;
        }
        let core = self.cores.get_mut(&addr).expect("the node is running");
        core.end_turn();
        let outputs: Vec<Output> = std::iter::from_fn(|| core.poll_output()).collect();
        let has_work = core.has_work();
        if outputs.is_empty() && !has_work {
            self.awake.remove(&addr);
        }
        // A core that saves a rate-limited snapshot keeps polling it, but makes progress only when time passes.
        let mut is_busy = !outputs.is_empty() || has_work && self.echo.settings().snapshot_bytes_per_ms == 0;
        for output in outputs {
            self.execute(addr, output);
        }
        if let Some(accepts) = self.automatic_jobs.clone() {
            is_busy |= self.run_jobs(|owner, job| owner == addr && accepts(addr.0, job));
        }
        is_busy
    }

    fn execute(&mut self, addr: CoreAddr, output: Output) {
        let (node, _) = addr;
        match output {
            Output::Io { id, op } => self.submit_io(addr, id, op),
            Output::Dial { link, node, core } => self.dial((addr, link), (node, core)),
            Output::Send { link, buffer } => self.transmit((addr, link), buffer),
            Output::Close(link) => self.close((addr, link)),
            Output::Aggregate { core, aggregate } => self.input((node, core), Input::Aggregate(aggregate)),
            Output::ToCore { core, mail: request } => self.input((node, core), Input::Mail(request)),
            Output::Job(job) => self.jobs.push_back((addr, job)),
            Output::Answer(answer) => answer.deliver(),
            Output::Event(event) => self.events.push((node, event)),
            Output::Notice(notice) => {
                assert!(self.expects(addr, &notice), "unexpected notice on node {node}: {notice}");
                self.notices.push((node, notice));
            }
            Output::Placed(_) => {}
        }
    }

    /// Whether the faults that the test has injected explain a notice. A scripted peer can provoke any notice.
    fn expects(&self, addr: CoreAddr, notice: &Notice) -> bool {
        match notice {
            _ if self.spec.scripted_peer.is_some() => true,
            Notice::WalFailed { .. } => self.faulty_disks.contains(&addr),
            Notice::Refused(_) => !self.replaced_disks.is_empty(),
            _ => false,
        }
    }

    /// Pauses a core's thread just after it has read the clock.
    pub(crate) fn pause_core(&mut self, addr: CoreAddr) {
        self.delays.pause(addr, self.now);
    }

    /// Resumes the paused thread with the clock reading from before its pause. The thread first handles the heartbeat data
    /// from other cores.
    pub(crate) fn resume_core(&mut self) {
        let paused = self.delays.take_paused();
        for aggregate in paused.aggregates {
            let core = self.cores.get_mut(&paused.core).expect("the node is running");
            core.handle(paused.clock, Input::Aggregate(aggregate));
        }
        self.turn(paused.core);
        for (link, bytes) in paused.received {
            self.input(paused.core, Input::Bytes { link, bytes: &bytes });
        }
    }

    /// Ends the delay on a route, and delivers its traffic in order.
    pub(crate) fn deliver_delayed(&mut self, from: CoreAddr, to: CoreAddr, traffic: Traffic) {
        for (link, bytes) in self.delays.end(from, to, traffic) {
            self.input(to, Input::Bytes { link, bytes: &bytes });
        }
    }

    /// Ends the delay on a route, and drops its traffic without closing the connection.
    pub(crate) fn lose_delayed(&mut self, from: CoreAddr, to: CoreAddr, traffic: Traffic) {
        self.delays.end(from, to, traffic);
    }
}

/// Disks.
impl SimCluster {
    pub(crate) fn disk(&mut self, addr: CoreAddr) -> &mut SimDisk {
        self.disks.get_mut(&addr).expect("the core has started before")
    }

    /// Makes the next disk operation of a core fail.
    pub(crate) fn fail_disk(&mut self, addr: CoreAddr) {
        self.faulty_disks.insert(addr);
        self.disk(addr).inject_fault(FaultTarget::Any, 0, EIO);
    }

    /// Replaces the disks of a stopped node with empty disks.
    pub(crate) fn replace_disks(&mut self, node: NodeId) {
        self.disks.retain(|addr, _| addr.0 != node);
        self.replaced_disks.insert(node);
    }

    /// Ends the disk stall, and completes the operations that have waited.
    pub(crate) fn resume_disk(&mut self) {
        let addr = self.stalled_disk.take().expect("a disk is stalled");
        while self.complete_next_io(addr) {}
    }

    /// Completes the oldest pending disk operation of a core. Returns false if there is none.
    pub(super) fn complete_next_io(&mut self, addr: CoreAddr) -> bool {
        let Some(position) = self.pending_io.iter().position(|io| io.core == addr) else { return false };
        let io = self.pending_io.remove(position).expect("the position is valid");
        self.complete_io(&io);
        true
    }

    fn submit_io(&mut self, core: CoreAddr, id: IoId, op: IoOp) {
        let io = PendingIo { core, id, is_write: matches!(op, IoOp::Write { .. }) };
        self.disk_writes += usize::from(io.is_write);
        self.disk(core).submit(id, op);
        if self.spec.manual_io || self.stalled_disk == Some(core) {
            self.pending_io.push_back(io);
        } else {
            self.complete_io(&io);
        }
    }

    fn complete_io(&mut self, io: &PendingIo) {
        let mut result = self.disk(io.core).complete(io.id);
        if io.is_write && self.failing_writes == Some(io.core) {
            result = Err(IoError { operation: "a broken disk", errno: EIO });
        }
        self.input(io.core, Input::IoDone { id: io.id, result });
    }
}

/// Engine jobs.
impl SimCluster {
    /// Runs the pending jobs that `accepts` selects, oldest first. Returns false if no job ran.
    pub(crate) fn run_jobs(&mut self, mut accepts: impl FnMut(CoreAddr, &Job) -> bool) -> bool {
        let pending = self.jobs.len();
        for (addr, job) in std::mem::take(&mut self.jobs) {
            if accepts(addr, &job) {
                self.run_job(addr, job);
            } else {
                self.jobs.push_back((addr, job));
            }
        }
        self.jobs.len() < pending
    }

    /// Runs only the oldest pending job.
    pub(crate) fn run_next_job(&mut self) {
        let (addr, job) = self.jobs.pop_front().expect("a job is pending");
        self.run_job(addr, job);
    }

    fn run_job(&mut self, addr: CoreAddr, job: Job) {
        IS_RUNNING_JOB.set(true);
        let mut done = job.run();
        IS_RUNNING_JOB.set(false);

        done.take_proposal_answer().into_iter().for_each(Answer::deliver);
        self.input(addr, Input::Mail(Request::Done(done)));
    }
}
