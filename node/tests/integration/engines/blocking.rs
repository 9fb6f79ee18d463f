//! Engines that block, fail or install snapshots slowly must not affect the other groups on their core.

use raftyard::entries::LogIndex;
use raftyard::machine::{ApplyThreads, Base, Engine, EngineSink, SnapshotSource};
use raftyard::status::RoleName;
use raftyard::{Bytes, Commands, GroupConfig, GroupId, Node, NodeId, ReadMode, Responses};
use raftyard_testkit::cluster::{Cluster, group_config};
use raftyard_testkit::{TIMEOUT, eventually, wait_until};
use std::io;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The group whose engine misbehaves.
const FAULTY: GroupId = GroupId(1);
const OTHER_GROUPS: std::ops::RangeInclusive<u64> = 2..=20;

/// Controls and counters that a test shares with its engines.
#[derive(Default)]
struct Control {
    /// While set, the engine of `FAULTY` blocks in `apply`.
    blocked: Mutex<bool>,
    released: Condvar,
    /// Number of times that the engine has blocked.
    times_blocked: AtomicUsize,
    open: AtomicUsize,
    /// How long a snapshot takes to install, in milliseconds.
    install_ms: AtomicU64,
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
            self.times_blocked.fetch_add(1, Ordering::SeqCst);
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
            if self.group == FAULTY {
                self.control.wait();
            }
            if &command.data[..] == b"fail" {
                return Err(io::Error::other("the disk is full"));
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
        Ok(Some(Box::new(Source(Some(self.read(&Bytes::new())?)))))
    }

    fn restore(&mut self) -> io::Result<Option<Box<dyn EngineSink>>> {
        Ok(Some(Box::new(Sink(self.group, Arc::clone(&self.control), Vec::new()))))
    }
}

struct Source(Option<Bytes>);

impl SnapshotSource for Source {
    fn next(&mut self, _: usize) -> io::Result<Option<Bytes>> {
        Ok(self.0.take())
    }
}

struct Sink(GroupId, Arc<Control>, Vec<u8>);

impl EngineSink for Sink {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.2.extend_from_slice(chunk);
        Ok(())
    }

    fn finish(self: Box<Self>, _: &Base) -> io::Result<Box<dyn Engine>> {
        let Sink(group, control, bytes) = *self;
        std::thread::sleep(Duration::from_millis(control.install_ms.load(Ordering::SeqCst)));
        control.installed.fetch_add(1, Ordering::SeqCst);
        let count = u64::from_le_bytes(bytes[..].try_into().map_err(io::Error::other)?);
        Ok(Box::new(Counter::new(group, count, &control)))
    }
}

/// Starts `size` single-core nodes. Every group has a replica on every node. Also returns each node's controls.
fn start(size: u64) -> (Cluster, Vec<Arc<Control>>) {
    let controls: Vec<Arc<Control>> = (0..size).map(|_| Arc::default()).collect();
    let shared = controls.clone();
    let engines = move |node| {
        let control = Arc::clone(&shared[node as usize - 1]);
        ApplyThreads::new(2, move |group| Ok(Counter::new(group, 0, &control)))
    };
    let cluster = Cluster::new(size, engines)
        .with_default_timeouts()
        .with_config(|config| (config.retain_entries, config.snapshot_timeout) = (10, Duration::from_secs(1)))
        // A command may wait for its blocked engine during hundreds of other writes.
        .with_config(|config| config.proposal_timeout = TIMEOUT)
        .started();
    let voters = Vec::from_iter(1..=size);
    let config =
        |group| GroupConfig { preferred_leader: Some(NodeId(1)), ..group_config(GroupId(group), &voters, &[]) };
    cluster.create_groups(&Vec::from_iter((1..=*OTHER_GROUPS.end()).map(config)));
    (cluster, controls)
}

/// Applies one command through the leader.
fn write(cluster: &Cluster, group: GroupId) {
    cluster.leader(group);
}

fn count(node: &Node, group: GroupId) -> Option<u64> {
    let result = node.group(group).read(ReadMode::Follower, "").wait().ok()?;
    Some(u64::from_le_bytes(result.response[..].try_into().expect("8 bytes")))
}

#[test]
fn blocked_engine_does_not_delay_other_groups() {
    let (cluster, controls) = start(1);
    let node = cluster.node(1);
    OTHER_GROUPS.chain([1]).for_each(|group| write(&cluster, GroupId(group)));
    let control = &controls[0];
    control.block(true);
    let late = node.group(FAULTY).propose("x");
    wait_until("the engine to block", || control.times_blocked.load(Ordering::SeqCst) > 0);
    let started = Instant::now();
    for round in 0..20 {
        for group in OTHER_GROUPS.map(GroupId) {
            node.group(group).propose("x").wait().expect("this group's engine is not blocked");
            assert_eq!(count(node, group), Some(round + 2));
        }
    }
    let status = node.group(FAULTY).status().wait().expect("the core responds");
    assert!(status.applied_index < status.commit_index, "{status:?}");
    assert_eq!(
        control.times_blocked.load(Ordering::SeqCst),
        1,
        "the engine is no longer blocked after {:?}",
        started.elapsed()
    );
    control.block(false);
    assert_eq!(late.wait().expect("the command is applied after the release").response[..], 2u64.to_le_bytes());
}

#[test]
fn engine_error_stops_its_group_and_is_reported() {
    let (cluster, _) = start(1);
    let node = cluster.node(1);
    write(&cluster, FAULTY);
    node.group(FAULTY).propose("fail").wait().expect_err("its engine fails");
    let status = node.group(FAULTY).status().wait().expect("the group exists");
    let failure = status.failure.expect("the group has failed");
    assert_eq!((status.role, &*failure.reason), (RoleName::Failed, "the disk is full"));
    write(&cluster, GroupId(2));
    // The command is in the log, so the group fails again after a restart. Removing the group is still possible.
    node.group(FAULTY).restart().wait().expect("the group restarts");
    let repeated = eventually("the same failure", || {
        node.group(FAULTY).status().wait().ok()?.failure.filter(|failure| failure.times > 1)
    });
    assert_eq!(repeated.index, failure.index);
}

#[test]
fn engines_are_closed_when_their_node_has_shut_down() {
    let (mut cluster, controls) = start(1);
    write(&cluster, FAULTY);
    let control = Arc::clone(&controls[0]);
    assert_eq!(control.open.load(Ordering::SeqCst), 20);
    for _ in 0..3 {
        cluster.stop(1);
        assert_eq!(control.open.load(Ordering::SeqCst), 0);
        cluster.start(1);
        assert_eq!(control.open.load(Ordering::SeqCst), 20);
    }
    write(&cluster, FAULTY);
    assert_eq!(count(cluster.node(1), FAULTY), Some(2));
}

/// The installation takes three times as long as `snapshot_timeout`.
#[test]
fn a_snapshot_that_takes_long_to_install_is_sent_once() {
    let (mut cluster, controls) = start(3);
    write(&cluster, FAULTY);
    cluster.stop(3);
    (0..100).for_each(|_| write(&cluster, FAULTY));
    let leader = cluster.node(1);
    crate::support::compact(&leader.group(FAULTY), LogIndex(90));
    let control = Arc::clone(&controls[2]);
    control.install_ms.store(3_000, Ordering::SeqCst);
    cluster.start(3);
    let started = Instant::now();
    // The core keeps serving other groups during the installation.
    let others = eventually("another group", || count(cluster.node(3), GroupId(2)));
    assert_eq!((others, control.installed.load(Ordering::SeqCst)), (0, 0), "after {:?}", started.elapsed());
    eventually("all commands", || (count(cluster.node(3), FAULTY)? >= 101).then_some(()));
    std::thread::sleep(Duration::from_millis(1_500));
    assert_eq!(control.installed.load(Ordering::SeqCst), 1);
}
