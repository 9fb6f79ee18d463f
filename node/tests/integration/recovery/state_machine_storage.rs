//! State machines with their own storage, which is lost, rolled back or corrupted while the node is down. Only the affected
//! group fails, and restarting the group re-replicates it from the other members.

use crate::cluster::{addresses, eventually, member};
use raftyard::{
    Base, Bytes, Commands, Configuration, GroupConfig, GroupId, LogIndex, LogPosition, Node, NodeConfig, NodeId,
    ReadMode, Responses, RoleName, SnapshotSink, SnapshotSource, StateMachine, Term,
};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The group whose storage is corrupted. It shares its node with a healthy group.
const DAMAGED: GroupId = GroupId(1);
const WHOLE: GroupId = GroupId(2);

/// The stored state of a node's state machines: for each group, the position of the last command and the command count.
#[derive(Clone, Default)]
struct Store(Arc<Mutex<BTreeMap<GroupId, (LogPosition, u64)>>>);

impl Store {
    fn look(&self) -> MutexGuard<'_, BTreeMap<GroupId, (LogPosition, u64)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Counter(GroupId, Store);

impl StateMachine for Counter {
    fn durable(&self) -> Option<Base> {
        let position = self.1.look().get(&self.0).map(|(position, _)| *position).unwrap_or_default();
        Some(Base { position, ..Base::initial(Arc::new(Configuration::joining())) })
    }

    fn apply(&mut self, commands: Commands<'_>, _: &mut Responses) {
        for command in commands {
            let mut store = self.1.look();
            let (position, count) = store.entry(self.0).or_default();
            (*position, *count) = (LogPosition { index: command.index, term: command.term }, *count + 1);
        }
    }

    fn destroy(self: Box<Self>) -> io::Result<()> {
        self.1.look().remove(&self.0);
        Ok(())
    }

    fn read(&mut self, _: &Bytes) -> Bytes {
        self.1.look()[&self.0].1.to_le_bytes().to_vec().into()
    }

    fn snapshot(&mut self) -> Option<Box<dyn SnapshotSource>> {
        Some(Box::new(Count(Some(self.read(&Bytes::new())))))
    }

    fn restore(&mut self) -> Option<Box<dyn SnapshotSink>> {
        Some(Box::new(Staging(self.0, self.1.clone(), Vec::new())))
    }
}

struct Count(Option<Bytes>);

impl SnapshotSource for Count {
    fn next(&mut self, _: usize) -> io::Result<Option<Bytes>> {
        Ok(self.0.take())
    }
}

struct Staging(GroupId, Store, Vec<u8>);

impl SnapshotSink for Staging {
    fn write(&mut self, piece: &[u8]) -> io::Result<()> {
        self.2.extend_from_slice(piece);
        Ok(())
    }

    fn finish(self: Box<Self>, base: &Base) -> io::Result<Box<dyn StateMachine>> {
        let count = u64::from_le_bytes(self.2[..].try_into().map_err(io::Error::other)?);
        self.1.look().insert(self.0, (base.position, count));
        Ok(Box::new(Counter(self.0, self.1)))
    }
}

/// Three nodes, and the storage of each.
struct Nodes {
    dir: tempfile::TempDir,
    addresses: BTreeMap<NodeId, SocketAddr>,
    stores: BTreeMap<NodeId, Store>,
    running: BTreeMap<NodeId, Node>,
}

impl Nodes {
    /// Starts two groups with fifty commands each, and compacts the log of `DAMAGED` on node 3.
    fn new() -> Nodes {
        let ids = [1, 2, 3].map(NodeId);
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory on the target's filesystem");
        let stores = ids.into_iter().map(|id| (id, Store::default())).collect();
        let mut nodes = Nodes { dir, addresses: addresses(3), stores, running: BTreeMap::new() };
        ids.into_iter().for_each(|id| nodes.open(id, false));
        for node in nodes.running.values() {
            let configuration = Configuration::new([1, 2, 3].map(member).to_vec()).expect("valid members");
            let config = |group| GroupConfig { group, configuration: configuration.clone(), preferred_leader: None };
            node.create_groups([DAMAGED, WHOLE].map(config).to_vec()).wait().expect("created");
        }
        for group in [DAMAGED, WHOLE] {
            (0..50).for_each(|_| nodes.write(group));
        }
        let last = nodes.running[&NodeId(3)].group(DAMAGED);
        eventually("a compacted log", || last.compact(LogIndex(40)).wait().ok());
        nodes
    }

    fn open(&mut self, id: NodeId, panics: bool) {
        let config = NodeConfig {
            node: id,
            data_dir: self.data_dir(id),
            listen: self.addresses[&id],
            peers: self.addresses.clone(),
            pin: false,
            cores: 1,
            ..NodeConfig::default()
        };
        let store = self.stores[&id].clone();
        let machines = move |group| {
            assert!(!panics || group != DAMAGED, "its file is damaged");
            Counter(group, store.clone())
        };
        let node = Node::open(config.with_segment_bytes(1 << 20), machines).expect("the node starts");
        self.running.insert(id, node);
    }

    fn data_dir(&self, id: NodeId) -> std::path::PathBuf {
        Path::new(self.dir.path()).join(format!("node-{id}"))
    }

    /// Applies one command through the leader.
    fn write(&self, group: GroupId) {
        eventually("a leader", || self.running.values().find(|node| node.group(group).propose("x").wait().is_ok()));
    }

    /// Stops node 3, applies `damage` to its storage, and restarts it.
    fn restart_third(&mut self, panics: bool, damage: impl FnOnce(&Store)) -> Node {
        let id = NodeId(3);
        self.running.remove(&id).expect("it runs").shutdown().expect("no core was lost");
        damage(&self.stores[&id]);
        self.open(id, panics);
        self.running.remove(&id).expect("just opened")
    }
}

fn failure(node: &Node) -> String {
    let status = node.group(DAMAGED).status().wait().expect("the group is here");
    assert_eq!(status.role, RoleName::Failed);
    status.failure.expect("it reports the reason").reason
}

fn count(node: &Node, group: GroupId) -> Option<u64> {
    let answer = node.group(group).read(ReadMode::Follower, "").wait().ok()?;
    Some(u64::from_le_bytes(answer.response[..].try_into().expect("8 bytes")))
}

#[test]
fn lost_or_rolled_back_storage_fails_only_its_group_and_is_repaired() {
    let older = (LogPosition { index: LogIndex(20), term: Term(1) }, 19);
    for left in [None, Some(older)] {
        let mut nodes = Nodes::new();
        let third = nodes.restart_third(false, |store| {
            store.look().remove(&DAMAGED);
            store.look().extend(left.map(|left| (DAMAGED, left)));
        });
        let reason = failure(&third);
        assert!(reason.contains("Restore a copy of the state machine's files that includes all entries"), "{reason}");
        eventually("a read of the other group", || count(&third, WHOLE).filter(|count| *count == 50));
        third.group(DAMAGED).restart().wait().expect("it is opened again");
        nodes.write(DAMAGED);
        eventually("a read of the repaired group", || count(&third, DAMAGED).filter(|count| *count == 51));
    }
}

#[test]
fn state_machine_that_cannot_be_opened_fails_only_its_group() {
    let mut nodes = Nodes::new();
    let third = nodes.restart_third(true, |_| ());
    assert_eq!(failure(&third), "its file is damaged");
    eventually("a read of the other group", || count(&third, WHOLE).filter(|count| *count == 50));
    assert!(third.group(DAMAGED).restart().wait().is_err(), "it is still damaged");
    nodes.write(DAMAGED);
}

/// One of the removed groups has failed, so it has no running state machine that could delete the data.
#[test]
fn removing_a_group_deletes_its_storage_but_shutdown_does_not() {
    let mut nodes = Nodes::new();
    let older = (LogPosition { index: LogIndex(20), term: Term(1) }, 19);
    let third = nodes.restart_third(false, |store| store.look().extend([(DAMAGED, older)]));
    assert_eq!(nodes.stores[&NodeId(3)].look().len(), 2);
    for (group, left) in [(DAMAGED, 1), (WHOLE, 0)] {
        third.remove_group_anyway(group).wait().expect("removed");
        assert_eq!(nodes.stores[&NodeId(3)].look().len(), left);
    }
    nodes.running.clear();
    assert!([1, 2].iter().all(|node| nodes.stores[&NodeId(*node)].look().len() == 2), "they only stop");
}

#[test]
fn impossible_durable_position_does_not_discard_the_log() {
    let mut nodes = Nodes::new();
    let impossible = (LogPosition { index: LogIndex(45), term: Term(0) }, 44);
    let third = nodes.restart_third(false, |store| store.look().extend([(DAMAGED, impossible)]));
    assert!(failure(&third).contains("index 45, term 0"));
    assert!(third.group(DAMAGED).restart().wait().is_err());
    let last = third.group(DAMAGED).status().wait().expect("the group is here").last_index;
    assert!(last >= LogIndex(50), "{last}");
}
