//! Checks missing files, interrupted writes and a full disk.

use super::*;
use crate::error::{is_corrupt, is_no_space};
use raftyard_cluster::{Cluster, ClusterConfig, NodeSpec};
use raftyard_node::{NodeId, testing::TestCluster};
use raftyard_testkit::{eventually, wait_until};
use std::fs;

/// Returns a closed store with 50 pairs in one table.
fn closed_store() -> TempDir {
    let (directory, store) = new_store();
    put(&store, 0..50);
    directory
}

#[test]
fn a_missing_truncated_or_changed_file_is_an_error() {
    let directory = closed_store();
    let files = [table_files(&directory), journal_files(&directory), vec![directory.path().join("version")]].concat();
    let saved: Vec<_> = files.iter().map(|file| fs::read(file).unwrap()).collect();

    for (file, intact) in files.iter().zip(&saved) {
        let check = |what: &str| {
            let result = open(directory.path()).and_then(|store| contents(&store));
            assert!(result.is_err(), "{} is {what}", file.display());

            files.iter().zip(&saved).for_each(|(file, bytes)| fs::write(file, bytes).unwrap());
        };

        fs::remove_file(file).unwrap();
        check("missing");

        // A journal without frames consists of its short header.
        let is_only_header = intact.len() == 4096;
        for length in [0, if is_only_header { 10 } else { intact.len() / 2 }] {
            fs::write(file, &intact[..length]).unwrap();
            check("truncated");
        }

        let section_count = intact.windows(4).rposition(|window| window == b"TOC!").map(|start| start + 7);
        for position in [10].into_iter().chain(section_count) {
            let mut changed = intact.clone();
            changed[position] ^= 0xff;
            fs::write(file, changed).unwrap();
            check("changed");
        }
    }

    assert!(contents(&open(directory.path()).unwrap()).unwrap() == numbered(0..50));
}

#[test]
fn the_torn_files_of_an_interrupted_flush_are_deleted() {
    let directory = closed_store();
    let torn = ["tree/tables/77", ".tmp77"].map(|name| directory.path().join(name));
    torn.iter().for_each(|path| fs::write(path, [0; 5000]).unwrap());

    assert!(contents(&open(directory.path()).unwrap()).unwrap() == numbered(0..50));
    assert!(!torn.iter().any(|path| path.exists()));
}

#[test]
fn a_torn_frame_of_the_journal_is_dropped_unless_it_was_synced() {
    for torn_offset in [0, 1000] {
        let (directory, store) = new_store();
        let journal = journal_files(&directory).remove(0);
        let [first, mut second] = [0..3, 3..6].map(|numbers| {
            put(&store, numbers);
            store.sync().unwrap();
            fs::read(&journal).unwrap()
        });
        crash(store);

        second[first.len() + torn_offset..][..512].fill(0);
        fs::write(&journal, &second).unwrap();
        let result = open(directory.path()).and_then(|store| {
            let read = contents(&store);
            crash(store);
            read
        });
        assert!(is_corrupt(&result.unwrap_err()));

        // With the earlier header, the second sync has not completed.
        second[..first.len()].copy_from_slice(&first);
        fs::write(&journal, &second).unwrap();
        assert!(contents(&open(directory.path()).unwrap()).unwrap() == numbered(0..3));
    }
}

#[test]
fn a_crash_finds_the_tables_of_the_last_sync() {
    let directory = closed_store();
    let engine = Engine::open(directory.path(), &LsmConfig::default()).unwrap();
    let cleared = vec![data_span(&KeyRange::default())];
    engine.commit(Changes { cleared, ..Changes::default() }).unwrap();

    fail_writes(&engine, Some(io::ErrorKind::Other));
    engine.sync().unwrap_err();
    assert!(!engine.folder.delete_obsolete());

    fail_writes(&engine, None);
    engine.sync().unwrap();
    assert!(engine.folder.delete_obsolete());
}

#[test]
fn an_interrupted_creation_continues_but_a_foreign_or_busy_directory_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("store");
    crash(open(&path).unwrap());
    fs::remove_file(path.join("version")).unwrap();
    fs::write(path.join("tree/journal-1"), "torn").unwrap();
    let _store = open(&path).unwrap();

    assert_eq!(open(&path).unwrap_err().kind(), io::ErrorKind::ResourceBusy);
    assert_eq!(open(directory.path()).unwrap_err().kind(), io::ErrorKind::DirectoryNotEmpty);
}

#[test]
fn a_sync_waits_for_space_and_a_failed_flush_leaves_no_table() {
    let (directory, store) = new_store();
    put(&store, 0..300);
    fail_writes(&store.engine, Some(io::ErrorKind::StorageFull));
    flush_all(&store.engine).unwrap_err();
    wait_until("the incomplete table is deleted", || table_files(&directory).is_empty());

    std::thread::scope(|scope| {
        let sync = scope.spawn(|| store.sync());
        let error = eventually("commits fail", || store.begin().unwrap().commit(&[]).err());

        fail_writes(&store.engine, None);
        sync.join().unwrap().unwrap();
        assert!(is_no_space(&error));
    });

    crash(store);
    assert!(contents(&open(directory.path()).unwrap()).unwrap() == numbered(0..300));
}

#[test]
fn puts_leave_the_last_space_to_deletions() {
    let (_directory, store) = new_store();
    put(&store, 0..2);
    let try_put = || {
        let mut batch = store.begin()?;
        batch.apply(Request::new(&key(2), &value(2), &KeyRange::default()))?;
        batch.commit(&[])
    };

    *lock(&store.engine.folder.injected_free_bytes) = Some(3 << 20);
    store.sync().unwrap();
    assert!(is_no_space(&try_put().unwrap_err()));
    delete(&store, 0..1);

    *lock(&store.engine.folder.injected_free_bytes) = None;
    try_put().unwrap();
    assert!(contents(&store).unwrap() == numbered(1..3));
}

#[test]
fn the_writes_of_a_cluster_resume_after_a_full_disk() {
    let (_directory, store) = new_store();
    let network = TestCluster::new(1);
    let config = ClusterConfig::new([NodeSpec::new(NodeId(1), ([127, 0, 0, 1], 7001).into())]);
    let cluster = Cluster::open(network.builder(NodeId(1)), config, store.clone()).unwrap();
    let write = |key: &'static str| cluster.propose(key, "value").wait();
    eventually("the first write", || write("before").ok());

    fail_writes(&store.engine, Some(io::ErrorKind::StorageFull));
    store.engine.sync().unwrap_err();
    let during = write("during");

    fail_writes(&store.engine, None);
    assert!(during.is_err());
    eventually("writes resume", || write("after").ok());
    assert_eq!(eventually("a read", || cluster.read("before", "").wait().ok()), "value");
    cluster.shutdown().unwrap();
}
