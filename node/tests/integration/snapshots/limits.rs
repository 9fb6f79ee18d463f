//! The limits on snapshots and the guarantees of exports, through the public API.

use crate::support::text::{Text, read, write};
use raftyard::cores::CoreId;
use raftyard::machine::{ApplyThreads, Engine, SnapshotSource};
use raftyard::testing::TestCluster;
use raftyard::{Bytes, Commands, GroupConfig, GroupId, NodeId, Responses, StateMachine};
use raftyard_testkit::cluster::{Cluster, group_config};
use raftyard_testkit::{eventually, wait_until};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

const CHUNKS: usize = 8;

fn config(group: u64, voter: u64, learners: &[u64]) -> GroupConfig {
    group_config(GroupId(group), &[voter], learners)
}

/// A state machine that counts its snapshots. Each snapshot pauses after its first chunk until the gate opens.
#[derive(Clone, Default)]
struct Gated {
    snapshots: Arc<AtomicUsize>,
    chunks_read: Arc<AtomicUsize>,
    open: Arc<AtomicBool>,
}

struct Source(Gated, usize);

impl Gated {
    fn source(&self) -> Box<Source> {
        self.snapshots.fetch_add(1, Ordering::SeqCst);
        Box::new(Source(self.clone(), 0))
    }
}

impl StateMachine for Gated {
    fn apply(&mut self, _: Commands<'_>, _: &mut Responses) {}

    fn snapshot(&mut self) -> Option<Box<dyn SnapshotSource>> {
        Some(self.source())
    }
}

impl Engine for Gated {
    fn apply(&mut self, _: Commands<'_>, _: &mut Responses) -> io::Result<()> {
        Ok(())
    }

    fn snapshot(&mut self) -> io::Result<Option<Box<dyn SnapshotSource + Send>>> {
        Ok(Some(self.source()))
    }
}

impl SnapshotSource for Source {
    fn next(&mut self, _: usize) -> io::Result<Option<Bytes>> {
        if self.1 > 0 && !self.0.open.load(Ordering::SeqCst) {
            return Ok(Some(Bytes::new()));
        }
        self.1 += 1;
        self.0.chunks_read.fetch_add(1, Ordering::SeqCst);
        Ok((self.1 <= CHUNKS).then(|| vec![b'x'; 60_000].into()))
    }
}

#[test]
fn the_sender_takes_one_snapshot_per_group_for_a_busy_receiver() {
    let (cluster, machine) = (TestCluster::new(3), Gated::default());
    machine.open.store(true, Ordering::SeqCst);
    let senders = [1, 2].map(|id| {
        let machine = machine.clone();
        cluster.open(NodeId(id), move |_| machine.clone())
    });
    let configs: Vec<GroupConfig> = (0..8).map(|group| config(1 + group, 1 + group % 2, &[3])).collect();
    for (config, node) in configs.iter().zip(senders.iter().cycle()) {
        node.create_group(config.clone()).wait().expect("created");
        let group = node.group(config.group);
        let applied = eventually("a leader", || group.propose("x").wait().ok());
        group.compact(applied.index).wait().expect("compacted");
    }
    machine.snapshots.store(0, Ordering::SeqCst);
    let receiver = cluster.open(NodeId(3), |_| Text::default());
    receiver.limit_snapshots(2 << 20);
    receiver.create_groups(configs.clone()).wait().expect("created");
    configs.iter().for_each(|config| assert_eq!(read(&receiver, config.group).len(), CHUNKS * 60_000));
    assert_eq!(machine.snapshots.load(Ordering::SeqCst), configs.len());
}

fn export_during_moves(machine: &Gated, cluster: Cluster) {
    let cluster = cluster.with_default_timeouts().with_config(|config| config.cores = 2);
    let node = [cluster.open(1).expect("the node starts")];
    let (id, path) = (GroupId(1), cluster.dir().join("group.state"));
    node[0].create_group(config(1, 1, &[])).wait().expect("created");
    write(&node, id, "x");
    let start_move = || node[0].move_group(id, CoreId(1 - node[0].core_of(id).0));
    let wait_for_chunks = |count| wait_until("chunk", || machine.chunks_read.load(Ordering::SeqCst) == count);

    let export = node[0].group(id).export(&path);
    wait_for_chunks(1);
    start_move().wait().expect("the first move does not wait for the export");
    wait_for_chunks(2);
    let second_move = start_move();
    machine.open.store(true, Ordering::SeqCst);
    export.wait().expect("the export survives both moves");
    second_move.wait().expect("the second move follows the export");
    assert_eq!(machine.snapshots.load(Ordering::SeqCst), 2);

    let copy = TestCluster::new(1);
    let copy = copy.open(NodeId(1), |_| Text::default());
    copy.import_group(config(1, 1, &[]), &path).wait().expect("the file is intact");
    assert_eq!(read(&copy, id).len(), CHUNKS * 60_000);
}

#[test]
fn an_export_survives_moves_between_cores() {
    let machine = Gated::default();
    let shared = machine.clone();
    let open = move |_| shared.clone();
    export_during_moves(&machine, Cluster::new(1, move |_| open.clone()));
}

#[test]
fn an_export_from_an_engine_survives_moves_between_cores() {
    let machine = Gated::default();
    let shared = machine.clone();
    let open = move |_| Ok(shared.clone());
    export_during_moves(&machine, Cluster::new(1, move |_| ApplyThreads::new(1, open.clone())));
}
