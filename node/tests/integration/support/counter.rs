//! A state machine that counts its commands, and helpers for tests of group 1 on nodes 1 to 3.

use raftyard::backup::export_state;
use raftyard::machine::{Base, SnapshotSink, SnapshotSource};
use raftyard::{
    Bytes, Commands, Configuration, GroupConfig, GroupId, Member, Node, NodeId, ReadMode, ReplicaId, Responses,
    StateMachine,
};
use raftyard_testkit::eventually;
use std::io;
use std::path::PathBuf;

#[derive(Default)]
pub(crate) struct Counter(pub(crate) u64);

impl Counter {
    pub(crate) const SNAPSHOT_BYTES: usize = 1 << 20;
}

impl StateMachine for Counter {
    fn apply(&mut self, commands: Commands<'_>, _: &mut Responses) {
        self.0 += commands.count() as u64;
    }

    fn read(&mut self, _: &Bytes) -> Bytes {
        self.0.to_string().into()
    }

    fn snapshot(&mut self) -> Option<Box<dyn SnapshotSource>> {
        Some(Box::new(Encoded::of(self.0)))
    }

    fn restore(&mut self) -> Option<Box<dyn SnapshotSink>> {
        Some(Box::new(Encoded(Vec::new())))
    }
}

struct Encoded(Vec<u8>);

impl Encoded {
    fn of(count: u64) -> Encoded {
        Encoded(count.to_le_bytes().repeat(Counter::SNAPSHOT_BYTES / 8))
    }
}

impl SnapshotSource for Encoded {
    fn next(&mut self, _: usize) -> io::Result<Option<Bytes>> {
        Ok((!self.0.is_empty()).then(|| std::mem::take(&mut self.0).into()))
    }
}

impl SnapshotSink for Encoded {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        io::Write::write_all(&mut self.0, chunk)
    }

    fn finish(self: Box<Self>, _: &Base) -> io::Result<Box<dyn StateMachine>> {
        Ok(Box::new(Counter(u64::from_le_bytes(*self.0.first_chunk().expect("a count")))))
    }
}

/// Exports a counter to a file, which exists until the returned directory is dropped.
pub(crate) fn exported(count: u64) -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("counter.state");
    export_state(&mut Encoded::of(count), &file).expect("it can be written");
    (dir, file)
}

/// Group 1 with these replicas on nodes 1 to 3.
pub(crate) fn members(replicas: [u64; 3]) -> GroupConfig {
    let members = (1..).zip(replicas).map(|(node, id)| Member { replica: ReplicaId(id), node: NodeId(node) });
    let configuration = Configuration::new(members.collect()).expect("distinct members");
    GroupConfig { group: GroupId(1), configuration, preferred_leader: None }
}

/// The result of a linearizable read on a node.
#[track_caller]
pub(crate) fn count_on(node: &Node) -> u64 {
    let read = eventually("a successful read", || node.group(GroupId(1)).read(ReadMode::Follower, "").wait().ok());
    String::from_utf8_lossy(&read.response).parse().expect("a number")
}

/// Adds exactly `count` to the counter, through the leader.
#[track_caller]
pub(crate) fn add(nodes: &[Node], count: u64) {
    let read = |node: &Node| node.group(GroupId(1)).read(ReadMode::Index, "").wait().ok().map(|read| read.response);
    let mut target = None;
    loop {
        // The read also reveals whether a proposal with an unknown outcome was applied.
        let (leader, value) =
            eventually("a successful read", || nodes.iter().find_map(|node| Some((node, read(node)?))));
        let value: u64 = String::from_utf8_lossy(&value).parse().expect("a number");
        if value >= *target.get_or_insert(value + count) {
            return;
        }
        let _ = leader.group(GroupId(1)).propose("add").wait();
    }
}
