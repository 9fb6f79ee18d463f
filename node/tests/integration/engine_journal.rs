//! `EngineJournal`, which drops the unsynced writes of engines in a simulated power failure.
#![allow(clippy::unwrap_used, reason = "a test may panic")]

use raftyard::entries::{LogIndex, LogPosition, Term};
use raftyard::machine::{Base, Engine, EngineFactory, EngineSink, SnapshotSource};
use raftyard::testing::{EngineJournal, TestCluster};
use raftyard::{Bytes, Commands, GroupId, Node, NodeId, Responses};
use raftyard_testkit::{Rng, eventually, wait_until};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

const GROUP: GroupId = GroupId(1);

/// The storage of one engine, including the writes that are only in the page cache.
#[derive(Clone, Default)]
struct Disk(Arc<Mutex<Contents>>);

#[derive(Default)]
struct Contents {
    position: LogPosition,
    text: String,
    /// The length of `text` at the last fsync.
    synced_bytes: usize,
    snapshots: usize,
}

impl Disk {
    fn lock(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().unwrap()
    }

    fn text(&self) -> String {
        self.lock().text.clone()
    }

    fn open(&self) -> io::Result<Appender> {
        let mut contents = self.lock();
        contents.synced_bytes = contents.text.len();
        Ok(Appender { disk: self.clone(), durable: contents.position })
    }
}

/// Appends each command to a text, and fsyncs after a command that ends with `!`.
struct Appender {
    disk: Disk,
    durable: LogPosition,
}

impl Engine for Appender {
    fn durable(&self) -> io::Result<Option<Base>> {
        Ok(Some(Base::at(self.durable)))
    }

    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) -> io::Result<()> {
        let mut contents = self.disk.lock();
        for command in commands {
            contents.text.push_str(str::from_utf8(command.data).unwrap());
            contents.position = LogPosition { index: command.index, term: command.term };
            if command.data.ends_with(b"!") {
                (self.durable, contents.synced_bytes) = (contents.position, contents.text.len());
            }
            responses.push(contents.text.clone().into());
        }
        Ok(())
    }

    fn destroy(self: Box<Self>) -> io::Result<()> {
        *self.disk.lock() = Contents::default();
        Ok(())
    }

    fn snapshot(&mut self) -> io::Result<Option<Box<dyn SnapshotSource + Send>>> {
        Ok(Some(Box::new(Source(Some(self.disk.text().into())))))
    }

    fn restore(&mut self) -> io::Result<Option<Box<dyn EngineSink>>> {
        Ok(Some(Box::new(Sink(self.disk.clone(), String::new()))))
    }
}

struct Source(Option<Bytes>);

impl SnapshotSource for Source {
    fn next(&mut self, _: usize) -> io::Result<Option<Bytes>> {
        Ok(self.0.take())
    }
}

struct Sink(Disk, String);

impl EngineSink for Sink {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.1.push_str(str::from_utf8(chunk).unwrap());
        Ok(())
    }

    fn finish(self: Box<Self>, base: &Base) -> io::Result<Box<dyn Engine>> {
        let Sink(disk, text) = *self;
        let snapshots = disk.lock().snapshots + 1;
        *disk.lock() = Contents { position: base.position, text, snapshots, ..Contents::default() };
        Ok(Box::new(disk.open()?))
    }
}

/// Starts a node on a new disk. Also returns the disk, and the text that it had before the log was replayed.
fn recover(cluster: &TestCluster, id: u64, journal: &EngineJournal) -> (Node, Disk, String) {
    let disk = Disk::default();
    let shared = disk.clone();
    let engines = journal.recover(move |_| shared.open()).unwrap();
    let recovered = disk.text();
    (cluster.builder(NodeId(id)).retain_entries(2).open_engines(engines).unwrap(), disk, recovered)
}

/// Starts a cluster of one node, and applies the commands.
fn write_alone(commands: &[&'static str]) -> (TestCluster, EngineJournal, Node, Disk) {
    let (cluster, journal) = (TestCluster::new(1), EngineJournal::default());
    let (node, disk, _) = recover(&cluster, 1, &journal);
    node.create_group(cluster.group_of_all(GROUP)).wait().unwrap();
    commands.iter().for_each(|command| drop(write([&node], command)));
    (cluster, journal, node, disk)
}

fn write<'a>(nodes: impl IntoIterator<Item = &'a Node> + Clone, command: &str) -> Bytes {
    let attempt = |node: &Node| node.group(GROUP).propose(command.to_owned()).wait().ok();
    eventually("a write", || nodes.clone().into_iter().find_map(attempt)).response
}

#[test]
fn unsynced_commands_are_dropped_and_the_log_replays_them() {
    let (cluster, journal, node, _) = write_alone(&["a", "b!", "c", "d"]);
    assert_eq!(journal.unsynced(), 2);
    cluster.lose_power(node);

    let (node, _, recovered) = recover(&cluster, 1, &journal);
    assert_eq!(recovered, "ab!");
    assert_eq!(write([&node], "e!"), "ab!cde!");
    cluster.lose_power(node);
    assert_eq!(recover(&cluster, 1, &journal).2, "ab!cde!");
}

#[test]
fn commands_that_an_engine_loses_when_it_restarts_are_recorded_once() {
    let (cluster, journal, node, disk) = write_alone(&["a"]);
    node.close_group(GROUP).wait().unwrap();
    *disk.lock() = Contents::default();
    node.group(GROUP).restart().wait().unwrap();
    assert_eq!(write([&node], "b!"), "ab!");
    cluster.lose_power(node);
    assert_eq!(recover(&cluster, 1, &journal).2, "ab!");
}

#[test]
fn the_data_of_a_removed_replica_does_not_return() {
    let (cluster, journal, node, disk) = write_alone(&["a!"]);
    node.remove_group_anyway(GROUP).wait().unwrap();
    wait_until("the engine is destroyed", || disk.text().is_empty());
    cluster.lose_power(node);
    assert_eq!(recover(&cluster, 1, &journal).2, "");
}

#[test]
fn the_initial_data_of_a_removed_replica_does_not_return() {
    let journal = EngineJournal::default();
    let recover_with_data = || {
        let position = LogPosition { index: LogIndex(70), term: Term(3) };
        let disk = Disk(Arc::new(Mutex::new(Contents { position, text: "old".into(), ..Contents::default() })));
        let shared = disk.clone();
        (journal.recover(move |_| shared.open()).unwrap(), disk)
    };
    recover_with_data().0.open(GROUP).unwrap().destroy().unwrap();
    let (engines, disk) = recover_with_data();
    assert_eq!(disk.text(), "");
    // The group is created again.
    engines.open(GROUP).unwrap();
    assert_eq!(recover_with_data().1.text(), "");
}

#[test]
fn storage_that_already_has_data_is_rejected() {
    let (cluster, journal, node, disk) = write_alone(&["a!", "b"]);
    cluster.lose_power(node);
    let error = journal.recover(move |_| disk.open()).err().unwrap().to_string();
    assert!(error.contains("start with empty storage"), "{error}");
}

#[test]
fn random_power_failures_keep_exactly_the_synced_writes_across_snapshots() {
    let (cluster, journals, mut rng) = (TestCluster::new(3), <[EngineJournal; 3]>::default(), Rng::new(1));
    let (mut nodes, mut disks) = (Vec::new(), Vec::new());
    for (id, journal) in (1..).zip(&journals) {
        let (node, disk, _) = recover(&cluster, id, journal);
        node.create_group(cluster.group_of_all(GROUP)).wait().unwrap();
        nodes.push(node);
        disks.push(disk);
    }
    let (mut acknowledged, mut dropped_bytes) = (Bytes::new(), 0);
    for round in 0..8 {
        let index = rng.index(3);
        cluster.lose_power(nodes.remove(index));
        for step in 0..rng.below(12) {
            let text = write(&nodes, &format!("{round}.{step}{}", if rng.chance(30) { "!" } else { " " }));
            assert!(text.starts_with(&acknowledged));
            acknowledged = text;
        }
        // The stopped node needs a snapshot if this compacts entries that it lacks.
        nodes.iter().for_each(|node| _ = node.group(GROUP).compact(LogIndex(u64::MAX)).wait());

        let (node, disk, recovered) = recover(&cluster, index as u64 + 1, &journals[index]);
        let lost = std::mem::replace(&mut disks[index], disk);
        let Contents { text, synced_bytes, .. } = &*lost.lock();
        assert_eq!(recovered, text[..*synced_bytes], "round {round}");
        dropped_bytes += text.len() - synced_bytes;
        nodes.insert(index, node);
        wait_until("the node catches up", || disks[index].text().as_bytes().starts_with(&acknowledged));
    }
    assert!(dropped_bytes > 0 && disks.iter().any(|disk| disk.lock().snapshots > 0));
}
