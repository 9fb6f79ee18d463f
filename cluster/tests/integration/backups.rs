//! Backups of a running cluster, and restores.

use crate::{config, open_all, route, settled};
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{Backup, BackupError, Cluster, OperationError, Rejection};
use raftyard_node::testing::TestCluster;
use std::io::{self, Cursor, Read, Seek, SeekFrom, Write};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const KEYS: [&str; 6] = ["a", "e", "i", "m", "q", "z"];

/// The values need several chunks.
fn value(key: &str) -> String {
    key.repeat(20_000)
}

fn filled(nodes: u64, splits: &str) -> Vec<Cluster> {
    let (nodes, _) = open_all(&TestCluster::new(nodes), nodes, &config(nodes, splits));
    crate::identity(&nodes[0]);
    KEYS.into_iter().for_each(|key| drop(nodes[0].propose_exactly_once(key, value(key)).wait().unwrap()));
    nodes
}

fn has_all_keys(cluster: &Cluster) -> bool {
    KEYS.into_iter().all(|key| cluster.read(key, "").wait().unwrap() == value(key))
}

/// Collects a backup, and runs a step before each write.
struct Output(Arc<Mutex<Vec<u8>>>, Box<dyn FnMut(usize) + Send>);

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut written = self.0.lock().unwrap();
        (self.1)(written.len());
        written.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A backup whose reads fail when a store has received some data.
struct FailingInput(Cursor<Vec<u8>>, MemoryStore);

impl Read for FailingInput {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.1.pairs().is_empty() { self.0.read(buffer) } else { Err(io::Error::other("the disk has failed")) }
    }
}

impl Seek for FailingInput {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.0.seek(position)
    }
}

#[test]
fn a_backup_is_restored_into_clusters_of_other_sizes_and_only_into_empty_ones() {
    let (old, directory) = (filled(3, "gp"), tempfile::tempdir().unwrap());
    let path = directory.path().join("backup");
    let backup = old[1].backup(&path).wait().unwrap();
    assert_eq!((backup.partitions, Backup::check(&path).unwrap()), (3, backup.clone()));
    assert!(old[1].backup(&path).wait().unwrap_err().to_string().contains("exists; choose a new name"));
    assert_eq!(directory.path().read_dir().unwrap().count(), 1);
    let error = old[0].restore(&path).wait().unwrap_err();
    assert!(matches!(error, BackupError::Cluster(OperationError::Rejected(Rejection::NotEmpty))), "{error}");
    for (count, splits) in [(1, ""), (4, "cgt")] {
        let (new, stores) = open_all(&TestCluster::new(count), count, &config(count, splits));
        assert_eq!(new[0].restore(&path).wait().unwrap(), backup);
        assert!(has_all_keys(new.last().unwrap()));
        new[0].propose_exactly_once("a", "later").wait().unwrap();
        assert!(new[0].restore(&path).wait().unwrap_err().to_string().contains("already been restored"));
        assert!(new[0].read("a", "").wait().unwrap().ends_with(b"later"), "a repeated restore changes nothing");
        settled(&new[0], "every key has its copies", |_| {
            stores.iter().map(|store| store.pairs().len()).sum::<usize>() == KEYS.len() * count.min(3) as usize
        });
    }
}

#[test]
fn a_backup_covers_all_keys_if_a_merge_and_a_split_happen_meanwhile() {
    let (old, bytes) = (Arc::new(filled(1, "gp")), Arc::default());
    let (cluster, mut has_changed) = (Arc::clone(&old), false);
    // The node copies two partitions at a time, so the third partition has not started.
    let change = move |written| {
        if written > 10_000 && !std::mem::replace(&mut has_changed, true) {
            cluster[0].merge(&route(&cluster[0], "g"), &route(&cluster[0], "p")).wait().unwrap();
            cluster[0].split(&route(&cluster[0], "g"), "t").wait().unwrap();
        }
    };
    assert_eq!(old[0].backup_to(Output(Arc::clone(&bytes), Box::new(change))).wait().unwrap().partitions, 4);
    let (new, _) = open_all(&TestCluster::new(1), 1, &config(1, ""));
    new[0].restore_from(Cursor::new(bytes.lock().unwrap().clone())).wait().unwrap();
    assert!(has_all_keys(&new[0]));
}

#[test]
fn an_incomplete_backup_changes_nothing_and_an_interrupted_restore_serves_nothing_until_it_is_repeated() {
    let bytes = Arc::default();
    filled(1, "gp")[0].backup_to(Output(Arc::clone(&bytes), Box::new(|_| {}))).wait().unwrap();
    let (bytes, mut config) = (bytes.lock().unwrap().clone(), config(1, ""));
    config.partitions.request_timeout = Duration::from_secs(3);
    let (new, stores) = open_all(&TestCluster::new(1), 1, &config);
    let error = new[0].restore_from(Cursor::new(bytes[..bytes.len() - 1].to_vec())).wait().unwrap_err();
    assert!(error.to_string().contains("incomplete") && stores[0].pairs().is_empty(), "{error}");

    assert!(new[0].restore_from(FailingInput(Cursor::new(bytes.clone()), stores[0].clone())).wait().is_err());
    assert!(new[0].status().wait().unwrap().is_restoring && !stores[0].pairs().is_empty());
    assert!(new[0].read("z", "").wait().unwrap_err().to_string().contains("call restore again"));
    new[0].restore_from(Cursor::new(bytes)).wait().unwrap();
    assert!(has_all_keys(&new[0]));
}
