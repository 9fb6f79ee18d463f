//! The followers of a busy core collect entries for their engines.

use crate::harness::{SingleCore, frames};
use bytes::Bytes;
use raftyard_raft::{
    Body, Configuration, ConfigurationEntry, Entry, EntryKind, GroupId, Instant, LogIndex, LogPosition, Member,
    Message, NodeId, ReplicaId, Term,
};
use raftyard_runtime::CoreConfig;
use raftyard_runtime::core::port::LinkId;
use raftyard_runtime::request::{ReadMode, Request};
use raftyard_runtime::wire::Purpose;
use std::time::Duration;

const GROUP: GroupId = GroupId(1);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);

struct Follower {
    sim: SingleCore,
    link: LinkId,
    last: u64,
}

impl Follower {
    /// Returns a follower that has received this many entries in the last heartbeat interval, and has just applied another entry.
    fn after_entries(count: usize) -> Follower {
        let mut config = CoreConfig { heartbeat_interval: HEARTBEAT_INTERVAL, ..crate::harness::config() };
        config.raft.election_timeout_min = Duration::from_secs(10);
        config.raft.election_timeout_max = Duration::from_secs(20);
        let mut sim = SingleCore::with_engines(config);
        // The first heartbeat is due at once, and would end the interval early.
        sim.advance(HEARTBEAT_INTERVAL);
        let link = sim.connect_peer(Purpose::Messages);
        sim.create_group_with(GROUP.0, &[2, 1]).expect("a new group");
        let mut follower = Follower { sim, link, last: 0 };
        assert_eq!(follower.append(count, b"x"), vec![0; count]);
        follower.sim.advance(HEARTBEAT_INTERVAL);
        assert_eq!(follower.append(1, b"x"), [0]);
        follower
    }

    fn busy() -> Follower {
        Follower::after_entries(50)
    }

    /// Receives appends that each commit the previous entry. Returns the number of collected entries after each of them.
    fn append(&mut self, count: usize, command: &'static [u8]) -> Vec<u64> {
        let append = |_| {
            self.last += 1;
            self.sim.receive(self.link, &frames::append_with_commit(GROUP, self.last, self.last - 1, command));
            self.unapplied() - 1
        };
        (0..count).map(append).collect()
    }

    fn unapplied(&mut self) -> u64 {
        self.sim.settle();
        self.last - self.sim.applied(GROUP.0).len() as u64
    }
}

#[test]
fn a_follower_collects_entries_only_while_its_core_is_busy() {
    assert_eq!(Follower::after_entries(45).append(3, b"x"), [0, 0, 0]);
    let mut follower = Follower::busy();
    assert_eq!(follower.append(3, b"x"), [1, 2, 3]);
    follower.sim.advance(HEARTBEAT_INTERVAL);
    assert_eq!(follower.append(3, b"x"), [0, 0, 0]);
}

#[test]
fn a_follower_collects_a_limited_number_of_entries_and_bytes() {
    assert_eq!(Follower::busy().append(14, b"x"), [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 0, 1]);
    assert_eq!(Follower::busy().append(5, &[7; 6000]), [1, 2, 3, 0, 1]);
}

#[test]
fn a_follower_collects_entries_for_half_a_heartbeat_interval() {
    let mut follower = Follower::busy();
    follower.sim.advance(HEARTBEAT_INTERVAL * 4 / 10);
    assert_eq!(follower.append(2, b"x"), [1, 2]);
    follower.sim.advance(HEARTBEAT_INTERVAL * 2 / 10);
    assert_eq!(follower.append(2, b"x"), [0, 1]);
}

#[test]
fn a_heartbeat_makes_a_follower_apply_the_entries_that_it_has_collected() {
    let mut follower = Follower::busy();
    assert_eq!(follower.append(2, b"x"), [1, 2]);
    let body = Body::Heartbeat { commit: LogIndex(follower.last), sent: Instant(1) };
    let heartbeat = Message { group: GROUP, from: ReplicaId(2), to: ReplicaId(1), term: Term(5), body };
    follower.sim.receive(follower.link, &frames::message(&heartbeat));
    assert_eq!(follower.unapplied(), 0);
}

#[test]
fn a_follower_collects_no_entries_while_a_read_waits() {
    let mut follower = Follower::busy();
    let (mode, query) = (ReadMode::Follower, Bytes::new());
    let _read = follower.sim.request(|reply| Request::Read { group: GROUP, mode, query, reply });
    assert_eq!(follower.append(2, b"x"), [0, 0]);
}

/// The heartbeat for a later read could not repeat such a commit index.
#[test]
fn a_follower_accepts_a_commit_index_that_it_has_not_acknowledged() {
    let mut follower = Follower::busy();
    assert_eq!(follower.append(2, b"x"), [1, 2]);
    follower.last += 1;
    follower.sim.receive(follower.link, &frames::append(GROUP, follower.last, b"x"));
    assert_eq!(follower.unapplied(), 0);
}

#[test]
fn a_membership_change_that_arrives_committed_does_not_wait() {
    let mut follower = Follower::busy();
    let members = [1, 2, 3].map(|id| Member { replica: ReplicaId(id), node: NodeId(id) });
    let configuration = Configuration::new(members.to_vec()).expect("distinct nodes");
    let data = ConfigurationEntry { configuration, context: Bytes::new(), forced: false }.encode();
    let (term, index) = (Term(5), LogIndex(follower.last + 1));
    let entries = [Entry { term, index, kind: EntryKind::Configuration, data }];
    let previous = LogPosition { index: LogIndex(follower.last), term };
    let body = Body::Append { previous, commit: index, entries: (&entries, &[]) };
    let append = Message { group: GROUP, from: ReplicaId(2), to: ReplicaId(1), term, body };
    follower.sim.receive(follower.link, &frames::message(&append));
    follower.sim.settle();
    assert_eq!(follower.sim.status(GROUP.0).expect("a hosted group").commit_index, index);
}
