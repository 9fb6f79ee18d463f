//! The fixture for unit tests of a core's components: a host with an in-memory disk, to which a test adds replicas. Nothing runs
//! automatically. A test calls one component and checks the result.

pub(super) mod machine;
pub(super) mod network;

use super::admission::proposals::{ProposeReply, append_proposal};
use super::config::CoreConfig;
use super::context::Context;
use super::group::replica::Replica;
use super::group::state::{MoveStep, ReplicaState};
use super::host::Host;
use super::ids::Row;
use super::lifecycle::creation::restore_replica;
use super::liveness::replicas::{SyncedReplica, UpdateResult};
use super::machine::{Contained, Machine, OpenedMachine};
use super::port::Output;
use crate::group::Responses;
use crate::request::Unknown;
use asyncband::oneshot;
use bytes::Bytes;
use machine::Memory;
use raftyard_raft::{Body, Configuration, GroupId, Instant, Member, Message, NodeId, ReplicaId, Role, Sender, Term};
use raftyard_storage::io::WalId;
use raftyard_storage::sim::SimDisk;
use raftyard_storage::wal::{RecoveredGroup, Wal, WalConfig};
use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

/// Whether a response is still pending: it was neither sent nor dropped.
pub(in crate::core) fn is_awaited<T>(answer: &oneshot::Receiver<T>) -> bool {
    matches!(answer.try_recv(), Err(oneshot::TryRecvError::Empty))
}

/// The first core of node 1, with nodes 2 and 3 as its peers.
pub(in crate::core) struct TestHost {
    /// Named directly where a call borrows several parts.
    pub(in crate::core) parts: Host,
    disk: SimDisk,
}

impl Deref for TestHost {
    type Target = Host;

    fn deref(&self) -> &Host {
        &self.parts
    }
}

impl DerefMut for TestHost {
    fn deref_mut(&mut self) -> &mut Host {
        &mut self.parts
    }
}

impl TestHost {
    pub(in crate::core) fn new() -> TestHost {
        TestHost::with(|_| ())
    }

    pub(in crate::core) fn with(adjust: impl FnOnce(&mut CoreConfig)) -> TestHost {
        let mut config = CoreConfig { peers: vec![NodeId(2), NodeId(3)], ..CoreConfig::default() };
        adjust(&mut config);
        let (mut disk, now) = (SimDisk::new(), Instant(1_000_000_000));
        let wal = WalConfig { initialised: false, ..WalConfig::new(WalId(0)).with_segment_bytes(1 << 20) };
        let (wal, recovered) = Wal::open(&mut disk, wal, 7).expect("the log opens on a healthy disk");
        let mut host = Host::new(Context::new(config, Arc::new(|_| Memory::default()), 11, now), wal, &recovered);
        host.links.dial_all(now, &mut VecDeque::new());
        TestHost { parts: host, disk }
    }

    pub(in crate::core) fn pass(&mut self, duration: Duration) -> Instant {
        self.cx.now = self.cx.now.after(duration);
        self.cx.now
    }

    /// Adds a replica of a group in which each member's replica id equals its node id.
    pub(in crate::core) fn add_group(&mut self, group: u64, voters: &[u64], learners: &[u64]) -> Row {
        let member = |&n: &u64| Member { replica: ReplicaId(n), node: NodeId(n) };
        let members = |nodes: &[u64]| nodes.iter().map(member).collect();
        let members = Configuration::with_learners(members(voters), members(learners)).expect("distinct nodes");
        self.add_replica(group, members)
    }

    pub(in crate::core) fn add_replica(&mut self, group: u64, members: Configuration) -> Row {
        let replica = ReplicaId(self.cx.config.node.0);
        self.log.wal.record_creation(GroupId(group), replica, &members);
        self.write();
        let held = self.fresh_replica(GroupId(group), members);
        let row = self.replicas.count();
        self.replicas.index.insert(GroupId(group), row);
        self.replicas.push(held);
        row
    }

    /// A replica that is not in any row or log.
    pub(in crate::core) fn detached_replica(&self) -> Replica {
        self.fresh_replica(GroupId(99), Configuration::joining())
    }

    fn fresh_replica(&self, group: GroupId, members: Configuration) -> Replica {
        let machine = Machine::OnCore(Contained::new(self.cx.machines.open(group)));
        let opened = OpenedMachine::new(machine, None);
        let created = RecoveredGroup::created(group, ReplicaId(self.cx.config.node.0), Arc::new(members));
        restore_replica(&self.parts.cx, &self.parts.log.wal, created, opened, Duration::ZERO, self.cx.now)
            .expect("a fresh replica")
    }

    /// Like `add_group`, but also elects the replica.
    pub(in crate::core) fn lead_group(&mut self, group: u64, voters: &[u64], learners: &[u64]) -> Row {
        let row = self.add_group(group, voters, learners);
        self.elect(row);
        row
    }

    /// Elects a new replica with the votes of all other voters.
    pub(in crate::core) fn elect(&mut self, row: Row) {
        let now = self.cx.now;
        self.replicas[row].raft.campaign(now).expect("it has a vote");
        let members = Arc::clone(self.replicas[row].raft.configuration());
        for answer in [Body::PreVoteAnswer { granted: true }, Body::VoteAnswer { granted: true }] {
            self.settle(row);
            for voter in members.voters().filter(|voter| voter.node != self.parts.cx.config.node).collect::<Vec<_>>() {
                self.receive_message(row, voter.node.0, 1, answer);
            }
        }
        self.settle(row);
        assert_eq!(self.replicas[row].raft.role(), Role::Leader);
    }

    pub(in crate::core) fn update<T: UpdateResult>(
        &mut self,
        row: Row,
        change: impl FnOnce(&mut SyncedReplica<'_>, &mut Context) -> T,
    ) -> T {
        self.parts.replicas.update(&mut self.parts.cx, &self.parts.links, row, change)
    }

    pub(in crate::core) fn append_proposal(&mut self, expires: Instant, row: Row, data: Bytes, reply: ProposeReply) {
        append_proposal(&mut self.parts.cx, &mut self.parts.replicas, &self.parts.links, expires, row, data, reply);
    }

    pub(in crate::core) fn stop(&mut self, row: Row, state: ReplicaState, why: Unknown) {
        self.parts.replicas.stop(&mut self.parts.cx, &self.parts.links, row, state, why);
    }

    pub(in crate::core) fn pause(&mut self, row: Row, step: MoveStep) {
        self.parts.replicas.pause(&mut self.parts.cx, &self.parts.links, row, step);
    }

    /// Handles a replica's expired deadline.
    pub(in crate::core) fn handle_deadline(&mut self, now: Instant, row: Row) {
        let update = self.parts.replicas.begin_update(&mut self.parts.cx, &self.parts.links, row);
        self.parts.replicas.raft_mut(&update).handle_deadline(now);
        self.parts.replicas.finish_deadline(&mut self.parts.cx, &self.parts.links, update);
    }

    /// Delivers a message from the replica on `node` to the replica in `row`.
    pub(in crate::core) fn receive_message(&mut self, row: Row, node: u64, term: u64, body: Body<'_>) {
        let raft = &self.replicas[row].raft;
        let message =
            Message { group: raft.group(), from: ReplicaId(node), to: raft.replica(), term: Term(term), body };
        let sender = Sender { node: NodeId(node), keeps_promises: true };
        let handled = self.update(row, |replica, cx| replica.raft.handle_message(cx.now, sender, message));
        handled.expect("a message that a replica may send");
    }

    /// Ends the turn for one replica: makes its records durable, and applies its committed entries.
    pub(in crate::core) fn settle(&mut self, row: Row) {
        let Host { replicas, log, .. } = &mut self.parts;
        replicas[row].reset_share();
        let raft = &mut replicas[row].raft;
        let (group, replica) = (raft.group(), raft.replica());
        if let Some(persist) = raft.poll_persist(usize::MAX) {
            log.wal.record_group(group, replica, persist.hard_state, persist.entries);
            let receipt = persist.receipt;
            self.write();
            self.replicas[row].raft.handle_persisted(receipt);
        }
        let Host { replicas, cx, .. } = &mut self.parts;
        let applied = replicas[row].apply(
            usize::MAX,
            &mut { std::time::Duration::MAX },
            &mut Responses::default(),
            &mut cx.outputs,
        );
        applied.expect("the test state machine does not fail");
    }

    /// Makes all records in the log durable.
    pub(in crate::core) fn write(&mut self) {
        let (log, disk) = (&mut self.parts.log, &mut self.disk);
        log.wal.submit();
        while let Some((id, operation)) = log.wal.poll_io() {
            disk.submit(id, operation);
            log.wal.handle_io(id, disk.complete(id));
        }
    }

    /// Delivers responses to their callers, and returns all other outputs.
    pub(in crate::core) fn deliver(&mut self) -> Vec<Output> {
        let outputs = std::mem::take(&mut self.cx.outputs).into_iter();
        let deliver = |output| match output {
            Output::Answer(answer) => {
                answer.deliver();
                None
            }
            other => Some(other),
        };
        outputs.filter_map(deliver).collect()
    }
}
