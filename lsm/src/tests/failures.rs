//! Checks corrupt files, interrupted writes and a full disk.

use super::*;
use crate::background::collect;
use crate::engine::BACKLOG_MAX;
use crate::error::{is_corrupt, is_no_space};
use crate::keys::data_key;
use lsm_tree::AbstractTree;
use raftyard_cluster::{Cluster, ClusterConfig, NodeSpec};
use raftyard_node::{NodeId, testing::TestCluster};
use raftyard_testkit::{eventually, wait_until};
use std::fs;
use std::sync::Arc;

/// Returns a closed store with 100 pairs in one table.
fn closed_store() -> TempDir {
    let (directory, store) = new_store();
    put(&store, 0..100);
    directory
}

/// Returns a closed store in which the block with key 50 is corrupt.
fn corrupt_store() -> TempDir {
    let directory = closed_store();
    corrupt_value(&directory, 50);
    directory
}

fn corrupt_value(directory: &TempDir, number: u32) {
    let pattern = value(number);

    for table in table_files(directory) {
        let mut bytes = fs::read(&table).unwrap();
        if let Some(position) = bytes.windows(pattern.len()).position(|window| window == pattern) {
            bytes[position] ^= 1;
            fs::write(table, bytes).unwrap();
        }
    }
}

#[test]
fn a_corrupt_block_fails_every_read_even_if_the_function_ignores_the_error() {
    let directory = corrupt_store();
    let store = LsmStore::open(
        directory.path(),
        |command, transaction| Ok(transaction.get(command.key).ok().flatten().unwrap_or_default()),
        |query, view| Ok(view.scan(query.range, Direction::Backward).count().to_string().into()),
    )
    .unwrap();

    let all = KeyRange::default();
    let key = key(50);
    let mut snapshot = store.snapshot(&all).unwrap();
    let errors = [
        store.begin().unwrap().apply(Request::new(&key, &key, &all)).err(),
        store.read(Request::new(&key, &key, &all)).err(),
        snapshot.next(usize::MAX).err(),
        snapshot.next(usize::MAX).err(),
        store.measure(&all).err(),
        contents(&store).err(),
    ];
    assert_eq!(errors.map(|error| error.as_ref().is_some_and(is_corrupt)), [true; 6]);
}

#[test]
fn a_corrupt_table_is_purged_after_its_corrupt_range_is_cleared() {
    let directory = corrupt_store();
    let table = table_files(&directory).remove(0);
    let store = open(directory.path()).unwrap();
    clear(&store, 40..60);

    for _ in 0..20 {
        put(&store, 0..1);
        store.engine.flush().unwrap();
    }

    wait_until("the table is deleted", || !table.exists());
    assert!(contents(&store).unwrap() == numbered((0..40).chain(60..100)));
}

#[test]
fn collections_do_not_fill_level_0_while_a_corrupt_table_blocks_compactions() {
    let directory = corrupt_store();
    let engine = Arc::new(Engine::open(directory.path(), 1 << 20).unwrap());

    for _ in 0..BACKLOG_MAX.tables + 2 {
        let writes = [(data_key(&key(0)), None)].into();
        engine.commit(Changes { writes, ..Changes::default() }).unwrap();

        let _ = engine.compact();
        let _ = collect(&engine);
    }

    assert!(engine.state().has_corrupt_table());
}

#[test]
fn a_corrupt_table_does_not_keep_the_garbage_of_other_tables() {
    let (directory, store) = new_store();
    put(&store, 0..300);
    store.engine.flush().unwrap();
    store.engine.tables.tree.major_compact(50 * VALUE_BYTES, 0).unwrap();
    drop(store);
    corrupt_value(&directory, 280);

    let store = open(directory.path()).unwrap();
    delete(&store, (0..200).chain([299]));

    wait_until("the space is free", || table_bytes(&directory) < 160 * VALUE_BYTES);
    assert!(is_corrupt(&contents(&store).unwrap_err()));
}

#[test]
fn a_missing_truncated_or_changed_file_is_an_error() {
    let directory = closed_store();
    let mut files = table_files(&directory);
    files.push(directory.path().join("version"));
    files.extend(entries(&directory.path().join("tree")).unwrap().into_iter().filter(|path| path.is_file()));

    for file in files {
        let intact = fs::read(&file).unwrap();
        let check = |what: &str| assert!(open(directory.path()).is_err(), "{} is {what}", file.display());

        fs::remove_file(&file).unwrap();
        check("missing");

        for length in [0, intact.len() / 2] {
            fs::write(&file, &intact[..length]).unwrap();
            check("truncated");
        }

        let section_count = intact.windows(4).rposition(|window| window == b"TOC!").map(|start| start + 7);
        for position in [10].into_iter().chain(section_count) {
            let mut changed = intact.clone();
            changed[position] ^= 0xff;
            fs::write(&file, changed).unwrap();
            check("changed");
        }

        fs::write(&file, intact).unwrap();
    }

    assert!(contents(&open(directory.path()).unwrap()).unwrap() == numbered(0..100));
}

#[test]
fn the_torn_files_of_an_interrupted_flush_are_deleted() {
    let directory = closed_store();
    let torn = ["tree/tables/77", "tree/v77", "tree/.tmp77"].map(|name| directory.path().join(name));
    torn.iter().for_each(|path| fs::write(path, [0; 5000]).unwrap());

    assert!(contents(&open(directory.path()).unwrap()).unwrap() == numbered(0..100));
    assert!(!torn.iter().any(|path| path.exists()));
}

#[test]
fn a_torn_frame_of_the_journal_is_dropped_unless_it_was_synced() {
    let (directory, store) = new_store();
    let journal = directory.path().join("tree/journal");
    let [first, mut second] = [0..3, 3..6].map(|numbers| {
        put(&store, numbers);
        store.sync().unwrap();
        fs::read(&journal).unwrap()
    });
    crash(store);

    second[first.len() + 100..][..512].fill(0);
    fs::write(&journal, &second).unwrap();
    assert!(is_corrupt(&open(directory.path()).unwrap_err()));

    // With the earlier header, the second sync has not completed.
    second[..first.len()].copy_from_slice(&first);
    fs::write(&journal, &second).unwrap();
    assert!(contents(&open(directory.path()).unwrap()).unwrap() == numbered(0..3));
}

#[test]
fn a_sync_after_a_failed_flush_does_not_rely_on_the_journal() {
    let (_directory, store) = new_store();
    put(&store, 0..3);
    fail_flushes(&store.engine, Some(io::ErrorKind::Other));

    store.engine.flush().unwrap_err();
    store.sync().unwrap_err();
}

#[test]
fn an_interrupted_creation_continues_but_a_foreign_or_busy_directory_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("store");
    fs::create_dir_all(path.join("tree/tables")).unwrap();
    fs::write(path.join("tree/v0"), "torn").unwrap();
    let _store = open(&path).unwrap();

    assert_eq!(open(&path).unwrap_err().kind(), io::ErrorKind::ResourceBusy);
    assert_eq!(open(directory.path()).unwrap_err().kind(), io::ErrorKind::DirectoryNotEmpty);
}

#[test]
fn a_sync_waits_for_space_and_leaves_no_incomplete_table() {
    let (directory, store) = new_store();
    put(&store, 0..300);
    fail_flushes(&store.engine, Some(io::ErrorKind::StorageFull));

    std::thread::scope(|scope| {
        let sync = scope.spawn(|| store.sync());
        let error = eventually("commits fail", || store.begin().unwrap().commit(&[]).err());

        fail_flushes(&store.engine, None);
        sync.join().unwrap().unwrap();
        assert!(is_no_space(&error));
    });
    assert_eq!(table_files(&directory).len(), 1);

    crash(store);
    assert!(contents(&open(directory.path()).unwrap()).unwrap() == numbered(0..300));
}

#[test]
fn the_writes_of_a_cluster_resume_after_a_full_disk() {
    let (_directory, store) = new_store();
    let network = TestCluster::new(1);
    let config = ClusterConfig::new([NodeSpec::new(NodeId(1), ([127, 0, 0, 1], 7001).into())]);
    let cluster = Cluster::open(network.builder(NodeId(1)), config, store.clone()).unwrap();
    let write = |key: &'static str| cluster.propose(key, "value").wait();
    eventually("the first write", || write("before").ok());

    fail_flushes(&store.engine, Some(io::ErrorKind::StorageFull));
    store.engine.flush_with_layout().unwrap_err();
    let during = write("during");

    fail_flushes(&store.engine, None);
    assert!(during.is_err());
    eventually("writes resume", || write("after").ok());
    assert_eq!(eventually("a read", || cluster.read("before", "").wait().ok()), "value");
    cluster.shutdown().unwrap();
}
