//! The resources of the process. A lack of them delays only the tables or a sync, and loses nothing.

use super::*;
use crate::error::is_shortage;
use raftyard_node::service::resident_memory;
use raftyard_testkit::wait_until;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::fs::File;
use std::process::Command;
use std::sync::Mutex;

/// Is set in the process that runs only one of these tests.
const CHILD_VARIABLE: &str = "RAFTYARD_TEST_OWN_PROCESS";
const ROUNDS: u32 = 12;
/// A few rounds fill the buffers, so the flushes meet the shortage too.
const ROUND_KEYS: u32 = 300;

#[test]
fn syncs_succeed_while_another_thread_takes_all_descriptors() {
    in_own_process(sync_with_few_descriptors);
}

#[test]
fn an_incomplete_frame_gives_its_space_back_and_is_written_again() {
    in_own_process(|| {
        let (directory, store) = new_store();
        store.engine.stop();
        let length = || journal_files(&directory)[0].metadata().unwrap().len();
        let before = length();
        put(&store, 0..100);

        let limit = getrlimit(Resource::Fsize);
        setrlimit(Resource::Fsize, Rlimit { current: Some(50 * VALUE_BYTES), ..limit }).unwrap();
        store.engine.sync().unwrap_err();
        assert_eq!(length(), before);

        setrlimit(Resource::Fsize, limit).unwrap();
        store.sync().unwrap();
        crash(store);
        assert!(contents(&open(directory.path()).unwrap()).unwrap() == numbered(0..100));
    });
}

#[test]
fn the_process_does_not_grow_with_each_thread_that_has_filled_a_buffer() {
    const THREADS: usize = 12;
    const BUFFER_BYTES: u64 = 16 << 20;

    in_own_process(|| {
        let (_directory, store) = new_store();
        let before = resident_memory().unwrap();
        let turn = Mutex::new(());
        let all_done = std::sync::Barrier::new(THREADS);

        // The allocator would reuse the arena of a thread that has exited, and would shrink an arena whose end is free.
        let fill = || {
            let turn = lock(&turn);
            store.sync().unwrap();

            let count = (BUFFER_BYTES / VALUE_BYTES) as u32;
            for number in 0..count {
                run(&store, &KeyRange::default(), |transaction| transaction.put(key(number), [1; 4000]).unwrap());
            }

            let kept = vec![vec![1_u8; 4000]; 64];
            clear(&store, 0..count);
            drop(turn);
            all_done.wait();
            kept
        };
        let _kept = std::thread::scope(|scope| [(); THREADS].map(|()| scope.spawn(fill)).map(|thread| thread.join()));

        wait_until("the memory is released", || resident_memory().unwrap() < before + 6 * BUFFER_BYTES);
    });
}

/// Runs the current test in a new process, which ignores the signal for a file that exceeds its limit.
fn in_own_process(test: fn()) {
    if std::env::var_os(CHILD_VARIABLE).is_some() {
        return test();
    }

    let name = std::thread::current().name().unwrap().to_owned();
    let mut child = Command::new("sh");
    child.args(["-c", r#"trap '' XFSZ; exec "$0" --exact "$1""#]).arg(std::env::current_exe().unwrap()).arg(name);
    let output = child.env(CHILD_VARIABLE, "1").output().unwrap();

    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && report.contains("1 passed"), "{report}");
}

fn sync_with_few_descriptors() {
    let directory = tempfile::tempdir().unwrap();
    let store = open_with(directory.path(), 8 << 20).unwrap();
    setrlimit(Resource::Nofile, Rlimit { current: Some(256), ..getrlimit(Resource::Nofile) }).unwrap();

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
