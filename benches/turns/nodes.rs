//! Three single-core nodes on one thread, with a simulated clock. A job runs at the end of the turn that submits it.

use asyncband::oneshot;
use raftyard_raft::{Configuration, GroupId, Instant, LogIndex, Member, NodeId, ReplicaId, Role};
use raftyard_runtime::core::jobs::{Done, Job};
use raftyard_runtime::core::port::{CoreId, Input, LinkId, Output};
use raftyard_runtime::cores::Cores;
use raftyard_runtime::group::{GroupConfig, StateMachineFactory};
use raftyard_runtime::mailbox::Mailbox;
use raftyard_runtime::request::Request;
use raftyard_runtime::{Core, CoreConfig};
use raftyard_storage::io::{IoId, IoOp, IoOutput, IoResult, WalId};
use raftyard_storage::sim::SimDisk;
use raftyard_storage::wal::{StoreId, Wal, WalConfig};
use rustc_hash::FxHashMap;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

pub(crate) const NODES: u64 = 3;
const CORE: CoreId = CoreId(0);
const MAILBOX_MAX: usize = 8192;

/// A single-core node, and the input that has arrived since its last turn.
struct Node {
    core: Core,
    disk: SimDisk,
    bytes: Vec<(LinkId, Vec<u8>)>,
    written: Vec<(IoId, IoResult)>,
    /// Only a `Cluster` uses the mailbox. The other paths pass their requests to the core directly.
    mailboxes: Arc<Cores>,
    /// The jobs of this turn that a store applies in one batch.
    batch: Vec<Job>,
    results: VecDeque<Done>,
}

impl Node {
    fn receive_requests(&mut self, now: Instant) {
        if !self.results.is_empty() {
            self.core.handle_results(now, &mut self.results);
        }
        while let Some(call) = self.core.poll_call() {
            self.mailboxes.serve(CORE, call);
        }
        while let Some(request) = self.mailboxes.mailbox(CORE).receive() {
            self.core.handle(now, Input::Mail(request));
        }
    }

    fn run_job(&mut self, job: Job) {
        if job.batch_bytes().is_some() {
            return self.batch.push(job);
        }
        // The batch may have an earlier job of the same lane.
        self.run_batch();
        self.results.push_back(job.run());
    }

    fn run_batch(&mut self) {
        if !self.batch.is_empty() {
            let next = Vec::with_capacity(self.batch.len());
            self.results.extend(Job::run_batch(std::mem::replace(&mut self.batch, next)));
        }
    }
}

pub(crate) struct Nodes {
    now: Instant,
    /// The simulated duration of a turn.
    pub(crate) turn: Duration,
    nodes: Vec<Node>,
    /// The other end of each connection.
    ends: FxHashMap<(usize, LinkId), (usize, LinkId)>,
    accepted: u64,
    pub(crate) turns: u64,
    pub(crate) batches: u64,
}

impl Nodes {
    pub(crate) fn open(turn: Duration, machines: impl Fn(NodeId) -> Arc<dyn StateMachineFactory>) -> Nodes {
        let nodes = (1..=NODES).map(|node| {
            let config = CoreConfig {
                node: NodeId(node),
                store: StoreId(node.into()),
                peers: (1..=NODES).map(NodeId).filter(|peer| *peer != NodeId(node)).collect(),
                ..CoreConfig::default()
            };
            let mut disk = SimDisk::new();
            let (wal, recovered) = Wal::open(&mut disk, WalConfig::new(WalId(0)), node).expect("an empty disk opens");
            let mut load = |wal: &Wal, group| wal.load_snapshot(&mut disk, group);
            let core = Core::open(config, wal, recovered, machines(NodeId(node)), &mut load, Instant(0), node);
            Node {
                core: core.expect("an empty log has no groups that could fail to open"),
                disk,
                bytes: Vec::new(),
                written: Vec::new(),
                mailboxes: Arc::new(Cores::new(vec![Arc::new(Mailbox::new(MAILBOX_MAX, usize::MAX, || ()))])),
                batch: Vec::new(),
                results: VecDeque::new(),
            }
        });
        Nodes {
            now: Instant(0),
            turn,
            nodes: nodes.collect(),
            ends: FxHashMap::default(),
            accepted: 0,
            turns: 0,
            batches: 0,
        }
    }

    pub(crate) fn now(&self) -> Instant {
        self.now
    }

    pub(crate) fn mailboxes(&self, node: NodeId) -> Arc<Cores> {
        Arc::clone(&self.nodes[node.0 as usize - 1].mailboxes)
    }

    /// Passes a request to the core of a group's leader.
    pub(crate) fn send(&mut self, group: u64, request: Request) {
        self.nodes[leader_of(group).0 as usize - 1].core.handle(self.now, Input::Mail(request));
    }

    /// Runs one turn on every node, with the input that has arrived so far.
    pub(crate) fn turn(&mut self) {
        for index in 0..self.nodes.len() {
            self.turns += 1;
            self.now = self.now.after(self.turn);
            let node = &mut self.nodes[index];
            for (id, result) in node.written.drain(..) {
                node.core.handle(self.now, Input::IoDone { id, result });
            }
            let mut received = std::mem::take(&mut node.bytes);
            for (link, buffer) in received.drain(..) {
                self.nodes[index].core.handle(self.now, Input::Bytes { link, bytes: &buffer });
                if let Some(&(remote, link)) = self.ends.get(&(index, link)) {
                    self.nodes[remote].core.handle(self.now, Input::Sent { link, buffer });
                }
            }
            self.nodes[index].bytes = received;
            self.nodes[index].receive_requests(self.now);
            let core = &mut self.nodes[index].core;
            if core.next_deadline().is_some_and(|deadline| deadline <= self.now) {
                core.handle(self.now, Input::Deadline);
            }
            core.end_turn();
            while let Some(output) = self.nodes[index].core.poll_output() {
                self.execute_output(index, output);
            }
            self.nodes[index].run_batch();
        }
    }

    fn execute_output(&mut self, index: usize, output: Output) {
        match output {
            Output::Io { id, op: IoOp::Write { buffer, .. } } => {
                self.batches += 1;
                self.nodes[index].written.push((id, Ok(IoOutput::Buffer(buffer))));
            }
            Output::Io { id, op: IoOp::Zero { .. } } => self.nodes[index].written.push((id, Ok(IoOutput::Done))),
            Output::Io { id, op } => {
                let node = &mut self.nodes[index];
                node.disk.submit(id, op);
                let result = node.disk.complete(id);
                node.written.push((id, result));
            }
            Output::Dial { link, node: NodeId(node), .. } => {
                self.accepted += 1;
                let remote = (node as usize - 1, LinkId::accepted(self.accepted));
                self.ends.extend([((index, link), remote), (remote, (index, link))]);
                self.nodes[remote.0].core.handle(self.now, Input::LinkUp(remote.1));
                self.nodes[index].core.handle(self.now, Input::LinkUp(link));
            }
            Output::Send { link, buffer } => {
                let (remote, link) = self.ends[&(index, link)];
                self.nodes[remote].bytes.push((link, buffer));
            }
            Output::Answer(response) => response.deliver(),
            Output::Aggregate { aggregate, .. } => {
                self.nodes[index].core.handle(self.now, Input::Aggregate(aggregate));
            }
            Output::Close(_) | Output::ToCore { .. } | Output::Placed(_) => {}
            Output::Event(event) => self.nodes[index].mailboxes.events().publish(event),
            Output::Job(job) => self.nodes[index].run_job(job),
            Output::Notice(notice) => panic!("unexpected notice: {notice}"),
        }
    }

    /// Creates groups whose leaders are assigned to the nodes round-robin.
    pub(crate) fn create(&mut self, groups: u64) {
        let members = (1..=NODES).map(|n| Member { replica: ReplicaId(n), node: NodeId(n) });
        let configuration = Configuration::new(members.collect()).expect("distinct nodes");
        let config = |group: u64| GroupConfig {
            group: GroupId(group),
            configuration: configuration.clone(),
            preferred_leader: Some(leader_of(group)),
        };
        for node in &mut self.nodes {
            let request =
                Request::CreateGroups { configs: (1..=groups).map(config).collect(), reply: oneshot::channel().0 };
            node.core.handle(self.now, Input::Mail(request));
        }
        while !(1..=groups).all(|group| self.is_led(group)) {
            self.turn();
        }
    }

    /// Advances time by `heartbeats` heartbeat intervals, with one turn per node in each interval.
    pub(crate) fn run_idle(&mut self, heartbeats: u32) {
        self.turn = CoreConfig::default().heartbeat_interval / NODES as u32;
        (0..heartbeats).for_each(|_| self.turn());
    }

    fn is_led(&self, group: u64) -> bool {
        let replica = self.nodes[leader_of(group).0 as usize - 1].core.replica(GroupId(group));
        replica.is_some_and(|raft| raft.role() == Role::Leader && raft.commit() > LogIndex(0))
    }
}

fn leader_of(group: u64) -> NodeId {
    NodeId(group % NODES + 1)
}
