//! A fixture for tests of a group that moves between the two cores of a node. The node advances one disk operation at a time, so
//! a test can inject a fault at every step.

use super::cluster::{CoreAddr, SimCluster};
use super::recorder::{PANIC_ONCE, Recorder, uses_engines};
use super::requests::{Pending, PendingProposal, group_config};
use super::scripted_peer::DialResponse;
use super::spec::{CoreSetup, Spec, config};
use asyncband::oneshot;
use bytes::Bytes;
use raftyard_raft::{GroupId, NodeId, Settings};
use raftyard_runtime::core::core_of;
use raftyard_runtime::core::port::{CoreId, Input, LinkId};
use raftyard_runtime::group::GroupOptions;
use raftyard_runtime::request::{ControlError, Reply, Request};
use raftyard_runtime::{Core, CoreConfig};
use raftyard_storage::sim::SimDisk;
use std::time::Duration;

const NODE: NodeId = NodeId(1);
const BATCH_GROUPS_MAX: usize = 4096;
/// The number of steps for which a disk operation waits while the other core is favoured.
const DELAY_STEPS: u32 = 6;

pub(crate) struct TwoCores {
    pub(crate) cluster: SimCluster,
    pub(crate) machines: Recorder,
    /// While this is set, no job runs.
    pub(crate) hold_jobs: bool,
    /// The number of disk operations that may still complete. When it reaches zero, the node stalls until it is restarted.
    pub(crate) io_budget: usize,
    /// The core whose disk operations complete first.
    pub(crate) favoured: Option<CoreId>,
    /// The number of steps for which the other core's oldest operation has waited.
    delayed_steps: u32,
}

fn addr(core: CoreId) -> CoreAddr {
    (NODE, core)
}

impl TwoCores {
    /// The group that the methods of this fixture address.
    pub(crate) const GROUP: GroupId = GroupId(1);

    /// Returns the group's default core and the other core.
    pub(crate) fn home_and_other() -> (CoreId, CoreId) {
        let home = core_of(Self::GROUP, 2);
        (home, CoreId(1 - home.0))
    }

    pub(crate) fn new() -> TwoCores {
        TwoCores::with_batch_limit(BATCH_GROUPS_MAX)
    }

    pub(crate) fn with_engines() -> TwoCores {
        TwoCores::start(BATCH_GROUPS_MAX, true)
    }

    /// Starts a node whose batches contain at most this many records.
    pub(crate) fn with_batch_limit(batch_groups_max: usize) -> TwoCores {
        TwoCores::start(batch_groups_max, uses_engines())
    }

    fn start(batch_groups_max: usize, engines: bool) -> TwoCores {
        let setup = Box::new(move |setup: &mut CoreSetup| {
            let CoreConfig { peers, raft, entry_bytes_max, .. } = config();
            let raft = Settings { uncommitted_bytes_max: Settings::default().uncommitted_bytes_max, ..raft };
            let core = setup.config.core;
            setup.config = CoreConfig { core, cores: 2, peers, raft, entry_bytes_max, ..CoreConfig::default() };
            (setup.wal.batch_groups_max, setup.seed) = (batch_groups_max, 11);
        });
        let (tick, scripted_peer) = (Duration::from_millis(10), Some(DialResponse::Ignore));
        let mut cluster = SimCluster::stopped(Spec { nodes: 1, cores: 2, tick, manual_io: true, scripted_peer, setup });
        let machines = Recorder::default();
        cluster.factories.insert(NODE, machines.factory(engines, GroupOptions::default()));
        cluster.start(NODE);
        TwoCores { cluster, machines, hold_jobs: false, io_budget: usize::MAX, favoured: None, delayed_steps: 0 }
    }

    /// Simulates a power failure and restarts the node, which must not have lost any group.
    pub(crate) fn restart(&mut self) {
        self.crash(0);
        assert_eq!(self.recover(), []);
    }

    /// Simulates a power failure. The lowest bit of `random` decides whether data that is not durable survives.
    pub(crate) fn crash(&mut self, random: u64) {
        self.cluster.crash(NODE, random);
        self.machines.clear_memory();
        (self.io_budget, self.cluster.failing_writes) = (usize::MAX, None);
    }

    /// Starts the node after a crash, and returns the groups that a disk has lost.
    pub(crate) fn recover(&mut self) -> Vec<GroupId> {
        self.cluster.start_with_cores(NODE, 2)
    }

    pub(crate) fn core(&self, core: CoreId) -> &Core {
        &self.cluster.cores[&addr(core)]
    }

    pub(crate) fn disk(&mut self, core: CoreId) -> &mut SimDisk {
        self.cluster.disk(addr(core))
    }

    /// Makes all writes to a core's log fail until the node restarts.
    pub(crate) fn fail_writes(&mut self, core: CoreId) {
        self.cluster.failing_writes = Some(addr(core));
    }

    /// Whether the group runs on this core.
    pub(crate) fn hosts(&self, core: CoreId) -> bool {
        self.core(core).replica(Self::GROUP).is_some()
    }

    /// Returns the numbers that the group has applied.
    pub(crate) fn applied(&self) -> Vec<u64> {
        let commands = self.machines.commands(Self::GROUP).into_iter().filter(|command| command != PANIC_ONCE);
        commands.map(|command| std::str::from_utf8(&command).expect("digits").parse().expect("a number")).collect()
    }
}

/// Inputs.
impl TwoCores {
    pub(crate) fn input(&mut self, core: CoreId, input: Input<'_>) {
        self.cluster.input(addr(core), input);
    }

    pub(crate) fn request<T>(
        &mut self,
        core: CoreId,
        request: impl FnOnce(Reply<T>) -> Request,
    ) -> oneshot::Receiver<T> {
        self.cluster.request(addr(core), request)
    }

    /// Makes a core accept a connection from node 2, whose process it has confirmed.
    pub(crate) fn accept(&mut self, core: CoreId) -> LinkId {
        self.input(core, super::frames::confirmation());
        self.settle();
        self.cluster.accept(addr(core))
    }

    /// Delivers bytes to a core, and runs the node until it is idle.
    pub(crate) fn receive(&mut self, core: CoreId, link: LinkId, bytes: &[u8]) {
        self.input(core, Input::Bytes { link, bytes });
        self.settle();
    }

    /// Creates a group on its default core, with a voter on each of these nodes.
    pub(crate) fn create_group(&mut self, group: GroupId, nodes: &[u64]) {
        let config = group_config(group.0, nodes);
        let response = self.request(core_of(group, 2), |reply| Request::CreateGroup { config, reply });
        self.settle();
        response.try_recv().expect("the creation has completed").expect("the group is new");
    }

    pub(crate) fn propose(&mut self, core: CoreId, number: u64) -> PendingProposal {
        self.propose_command(core, number.to_string().into())
    }

    pub(crate) fn propose_command(&mut self, core: CoreId, data: Bytes) -> PendingProposal {
        self.request(core, |reply| Request::Propose { group: Self::GROUP, data, reply })
    }

    pub(crate) fn move_group(&mut self, core: CoreId, to: CoreId) -> Pending<(), ControlError> {
        self.request(core, |reply| Request::MoveGroup { group: Self::GROUP, to, reply })
    }
}

/// Running the node.
impl TwoCores {
    /// Advances the clock in steps of 10 ms.
    pub(crate) fn advance(&mut self, duration: Duration) {
        let end = self.cluster.now.after(duration);
        while self.cluster.now < end {
            self.cluster.tick();
            self.settle();
        }
    }

    pub(crate) fn settle(&mut self) {
        while self.step() {}
    }

    /// Runs one turn of each core and completes one disk operation. Returns false if the node is idle or has stalled.
    pub(crate) fn step(&mut self) -> bool {
        let is_busy = self.turn(CoreId(0)) | self.turn(CoreId(1));
        let mut waiting = self.cluster.pending_io.iter().map(|io| io.core.1);
        let oldest = waiting.clone().next();
        let favoured = waiting.find(|core| Some(*core) == self.favoured);
        if oldest.is_some() && self.favoured.is_some() && favoured.is_none() && self.delayed_steps < DELAY_STEPS {
            self.delayed_steps += 1;
            return true;
        }
        self.delayed_steps = 0;
        let Some(core) = favoured.or(oldest) else { return is_busy };
        if self.io_budget == 0 {
            return false;
        }
        self.io_budget -= 1;
        self.complete_next_io(core)
    }

    /// Runs a core's jobs and then one turn. Returns false if the core is idle.
    pub(crate) fn turn(&mut self, core: CoreId) -> bool {
        let ran_jobs = !self.hold_jobs && self.cluster.run_jobs(|owner, _| owner == addr(core));
        self.cluster.turn(addr(core)) | ran_jobs
    }

    /// Completes the oldest disk operation of a core. Returns false if there is none.
    pub(crate) fn complete_next_io(&mut self, core: CoreId) -> bool {
        self.cluster.complete_next_io(addr(core))
    }
}
