//! Engines that block, fail or install snapshots slowly must not affect the other groups on their core.

use crate::cluster::{addresses, eventually, member};
use raftyard::{
    ApplyThreads, Base, Bytes, Commands, Configuration, Engine, EngineSink, GroupConfig, GroupId, LogIndex, Node,
    NodeConfig, NodeId, ReadMode, Responses, RoleName, SnapshotSource,
};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The group whose engine misbehaves.
const ODD: GroupId = GroupId(1);
const OTHERS: std::ops::RangeInclusive<u64> = 2..=20;

/// Controls and counters that a test shares with its engines.
#[derive(Default)]
struct Control {
    /// While set, the engine of `ODD` blocks in `apply`.
    blocked: Mutex<bool>,
    released: Condvar,
    /// Number of times that the engine has blocked.
    stands: AtomicUsize,
    open: AtomicUsize,
    /// How long a snapshot takes to install, in milliseconds.
    installs_for: AtomicU64,
    installed: AtomicUsize,
}

impl Control {
    fn block(&self, blocks: bool) {
        *self.blocked.lock().unwrap_or_else(PoisonError::into_inner) = blocks;
        self.released.notify_all();
    }

    fn wait(&self) {
        let mut blocked = self.blocked.lock().unwrap_or_else(PoisonError::into_inner);
        if *blocked {
            self.stands.fetch_add(1, Ordering::SeqCst);
        }
        while *blocked {
            blocked = self.released.wait(blocked).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

/// Counts its commands.
struct Counter {
    group: GroupId,
    count: u64,
    control: Arc<Control>,
}

impl Counter {
    fn new(group: GroupId, count: u64, control: &Arc<Control>) -> Counter {
        control.open.fetch_add(1, Ordering::SeqCst);
        Counter { group, count, control: Arc::clone(control) }
    }
}

impl Drop for Counter {
    fn drop(&mut self) {
        self.control.open.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Engine for Counter {
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) -> io::Result<()> {
        for command in commands {
            if self.group == ODD {
                self.control.wait();
            }
            if &command.data[..] == b"fail" {
                return Err(io::Error::other("the disk is full of eels"));
            }
            self.count += 1;
            responses.push(self.count.to_le_bytes().to_vec().into());
        }
        Ok(())
    }

    fn read(&mut self, _: &Bytes) -> io::Result<Bytes> {
        Ok(self.count.to_le_bytes().to_vec().into())
    }

    fn snapshot(&mut self) -> io::Result<Option<Box<dyn SnapshotSource + Send>>> {
        Ok(Some(Box::new(Count(Some(self.read(&Bytes::new())?)))))
    }

    fn restore(&mut self) -> io::Result<Option<Box<dyn EngineSink>>> {
        Ok(Some(Box::new(Received(self.group, Arc::clone(&self.control), Vec::new()))))
    }
}

struct Count(Option<Bytes>);

impl SnapshotSource for Count {
    fn next(&mut self, _: usize) -> io::Result<Option<Bytes>> {
        Ok(self.0.take())
    }
}

struct Received(GroupId, Arc<Control>, Vec<u8>);

impl EngineSink for Received {
    fn write(&mut self, piece: &[u8]) -> io::Result<()> {
        self.2.extend_from_slice(piece);
        Ok(())
    }

    fn finish(self: Box<Self>, _: &Base) -> io::Result<Box<dyn Engine>> {
        let Received(group, control, bytes) = *self;
        std::thread::sleep(Duration::from_millis(control.installs_for.load(Ordering::SeqCst)));
        control.installed.fetch_add(1, Ordering::SeqCst);
        let count = u64::from_le_bytes(bytes[..].try_into().map_err(io::Error::other)?);
        Ok(Box::new(Counter::new(group, count, &control)))
    }
}

struct Nodes {
    dir: tempfile::TempDir,
    addresses: BTreeMap<NodeId, SocketAddr>,
    controls: BTreeMap<NodeId, Arc<Control>>,
    running: BTreeMap<NodeId, Node>,
}

impl Nodes {
    /// Starts `count` single-core nodes. Every group has a replica on every node.
    fn new(count: u64) -> Nodes {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory on the target's filesystem");
        let controls = (1..=count).map(|id| (NodeId(id), Arc::default())).collect();
        let mut nodes = Nodes { dir, addresses: addresses(count), controls, running: BTreeMap::new() };
        (1..=count).for_each(|id| nodes.open(NodeId(id)));
        let configuration = Configuration::new((1..=count).map(member).collect()).expect("valid members");
        for node in nodes.running.values() {
            let config = |group| GroupConfig {
                group: GroupId(group),
                configuration: configuration.clone(),
                preferred_leader: Some(NodeId(1)),
            };
            node.create_groups((1..=*OTHERS.end()).map(config).collect()).wait().expect("created");
        }
        nodes
    }

    fn open(&mut self, id: NodeId) {
        let config = NodeConfig {
            node: id,
            data_dir: self.dir.path().join(format!("node-{id}")),
            listen: self.addresses[&id],
            peers: self.addresses.clone(),
            pin: false,
            cores: 1,
            retain_entries: 10,
            snapshot_timeout: Duration::from_secs(1),
            ..NodeConfig::default()
        };
        let control = Arc::clone(&self.controls[&id]);
        let engines = ApplyThreads::new(2, move |group| Ok(Counter::new(group, 0, &control)));
        let node = Node::open(config.with_segment_bytes(1 << 20), engines).expect("the node starts");
        self.running.insert(id, node);
    }

    fn write(&self, group: GroupId) {
        eventually("a leader", || self.running.values().find(|node| node.group(group).propose("x").wait().is_ok()));
    }
}

fn count(node: &Node, group: GroupId) -> Option<u64> {
    let answer = node.group(group).read(ReadMode::Follower, "").wait().ok()?;
    Some(u64::from_le_bytes(answer.response[..].try_into().expect("8 bytes")))
}

#[test]
fn blocked_engine_does_not_delay_other_groups() {
    let nodes = Nodes::new(1);
    let node = &nodes.running[&NodeId(1)];
    OTHERS.chain([1]).for_each(|group| nodes.write(GroupId(group)));
    let control = &nodes.controls[&NodeId(1)];
    control.block(true);
    let late = node.group(ODD).propose("x");
    eventually("a standstill", || (control.stands.load(Ordering::SeqCst) > 0).then_some(()));
    let began = Instant::now();
    for round in 0..20 {
        for group in OTHERS.map(GroupId) {
            node.group(group).propose("x").wait().expect("its engine is free");
            assert_eq!(count(node, group), Some(round + 2));
        }
    }
    let status = node.group(ODD).status().wait().expect("its core answers");
    assert!(status.applied_index < status.commit_index, "{status:?}");
    assert_eq!(control.stands.load(Ordering::SeqCst), 1, "it still stands after {:?}", began.elapsed());
    control.block(false);
    assert_eq!(late.wait().expect("applied at last").response[..], 2u64.to_le_bytes());
}

#[test]
fn engine_error_stops_its_group_and_is_reported() {
    let nodes = Nodes::new(1);
    let node = &nodes.running[&NodeId(1)];
    nodes.write(ODD);
    node.group(ODD).propose("fail").wait().expect_err("its engine fails");
    let status = node.group(ODD).status().wait().expect("it is here");
    let failure = status.failure.expect("it failed");
    assert_eq!((status.role, &*failure.reason), (RoleName::Failed, "the disk is full of eels"));
    nodes.write(GroupId(2));
    // The command is in the log, so the group fails again after a restart. Removing the group is still possible.
    node.group(ODD).restart().wait().expect("it is opened");
    let times = eventually("the same failure", || {
        node.group(ODD).status().wait().ok()?.failure.filter(|failure| failure.times > 1)
    });
    assert_eq!(times.index, failure.index);
}

#[test]
fn engines_are_closed_when_their_node_has_shut_down() {
    let mut nodes = Nodes::new(1);
    nodes.write(ODD);
    let control = Arc::clone(&nodes.controls[&NodeId(1)]);
    assert_eq!(control.open.load(Ordering::SeqCst), 20);
    for _ in 0..3 {
        nodes.running.remove(&NodeId(1)).expect("it runs").shutdown().expect("no core was lost");
        assert_eq!(control.open.load(Ordering::SeqCst), 0);
        nodes.open(NodeId(1));
        assert_eq!(control.open.load(Ordering::SeqCst), 20);
    }
    nodes.write(ODD);
    assert_eq!(count(&nodes.running[&NodeId(1)], ODD), Some(2));
}

/// The installation takes three times as long as `snapshot_timeout`.
#[test]
fn a_snapshot_that_takes_long_to_install_is_sent_once() {
    let mut nodes = Nodes::new(3);
    nodes.write(ODD);
    nodes.running.remove(&NodeId(3)).expect("it runs").shutdown().expect("no core was lost");
    (0..100).for_each(|_| nodes.write(ODD));
    let leader = &nodes.running[&NodeId(1)];
    eventually("a compacted log", || leader.group(ODD).compact(LogIndex(90)).wait().ok());
    let control = Arc::clone(&nodes.controls[&NodeId(3)]);
    control.installs_for.store(3_000, Ordering::SeqCst);
    nodes.open(NodeId(3));
    let began = Instant::now();
    // The core keeps serving other groups during the installation.
    let others = eventually("another group", || count(&nodes.running[&NodeId(3)], GroupId(2)));
    assert_eq!((others, control.installed.load(Ordering::SeqCst)), (0, 0), "after {:?}", began.elapsed());
    eventually("all commands", || (count(&nodes.running[&NodeId(3)], ODD)? >= 101).then_some(()));
    std::thread::sleep(Duration::from_millis(1_500));
    assert_eq!(control.installed.load(Ordering::SeqCst), 1);
}
