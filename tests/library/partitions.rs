//! What the engine of the example with partitions says that it holds.

#[path = "../../examples/partitions/engine.rs"]
mod example;

use example::{Partition, open_store};
use raftyard::testing::TestCluster;
use raftyard::{ApplyThreads, Bytes, Command, Engine, GroupId, LogIndex, NodeId, Term};
use std::io;
use std::sync::Arc;

fn set(partition: &mut Partition) {
    let command = Command { index: LogIndex(2), term: Term(1), data: &Bytes::from_static(b"key=value") };
    partition.set([command].into_iter()).expect("written");
}

/// A group that is restarted finds what it wrote since the last sync, and its log is given up as far as it says.
#[test]
fn what_a_partition_is_opened_with_is_on_the_disk() {
    let dir = tempfile::tempdir().expect("a directory");
    let (path, crashed) = (dir.path().join("store"), dir.path().join("crashed"));
    let durable = |store, id| {
        let partition = Partition::open(store, id).expect("opened");
        partition.durable().expect("it knows").expect("it has a disk").position
    };
    let store = open_store(&path).expect("opened");
    // The store's own first sync may come in between.
    (1..=20).for_each(|id| set(&mut Partition::open(&store, id).expect("opened")));
    let said = durable(&store, 20);
    let no_sync = store.database.begin_write().expect("begun");
    std::fs::copy(&path, &crashed).expect("copied");
    drop(no_sync);
    assert_eq!(durable(&open_store(&crashed).expect("opened"), 20), said);
}

#[test]
fn the_last_commands_of_a_partition_become_durable_though_no_more_come() {
    let (dir, cluster) = (tempfile::tempdir().expect("a directory"), TestCluster::new(1));
    let store = open_store(&dir.path().join("store")).expect("opened");
    let shared = Arc::clone(&store);
    let open = move |group: GroupId| Partition::open(&shared, group.0).map_err(io::Error::other);
    let node = [cluster.open(NodeId(1), ApplyThreads::new(1, open))];
    let group = node[0].group(GroupId(1));
    node[0].create_group(cluster.group_of_all(group.id())).wait().expect("created");
    crate::text::write(&node, group.id(), "a=1");
    let last = group.propose("a=2").wait().expect("applied").index;
    store.sync().expect("synced");
    crate::text::eventually("compaction", || group.compact(last).wait().ok());
}

#[test]
fn the_highest_id_is_a_partition_like_any_other() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open_store(&dir.path().join("store")).expect("opened");
    let mut partition = Partition::open(&store, u64::MAX).expect("opened");
    set(&mut partition);
    assert!(!partition.is_empty().expect("it can be read"));
}
