//! A state machine that counts commands and records membership changes, and helpers for clusters that host one such group.

use raftyard::entries::LogIndex;
use raftyard::errors::ReadError;
use raftyard::machine::{Base, SnapshotSink, SnapshotSource};
use raftyard::{
    Bytes, Commands, Configuration, GroupConfig, GroupHandle, GroupId, NodeId, ReadMode, Responses, StateMachine,
};
use raftyard_testkit::cluster::{Cluster, group_config};
use raftyard_testkit::eventually;
use std::io;
use std::sync::{Arc, Mutex};

pub(crate) const GROUP: GroupId = GroupId(7);

/// The membership changes that a state machine has seen: number of voters, number of learners, and context.
pub(crate) type MembershipChanges = Arc<Mutex<Vec<(usize, usize, String)>>>;

/// Counts commands. A read returns the query followed by the count.
struct RecordingCounter {
    applied: u64,
    changes: MembershipChanges,
}

impl StateMachine for RecordingCounter {
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) {
        for _ in commands {
            self.applied += 1;
            responses.push(self.applied.to_le_bytes().to_vec().into());
        }
    }

    fn snapshot(&mut self) -> Option<Box<dyn SnapshotSource>> {
        let padding = vec![7; SNAPSHOT_BYTES];
        Some(Box::new(Source([&self.applied.to_le_bytes()[..], &padding].concat().into())))
    }

    fn restore(&mut self) -> Option<Box<dyn SnapshotSink>> {
        Some(Box::new(Sink { bytes: Vec::new(), changes: Arc::clone(&self.changes) }))
    }

    fn read(&mut self, query: &Bytes) -> Bytes {
        [query, &self.applied.to_le_bytes()[..]].concat().into()
    }

    fn apply_membership(&mut self, _: LogIndex, members: &Configuration, context: &Bytes) {
        let context = String::from_utf8_lossy(context).into_owned();
        let change = (members.voters().count(), members.learners().count(), context);
        self.changes.lock().expect("the lock is not poisoned").push(change);
    }
}

/// Large enough to fill the transfer's window of chunks several times.
const SNAPSHOT_BYTES: usize = 1_000_000;

struct Source(Bytes);

impl SnapshotSource for Source {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        let len = self.0.len().min(bytes_max);
        Ok((len > 0).then(|| self.0.split_to(len)))
    }
}

struct Sink {
    bytes: Vec<u8>,
    changes: MembershipChanges,
}

impl SnapshotSink for Sink {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.bytes.extend_from_slice(chunk);
        Ok(())
    }

    fn finish(self: Box<Self>, _: &Base) -> io::Result<Box<dyn StateMachine>> {
        assert_eq!(self.bytes.len(), 8 + SNAPSHOT_BYTES, "the snapshot is complete");
        let applied = u64::from_le_bytes(self.bytes[..8].try_into().expect("8 bytes"));
        Ok(Box::new(RecordingCounter { applied, changes: self.changes }))
    }
}

/// Returns a cluster of stopped nodes with counting state machines.
pub(crate) fn counters(size: u64) -> Cluster {
    recording_counters(size, MembershipChanges::default())
}

/// Like [`counters`], but node 1 records its membership changes in `changes`.
pub(crate) fn recording_counters(size: u64, changes: MembershipChanges) -> Cluster {
    Cluster::new(size, move |node| {
        let changes = if node == 1 { Arc::clone(&changes) } else { MembershipChanges::default() };
        move |_| RecordingCounter { applied: 0, changes: Arc::clone(&changes) }
    })
}

/// Creates [`GROUP`] on the nodes 1 to `voters`. Node 1 is the preferred leader.
#[track_caller]
pub(crate) fn create_group(cluster: &Cluster, voters: u64) {
    let config = group_config(GROUP, &Vec::from_iter(1..=voters), &[]);
    cluster.create_group(&GroupConfig { preferred_leader: Some(NodeId(1)), ..config });
}

/// Checks that a read response echoes the query, and returns the count.
fn count(response: &Bytes, query: &[u8]) -> u64 {
    let (echo, count) = response.split_at(query.len());
    assert_eq!(echo, query);
    u64::from_le_bytes(count.try_into().expect("8 bytes"))
}

/// Reads the count. Retries while the leader has no commit in its term or no lease, or while a follower knows no leader.
pub(crate) fn read(group: &GroupHandle, mode: ReadMode) -> u64 {
    eventually("a successful read", || match group.read(mode, "how many").wait() {
        Ok(result) => Some(count(&result.response, b"how many")),
        Err(ReadError::NoLease | ReadError::NoCommitYet | ReadError::LeaderChanged) => None,
        Err(ReadError::NotLeader { leader: None }) if mode == ReadMode::Follower => None,
        Err(error) => panic!("{mode:?}: {error}"),
    })
}
