//! Checks that the engine follows the engine contract.

use super::{Partition, Store, open_store};
use raftyard::entries::{LogIndex, LogPosition, Term};
use raftyard::machine::{ApplyThreads, Base, Command, Engine};
use raftyard::testing::TestCluster;
use raftyard::{Bytes, GroupId, NodeId};
use raftyard_cluster::conformance::Fixture;
use raftyard_testkit::eventually;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};
use std::{fs, io};

fn set(partition: &mut Partition) {
    let command = Command { index: LogIndex(2), term: Term(1), data: &Bytes::from_static(b"key=value") };
    partition.set([command].into_iter()).expect("written");
}

/// A restarted group sees its writes since the last fsync, and Raftyard compacts the log up to the position it reports.
#[test]
fn position_reported_on_open_survives_a_crash() {
    let dir = tempfile::tempdir().expect("a directory");
    let (path, crashed) = (dir.path().join("store"), dir.path().join("crashed"));
    let durable = |store, id| {
        let partition = Partition::open(store, id).expect("opened");
        partition.durable().expect("the position can be read").expect("the engine is durable").position
    };
    let store = open_store(&path).expect("opened");
    // Write many partitions, because the store's first background fsync may cover the earliest writes.
    (1..=20).for_each(|id| set(&mut Partition::open(&store, id).expect("opened")));
    let reported = durable(&store, 20);
    let no_sync = store.database.begin_write().expect("the transaction starts");
    fs::copy(&path, &crashed).expect("copied");
    drop(no_sync);
    assert_eq!(durable(&open_store(&crashed).expect("opened"), 20), reported);
}

#[test]
fn last_commands_become_durable_without_further_writes() {
    let (dir, cluster) = (tempfile::tempdir().expect("a directory"), TestCluster::new(1));
    let store = open_store(&dir.path().join("store")).expect("opened");
    let shared = Arc::clone(&store);
    let open = move |group: GroupId| Partition::open(&shared, group.0).map_err(io::Error::other);
    let node = cluster.open(NodeId(1), ApplyThreads::new(1, open));
    let group = node.group(GroupId(1));
    node.create_group(cluster.group_of_all(group.id())).wait().expect("created");
    eventually("a leader", || group.propose("a=1").wait().ok());
    let last = group.propose("a=2").wait().expect("applied").index;
    store.sync().expect("synced");
    eventually("compaction", || group.compact(last).wait().ok());
}

#[test]
fn highest_partition_id_works() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open_store(&dir.path().join("store")).expect("opened");
    let mut partition = Partition::open(&store, u64::MAX).expect("opened");
    set(&mut partition);
    assert!(!partition.is_empty().expect("it can be read"));
}

const SNAPSHOT_POSITION: LogPosition = LogPosition { index: LogIndex(100), term: Term(2) };

fn snapshot_base() -> Base {
    Base::at(SNAPSHOT_POSITION)
}

/// Returns the chunks of a snapshot with the pairs `key-1=value-1` to `key-100=value-100`.
fn snapshot_chunks(chunk_bytes: usize) -> Vec<Bytes> {
    let dir = tempfile::tempdir().expect("a directory");
    let mut partition = Partition::open(&open_store(&dir.path().join("store")).expect("opened"), 1).expect("opened");
    let data: Vec<Bytes> = (1..=100).map(|number| format!("key-{number}=value-{number}").into()).collect();
    let commands = (1..).zip(&data).map(|(index, data)| Command { index: LogIndex(index), term: Term(2), data });
    partition.set(commands).expect("written");
    let mut source = partition.snapshot().expect("readable").expect("supported");
    std::iter::from_fn(|| source.next(chunk_bytes).expect("readable")).collect()
}

#[test]
fn snapshot_is_read_in_chunks_and_installed_from_any_split() {
    let chunks = snapshot_chunks(256);
    assert!(chunks.len() > 10 && chunks.iter().all(|chunk| chunk.len() < 2 * 256));
    let dir = tempfile::tempdir().expect("a directory");
    let mut old = Partition::open(&open_store(&dir.path().join("store")).expect("opened"), 1).expect("opened");
    set(&mut old);

    let mut sink = old.restore().expect("opened").expect("supported");
    chunks.concat().chunks(7).for_each(|chunk| sink.write(chunk).expect("written"));
    assert_eq!(old.read(&"key".into()).expect("read"), "value", "the old state is served until `finish`");
    let mut new = sink.finish(&snapshot_base()).expect("installed");

    assert_eq!(new.durable().expect("known").expect("on disk").position, SNAPSHOT_POSITION);
    assert_eq!(new.read(&"key".into()).expect("read"), "");
    for number in 1..=100 {
        assert_eq!(new.read(&format!("key-{number}").into()).expect("read"), format!("value-{number}"));
    }
}

#[test]
fn abandoned_or_truncated_snapshot_changes_nothing() {
    let snapshot = snapshot_chunks(256).concat();
    let dir = tempfile::tempdir().expect("a directory");
    let mut partition = Partition::open(&open_store(&dir.path().join("store")).expect("opened"), 1).expect("opened");
    set(&mut partition);
    let mut sink_with = |bytes| {
        let mut sink = partition.restore().expect("opened").expect("supported");
        sink.write(bytes).expect("written");
        sink
    };

    drop(sink_with(&snapshot));
    assert!(sink_with(&snapshot[..snapshot.len() - 1]).finish(&snapshot_base()).is_err());

    assert_eq!(partition.read(&"key".into()).expect("read"), "value");
    assert_eq!(partition.read(&"key-1".into()).expect("read"), "");
    assert_eq!(std::fs::read_dir(dir.path()).expect("listed").count(), 1, "only the database is left");
}

#[test]
fn engine_passes_the_conformance_kit() {
    static STORES: Mutex<BTreeMap<PathBuf, Weak<Store>>> = Mutex::new(BTreeMap::new());

    let open = |directory: &Path| {
        if directory.join("crashed").exists() {
            fs::rename(directory.join("crashed"), directory.join("store"))?;
        }

        // A background fsync of the previous instance may still hold the file's lock.
        let store = eventually("the database", || open_store(&directory.join("store")).ok());
        STORES.lock().unwrap().insert(directory.to_owned(), Arc::downgrade(&store));
        Ok(move |group: GroupId| Partition::open(&store, group.0).map_err(io::Error::other))
    };

    // A copy of a redb file opens at its last durable commit.
    let lose_power = |directory: &Path| {
        let store = STORES.lock().unwrap()[directory].upgrade().expect("the store is open");
        let _no_sync = store.database.begin_write().expect("the transaction starts");
        fs::copy(directory.join("store"), directory.join("crashed")).map(drop)
    };

    let fixture = Fixture::engines(open)
        .keys(|number| (number % 200).to_string())
        .commands(|key, number| [key, format!("={number}").as_bytes()].concat())
        .queries(<[u8]>::to_vec)
        .lose_power(lose_power);
    assert_eq!(fixture.check(1).unwrap().skipped, ["checksums, because the storage has none"]);
}
