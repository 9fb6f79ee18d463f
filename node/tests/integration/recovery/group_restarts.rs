//! A restart discards the log of a replica only if the group can re-replicate it.

use crate::support::counter::{count_on, members};
use crate::support::durable_sum::{DurableSum, create_on, group_with, open_nodes, write_and_compact, write_command};
use raftyard::entries::LogPosition;
use raftyard::errors::RestartError;
use raftyard::machine::{ApplyThreads, Base, Command, Engine, EngineSink, SnapshotSource};
use raftyard::testing::TestCluster;
use raftyard::{Bytes, Commands, GroupId, Node, NodeId, Responses};
use raftyard_testkit::{eventually, wait_until};
use std::io;
use std::sync::{Arc, Mutex};

const GROUP: GroupId = GroupId(1);

/// An engine that stores only its position.
#[derive(Clone, Default)]
struct Disk(Arc<Mutex<LogPosition>>);

impl Disk {
    fn set(&self, position: LogPosition) {
        *self.0.lock().expect("the lock is not poisoned") = position;
    }

    fn position(&self) -> LogPosition {
        *self.0.lock().expect("the lock is not poisoned")
    }
}

impl Engine for Disk {
    fn durable(&self) -> io::Result<Option<Base>> {
        Ok(Some(Base::at(self.position())))
    }

    fn apply(&mut self, commands: Commands<'_>, _: &mut Responses) -> io::Result<()> {
        commands.for_each(|Command { index, term, .. }| self.set(LogPosition { index, term }));
        Ok(())
    }

    fn snapshot(&mut self) -> io::Result<Option<Box<dyn SnapshotSource + Send>>> {
        Ok(Some(Box::new(self.clone())))
    }

    fn restore(&mut self) -> io::Result<Option<Box<dyn EngineSink>>> {
        Ok(Some(Box::new(self.clone())))
    }
}

impl SnapshotSource for Disk {
    fn next(&mut self, _: usize) -> io::Result<Option<Bytes>> {
        Ok(None)
    }
}

impl EngineSink for Disk {
    fn write(&mut self, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn finish(self: Box<Self>, base: &Base) -> io::Result<Box<dyn Engine>> {
        self.set(base.position);
        Ok(self)
    }
}

fn open(cluster: &TestCluster, disks: &[Disk; 3]) -> [Node; 3] {
    [1, 2, 3].map(|node| {
        let disk = disks[node - 1].clone();
        cluster.open(NodeId(node as u64), ApplyThreads::new(1, move |_| Ok(disk.clone())))
    })
}

fn write(nodes: &[Node]) -> LogPosition {
    let applied = eventually("a leader that applies the command", || {
        nodes.iter().find_map(|node| node.group(GROUP).propose("x").wait().ok())
    });
    LogPosition { index: applied.index, term: applied.term }
}

/// Runs a group, compacts its logs and stops its nodes. Returns a position before the start of the logs.
fn compacted(cluster: &TestCluster, disks: &[Disk; 3]) -> LogPosition {
    let nodes = open(cluster, disks);
    nodes.iter().for_each(|node| node.create_group(members([1, 2, 3])).wait().expect("the group is new"));
    let [first, _, last] = [(); 3].map(|()| write(&nodes));
    nodes.iter().for_each(|node| crate::support::compact(&node.group(GROUP), last.index));
    first
}

#[test]
fn restart_keeps_the_log_if_discarding_it_would_lose_the_majority() {
    let (cluster, disks) = (TestCluster::new(3), <[Disk; 3]>::default());
    let old = compacted(&cluster, &disks);
    let newest = disks[1].position();
    disks[1..].iter().for_each(|disk| disk.set(old));
    let nodes = open(&cluster, &disks);
    let restarts = [1, 2].map(|index| nodes[index].group(GROUP).restart());
    assert_eq!(restarts.map(|restart| restart.wait()), [Err(RestartError::NotOpened); 2]);
    let failure =
        nodes[1].group(GROUP).status().wait().expect("the group exists").failure.expect("the replica has stopped");
    assert!(failure.reason.contains("kept the log"), "{failure:?}");

    // Restoring one engine's newer files gives the group a leader again, which re-replicates the other engine.
    disks[1].set(newest);
    nodes[1].group(GROUP).restart().wait().expect("its log is intact");
    write(&nodes);
    eventually("a successful restart of the group", || nodes[2].group(GROUP).restart().wait().ok());
    let written = write(&nodes);
    wait_until("the engines to catch up", || disks[2].position().index >= written.index);
}

#[test]
fn two_empty_engines_are_repaired_from_the_third_member() {
    let (cluster, disks) = (TestCluster::new(3), <[Disk; 3]>::default());
    compacted(&cluster, &disks);
    disks[1..].iter().for_each(|disk| disk.set(LogPosition::default()));
    let nodes = open(&cluster, &disks);
    nodes[1..]
        .iter()
        .for_each(|node| eventually("a successful restart of the group", || node.group(GROUP).restart().wait().ok()));
    let written = write(&nodes);
    wait_until("the engines to catch up", || disks.iter().all(|disk| disk.position().index >= written.index));
}

#[test]
fn member_of_a_two_node_group_is_repaired_after_its_files_are_deleted() {
    let (cluster, disks) = (TestCluster::new(2), <[DurableSum; 2]>::default());
    let nodes = open_nodes(&cluster, &disks, 0);
    create_on(&nodes, &group_with(&[1, 2], &[]));
    let old = write_and_compact(&nodes);
    drop(nodes);
    disks[1].set(old);
    let nodes = open_nodes(&cluster, &disks, 0);
    assert!(nodes[1].group(GROUP).restart().wait().is_err());
    disks[1].set(Default::default());
    eventually("a successful restart of the group", || nodes[1].group(GROUP).restart().wait().ok());
    write_command(&nodes, "x");
    assert_eq!(count_on(&nodes[1]), count_on(&nodes[0]));
}
