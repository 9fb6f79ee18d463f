//! The store's tests. They are inside the crate, because they inject errors and inspect the trees.

mod cluster;
mod commands;
mod conformance;
mod conversion;
mod damage;
mod failures;
mod model;
mod scale;
mod shortages;
mod space;

use crate::changes::Changes;
use crate::command_log::CommandLog;
use crate::directory::entries;
use crate::engine::Engine;
use crate::flush::flush_all;
use crate::keys::data_span;
use crate::run::Runs;
use crate::transaction::Rules;
use crate::{LsmConfig, LsmStore, Transaction, View, lock};
use raftyard_cluster::{Direction, KeyRange, PartitionSink, PartitionStore, Request};
use raftyard_node::Bytes;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

const VALUE_BYTES: u64 = 4000;

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().unwrap())
}

/// A command sets its key, and a query returns the key's value.
fn open(path: &Path) -> io::Result<LsmStore> {
    open_with(path, 64 << 20)
}

fn open_with(path: &Path, buffer_bytes: u64) -> io::Result<LsmStore> {
    let config = LsmConfig { buffer_bytes, ..LsmConfig::default() };
    let set = |command: Request<'_>, transaction: &mut Transaction<'_>| {
        transaction.put(command.key, command.data).map(|()| Bytes::new())
    };

    LsmStore::open_with(path, &config, set, get)
}

fn get(query: Request<'_>, view: &View<'_>) -> io::Result<Bytes> {
    Ok(view.get(query.key)?.unwrap_or_default())
}

fn new_store() -> (TempDir, LsmStore) {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path()).unwrap();
    (directory, store)
}

/// Makes each sync fail before it writes, and each table fail after it was written.
fn fail_writes(engine: &Engine, kind: Option<io::ErrorKind>) {
    *lock(&engine.folder.injected_error) = kind;
}

/// Closes the store without its unsynced writes.
fn crash(store: LsmStore) {
    fail_writes(&store.engine, Some(io::ErrorKind::Other));
}

/// Commits `command` as the only command of a partition.
fn run(store: &LsmStore, range: &KeyRange, command: impl FnOnce(&mut Transaction<'_>)) {
    let engine = &*store.engine;
    let mut changes = Changes::default();

    let moment = engine.forest.partition(&data_span(range));
    let view = View::new(&moment, &mut changes, range, Rules::Command);
    command(&mut Transaction { view, log: &mut CommandLog::default(), is_full: false });
    drop(moment);
    engine.commit(changes).unwrap();
}

fn flush(store: &LsmStore) {
    flush_all(&store.engine).unwrap();
}

/// Returns the runs of the tree that has the first key of `range`.
fn runs(store: &LsmStore, range: &KeyRange) -> Runs {
    store.engine.forest.trees(&data_span(range))[0].runs()
}

fn key(number: u32) -> Bytes {
    format!("{number:06}").into()
}

fn range(numbers: Range<u32>) -> KeyRange {
    KeyRange::new(key(numbers.start), key(numbers.end))
}

/// The bytes cannot be compressed, so a test can find them in the files.
fn value(number: u32) -> Bytes {
    let word = |index: u64| xxhash_rust::xxh3::xxh3_64_with_seed(&number.to_le_bytes(), index).to_le_bytes();
    (0..VALUE_BYTES / 8).flat_map(word).collect()
}

fn numbered(numbers: impl Iterator<Item = u32>) -> Vec<(Bytes, Bytes)> {
    numbers.map(|number| (key(number), value(number))).collect()
}

fn put(store: &LsmStore, numbers: Range<u32>) {
    put_in(store, &KeyRange::default(), numbers);
}

fn put_in(store: &LsmStore, partition: &KeyRange, numbers: Range<u32>) {
    run(store, partition, |transaction| {
        numbers.for_each(|number| transaction.put(key(number), value(number)).unwrap());
    });
}

fn delete(store: &LsmStore, numbers: impl Iterator<Item = u32>) {
    run(store, &KeyRange::default(), |transaction| numbers.for_each(|number| transaction.delete(key(number)).unwrap()));
}

fn clear(store: &LsmStore, numbers: Range<u32>) {
    let mut batch = store.begin().unwrap();
    batch.clear(&range(numbers)).unwrap();
    batch.commit(&[]).unwrap();
}

fn receive(store: &LsmStore, range: &KeyRange, pairs: &[(Bytes, Bytes)]) -> Box<dyn PartitionSink> {
    let mut sink = store.restore(range).unwrap();
    for field in pairs.iter().flat_map(|(key, value)| [key, value]) {
        sink.write(&(field.len() as u32).to_le_bytes()).unwrap();
        sink.write(field).unwrap();
    }

    sink
}

fn contents(store: &LsmStore) -> io::Result<Vec<(Bytes, Bytes)>> {
    contents_of(store, &KeyRange::default())
}

fn contents_of(store: &LsmStore, range: &KeyRange) -> io::Result<Vec<(Bytes, Bytes)>> {
    let mut pairs = Vec::new();
    store.scan_pairs(range, Direction::Forward, &mut |key, value| {
        pairs.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        true
    })?;

    Ok(pairs)
}

fn table_files(directory: &TempDir) -> Vec<PathBuf> {
    entries(&directory.path().join("tree/tables")).unwrap()
}

fn table_bytes(directory: &TempDir) -> u64 {
    table_files(directory).iter().filter_map(|path| path.metadata().ok()).map(|metadata| metadata.len()).sum()
}

/// Flips one bit of a value in each file that has it, and returns those files.
fn corrupt_value(files: Vec<PathBuf>, number: u32) -> Vec<PathBuf> {
    let pattern = value(number).slice(1000..1016);
    let corrupt = |file: &PathBuf| {
        let bytes = std::fs::read(file).unwrap();
        let Some(position) = bytes.windows(pattern.len()).position(|window| window == pattern) else { return false };

        let file = std::fs::File::options().write(true).open(file).unwrap();
        std::os::unix::fs::FileExt::write_all_at(&file, &[bytes[position] ^ 1], position as u64).is_ok()
    };

    let corrupted: Vec<_> = files.into_iter().filter(corrupt).collect();
    assert!(!corrupted.is_empty(), "no file has the value");
    corrupted
}

fn journal_files(directory: &TempDir) -> Vec<PathBuf> {
    ["tree/journal-0", "tree/journal-1"].map(|name| directory.path().join(name)).into()
}
