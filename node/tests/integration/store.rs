//! One store for all groups: batches, syncs, snapshot offers, barriers, adoption and closing.
#![allow(clippy::unwrap_used, reason = "a test may panic")]

use raftyard::entries::{LogIndex, LogPosition, Term};
use raftyard::errors::{CreateGroupError, Unavailable};
use raftyard::machine::{Base, SnapshotSource};
use raftyard::requests::MemberChange;
use raftyard::status::RoleName;
use raftyard::store::{GroupBatch, Offer, Snapshot, Store, StoreSink};
use raftyard::testing::{StoreJournal, TestCluster};
use raftyard::{Bytes, Configuration, GroupConfig, GroupId, Member, Node, NodeId, ReadMode, ReplicaId};
use raftyard_testkit::{eventually, wait_until};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, RwLock};
use std::time::Duration;

const GROUP: GroupId = GroupId(1);

/// Appends each command to its group's data, and records the calls.
#[derive(Default)]
struct Recorder {
    state: Arc<Mutex<State>>,
    /// `apply` and `snapshot` block while a test holds the write lock.
    gate: RwLock<()>,
}

#[derive(Default)]
struct State {
    groups: BTreeMap<GroupId, (LogPosition, Vec<u8>)>,
    /// The number of groups in each batch that has started.
    batches: Vec<usize>,
    /// The last value of `needs_responses`.
    needed_responses: Option<bool>,
    syncs: usize,
    fails_sync: bool,
    /// Whether the next write returns an error after it has taken effect.
    fails_late: bool,
    defers: bool,
    /// Whether the store defers snapshots from a deletion until the next sync.
    deletes_late: bool,
    headers: Vec<Vec<u8>>,
    /// The receiver's reply, for each snapshot whose data was read.
    replies: Vec<Vec<u8>>,
    snapshots: usize,
    /// The name of the thread that last dropped a snapshot.
    dropped_on: Option<String>,
}

impl State {
    fn finish_write(&mut self) -> io::Result<()> {
        if std::mem::take(&mut self.fails_late) { Err(io::Error::other("the disk has failed")) } else { Ok(()) }
    }
}

impl Recorder {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn data(&self) -> Vec<u8> {
        self.state().groups.get(&GROUP).map(|(_, data)| data.clone()).unwrap_or_default()
    }
}

impl Store for Recorder {
    fn open(&self, group: GroupId) -> io::Result<LogPosition> {
        Ok(self.state().groups.get(&group).map(|(position, _)| *position).unwrap_or_default())
    }

    fn apply(&self, batch: &mut [GroupBatch<'_>]) -> io::Result<()> {
        self.state().batches.push(batch.len());
        drop(self.gate.read());
        if batch.iter().flat_map(GroupBatch::commands).any(|command| command.data == "fail") {
            return Err(io::Error::other("the disk has failed"));
        }
        let mut state = self.state();
        for part in batch {
            state.needed_responses = Some(part.needs_responses());
            let (position, data) = state.groups.entry(part.group()).or_default();
            for command in part.commands() {
                data.extend_from_slice(command.data);
                part.respond(data.clone().into());
            }
            *position = part.position();
        }
        if state.fails_late && state.groups.values().any(|(_, data)| data.ends_with(b"panic")) {
            drop(state);
            panic!("the store fails after its write");
        }
        state.finish_write()
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.state();
        state.syncs += 1;
        state.defers &= !state.deletes_late;
        if std::mem::take(&mut state.fails_sync) { Err(io::Error::other("fsync has failed")) } else { Ok(()) }
    }

    fn snapshot(&self, _: GroupId) -> io::Result<Option<Snapshot>> {
        self.state().snapshots += 1;
        drop(self.gate.read());
        let source = Source { state: Arc::clone(&self.state), data: Some(self.data().into()), reply: Vec::new() };
        Ok(Some(Snapshot::new(source).with_header("header")))
    }

    fn offer(&self, group: GroupId, header: &[u8]) -> io::Result<Offer> {
        let mut state = self.state();
        state.headers.push(header.to_vec());
        let sink = Sink { state: Arc::clone(&self.state), group, data: Vec::new() };
        Ok(if state.defers { Offer::Later } else { Offer::Accept(Box::new(sink)) })
    }

    fn destroy(&self, group: GroupId) -> io::Result<()> {
        let mut state = self.state();
        state.groups.remove(&group);
        state.defers |= state.deletes_late;
        state.finish_write()
    }
}

struct Source {
    state: Arc<Mutex<State>>,
    data: Option<Bytes>,
    reply: Vec<u8>,
}

impl Drop for Source {
    fn drop(&mut self) {
        self.state.lock().unwrap().dropped_on = std::thread::current().name().map(str::to_owned);
    }
}

impl SnapshotSource for Source {
    fn on_accepted(&mut self, reply: &[u8]) {
        self.reply = reply.to_vec();
    }

    fn next(&mut self, _: usize) -> io::Result<Option<Bytes>> {
        Ok(self.data.take().inspect(|_| self.state.lock().unwrap().replies.push(self.reply.clone())))
    }
}

struct Sink {
    state: Arc<Mutex<State>>,
    group: GroupId,
    data: Vec<u8>,
}

impl StoreSink for Sink {
    fn reply(&self) -> Bytes {
        "reply".into()
    }

    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.data.extend_from_slice(chunk);
        Ok(())
    }

    fn finish(self: Box<Self>, base: &Base) -> io::Result<()> {
        let mut state = self.state.lock().unwrap();
        state.groups.insert(self.group, (base.position, self.data));
        state.finish_write()
    }
}

fn open(cluster: &TestCluster, id: u64) -> (Node, Arc<Recorder>) {
    let store = Arc::new(Recorder::default());
    (cluster.builder(NodeId(id)).retain_entries(10).open_store(Arc::clone(&store)).unwrap(), store)
}

fn alone(group: GroupId) -> GroupConfig {
    let configuration = Configuration::new(vec![Member { replica: ReplicaId(1), node: NodeId(1) }]).unwrap();
    GroupConfig { group, configuration, preferred_leader: None }
}

fn create(node: &Node, group: GroupId) {
    node.create_group(alone(group)).wait().unwrap();
    eventually("a write", || node.group(group).propose("a").wait().ok());
}

#[test]
fn commands_of_many_groups_share_a_batch_and_a_failed_batch_stops_all_of_them() {
    let (node, store) = open(&TestCluster::new(1), 1);
    (1..=20).for_each(|group| create(&node, GroupId(group)));
    for last in ["b", "fail"] {
        let (gate, before) = (store.gate.write().unwrap(), store.state().batches.len());
        let first = node.group(GROUP).propose("b");
        wait_until("the first batch has started", || store.state().batches.len() > before);
        let others: Vec<_> =
            (2..=20).map(|group| node.group(GroupId(group)).propose(if group == 20 { last } else { "b" })).collect();
        for group in (2..=20).map(|group| node.group(GroupId(group))) {
            wait_until("the command is committed", || {
                group.status().wait().is_ok_and(|status| status.commit_index > status.applied_index)
            });
        }
        // The core submits a job at the end of the turn in which its command is committed.
        node.group(GROUP).status().wait().unwrap();
        drop(gate);
        first.wait().unwrap();
        assert!(
            others
                .into_iter()
                .all(|other| other.wait().ok().map(|applied| applied.response) == (last == "b").then(|| "ab".into()))
        );
        assert_eq!(store.state().batches[before..], [1, 19]);
    }
    assert_eq!(node.unhealthy_groups().wait().unwrap().len(), 19);
    assert_eq!(store.state().syncs, 0, "short logs need no sync");
}

#[test]
fn only_the_store_of_the_leader_has_to_compute_responses() {
    let cluster = TestCluster::new(2);
    let nodes = [1, 2].map(|id| open(&cluster, id));
    let config = GroupConfig { preferred_leader: Some(NodeId(1)), ..cluster.group_of_all(GROUP) };
    nodes.iter().for_each(|(node, _)| node.create_group(config.clone()).wait().unwrap());
    let applied = eventually("a write", || nodes[0].0.group(GROUP).propose("a").wait().ok());
    wait_until("the follower's batch", || nodes[1].1.data() == applied.response);
    assert_eq!(nodes.each_ref().map(|(_, store)| store.state().needed_responses), [Some(true), Some(false)]);
}

#[test]
fn a_long_log_is_compacted_after_a_sync_and_a_failed_sync_is_never_repeated() {
    let (node, store) = open(&TestCluster::new(1), 1);
    create(&node, GROUP);
    let group = node.group(GROUP);
    wait_until("the log is compacted", || {
        group.propose("").wait().is_ok() && group.first_index().wait().unwrap() > LogIndex(1)
    });
    assert!(store.state().syncs > 0);
    store.state().fails_sync = true;
    wait_until("the replica fails", || group.propose("").wait().is_err());
    let syncs = store.state().syncs;
    assert!(group.restart().wait().is_err());
    assert!(group.status().wait().unwrap().failure.unwrap().reason.contains("restart the node"));
    assert_eq!(store.state().syncs, syncs);
}

#[test]
fn an_adopted_group_sends_its_data_only_after_the_receiver_has_accepted_the_header() {
    let cluster = TestCluster::new(2);
    let [(node_1, store_1), (node_2, store_2)] = [1, 2].map(|id| open(&cluster, id));
    let position = LogPosition { index: LogIndex(70), term: Term(3) };
    store_1.state().groups.insert(GROUP, (position, b"old".to_vec()));
    let wrong = node_1.adopt_group(alone(GROUP), LogPosition { term: Term(4), ..position }).wait();
    assert!(matches!(wrong, Err(CreateGroupError::Machine { .. })), "{wrong:?}");
    node_1.adopt_group(alone(GROUP), position).wait().unwrap();
    let applied = eventually("a write", || node_1.group(GROUP).propose("new").wait().ok());
    assert!(applied.response == "oldnew" && applied.index > position.index && applied.term > position.term);

    store_2.state().defers = true;
    node_2.join_group(GROUP, ReplicaId(2)).wait().unwrap();
    let learner = MemberChange::AddLearner(Member { replica: ReplicaId(2), node: NodeId(2) });
    node_1.group(GROUP).change_membership(vec![learner], "").wait().unwrap();
    wait_until("the snapshot is offered twice", || store_2.state().headers.len() >= 2);
    assert_eq!(store_2.state().headers[0], b"header");
    assert!(store_1.state().replies.is_empty(), "no data is read for a deferred offer");
    store_2.state().defers = false;
    eventually("a barrier on the learner", || node_2.group(GROUP).read_barrier(ReadMode::Follower).wait().ok());
    assert_eq!((store_2.data(), store_1.state().replies.pop()), (b"oldnew".to_vec(), Some(b"reply".to_vec())));
    assert!(store_2.state().syncs > 0, "the snapshot is synced");
}

#[test]
fn a_barrier_waits_until_the_store_has_applied_the_committed_commands() {
    let (node, store) = open(&TestCluster::new(1), 1);
    create(&node, GROUP);
    let (gate, before) = (store.gate.write().unwrap(), store.state().batches.len());
    drop(node.group(GROUP).propose("b"));
    wait_until("the batch has started", || store.state().batches.len() > before);
    let barrier = node.group(GROUP).read_barrier(ReadMode::Index).wait_timeout(Duration::from_millis(100)).unwrap_err();
    drop(gate);
    barrier.wait().unwrap();
    assert_eq!(store.data(), b"ab");
}

#[test]
fn a_closed_group_keeps_its_data_and_can_be_restarted() {
    let (node, store) = open(&TestCluster::new(1), 1);
    assert_eq!(node.close_group(GROUP).wait(), Err(Unavailable::NoSuchGroup));
    create(&node, GROUP);
    let group = node.group(GROUP);
    for _ in 0..2 {
        node.close_group(GROUP).wait().unwrap();
    }
    assert_eq!(group.status().wait().unwrap().role, RoleName::Failed);
    assert!(group.propose("lost").wait().is_err());
    group.restart().wait().unwrap();
    assert_eq!(eventually("a write", || group.propose("b").wait().ok()).response, "ab");
    assert_eq!(store.data(), b"ab");
}

#[test]
fn a_group_of_a_store_can_be_exported_and_imported() {
    let (node, store) = open(&TestCluster::new(1), 1);
    create(&node, GROUP);
    let directory = tempfile::tempdir().unwrap();
    node.group(GROUP).export(directory.path().join("export")).wait().unwrap();
    node.import_group(alone(GroupId(2)), directory.path().join("export")).wait().unwrap();
    assert_eq!(eventually("a write", || node.group(GroupId(2)).propose("b").wait().ok()).response, "ab");
    assert_eq!(store.state().headers, [b"header"]);
}

#[test]
fn a_group_that_reopens_empty_is_synced_again_before_its_log_is_compacted() {
    let (node, store) = open(&TestCluster::new(1), 1);
    [GROUP, GroupId(2)].into_iter().for_each(|group| create(&node, group));
    let group = node.group(GROUP);
    let index = group.propose("b").wait().unwrap().index;
    node.close_group(GROUP).wait().unwrap();
    // The group's disk is replaced.
    store.state().groups.remove(&GROUP);
    let (gate, before) = (store.gate.write().unwrap(), store.state().batches.len());
    group.restart().wait().unwrap();
    wait_until("the replay has started", || store.state().batches.len() > before);
    // The removal syncs the store before the replay has written anything.
    node.remove_group_anyway(GroupId(2)).wait().unwrap();
    let syncs = store.state().syncs;
    drop(gate);
    eventually("a barrier", || group.read_barrier(ReadMode::Index).wait().ok());
    group.compact(index).wait().unwrap();
    assert!(store.state().syncs > syncs, "no sync has covered the replayed commands");
}

#[test]
fn the_snapshot_of_a_closed_group_is_dropped_on_an_apply_thread() {
    let (node, store) = open(&TestCluster::new(1), 1);
    create(&node, GROUP);
    let (directory, group) = (tempfile::tempdir().unwrap(), node.group(GROUP));
    let path = directory.path().join("export");
    std::thread::scope(|scope| {
        let gate = store.gate.write().unwrap();
        scope.spawn(move || drop(group.export(path).wait()));
        wait_until("the snapshot has started", || store.state().snapshots > 0);
        node.close_group(GROUP).wait().unwrap();
        drop(gate);
    });
    let thread = eventually("the snapshot is dropped", || store.state().dropped_on.clone());
    assert!(thread.starts_with("raftyard-apply"), "dropped on {thread}");
}

#[test]
fn a_journal_drops_the_unsynced_writes_and_the_log_replays_them() {
    let (cluster, journal) = (TestCluster::new(1), StoreJournal::default());
    let recover = || Arc::new(journal.recover(Recorder::default()).unwrap());
    let start = |store| cluster.builder(NodeId(1)).open_store(store).unwrap();
    let node = start(recover());
    [GROUP, GroupId(2)].into_iter().for_each(|group| create(&node, group));
    let directory = tempfile::tempdir().unwrap();
    node.group(GROUP).export(directory.path().join("export")).wait().unwrap();
    node.import_group(alone(GroupId(3)), directory.path().join("export")).wait().unwrap();
    // The removal syncs the store.
    node.remove_group_anyway(GroupId(2)).wait().unwrap();
    node.group(GROUP).propose("b").wait().unwrap();
    assert_eq!(journal.unsynced(), 1);
    cluster.lose_power(node);

    let store = recover();
    let data: Vec<_> = store.inner().state().groups.iter().map(|(group, (_, data))| (group.0, data.clone())).collect();
    assert_eq!(data, [(1, b"a".to_vec()), (3, b"a".to_vec())]);
    let node = start(store);
    assert_eq!(eventually("a write", || node.group(GROUP).propose("c").wait().ok()).response, "abc");
}

#[test]
fn a_journal_rejects_a_store_that_already_has_the_data() {
    let (cluster, journal, first) = (TestCluster::new(1), StoreJournal::default(), Recorder::default());
    let reused = Recorder { state: Arc::clone(&first.state), ..Recorder::default() };
    let node = cluster.builder(NodeId(1)).open_store(Arc::new(journal.recover(first).unwrap())).unwrap();
    create(&node, GROUP);
    cluster.lose_power(node);

    let error = journal.recover(reused).err().unwrap().to_string();
    assert!(error.starts_with("the store opens group 1 at index 2 instead of 0"), "{error}");
}

#[test]
fn a_journal_counts_a_write_as_synced_if_the_sync_starts_while_the_write_is_in_flight() {
    let (cluster, journal) = (TestCluster::new(1), StoreJournal::default());
    let store = Arc::new(journal.recover(Recorder::default()).unwrap());
    let node = cluster.builder(NodeId(1)).open_store(store.clone()).unwrap();
    create(&node, GROUP);
    let (gate, batches) = (store.inner().gate.write().unwrap(), store.inner().state().batches.len());
    let write = node.group(GROUP).propose("b");
    wait_until("the write has started", || store.inner().state().batches.len() > batches);
    std::thread::scope(|scope| {
        let sync = scope.spawn(|| store.sync().unwrap());
        // This gives a sync that does not wait for the write the time to finish.
        let write = write.wait_timeout(Duration::from_millis(100)).unwrap_err();
        drop(gate);
        sync.join().unwrap();
        write.wait().unwrap();
    });
    assert_eq!(journal.unsynced(), 0);
}

#[test]
fn a_journal_keeps_a_failed_command_only_if_it_took_effect() {
    for (command, expected) in [("b", "ab"), ("fail", "a"), ("panic", "apanic")] {
        let (cluster, journal) = (TestCluster::new(1), StoreJournal::default());
        let store = Arc::new(journal.recover(Recorder::default()).unwrap());
        let node = cluster.builder(NodeId(1)).open_store(store.clone()).unwrap();
        create(&node, GROUP);
        store.inner().state().fails_late = true;
        node.group(GROUP).propose(command).wait().unwrap_err();
        cluster.lose_power(node);
        store.open(GROUP).unwrap();
        store.sync().unwrap();
        assert_eq!(journal.recover(Recorder::default()).unwrap().inner().data(), expected.as_bytes());
    }
}

#[test]
fn a_journal_keeps_a_failed_snapshot_or_deletion_that_took_effect() {
    let journal = StoreJournal::default();
    let store = journal.recover(Recorder::default()).unwrap();
    store.inner().state().fails_late = true;
    install(&store, GROUP).unwrap_err();
    store.open(GROUP).unwrap();
    store.sync().unwrap();

    let store = journal.recover(Recorder::default()).unwrap();
    assert_eq!(store.inner().data(), b"snapshot");
    store.inner().state().fails_late = true;
    store.destroy(GROUP).unwrap_err();
    store.open(GROUP).unwrap();
    store.sync().unwrap();
    assert_eq!(journal.recover(Recorder::default()).unwrap().inner().data(), b"");
}

#[test]
fn a_journal_syncs_after_a_replayed_deletion() {
    let journal = StoreJournal::default();
    let recover = || {
        let store = Recorder::default();
        store.state().deletes_late = true;
        journal.recover(store).unwrap()
    };
    let store = recover();
    store.destroy(GroupId(2)).unwrap();
    store.sync().unwrap();
    install(&store, GROUP).unwrap();
    store.sync().unwrap();
    assert_eq!(recover().inner().data(), b"snapshot");
}

fn install(store: &impl Store, group: GroupId) -> io::Result<()> {
    let Offer::Accept(mut sink) = store.offer(group, b"header")? else { panic!("the store declines the snapshot") };
    sink.write(b"snapshot")?;
    let position = LogPosition { index: LogIndex(70), term: Term(3) };
    sink.finish(&Base::at(position))
}

#[test]
fn an_adopted_replica_on_a_replaced_disk_is_lost() {
    let (cluster, position) = (TestCluster::new(2), LogPosition { index: LogIndex(70), term: Term(3) });
    let adopt = |id| {
        let (node, store) = open(&cluster, id);
        store.state().groups.insert(GROUP, (position, b"old".to_vec()));
        node.adopt_group(cluster.group_of_all(GROUP), position).wait().unwrap();
        node
    };
    let (first, second) = (adopt(1), adopt(2));
    eventually("a write", || [&first, &second].iter().find_map(|node| node.group(GROUP).propose("x").wait().ok()));
    second.shutdown().unwrap();
    cluster.erase_disk(NodeId(2));
    cluster.cut_off(NodeId(2), true);
    let second = adopt(2);
    cluster.cut_off(NodeId(2), false);
    wait_until("the loss", || second.group(GROUP).status().wait().is_ok_and(|status| status.role == RoleName::Lost));
}

#[test]
fn a_removal_after_a_failed_sync_deletes_the_data() {
    let (node, store) = open(&TestCluster::new(1), 1);
    create(&node, GROUP);
    store.state().fails_sync = true;
    wait_until("the replica fails", || node.group(GROUP).propose("").wait().is_err());
    node.remove_group_anyway(GROUP).wait().unwrap();
    assert!(store.state().groups.is_empty());
}

#[test]
fn a_journal_keeps_a_failed_write_of_a_group_that_is_then_destroyed() {
    let journal = StoreJournal::default();
    let store = journal.recover(Recorder::default()).unwrap();
    store.inner().state().fails_late = true;
    install(&store, GROUP).unwrap_err();
    store.destroy(GROUP).unwrap();
    assert_eq!(journal.unsynced(), 2);
}
