//! A `Cluster` on the Rust store, with data in the store's tables, in its journal, and only in the logs.

use crate::cluster::{open, restore, specs};
use crate::unpack;
use raftyard::cluster::{Cluster, ClusterConfig, Direction, KeyRange, PartitionStore, Request};
use raftyard::lsm::{LsmStore, Transaction, View};
use raftyard::{Bytes, ReadMode};
use raftyard_testkit::wait_until;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The commands of the application that wrote the archive. Each returns the new length of its key's value.
fn apply(command: Request, transaction: &mut Transaction) -> io::Result<Bytes> {
    let key = command.key;

    match command.data.split_first().unwrap() {
        (b'=', value) => transaction.put(key, value)?,
        (b'+', suffix) => {
            let old = transaction.get(key)?.unwrap_or_default();
            transaction.put(key, [&old, suffix].concat())?;
        }
        (b'-', _) => transaction.delete(key)?,
        (b'/', _) => transaction.delete_range(&KeyRange::with_prefix(key.clone())),
        (b'*', filler) => {
            for row in 0..150 {
                let key = [key, format!("{row:03}").as_bytes()].concat();
                transaction.put(&key, [key.clone(), filler.repeat(2000)].concat())?;
            }
        }
        other => panic!("the archive has no such command: {other:?}"),
    }

    let length = transaction.get(key)?.unwrap_or_default().len();
    Ok(length.to_string().into())
}

fn open_store(directory: &Path, applied: &Arc<AtomicUsize>) -> LsmStore {
    let applied = Arc::clone(applied);
    let count_and_apply = move |command: Request, transaction: &mut Transaction| {
        applied.fetch_add(1, Ordering::Relaxed);
        apply(command, transaction)
    };
    let get = |query: Request, view: &View| Ok(view.get(query.key)?.unwrap_or_default());

    let store = LsmStore::open(directory, count_and_apply, get).unwrap();
    store.with_unit_length(|key| Some(key.iter().position(|byte| *byte == b'/')? + 1))
}

fn check_pairs(node: &Cluster, file: &Path) {
    let expected = std::fs::read_to_string(file).unwrap();
    let mut found = node.scan(KeyRange::default(), Direction::Forward);

    for line in expected.lines() {
        let (key, value) = found.next().expect("a pair is missing").unwrap();
        assert!(format!("{key:x} {value:x}") == line, "found {:.40}, expected {line:.40}", format!("{key:x}"));
    }
    assert!(found.next().is_none());
}

#[test]
fn the_stores_and_the_backup_of_0_1_5_open() {
    let root = unpack("lsm-0.1.5");
    let path = |name: &str| root.path().join(name);
    let specs = specs(12940);

    // Each node serves its own scans.
    let mut config = ClusterConfig::join([specs[0].address]);
    config.partitions.read_mode = ReadMode::Follower;

    let nodes = specs.map(|spec| {
        let applied = Arc::default();
        let store = open_store(&path(&format!("{}/store", spec.id)), &applied);
        (open(&spec, &path(&format!("{}/log", spec.id)), config.clone(), store), applied)
    });

    for (node, applied) in &nodes {
        // This request was only in the logs. Its id must be remembered, so that it does not append again.
        assert_eq!(node.propose_with_id("late", "j/late", "+x").wait().unwrap(), "1");
        check_pairs(node, &path("pairs"));
        assert!(applied.load(Ordering::Relaxed) > 0, "the logs must have unapplied entries");
    }
    assert_eq!(nodes[0].0.propose_exactly_once("j/late", "+y").wait().unwrap(), "2");

    let restored = restore(root.path(), 0, open_store(&path("restored-store"), &Arc::default()));
    check_pairs(&restored, &path("backup-pairs"));
}

/// The commands of the archive `lsm-commands-0.1.5`, which release 0.2.0 would reject if they were proposed now. Each
/// appends what it has seen to its key's value.
fn apply_beyond_partition(command: Request, transaction: &mut Transaction) -> io::Result<Bytes> {
    let key = command.key;
    let (verb, argument) = command.data.split_first().unwrap();
    let range = KeyRange::with_prefix(argument.to_vec());

    let describe = |result: io::Result<()>| {
        let error = result.unwrap_err();
        format!("{:?}: {error}", error.kind()).into_bytes()
    };
    let list_keys = |view: &View, direction| {
        let keys: io::Result<Vec<Bytes>> = view.scan(&range, direction).map(|pair| Ok(pair?.0)).collect();
        keys.map(|keys| keys.join(&b","[..]))
    };

    let seen = match verb {
        b'+' => argument.to_vec(),
        b'>' => list_keys(transaction, Direction::Forward)?,
        b'<' => list_keys(transaction, Direction::Backward)?,
        b'p' => describe(transaction.put(argument, "foreign")),
        b'g' => describe(transaction.get(argument).map(drop)),
        b'd' => describe(transaction.delete(argument)),
        b'l' => describe(transaction.put([&key[..], &[0; 65_000]].concat(), "long")),
        b'w' => b"repaired".to_vec(),
        b'/' => {
            transaction.delete_range(&range);
            b"deleted".to_vec()
        }
        other => panic!("the archive has no such command: {other}"),
    };

    let value = [&transaction.get(key)?.unwrap_or_default()[..], &seen].concat();
    transaction.put(key, &value)?;
    Ok(value.into())
}

/// The node has partitions that start at `k5` and `y`, and was killed before its store had synced the commands. Release
/// 0.1.5 had stopped on the command `w`. It wrote the file `pairs` with a program in which that command succeeds.
#[test]
fn the_commands_in_a_log_of_0_1_5_keep_the_rules_of_that_release() {
    let root = unpack("lsm-commands-0.1.5");
    let [spec, ..] = specs(12960);

    // The entry that fails must stop its replica, which then repeats it.
    let attempts = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&attempts);
    let fail_once = move |command: Request, transaction: &mut Transaction| {
        if command.data == "w" && counter.fetch_add(1, Ordering::Relaxed) == 0 {
            transaction.put(command.key, "before the error")?;
            return Err(io::Error::other("too late"));
        }
        apply_beyond_partition(command, transaction)
    };

    let store = LsmStore::open(root.path().join("1/store"), fail_once, |_, _| Ok(Bytes::new())).unwrap();
    for prefix in ["a", "m"] {
        assert!(!store.has_data(&KeyRange::with_prefix(prefix)).unwrap(), "the log must have unapplied entries");
    }

    let node = open(&spec, &root.path().join("1/log"), ClusterConfig::new([spec.clone()]), store);
    check_pairs(&node, &root.path().join("pairs"));
    assert!(attempts.load(Ordering::Relaxed) > 1);
    assert_eq!(node.propose_with_id("long", "a".repeat(65_001), "+x").wait().unwrap(), "the key is too long");

    // The same command fails if it is proposed after the upgrade.
    wait_until("the new rules", || node.propose_exactly_once("a", "/k").wait().is_err());
    let error = node.propose_exactly_once("a", "/k").wait().unwrap_err();
    assert!(error.to_string().contains("beyond its partition"), "{error}");
}
