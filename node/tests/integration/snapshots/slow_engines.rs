//! Snapshots and exports of engines that are slow but healthy, and the retention of witnesses.

use crate::text::{Text, eventually, read, write};
use raftyard::testing::TestCluster;
use raftyard::{
    ApplyThreads, Base, Bytes, Command, Commands, Configuration, Engine, EngineSink, GroupConfig, GroupId,
    GroupOptions, LogPosition, Member, MemberChange, Node, NodeId, ReplicaId, Responses, SnapshotSource,
    StateMachineFactory,
};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

const GROUP: GroupId = GroupId(1);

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
        Ok(Some(Base { position: self.position, ..Base::initial(Arc::new(Configuration::joining())) }))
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

fn member(id: u64) -> Member {
    Member { replica: ReplicaId(id), node: NodeId(id) }
}

fn open(cluster: &TestCluster, id: u64, disk: &Disk, options: GroupOptions) -> Node {
    let disk = disk.clone();
    cluster.open(NodeId(id), ApplyThreads::new(1, move |_| Ok(disk.clone())).with_options(move |_| options))
}

fn retaining(entries: u64) -> GroupOptions {
    let mut options = GroupOptions::default();
    options.retain_entries = Some(entries);
    options
}

/// Creates a group whose voters are `nodes`, and compacts its logs.
fn create(nodes: &[Node]) {
    let voters = nodes.iter().map(|node| member(node.id().0)).collect();
    let configuration = Configuration::new(voters).expect("valid members");
    let config = GroupConfig { group: GROUP, configuration, preferred_leader: None };
    nodes.iter().for_each(|node| node.create_group(config.clone()).wait().expect("created"));
    let applied = eventually("leader", || nodes.iter().find_map(|node| node.group(GROUP).propose("x").wait().ok()));
    for node in nodes {
        eventually("compaction", || node.group(GROUP).compact(applied.index).wait().ok());
    }
}

/// Adds a learner, and proposes `bytes` every 20 ms until the learner has applied entries that follow its snapshot.
fn catch_up_under_writes(voters: &[Node], learner: &Node, disk: &Disk, bytes: usize) {
    let member = member(learner.id().0);
    learner.join_group(GROUP, member.replica).wait().expect("joined");
    let add = |node: &Node| node.group(GROUP).change_membership(vec![MemberChange::AddLearner(member)], "").wait();
    eventually("new learner", || voters.iter().find_map(|node| add(node).ok()));
    let status = |node: &Node| node.group(GROUP).status().wait().expect("the replica runs");
    let began = Instant::now();
    loop {
        let (applied, commit) = (status(learner).applied_index.0, status(&voters[0]).commit_index.0);
        if applied > 0 && applied + 10 >= commit {
            return;
        }
        let snapshots = disk.snapshots.load(Ordering::SeqCst);
        assert!(began.elapsed() < Duration::from_secs(50), "applied {applied} of {commit} after {snapshots} snapshots");
        voters.iter().for_each(|node| drop(node.group(GROUP).propose(vec![0; bytes])));
        sleep(Duration::from_millis(20));
    }
}

#[test]
fn a_learner_catches_up_from_an_engine_whose_snapshot_outlasts_the_timeout() {
    let (cluster, disk) = (TestCluster::new(2), Disk { snapshot_takes: Duration::from_secs(11), ..Disk::default() });
    let [leader, learner] = [1, 2].map(|id| open(&cluster, id, &disk, retaining(10)));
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

fn export(disk: &Disk, limit: Option<u64>) {
    let (cluster, dir) = (TestCluster::new(1), tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory"));
    let node = [open(&cluster, 1, disk, GroupOptions::default())];
    create(&node);
    limit.into_iter().for_each(|limit| node[0].limit_snapshots(limit));
    let export = node[0].group(GROUP).export(dir.path().join("group.state"));
    export.wait_timeout(Duration::from_secs(90)).expect("the export ends").expect("exported");
}

#[test]
fn an_engine_whose_snapshot_outlasts_the_timeout_can_be_exported() {
    let disk = Disk { bytes: 1000, snapshot_takes: Duration::from_secs(12), ..Disk::default() };
    export(&disk, None);
    assert_eq!(disk.snapshots.load(Ordering::SeqCst), 1);
}

#[test]
fn the_limit_for_transfers_does_not_slow_an_export() {
    export(&Disk { bytes: 2_000_000, ..Disk::default() }, Some(1));
}

#[test]
fn a_restarted_witness_still_keeps_the_entries_of_a_lagging_voter() {
    let cluster = TestCluster::new(3);
    let open = |id| {
        let mut options = retaining(5);
        options.witness = id == 3;
        cluster.open(NodeId(id), (|_| Text::default()).with_options(move |_| options))
    };
    let mut nodes = vec![open(1), open(3), open(2)];
    nodes.iter().for_each(|node| node.create_group(cluster.group_of_all(GROUP)).wait().expect("created"));
    write(&nodes, GROUP, "a");
    read(&nodes[2], GROUP);
    for _ in 0..2 {
        cluster.lose_power(nodes.pop().expect("a node"));
        if nodes.len() == 1 {
            nodes.push(open(3));
        }
        (0..50).for_each(|_| write(&nodes, GROUP, "b"));
    }
    cluster.lose_power(nodes.remove(0));
    let second = [open(2)];
    write(&second, GROUP, "c");
    assert!(read(&second[0], GROUP).len() >= 102);
}
