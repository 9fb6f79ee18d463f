//! Snapshots and exports of engines that are slow but healthy.

use raftyard::entries::LogPosition;
use raftyard::machine::{ApplyThreads, Base, Command, Engine, EngineSink, SnapshotSource, StateMachineFactory};
use raftyard::requests::MemberChange;
use raftyard::settings::GroupOptions;
use raftyard::testing::TestCluster;
use raftyard::{Bytes, Commands, GroupId, Node, NodeId, Responses};
use raftyard_testkit::cluster::{Cluster, group_config, member, temp_dir};
use raftyard_testkit::{eventually, wait_until};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

const GROUP: GroupId = GroupId(1);
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(2);

/// A durable engine that stores only its position, and whose calls take a given time.
#[derive(Clone, Default)]
struct Disk {
    position: LogPosition,
    bytes: usize,
    snapshot_takes: Duration,
    finish_takes: Duration,
    snapshots: Arc<AtomicUsize>,
}

impl Engine for Disk {
    fn durable(&self) -> io::Result<Option<Base>> {
        Ok(Some(Base::at(self.position)))
    }

    fn apply(&mut self, commands: Commands<'_>, _: &mut Responses) -> io::Result<()> {
        commands.for_each(|Command { index, term, .. }| self.position = LogPosition { index, term });
        Ok(())
    }

    fn snapshot(&mut self) -> io::Result<Option<Box<dyn SnapshotSource + Send>>> {
        self.snapshots.fetch_add(1, Ordering::SeqCst);
        sleep(self.snapshot_takes);
        Ok(Some(Box::new(self.clone())))
    }

    fn restore(&mut self) -> io::Result<Option<Box<dyn EngineSink>>> {
        Ok(Some(Box::new(self.clone())))
    }
}

impl SnapshotSource for Disk {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        let bytes = self.bytes.min(bytes_max);
        self.bytes -= bytes;
        Ok((bytes > 0).then(|| vec![0; bytes].into()))
    }
}

impl EngineSink for Disk {
    fn write(&mut self, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn finish(self: Box<Self>, base: &Base) -> io::Result<Box<dyn Engine>> {
        sleep(self.finish_takes);
        Ok(Box::new(Disk { position: base.position, ..*self }))
    }
}

fn open(cluster: &TestCluster, id: u64, disk: &Disk, options: GroupOptions) -> Node {
    let disk = disk.clone();
    cluster.open(NodeId(id), ApplyThreads::new(1, move |_| Ok(disk.clone())).with_options(move |_| options))
}

/// Returns stopped real nodes, because the timeouts of in-memory nodes are fixed. The nodes use a fifth of the default
/// snapshot and stall timeouts, so that an engine can outlast them sooner.
fn with_short_timeouts(size: u64, disk: &Disk, options: GroupOptions) -> Cluster {
    let disk = disk.clone();
    let open = move |_| Ok(disk.clone());
    Cluster::new(size, move |_| ApplyThreads::new(1, open.clone()).with_options(move |_| options))
        .with_config(|config| config.snapshot_timeout = SNAPSHOT_TIMEOUT)
        .with_options(|options| options.engine_stall_timeout = Some(Duration::from_millis(600)))
}

fn retaining(entries: u64) -> GroupOptions {
    let mut options = GroupOptions::default();
    options.retain_entries = Some(entries);
    options
}

/// Creates a group whose voters are `nodes`, and compacts its logs.
fn create(nodes: &[Node]) {
    let config = group_config(GROUP, &Vec::from_iter(nodes.iter().map(|node| node.id().0)), &[]);
    nodes.iter().for_each(|node| node.create_group(config.clone()).wait().expect("created"));
    let applied = eventually("a leader", || nodes.iter().find_map(|node| node.group(GROUP).propose("x").wait().ok()));
    for node in nodes {
        crate::support::compact(&node.group(GROUP), applied.index);
    }
}

/// Adds a learner, and proposes `bytes` every 20 ms until the learner has applied entries that follow its snapshot.
fn catch_up_under_writes(voters: &[Node], learner: &Node, disk: &Disk, bytes: usize) {
    let member = member(learner.id().0);
    learner.join_group(GROUP, member.replica).wait().expect("joined");
    let add = |node: &Node| node.group(GROUP).change_membership(vec![MemberChange::AddLearner(member)], "").wait();
    let status = |node: &Node| node.group(GROUP).status().wait().expect("the replica runs");
    // A snapshot can stall the leader before it reports the result, and a repeated change is then rejected.
    let has_learner = |node: &Node| {
        let status = status(node);
        status.configuration.member_on(member.node).is_some() && status.configuration_index <= status.commit_index
    };
    wait_until("the learner is added", || voters.iter().any(|node| has_learner(node) || add(node).is_ok()));
    let started = Instant::now();
    loop {
        let (applied, commit) = (status(learner).applied_index.0, status(&voters[0]).commit_index.0);
        if applied > 0 && applied + 10 >= commit {
            return;
        }
        let snapshots = disk.snapshots.load(Ordering::SeqCst);
        assert!(
            started.elapsed() < Duration::from_secs(50),
            "applied {applied} of {commit} after {snapshots} snapshots"
        );
        voters.iter().for_each(|node| drop(node.group(GROUP).propose(vec![0; bytes])));
        sleep(Duration::from_millis(20));
    }
}

#[test]
fn a_learner_catches_up_from_an_engine_whose_snapshot_outlasts_the_timeout() {
    let disk = Disk { snapshot_takes: SNAPSHOT_TIMEOUT * 5 / 4, ..Disk::default() };
    let cluster = with_short_timeouts(2, &disk, retaining(10));
    let [leader, learner] = [1, 2].map(|id| cluster.open(id).expect("the node starts"));
    let voters = [leader];
    create(&voters);
    catch_up_under_writes(&voters, &learner, &disk, 10);
    assert_eq!(disk.snapshots.load(Ordering::SeqCst), 1);
}

#[test]
fn a_learner_catches_up_although_each_snapshot_stalls_the_leader() {
    let (cluster, disk) = (TestCluster::new(4), Disk { snapshot_takes: Duration::from_secs(5), ..Disk::default() });
    let [first, second, third, learner] = [1, 2, 3, 4].map(|id| open(&cluster, id, &disk, retaining(10)));
    let voters = [first, second, third];
    create(&voters);
    catch_up_under_writes(&voters, &learner, &disk, 10);
}

#[test]
fn a_learner_that_installs_slowly_catches_up_under_writes() {
    let disk = Disk { bytes: 100_000, finish_takes: Duration::from_secs(4), ..Disk::default() };
    let (cluster, mut options) = (TestCluster::new(2), GroupOptions::default());
    options.retain_bytes = Some(256 << 10);
    let [leader, learner] = [1, 2].map(|id| open(&cluster, id, &disk, options));
    let voters = [leader];
    create(&voters);
    catch_up_under_writes(&voters, &learner, &disk, 16_000);
}

fn export(node: Node, limit: Option<u64>) {
    let (node, dir) = ([node], temp_dir());
    create(&node);
    limit.into_iter().for_each(|limit| node[0].limit_snapshots(limit));
    let export = node[0].group(GROUP).export(dir.path().join("group.state"));
    export.wait_timeout(Duration::from_secs(90)).expect("the export ends").expect("exported");
}

#[test]
fn an_engine_whose_snapshot_outlasts_the_timeout_can_be_exported() {
    let disk = Disk { bytes: 1000, snapshot_takes: SNAPSHOT_TIMEOUT * 5 / 4, ..Disk::default() };
    let cluster = with_short_timeouts(1, &disk, GroupOptions::default());
    export(cluster.open(1).expect("the node starts"), None);
    assert_eq!(disk.snapshots.load(Ordering::SeqCst), 1);
}

#[test]
fn the_limit_for_transfers_does_not_slow_an_export() {
    let (cluster, disk) = (TestCluster::new(1), Disk { bytes: 2_000_000, ..Disk::default() });
    export(open(&cluster, 1, &disk, GroupOptions::default()), Some(1));
}
