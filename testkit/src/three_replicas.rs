//! Three replicas of a group, with instant message delivery and instant durability. The tests and the
//! benchmark of the protocol measure time and memory on them.
#![allow(missing_docs, reason = "a test fixture")]

use bytes::Bytes;
use raftyard_raft::{
    Configuration, Entry, GroupId, Instant, Member, NodeId, Raft, ReplicaId, Restored, Role, Sender, Settings,
};
use std::hint::black_box;
use std::sync::Arc;

/// The first replica is the leader.
pub struct Replicas(pub [Replica; 3]);

pub struct Replica {
    pub raft: Raft,
    pub disk: Vec<Entry>,
    /// How many entries it applied.
    pub applied: usize,
}

/// The state that all groups of a node share.
#[derive(Clone)]
pub struct Shared {
    configuration: Arc<Configuration>,
    settings: Arc<Settings>,
}

impl Default for Shared {
    fn default() -> Shared {
        let member = |id| Member { replica: ReplicaId(id), node: NodeId(id) };
        let configuration = Configuration::new((1..=3).map(member).collect()).expect("three distinct members");
        Shared { configuration: Arc::new(configuration), settings: Arc::new(Settings::default()) }
    }
}

impl Replicas {
    /// Creates a group and elects its first replica.
    pub fn elected(group: u64, shared: &Shared) -> Replicas {
        let replica = |id| {
            let Shared { configuration, settings } = shared.clone();
            let restored = Restored::fresh(configuration);
            let raft = Raft::new(GroupId(group), ReplicaId(id), restored, settings, Instant(0), id);
            Replica { raft: raft.expect("a fresh replica opens"), disk: Vec::new(), applied: 0 }
        };
        let mut replicas = Replicas([1, 2, 3].map(replica));
        replicas.leader().campaign(Instant(0)).expect("the replica has made no promise");
        replicas.settle();
        replicas.beat();
        assert_eq!(replicas.leader().role(), Role::Leader, "nothing is in its way");
        replicas
    }

    pub fn leader(&mut self) -> &mut Raft {
        &mut self.0[0].raft
    }

    /// Proposes a batch, and runs until all replicas are idle.
    pub fn propose(&mut self, commands: impl IntoIterator<Item = Bytes>) {
        for command in commands {
            self.leader().propose(command).expect("the leader takes it");
        }
        self.settle();
    }

    /// Sends heartbeats, so that the followers learn the latest commit index.
    pub fn beat(&mut self) {
        self.leader().send_heartbeats(Instant(1));
        self.settle();
    }

    fn settle(&mut self) {
        while (0..3).filter(|place| self.turn(*place)).count() > 0 {}
    }

    /// Polls one replica. Returns whether it had any work.
    fn turn(&mut self, place: usize) -> bool {
        let mut busy = false;
        let (before, rest) = self.0.split_at_mut(place);
        let [Replica { raft, disk, applied }, after @ ..] = rest else { unreachable!("there are three") };
        while let Some(persist) = raft.poll_persist(usize::MAX) {
            disk.extend(persist.entries.0.iter().chain(persist.entries.1).cloned());
            let receipt = persist.receipt;
            raft.handle_persisted(receipt);
            busy = true;
        }
        let from = Sender { node: NodeId(place as u64 + 1), keeps_promises: true };
        while let Some(outgoing) = raft.poll_message() {
            let to = outgoing.message.to.0 as usize - 1;
            let to = if to < place { &mut before[to] } else { &mut after[to - place - 1] };
            to.raft.handle_message(Instant(1), from, outgoing.message).expect("a correct peer's message");
            busy = true;
        }
        while let Some((left, right)) = raft.poll_committed(usize::MAX) {
            left.iter().chain(right).for_each(|entry| _ = black_box(&entry.data));
            *applied += left.len() + right.len();
            busy = true;
        }
        busy
    }

    /// Returns the applied index of each replica.
    pub fn applied(&self) -> [u64; 3] {
        self.0.each_ref().map(|replica| {
            let applied = replica.raft.applied().0;
            assert_eq!(replica.applied as u64, applied, "it handed out every entry");
            applied
        })
    }

    /// Returns the size in bytes of the leader and of a follower: the struct itself plus the memory that dropping it frees.
    /// Shared state is not counted.
    pub fn sizes(self) -> [usize; 2] {
        let [leader, follower, _] = self.0.map(|replica| replica.raft);
        [leader, follower].map(|raft| size_of::<Raft>() + crate::allocations::freed_bytes(|| drop(raft)))
    }
}
