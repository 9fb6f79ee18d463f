//! Setup code for the hidden lines of the examples in the API documentation.

use crate::cluster::{group_config, temp_dir};
use crate::{eventually, free_port_ranges};
use raftyard_node::machine::{Base, SnapshotSink, SnapshotSource};
use raftyard_node::settings::NodeConfig;
use raftyard_node::testing::TestCluster;
use raftyard_node::{Bytes, Commands, GroupHandle, GroupId, Node, NodeId, ReadMode, Responses, StateMachine};
use std::io;

/// Counts its commands.
#[derive(Default)]
pub struct Counter(u64);

impl StateMachine for Counter {
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) {
        for _ in commands {
            self.0 += 1;
            responses.push(self.0.to_string().into());
        }
    }

    fn read(&mut self, _: &Bytes) -> Bytes {
        self.0.to_string().into()
    }

    fn snapshot(&mut self) -> Option<Box<dyn SnapshotSource>> {
        Some(Box::new(Source(Some(self.0))))
    }

    fn restore(&mut self) -> Option<Box<dyn SnapshotSink>> {
        Some(Box::new(Sink(Vec::new())))
    }
}

struct Source(Option<u64>);

impl SnapshotSource for Source {
    fn next(&mut self, _: usize) -> io::Result<Option<Bytes>> {
        Ok(self.0.take().map(|count| Bytes::copy_from_slice(&count.to_le_bytes())))
    }
}

struct Sink(Vec<u8>);

impl SnapshotSink for Sink {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.0.extend_from_slice(chunk);
        Ok(())
    }

    fn finish(self: Box<Self>, _: &Base) -> io::Result<Box<dyn StateMachine>> {
        let bytes = self.0.try_into().map_err(|_| io::ErrorKind::InvalidData)?;
        Ok(Box::new(Counter(u64::from_le_bytes(bytes))))
    }
}

/// Returns a temporary directory, and the settings of a node without peers that stores its data there.
pub fn config(cores: u16) -> (tempfile::TempDir, NodeConfig) {
    let directory = temp_dir();
    let (data_dir, listen) = (directory.path().join("data"), free_port_ranges(1, cores)[0]);
    let config = NodeConfig { node: NodeId(1), data_dir, listen, cores, pin: false, ..NodeConfig::default() };
    (directory, config.with_segment_bytes(1 << 20))
}

/// Opens a node with [`Counter`] state machines.
pub fn open(cluster: &TestCluster, node: NodeId) -> Node {
    cluster.open(node, |_| Counter::default())
}

/// Returns a cluster of one node, which has no groups.
pub fn node() -> (TestCluster, Node) {
    let cluster = TestCluster::new(1);
    let node = open(&cluster, NodeId(1));
    (cluster, node)
}

/// Returns a cluster of two nodes. Only node 1 is running. It is the only member of group 1, and is ready to serve it.
pub fn leader() -> (TestCluster, Node) {
    let cluster = TestCluster::new(2);
    let node = open(&cluster, NodeId(1));
    node.create_group(group_config(GroupId(1), &[1], &[])).wait().expect("the group is created");
    wait_until_readable(&node.group(GroupId(1)));
    (cluster, node)
}

/// Waits until the replica is the leader and serves reads.
pub fn wait_until_readable(group: &GroupHandle) {
    eventually("a leader that serves reads", || group.read(ReadMode::Index, "").wait().ok());
}
