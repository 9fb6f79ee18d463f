//! A lack of descriptors or memory delays a sync, and loses nothing.

use super::*;
use crate::directory::{checked_manifest_id, point_to_manifest};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::fs::{self, File};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Is set in the process that runs only the test with few descriptors.
const CHILD_VARIABLE: &str = "RAFTYARD_TEST_FEW_DESCRIPTORS";
const ROUNDS: u32 = 12;
/// So many keys do not fit into a frame of the journal, so each sync must open files.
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
    let (directory, store) = new_store();
    setrlimit(Resource::Nofile, Rlimit { current: Some(128), ..getrlimit(Resource::Nofile) }).unwrap();

    for round in 0..ROUNDS {
        put(&store, round * ROUND_KEYS..(round + 1) * ROUND_KEYS);
        let is_synced = AtomicBool::new(false);
        let held = take_all_descriptors();

        let result = std::thread::scope(|scope| {
            scope.spawn(|| return_descriptors(held, &is_synced));

            let result = store.sync();
            is_synced.store(true, Ordering::Relaxed);
            result
        });
        result.unwrap();

        // A flush in the background may have failed after the sync.
        store.engine.flush().unwrap();
    }

    crash(store);
    assert!(contents(&open(directory.path()).unwrap()).unwrap() == numbered(0..ROUNDS * ROUND_KEYS));
}

fn take_all_descriptors() -> Vec<File> {
    std::iter::from_fn(|| File::open("/dev/null").ok()).collect()
}

/// Closes one file at a time, so that the attempts of a sync fail at later and later steps.
fn return_descriptors(mut held: Vec<File>, is_synced: &AtomicBool) {
    while !is_synced.load(Ordering::Relaxed) {
        std::thread::sleep(Duration::from_millis(30));
        held.pop();
    }
}

#[test]
fn a_shortage_after_the_manifest_was_replaced_does_not_break_the_store() {
    let (directory, store) = new_store();
    let tree = store.engine.tables.path().to_owned();
    let pointer = fs::read(tree.join("current")).unwrap();

    let id = checked_manifest_id(&tree).unwrap();
    fs::copy(tree.join(format!("v{id}")), tree.join(format!("v{}", id + 1))).unwrap();
    point_to_manifest(&tree, id + 1).unwrap();

    put(&store, 0..10);
    fail_flushes(&store.engine, Some(io::ErrorKind::OutOfMemory));
    assert!(store.engine.flush().is_err());
    assert_eq!(fs::read(tree.join("current")).unwrap(), pointer);

    fail_flushes(&store.engine, None);
    store.sync().unwrap();
    crash(store);
    assert!(contents(&open(directory.path()).unwrap()).unwrap() == numbered(0..10));
}
