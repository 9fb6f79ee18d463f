//! A schedule in which raft-rs 0.7 serves a stale read by read index, while this crate keeps the read waiting.
//!
//! The defect is etcd-io/raft#397. A raft-rs leader identifies a heartbeat by the context of the read that it was sent for, which
//! the reader chooses. A delayed acknowledgement can therefore confirm a duplicate of an old request, and with it all reads that
//! arrived before the duplicate. This crate identifies a heartbeat by its send time, and an acknowledgement confirms only the
//! reads that were requested before that time.

use crate::raft_rs::ours::{self, Ours};
use crate::raft_rs::packet::{Packet, Wire};
use crate::raft_rs::replica::{ELECTION_TIMEOUT_NANOS, Replica};
use crate::raft_rs::theirs::{self, Theirs};
use raft::eraftpb::MessageType;
use raftyard_raft::{Body, Instant, LogIndex, ReadState, ReadTicket};

/// A replica that supports reads by read index.
trait Reader: Replica {
    type Ticket;
    /// Requests a read index. Every read has a unique `name`.
    fn ask(&mut self, now: Instant, name: &str) -> Self::Ticket;
    /// Returns the read index, once it is confirmed.
    fn answer(&self, ticket: &Self::Ticket) -> Option<LogIndex>;
}

impl Reader for Ours {
    type Ticket = ReadTicket;

    fn ask(&mut self, now: Instant, _: &str) -> ReadTicket {
        self.raft().read_index(now).unwrap()
    }

    fn answer(&self, ticket: &ReadTicket) -> Option<LogIndex> {
        match self.read_state(ticket) {
            ReadState::Ready(index) => Some(index),
            ReadState::Waiting | ReadState::Lost => None,
        }
    }
}

impl Reader for Theirs {
    type Ticket = Vec<u8>;

    fn ask(&mut self, _: Instant, name: &str) -> Vec<u8> {
        self.call(|node| node.read_index(name.into()));
        name.into()
    }

    fn answer(&self, ticket: &Vec<u8>) -> Option<LogIndex> {
        self.reads.iter().find(|read| read.request_ctx == *ticket).map(|read| LogIndex(read.index))
    }
}

/// Three replicas with instant disks. `held` contains the messages that the network delays.
struct Trio<R> {
    replicas: Vec<R>,
    now: Instant,
    network: Vec<Packet>,
    held: Vec<Packet>,
    /// The replica that is partitioned from the others.
    cut: Option<usize>,
}

impl<R: Reader> Trio<R> {
    fn new(mut replicas: Vec<R>) -> Trio<R> {
        let now = Instant(1_000);
        for (seed, replica) in replicas.iter_mut().enumerate() {
            // With these seeds, no replica has the minimum election timeout, so the replica that the test chooses campaigns
            // first.
            replica.start(now, LogIndex(0), 11 + seed as u64);
        }
        Trio { replicas, now, network: Vec::new(), held: Vec::new(), cut: None }
    }

    fn at(&mut self, id: usize) -> &mut R {
        &mut self.replicas[id - 1]
    }

    fn commit(&mut self, id: usize) -> LogIndex {
        self.at(id).view().unwrap().commit
    }

    /// Polls all replicas and delivers all messages until the group is idle. Messages that match `keep` are held back.
    fn settle(&mut self, keep: impl Fn(&Packet) -> bool) {
        loop {
            for replica in &mut self.replicas {
                self.network.extend(replica.poll().sent.into_iter().map(|wire| Packet { serial: 0, wire }));
                while replica.writes() > 0 {
                    self.network.extend(replica.persisted().into_iter().map(|wire| Packet { serial: 0, wire }));
                }
            }
            if self.network.is_empty() {
                return;
            }
            for packet in std::mem::take(&mut self.network) {
                let lost = [packet.from(), packet.to()].into_iter().any(|id| Some(id) == self.cut);
                if keep(&packet) {
                    self.held.push(packet);
                } else if !lost {
                    self.arrive(&packet);
                }
            }
        }
    }

    fn arrive(&mut self, packet: &Packet) {
        let now = self.now;
        self.at(packet.to()).take(now, packet);
    }

    /// Lets an election timeout pass and then elects `id`. Time does not advance for a partitioned leader.
    fn elect(&mut self, id: usize) {
        for _ in 0..10 {
            self.now.0 += ELECTION_TIMEOUT_NANOS / 10;
            let now = self.now;
            for other in (1..=3).filter(|other| Some(*other) != self.cut) {
                self.replicas[other - 1].pass(now);
            }
            self.settle(|_| false);
        }
        let now = self.now;
        self.at(id).campaign(now);
        self.settle(|_| false);
        assert!(self.at(id).view().unwrap().leads, "{id} was not elected");
    }
}

fn is_request(packet: &Packet) -> bool {
    match &packet.wire {
        Wire::Ours(owned) => matches!(owned.message().body, Body::ReadRequest { .. }),
        Wire::Theirs(message) => message.get_msg_type() == MessageType::MsgReadIndex,
    }
}

fn is_acknowledgement(packet: &Packet, from: usize) -> bool {
    packet.from() == from
        && match &packet.wire {
            Wire::Ours(owned) => matches!(owned.message().body, Body::HeartbeatAnswer { .. }),
            Wire::Theirs(message) => message.get_msg_type() == MessageType::MsgHeartbeatResponse,
        }
}

/// Returns the read index that a deposed leader confirms, and the group's commit index before that read was requested.
fn read_at_a_deposed_leader<R: Reader>(replicas: Vec<R>) -> (Option<LogIndex>, LogIndex) {
    let mut trio = Trio::new(replicas);
    trio.elect(1);
    assert_eq!(trio.commit(1), LogIndex(1), "the leader has committed in its term");

    // Replica 2 sends a read request to its leader. The request is duplicated, and one copy is delayed.
    let now = trio.now;
    let first = trio.at(2).ask(now, "first");
    trio.settle(is_request);
    let request = trio.held.pop().unwrap();
    trio.arrive(&request);
    // The acknowledgement from replica 3 is delayed too. The acknowledgement from replica 2 is enough.
    trio.settle(|packet| is_acknowledgement(packet, 3));
    let acknowledgement = trio.held.pop().unwrap();
    assert_eq!(trio.at(2).answer(&first), Some(LogIndex(1)));

    // The leader is partitioned and its clock stops. Replica 3 is elected and commits a write with replica 2.
    trio.cut = Some(1);
    trio.elect(3);
    assert!(trio.at(3).propose(b"write"));
    trio.settle(|_| false);
    let committed = trio.commit(3);
    assert_eq!(committed, LogIndex(3), "the write is acknowledged");

    // A client reads at the old leader. Its new heartbeats are lost, and only the delayed messages arrive.
    let now = trio.now;
    let second = trio.at(1).ask(now, "second");
    trio.settle(|_| false);
    assert_eq!(trio.at(1).answer(&second), None, "no follower has confirmed the read");
    trio.arrive(&request);
    trio.settle(|_| false);
    trio.arrive(&acknowledgement);
    trio.settle(|_| false);
    assert!(trio.at(1).view().unwrap().leads, "the old leader still considers itself the leader");
    (trio.at(1).answer(&second), committed)
}

#[test]
fn delayed_acknowledgement_does_not_confirm_a_stale_read() {
    let replica = |id| Ours::new(id, 3, ours::settings(8, 1 << 20), usize::MAX);
    let (answer, _) = read_at_a_deposed_leader((1..=3).map(replica).collect());
    assert_eq!(answer, None, "it waits");
}

/// If this test fails, raft-rs has fixed the defect, and the mixed groups can use reads.
#[test]
fn delayed_acknowledgement_confirms_a_stale_read_in_raft_rs() {
    let replica = |id| Theirs::new(id, 3, theirs::config(8, u64::MAX, false, false));
    let (answer, committed) = read_at_a_deposed_leader((1..=3).map(replica).collect());
    assert!(answer.is_some_and(|answer| answer < committed), "{answer:?} is older than the write at {committed}");
}
