//! Opens and converts a store of format 1. `tests/released` has a store that release 0.1.5 has really written.

use super::*;
use crate::keys::data_key;
use lsm_tree::{AbstractTree, Config, SequenceNumberCounter};
use raftyard_cluster::{Cluster, ClusterConfig, NodeSpec};
use raftyard_node::{NodeId, testing::TestCluster};
use raftyard_testkit::wait_until;
use std::fs;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const OLD_FORMAT: &str = "raftyard-lsm 1\n";

fn stored(area: u64, number: u32) -> Vec<u8> {
    [&area.to_be_bytes()[..], &data_key(&key(number))].concat()
}

/// Returns a store with the keys 0 to 9 and 25 to 59. Its tables also have old versions, deletions and an unused area.
fn old_store() -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("tree");
    let tree = Config::new(&path, SequenceNumberCounter::default(), SequenceNumberCounter::default()).open().unwrap();

    for number in 0..60 {
        tree.insert(stored(1, number), "old", 10);
        tree.insert(stored(1, number), if number < 5 { "newer".into() } else { value(number).to_vec() }, 11);
    }
    tree.flush_active_memtable(0).unwrap();

    (0..5).for_each(|number| _ = tree.insert(stored(1, number), &value(number)[..], 12));
    (10..20).for_each(|number| _ = tree.remove(stored(1, number), 12));
    (25..30).for_each(|number| _ = tree.insert(stored(7, number), &value(number)[..], 12));

    let extents = [(1_u64, data_key(&key(20))), (7, data_key(&key(30))), (1, [2].into())];
    let encode = |(area, end): &(u64, lsm_tree::Slice)| {
        [&area.to_le_bytes(), &(end.len() as u32).to_le_bytes()[..], end].concat()
    };
    tree.insert([0, !13_u64].map(u64::to_be_bytes).concat(), extents.iter().flat_map(encode).collect::<Vec<u8>>(), 13);
    tree.flush_active_memtable(0).unwrap();

    let header = [13_u64, 4096].map(u64::to_le_bytes).concat();
    let prefix = [16, xxh3_64_with_seed(&header, 0)].map(u64::to_le_bytes).concat();
    fs::write(path.join("journal"), [prefix, header].concat()).unwrap();
    fs::write(directory.path().join("version"), OLD_FORMAT).unwrap();
    directory
}

fn is_old(directory: &Path) -> bool {
    fs::read_to_string(directory.join("version")).unwrap() == OLD_FORMAT
}

#[track_caller]
fn assert_has(store: &LsmStore, numbers: impl Iterator<Item = u32>) {
    let expected = numbered(numbers);
    assert!(contents(store).unwrap() == expected);

    run(store, &KeyRange::default(), |view| {
        let backward = view.scan(&KeyRange::default(), Direction::Backward).map(Result::unwrap);
        assert!(backward.eq(expected.iter().rev().cloned()));

        let found = (0..100).filter_map(|number| Some((key(number), view.get(key(number)).unwrap()?)));
        assert!(found.eq(expected.iter().cloned()));
    });
}

#[test]
fn an_old_store_keeps_its_format_and_its_synced_writes_until_it_may_be_converted() {
    let directory = old_store();
    let tables = table_files(&directory);

    let store = open(directory.path()).unwrap();
    assert_has(&store, (0..10).chain(25..60));
    put(&store, 22..25);
    delete(&store, 0..1);
    store.sync().unwrap();
    crash(store);

    let store = open(directory.path()).unwrap();
    assert_has(&store, (1..10).chain(22..60));
    put(&store, 60..61);
    drop(store);
    assert!(is_old(directory.path()) && table_files(&directory) == tables);

    let store = open(directory.path()).unwrap();
    store.engine.allow_conversion();
    wait_until("the old manifest is deleted", || !directory.path().join("tree/current").exists());
    crash(store);

    assert!(!is_old(directory.path()));
    assert_has(&open(directory.path()).unwrap(), (1..10).chain(22..61));
}

#[test]
fn an_interrupted_conversion_starts_again() {
    let directory = old_store();
    let store = open(directory.path()).unwrap();
    fail_writes(&store.engine, Some(io::ErrorKind::Other));
    store.engine.convert().unwrap_err();
    drop(store);
    assert!(is_old(directory.path()));

    let store = open(directory.path()).unwrap();
    store.engine.convert().unwrap();
    crash(store);
    assert_has(&open(directory.path()).unwrap(), (0..10).chain(25..60));
}

#[test]
fn a_write_that_the_old_journal_cannot_store_converts_the_store() {
    let directory = old_store();
    let store = open(directory.path()).unwrap();
    clear(&store, 30..50);
    store.sync().unwrap();
    crash(store);

    assert_has(&open(directory.path()).unwrap(), (0..10).chain(25..30).chain(50..60));
}

#[test]
fn old_tables_are_measured_and_replaced_by_compactions() {
    let directory = old_store();
    let tables = table_files(&directory);
    let store = open(directory.path()).unwrap();
    store.engine.convert().unwrap();

    let stored: u64 = runs(&store, &range(0..60)).iter().map(|run| run.bytes().unwrap()).sum();
    assert!((50..70).contains(&(stored / VALUE_BYTES)), "{stored}");

    store.engine.forest.all_trees().iter().for_each(|tree| tree.request_compaction(true));
    wait_until("the old tables are deleted", || !tables.iter().any(|table| table.exists()));
    assert_has(&store, (0..10).chain(25..60));
}

#[test]
fn a_node_converts_its_store_only_if_it_needs_no_peer_or_has_reached_one() {
    let network = TestCluster::new(2);
    let specs = [1, 2].map(|id: u16| NodeSpec::new(NodeId(id.into()), ([127, 0, 0, 1], 7000 + id).into()));
    let mut config = ClusterConfig::new(specs);
    config.replicas = 2;

    let directory = old_store();
    let store = open(directory.path()).unwrap();
    delete(&store, 0..60);
    let first = Cluster::open(network.builder(NodeId(1)), config.clone(), store.clone()).unwrap();
    store.sync().unwrap();
    assert!(is_old(directory.path()));

    let (_other_directory, other) = new_store();
    let _second = Cluster::open(network.builder(NodeId(2)), config, other).unwrap();
    wait_until("the store is converted", || !is_old(directory.path()));
    first.shutdown().unwrap();
}
