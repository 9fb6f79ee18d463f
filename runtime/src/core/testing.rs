//! The fixture for unit tests of a core's components: a host with an in-memory disk, to which a test adds replicas. Nothing runs
//! automatically. A test calls one component and checks the result.

pub(super) mod machine;
pub(super) mod network;

use super::config::CoreConfig;
use super::context::Context;
use super::group::Groups;
use super::group::replica::Replica;
use super::host::Host;
use super::ids::Slot;
use super::liveness::Heartbeats;
use super::log::Log;
use super::machine::{Contained, Machine, OpenedMachine};
use super::port::Output;
use super::transport::Links;
use crate::group::Responses;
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
    host: Host,
    disk: SimDisk,
}

impl Deref for TestHost {
    type Target = Host;

    fn deref(&self) -> &Host {
        &self.host
    }
}

impl DerefMut for TestHost {
    fn deref_mut(&mut self) -> &mut Host {
        &mut self.host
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
        let (wal, _) = Wal::open(&mut disk, wal, 7).expect("the log opens on a healthy disk");
        let mut host = Host {
            groups: Groups::default(),
            log: Log::new(wal, now),
            links: Links::new(&config, &[], Default::default()),
            heartbeats: Heartbeats::new(config.boot, now),
            watch: Default::default(),
            cx: Context::new(config, Arc::new(|_| Memory::default()), 11, now),
        };
        host.links.dial_all(now, &mut VecDeque::new());
        TestHost { host, disk }
    }

    pub(in crate::core) fn pass(&mut self, duration: Duration) -> Instant {
        self.cx.now = self.cx.now.after(duration);
        self.cx.now
    }

    /// Adds a replica of a group in which each member's replica id equals its node id.
    pub(in crate::core) fn add_group(&mut self, group: u64, voters: &[u64], learners: &[u64]) -> Slot {
        let member = |&n: &u64| Member { replica: ReplicaId(n), node: NodeId(n) };
        let members = |nodes: &[u64]| nodes.iter().map(member).collect();
        let members = Configuration::with_learners(members(voters), members(learners)).expect("distinct nodes");
        self.add_replica(group, members)
    }

    pub(in crate::core) fn add_replica(&mut self, group: u64, members: Configuration) -> Slot {
        let replica = ReplicaId(self.cx.config.node.0);
        self.log.wal.record_creation(GroupId(group), replica, &members);
        self.write();
        let held = self.fresh_replica(GroupId(group), members);
        let slot = self.groups.count();
        self.groups.index.insert(GroupId(group), slot);
        self.groups.push(held);
        slot
    }

    /// A replica that is not in any slot or log.
    pub(in crate::core) fn nobody(&self) -> Replica {
        self.fresh_replica(GroupId(99), Configuration::joining())
    }

    fn fresh_replica(&self, group: GroupId, members: Configuration) -> Replica {
        let machine = Machine::OnCore(Contained::new(self.cx.machines.open(group)));
        let opened = OpenedMachine { machine, holds: None, preloaded: false, members_lost: false };
        let created = RecoveredGroup::created(group, ReplicaId(self.cx.config.node.0), Arc::new(members));
        self.restored(created, opened, Duration::ZERO, self.cx.now).expect("a fresh replica")
    }

    /// Like `add_group`, but also elects the replica.
    pub(in crate::core) fn lead_group(&mut self, group: u64, voters: &[u64], learners: &[u64]) -> Slot {
        let slot = self.add_group(group, voters, learners);
        self.elect(slot);
        slot
    }

    /// Elects a new replica with the votes of all other voters.
    pub(in crate::core) fn elect(&mut self, slot: Slot) {
        let now = self.cx.now;
        self.groups[slot].raft.campaign(now).expect("it has a vote");
        let members = Arc::clone(self.groups[slot].raft.configuration());
        for answer in [Body::PreVoteAnswer { granted: true }, Body::VoteAnswer { granted: true }] {
            self.settle(slot);
            for voter in members.voters().filter(|voter| voter.node != self.host.cx.config.node).collect::<Vec<_>>() {
                self.hear(slot, voter.node.0, 1, answer);
            }
        }
        self.settle(slot);
        assert_eq!(self.groups[slot].raft.role(), Role::Leader);
    }

    /// Delivers a message from the replica on `node` to the replica in `slot`.
    pub(in crate::core) fn hear(&mut self, slot: Slot, node: u64, term: u64, body: Body<'_>) {
        let raft = &self.groups[slot].raft;
        let message =
            Message { group: raft.group(), from: ReplicaId(node), to: raft.replica(), term: Term(term), body };
        let sender = Sender { node: NodeId(node), keeps_promises: true };
        let handled = self.update(slot, |held, cx| held.raft.handle_message(cx.now, sender, message));
        handled.expect("a message that a replica may send");
    }

    /// Ends the turn for one replica: makes its records durable, and applies its committed entries.
    pub(in crate::core) fn settle(&mut self, slot: Slot) {
        let Host { groups, log, .. } = &mut self.host;
        groups[slot].taken = 0;
        let raft = &mut groups[slot].raft;
        let (group, replica) = (raft.group(), raft.replica());
        if let Some(persist) = raft.poll_persist(usize::MAX) {
            log.wal.record_group(group, replica, persist.hard_state, persist.entries);
            let receipt = persist.receipt;
            self.write();
            self.groups[slot].raft.handle_persisted(receipt);
        }
        let Host { groups, cx, .. } = &mut self.host;
        let applied = groups[slot].apply(
            usize::MAX,
            &mut { std::time::Duration::MAX },
            &mut Responses::default(),
            &mut cx.outputs,
        );
        applied.expect("the test state machine does not fail");
    }

    /// Makes all records in the log durable.
    pub(in crate::core) fn write(&mut self) {
        let (log, disk) = (&mut self.host.log, &mut self.disk);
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
