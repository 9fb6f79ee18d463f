//! A fixture for tests of one core. The test can hold back the core's disk operations and engine jobs, and acts as its peer.

use super::cluster::{CoreAddr, SimCluster};
use super::frames;
use super::recorder::{Recorder, uses_engines};
use super::requests::{Pending, PendingProposal, group_config};
use super::scripted_peer::{DialResponse, ScriptedPeer};
use super::spec::{CoreSetup, Spec};
use asyncband::oneshot;
use bytes::Bytes;
use raftyard_raft::{GroupId, Instant, LogIndex, NodeId, ReplicaId};
use raftyard_runtime::core::jobs::Job;
use raftyard_runtime::core::port::{CoreId, Input, LinkId, Notice};
use raftyard_runtime::event::Event;
use raftyard_runtime::group::{CoreStatus, GroupConfig, GroupOptions, GroupStatus, Joining, StateMachineFactory};
use raftyard_runtime::request::{
    CompactError, ControlError, CreateGroupError, Reply, Request, RestartError, StatusFilter, Unavailable,
};
use raftyard_runtime::wire::{FrameKind, Purpose, Refusal};
use raftyard_runtime::{Core, CoreConfig};
use raftyard_storage::sim::SimDisk;
use std::sync::Arc;
use std::time::Duration;

const NODE: NodeId = NodeId(1);
const CORE: CoreAddr = (NODE, CoreId(0));

pub(crate) struct SingleCore {
    cluster: SimCluster,
    pub(crate) machines: Recorder,
    engines: bool,
    /// While this is set, no disk operation completes.
    pub(crate) hold_disk: bool,
    /// While this is set, no job runs.
    pub(crate) hold_jobs: bool,
    pub(crate) events: Vec<Event>,
    pub(crate) notices: Vec<Notice>,
}

impl SingleCore {
    /// Starts a core with recording state machines. They are engines if [`uses_engines`] is true.
    pub(crate) fn new(config: CoreConfig) -> SingleCore {
        SingleCore::recording(config, uses_engines())
    }

    pub(crate) fn without_engines(config: CoreConfig) -> SingleCore {
        SingleCore::recording(config, false)
    }

    pub(crate) fn with_engines(config: CoreConfig) -> SingleCore {
        SingleCore::recording(config, true)
    }

    /// Starts a core with the test's own state machines, at the time `now`.
    pub(crate) fn with_machines(
        config: CoreConfig,
        machines: impl StateMachineFactory + 'static,
        now: Instant,
    ) -> SingleCore {
        let mut sim = SingleCore::stopped(config, false);
        sim.cluster.now = now;
        sim.start(Arc::new(machines));
        sim
    }

    /// Starts a core with the test's own state machines and segment length. The limits of a batch do not change.
    pub(crate) fn with_segments(
        config: CoreConfig,
        machines: impl StateMachineFactory + 'static,
        segment_bytes: u64,
    ) -> SingleCore {
        let mut sim = SingleCore::stopped_with(config, false, Some(segment_bytes));
        sim.start(Arc::new(machines));
        sim
    }

    fn recording(config: CoreConfig, engines: bool) -> SingleCore {
        let mut sim = SingleCore::stopped(config, engines);
        sim.start(sim.machines.factory(engines, GroupOptions::default()));
        sim
    }

    fn stopped(config: CoreConfig, engines: bool) -> SingleCore {
        SingleCore::stopped_with(config, engines, None)
    }

    fn stopped_with(config: CoreConfig, engines: bool, segment_bytes: Option<u64>) -> SingleCore {
        let cluster = SimCluster::stopped(Spec {
            nodes: 1,
            cores: 1,
            tick: Duration::from_millis(10),
            manual_io: true,
            scripted_peer: Some(DialResponse::Reject),
            setup: Box::new(move |setup: &mut CoreSetup| {
                (setup.config, setup.seed) = (config.clone(), 11);
                setup.wal.segment_bytes = segment_bytes.unwrap_or(setup.wal.segment_bytes);
            }),
        });
        let (machines, events, notices) = Default::default();
        SingleCore { cluster, machines, engines, hold_disk: false, hold_jobs: false, events, notices }
    }

    fn start(&mut self, machines: Arc<dyn StateMachineFactory>) {
        self.cluster.factories.insert(NODE, machines);
        self.cluster.start(NODE);
    }

    /// Simulates a power failure and restarts the core.
    pub(crate) fn restart(&mut self) {
        self.cluster.crash(NODE, 0);
        self.machines.clear_memory();
        self.cluster.start(NODE);
    }

    /// Like `restart`, but with new options for all groups.
    pub(crate) fn restart_with(&mut self, options: GroupOptions) {
        self.cluster.factories.insert(NODE, self.machines.factory(self.engines, options));
        self.restart();
    }

    pub(crate) fn now(&self) -> Instant {
        self.cluster.now
    }

    pub(crate) fn core(&self) -> &Core {
        &self.cluster.cores[&CORE]
    }

    pub(crate) fn core_mut(&mut self) -> &mut Core {
        self.cluster.cores_of(NODE).next().expect("the core runs")
    }

    pub(crate) fn disk(&mut self) -> &mut SimDisk {
        self.cluster.disk(CORE)
    }

    /// Returns the number of disk writes so far.
    pub(crate) fn disk_writes(&self) -> usize {
        self.cluster.disk_writes
    }

    /// Returns the index after which a group's log starts.
    pub(crate) fn base_index(&self, group: u64) -> LogIndex {
        self.core().replica(GroupId(group)).expect("the replica is running").base().position.index
    }

    /// Returns the commands in a group's state machine.
    pub(crate) fn applied(&self, group: u64) -> Vec<Bytes> {
        self.machines.commands(GroupId(group))
    }
}

/// Running the core.
impl SingleCore {
    pub(crate) fn input(&mut self, input: Input<'_>) {
        self.cluster.input(CORE, input);
    }

    /// Advances the clock in steps of 10 ms.
    pub(crate) fn advance(&mut self, duration: Duration) {
        let end = self.cluster.now.after(duration);
        while self.cluster.now < end {
            self.cluster.tick();
            self.settle();
        }
    }

    /// Runs turns until the core is idle.
    pub(crate) fn settle(&mut self) {
        while self.turn() {}
    }

    /// Runs one turn, and completes its disk operations and jobs unless they are held. Returns false if the core is idle.
    pub(crate) fn turn(&mut self) -> bool {
        let mut is_busy = self.cluster.turn(CORE);
        self.events.extend(self.cluster.events.drain(..).map(|(_, event)| event));
        self.notices.extend(self.cluster.notices.drain(..).map(|(_, notice)| notice));
        is_busy |= !self.hold_disk && self.complete_io();
        is_busy |= !self.hold_jobs && self.cluster.run_jobs(|_, _| true);
        is_busy
    }

    /// Completes the pending disk operations. Returns false if there were none.
    pub(crate) fn complete_io(&mut self) -> bool {
        let any = !self.cluster.pending_io.is_empty();
        while self.cluster.complete_next_io(CORE) {}
        any
    }

    pub(crate) fn run_next_job(&mut self) {
        self.cluster.run_next_job();
    }

    /// Removes the oldest pending job. The core waits for its result.
    pub(crate) fn take_next_job(&mut self) -> Job {
        self.cluster.jobs.pop_front().expect("a job is pending").1
    }

    /// Runs the oldest pending job of a group, if it has one.
    pub(crate) fn run_next_job_of(&mut self, group: u64) {
        let mut is_first = true;
        self.cluster.run_jobs(|_, job| super::group_of_job(job) == group && std::mem::take(&mut is_first));
    }

    /// Moves the oldest job back in the queue, up to the next job of the same lane.
    pub(crate) fn delay_next_job(&mut self) {
        let jobs = &mut self.cluster.jobs;
        let Some((addr, job)) = jobs.pop_front() else { return };
        let next = jobs.iter().position(|(_, other)| other.lane() == job.lane());
        jobs.insert(next.unwrap_or(jobs.len()), (addr, job));
    }
}

/// Requests. The methods that return a receiver only send the request, and the other methods also run the core.
impl SingleCore {
    pub(crate) fn request<T>(&mut self, request: impl FnOnce(Reply<T>) -> Request) -> oneshot::Receiver<T> {
        self.cluster.request(CORE, request)
    }

    /// Sends a request that completes without any time passing, and returns its response.
    #[track_caller]
    pub(crate) fn call<T>(&mut self, request: impl FnOnce(Reply<T>) -> Request) -> T {
        let response = self.request(request);
        self.settle();
        response.try_recv().expect("the request has completed")
    }

    /// Creates a group with one voter.
    pub(crate) fn create_group(&mut self, group: u64, node: u64) -> Result<(), CreateGroupError> {
        self.create_group_with(group, &[node])
    }

    /// Creates a group with a voter on each of these nodes. The first node is the preferred leader.
    pub(crate) fn create_group_with(&mut self, group: u64, nodes: &[u64]) -> Result<(), CreateGroupError> {
        let config = GroupConfig { preferred_leader: Some(NodeId(nodes[0])), ..group_config(group, nodes) };
        self.call(|reply| Request::CreateGroup { config, reply })
    }

    pub(crate) fn create_groups(
        &mut self,
        configs: Vec<GroupConfig>,
    ) -> Pending<Vec<(GroupId, CreateGroupError)>, CreateGroupError> {
        self.request(|reply| Request::CreateGroups { configs, reply })
    }

    /// Creates a replica that joins a group which exists on other nodes.
    pub(crate) fn join_group(&mut self, group: u64, replica: u64) -> Result<(), CreateGroupError> {
        let joining = Joining { group: GroupId(group), replica: ReplicaId(replica) };
        self.call(|reply| Request::JoinGroup { joining, reply })
    }

    pub(crate) fn propose(&mut self, group: u64, data: &[u8]) -> PendingProposal {
        self.request(|reply| Request::Propose { group: GroupId(group), data: Bytes::copy_from_slice(data), reply })
    }

    pub(crate) fn status(&mut self, group: u64) -> Option<GroupStatus> {
        self.call(|reply| Request::Status { group: GroupId(group), reply }).ok()
    }

    pub(crate) fn core_status(&mut self) -> CoreStatus {
        self.call(|reply| Request::Load { reply }).expect("the core is running").remove(0)
    }

    pub(crate) fn query_statuses(&mut self, only: StatusFilter) -> Pending<Vec<GroupStatus>, Unavailable> {
        self.request(|reply| Request::StatusQuery { only, reply })
    }

    pub(crate) fn compact(&mut self, group: u64, index: u64) -> Pending<(), CompactError> {
        self.request(|reply| Request::Compact { group: GroupId(group), index: LogIndex(index), reply })
    }

    pub(crate) fn request_restart(&mut self, group: u64) -> Pending<(), RestartError> {
        self.request(|reply| Request::Restart { group: GroupId(group), reply })
    }

    /// Restarts a group. Returns `None` if there is no response yet.
    pub(crate) fn restart_group(&mut self, group: u64) -> Option<Result<(), RestartError>> {
        let response = self.request_restart(group);
        self.settle();
        response.try_recv().ok()
    }

    pub(crate) fn remove(&mut self, group: u64) -> Pending<(), ControlError> {
        self.request(|reply| Request::RemoveGroup { group: GroupId(group), anyway: false, reply })
    }

    /// Removes a replica even if it is still a member.
    pub(crate) fn force_remove(&mut self, group: u64) -> Pending<(), ControlError> {
        self.request(|reply| Request::RemoveGroup { group: GroupId(group), anyway: true, reply })
    }

    pub(crate) fn request_shutdown(&mut self) -> oneshot::Receiver<()> {
        self.request(|reply| Request::Shutdown { reply })
    }

    pub(crate) fn shut_down(&mut self) {
        self.call(|reply| Request::Shutdown { reply });
    }
}

/// Acting as the peer.
impl SingleCore {
    pub(crate) fn peer(&mut self) -> &mut ScriptedPeer {
        self.cluster.network.scripted_peer.as_mut().expect("a single core has a scripted peer")
    }

    /// Makes the core accept a connection.
    pub(crate) fn accept(&mut self) -> LinkId {
        self.cluster.accept(CORE)
    }

    /// Makes the core accept a connection from node 2, and completes its handshake.
    pub(crate) fn connect_peer(&mut self, purpose: Purpose) -> LinkId {
        self.input(frames::confirmation());

        let link = self.accept();
        self.receive(link, &frames::hello(purpose, CoreId(0)));
        link
    }

    /// Lets the process that sends `hello` respond at its node's address to all pending dials, and then closes those
    /// connections.
    pub(crate) fn answer_dials(&mut self, hello: &[u8]) {
        let links = self.welcome_dials(hello);
        links.into_iter().for_each(|link| self.input(Input::LinkDown(link)));
    }

    /// Like `answer_dials`, but returns the connections instead of closing them. The core must have a single peer.
    pub(crate) fn welcome_dials(&mut self, hello: &[u8]) -> Vec<LinkId> {
        let before = std::mem::replace(&mut self.peer().dial_response, DialResponse::Accept);

        // The limit exceeds the pause after a refusal.
        for _ in 0..600 {
            self.advance(Duration::from_millis(10));
            if !self.peer().dialled.is_empty() {
                break;
            }
        }
        self.peer().dial_response = before;

        let links = std::mem::take(&mut self.peer().dialled);
        links.iter().for_each(|link| self.receive(*link, &frames::welcome_of(hello)));
        links
    }

    /// Delivers bytes to the core, and runs the core until it is idle.
    pub(crate) fn receive(&mut self, link: LinkId, bytes: &[u8]) {
        self.input(Input::Bytes { link, bytes });
        self.settle();
    }

    /// Waits until the core has dialled node 2, and rejects its handshakes.
    pub(crate) fn reject_handshakes(&mut self, refusal: Refusal) {
        self.peer().dial_response = DialResponse::Accept;
        self.advance(Duration::from_millis(500));
        let links = std::mem::take(&mut self.peer().dialled);
        assert!(!links.is_empty(), "the core must dial its peer");
        for link in links {
            self.receive(link, &frames::encode(FrameKind::Refusal, &[], |body| refusal.write(body)));
        }
    }

    /// Replies to every replacement request that the core may have sent. `highest` is the highest replica id that the group has
    /// had.
    pub(crate) fn reply_to_replacement_requests(&mut self, link: LinkId, highest: u64) {
        frames::replacement_replies(highest).for_each(|frame| self.receive(link, &frame));
    }
}
