//! The store's tests. They are inside the crate, because they inject errors and inspect the layout.

mod cluster;
mod commands;
mod conformance;
mod failures;
mod model;
mod shortages;
mod space;

use crate::changes::Changes;
use crate::command_log::CommandLog;
use crate::directory::entries;
use crate::engine::Engine;
use crate::transaction::Rules;
use crate::{LsmStore, Transaction, View, lock};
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
    LsmStore::open(path, |command, transaction| transaction.put(command.key, command.data).map(|()| Bytes::new()), get)
}

fn get(query: Request<'_>, view: &View<'_>) -> io::Result<Bytes> {
    Ok(view.get(query.key)?.unwrap_or_default())
}

fn new_store() -> (TempDir, LsmStore) {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path()).unwrap();
    (directory, store)
}

/// Makes each flush fail after it has written its tables.
fn fail_flushes(engine: &Engine, kind: Option<io::ErrorKind>) {
    *lock(&engine.tables.injected_error) = kind;
}

/// Closes the store without its unsynced writes.
fn crash(store: LsmStore) {
    fail_flushes(&store.engine, Some(io::ErrorKind::Other));
}

/// Commits `command` as the only command of a partition.
fn run(store: &LsmStore, range: &KeyRange, command: impl FnOnce(&mut Transaction<'_>)) {
    let engine = &*store.engine;
    let mut changes = Changes::default();

    let view = View::new(engine, &mut changes, range, Rules::Command);
    command(&mut Transaction { view, engine, log: &mut CommandLog::default() });
    engine.commit(changes).unwrap();
}

fn key(number: u32) -> Bytes {
    format!("{number:06}").into()
}

fn range(numbers: Range<u32>) -> KeyRange {
    KeyRange::new(key(numbers.start), key(numbers.end))
}

fn value(number: u32) -> Bytes {
    number.to_le_bytes().repeat(VALUE_BYTES as usize / 4).into()
}

fn numbered(numbers: impl Iterator<Item = u32>) -> Vec<(Bytes, Bytes)> {
    numbers.map(|number| (key(number), value(number))).collect()
}

fn put(store: &LsmStore, numbers: Range<u32>) {
    run(store, &KeyRange::default(), |transaction| {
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
    let mut pairs = Vec::new();
    store.scan_pairs(&KeyRange::default(), Direction::Forward, &mut |key, value| {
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
