//! A lack of descriptors or memory delays only the tables, and loses nothing.

use super::*;
use crate::error::is_shortage;
use raftyard_testkit::wait_until;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::fs::File;
use std::process::Command;
use std::sync::Mutex;

/// Is set in the process that runs only the test with few descriptors.
const CHILD_VARIABLE: &str = "RAFTYARD_TEST_FEW_DESCRIPTORS";
const ROUNDS: u32 = 12;
/// A few rounds fill the buffers, so the flushes meet the shortage too.
const ROUND_KEYS: u32 = 300;

#[test]
fn syncs_succeed_while_another_thread_takes_all_descriptors() {
    if std::env::var_os(CHILD_VARIABLE).is_some() {
        return sync_with_few_descriptors();
    }

    // The limit applies to the whole process.
    let name = std::thread::current().name().unwrap().to_owned();
    let mut child = Command::new(std::env::current_exe().unwrap());
    let output = child.args(["--exact", &name]).env(CHILD_VARIABLE, "1").output().unwrap();

    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && report.contains("1 passed"), "{report}");
}

fn sync_with_few_descriptors() {
    let directory = tempfile::tempdir().unwrap();
    let store = open_with(directory.path(), 8 << 20).unwrap();
    setrlimit(Resource::Nofile, Rlimit { current: Some(128), ..getrlimit(Resource::Nofile) }).unwrap();

    for round in 0..ROUNDS {
        put(&store, round * ROUND_KEYS..(round + 1) * ROUND_KEYS);
        let held = take_all_descriptors();

        store.sync().unwrap();
        flush_while_descriptors_return(&store, held);
    }

    commit_during_a_shortage(&store);

    store.sync().unwrap();
    crash(store);
    assert!(contents(&open(directory.path()).unwrap()).unwrap() == numbered(0..ROUNDS * ROUND_KEYS));

    read_during_a_shortage(directory.path());
}

/// The buffers fill up, because no table can be written.
fn commit_during_a_shortage(store: &LsmStore) {
    let held = take_all_descriptors();

    std::thread::scope(|scope| {
        let writer =
            scope.spawn(|| (0..ROUNDS).for_each(|round| put(store, round * ROUND_KEYS..(round + 1) * ROUND_KEYS)));

        wait_until("the buffers are full", || store.engine.budget.buffered_bytes() >= 8 << 20 || writer.is_finished());
        drop(held);
    });
}

/// The first run of the command has no descriptor for the table, and ends the shortage.
fn read_during_a_shortage(directory: &Path) {
    static HELD: Mutex<Vec<File>> = Mutex::new(Vec::new());

    let read = |command: Request<'_>, transaction: &mut Transaction<'_>| {
        let found = transaction.get(command.key);
        lock(&HELD).clear();
        found.map(Option::unwrap_or_default)
    };
    let store = LsmStore::open(directory, read, get).unwrap();
    *lock(&HELD) = take_all_descriptors();

    let response = store.begin().unwrap().apply(Request::new(&key(7), &key(7), &KeyRange::default()));
    assert_eq!(response.unwrap(), value(7));
}

fn take_all_descriptors() -> Vec<File> {
    std::iter::from_fn(|| File::open("/dev/null").ok()).collect()
}

/// Closes one file at a time, so that the attempts fail at later and later steps.
fn flush_while_descriptors_return(store: &LsmStore, mut held: Vec<File>) {
    while let Err(error) = flush_all(&store.engine) {
        assert!(is_shortage(&error) && held.pop().is_some(), "{error}");
    }
}
