//! Stores whose writes and fsyncs are slow, or fail.

use crate::{config, identity, join_config, route, settled, spec};
use raftyard_cluster::testing::{Journal, MemoryStore};
use raftyard_cluster::{
    Cluster, KeyRange, PartitionConfig, PartitionSink, PartitionStore, PartitionedNode, RecordChange, Request, Size,
    WriteBatch,
};
use raftyard_node::machine::SnapshotSource;
use raftyard_node::testing::TestCluster;
use raftyard_node::{Bytes, GroupId, Node, NodeId};
use raftyard_testkit::wait_until;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A timeout that does not expire during a test.
const NEVER: Duration = Duration::from_secs(600);

/// A store whose fsyncs wait while a test holds `disk`.
#[derive(Clone, Default)]
struct SlowStore {
    inner: MemoryStore,
    disk: Arc<Mutex<()>>,
    syncing: Arc<AtomicUsize>,
    syncs: Arc<AtomicUsize>,
    panics_once: Arc<AtomicBool>,
    /// Whether the next measurement of a range that has data fails.
    fails_measurement: Arc<AtomicBool>,
    /// Whether the next batch waits until another fsync has started.
    delays_batch: Arc<AtomicBool>,
    /// Whether every range is estimated to be empty.
    underestimates: bool,
    /// A commit fails if one of its records contains these bytes.
    rejected: Option<Vec<u8>>,
}

impl PartitionStore for SlowStore {
    fn records(&self) -> io::Result<Vec<(Bytes, Bytes)>> {
        self.inner.records()
    }

    fn begin(&self) -> io::Result<Box<dyn WriteBatch + '_>> {
        let syncs = self.syncs.load(Ordering::SeqCst);
        if self.delays_batch.swap(false, Ordering::SeqCst) {
            wait_until("another fsync", || self.syncs.load(Ordering::SeqCst) > syncs);
        }
        Ok(Box::new(SlowBatch { inner: self.inner.begin()?, is_slow: false, rejected: self.rejected.as_deref() }))
    }

    fn sync(&self) -> io::Result<()> {
        assert!(!self.panics_once.swap(false, Ordering::SeqCst), "the disk has failed");
        self.syncs.fetch_add(1, Ordering::SeqCst);
        self.syncing.fetch_add(1, Ordering::SeqCst);
        drop(self.disk.lock());
        self.syncing.fetch_sub(1, Ordering::SeqCst);
        self.inner.sync()
    }

    fn read(&self, query: Request<'_>) -> io::Result<Bytes> {
        self.inner.read(query)
    }

    fn snapshot(&self, range: &KeyRange) -> io::Result<Box<dyn SnapshotSource + Send>> {
        self.inner.snapshot(range)
    }

    fn restore(&self, range: &KeyRange) -> io::Result<Box<dyn PartitionSink>> {
        self.inner.restore(range)
    }

    fn measure(&self, range: &KeyRange) -> io::Result<Size> {
        let size = self.inner.measure(range)?;
        if size.bytes > 0 && self.fails_measurement.swap(false, Ordering::SeqCst) {
            return Err(io::Error::other("the read has failed"));
        }
        Ok(if self.underestimates { Size { bytes: 0, middle: None } } else { size })
    }
}

/// A batch whose commit takes several policy intervals if it writes the key "slow". A commit of the record "early" fails before
/// its write, and a commit of the record "late" fails after it.
struct SlowBatch<'a> {
    inner: Box<dyn WriteBatch + 'a>,
    is_slow: bool,
    rejected: Option<&'a [u8]>,
}

impl WriteBatch for SlowBatch<'_> {
    fn apply(&mut self, command: Request<'_>) -> io::Result<Bytes> {
        self.is_slow |= command.key == "slow";
        self.inner.apply(command)
    }

    fn clear(&mut self, range: &KeyRange) -> io::Result<()> {
        self.inner.clear(range)
    }

    fn commit(self: Box<Self>, records: &[RecordChange]) -> io::Result<()> {
        if self.is_slow {
            std::thread::sleep(Duration::from_millis(500));
        }
        let fail_for = |key: &str| match records.iter().any(|record| record.key == key) {
            true => Err(io::Error::other("the disk has failed")),
            false => Ok(()),
        };
        fail_for("early")?;
        let mut values = records.iter().flat_map(|record| &record.value);
        if self.rejected.is_some_and(|bytes| values.any(|value| value.windows(bytes.len()).any(|part| part == bytes))) {
            return Err(io::Error::other("the disk has failed"));
        }
        self.inner.commit(records).and(fail_for("late"))
    }
}

fn open(network: &TestCluster, nodes: u64, splits: &str, sync_timeout: Duration) -> (Vec<Cluster>, Vec<SlowStore>) {
    let mut config = config(nodes, splits);
    config.partitions.merge_timeout = sync_timeout;
    let stores: Vec<_> = (0..nodes).map(|_| SlowStore::default()).collect();
    let start = |(id, store): (u64, &SlowStore)| {
        Cluster::open(network.builder(NodeId(id)), config.clone(), store.clone()).expect("the node starts")
    };
    let clusters: Vec<_> = (1..).zip(&stores).map(start).collect();
    settled(&clusters[0], "the start", |_| true);
    (clusters, stores)
}

/// Blocks the first fsync of an operation, and writes to the right half meanwhile.
fn write_during_the_first_sync(splits: &str, operation: impl FnOnce(&Cluster) + Send) {
    let (nodes, stores) = open(&TestCluster::new(1), 1, splits, NEVER);
    let (cluster, store) = (&nodes[0], &stores[0]);
    std::thread::scope(|scope| {
        let _blocked = store.disk.lock();
        scope.spawn(|| operation(cluster));
        wait_until("an fsync has started", || store.syncing.load(Ordering::SeqCst) > 0);
        assert_eq!(cluster.propose("z", "1").wait(), Ok("1".into()));
    });
    assert_eq!(cluster.read("z", "").wait(), Ok("1".into()));
}

#[test]
fn writes_continue_during_the_first_fsync_of_a_split() {
    write_during_the_first_sync("", |cluster| drop(cluster.split(&route(cluster, "a"), "m").wait().unwrap()));
}

#[test]
fn writes_continue_during_the_first_fsync_of_a_merge() {
    write_during_the_first_sync("m", |cluster| {
        cluster.merge(&route(cluster, "a"), &route(cluster, "z")).wait().unwrap();
    });
}

#[test]
fn a_store_whose_fsync_hangs_does_not_prevent_a_split() {
    let (nodes, stores) = open(&TestCluster::new(3), 3, "", Duration::from_millis(200));
    let _blocked = stores[2].disk.lock();
    nodes[0].split(&route(&nodes[0], "a"), "m").wait().unwrap();
    assert_eq!(nodes[0].propose_exactly_once("z", "1").wait().unwrap(), "1");
}

#[test]
fn concurrent_splits_share_their_early_fsyncs() {
    let (nodes, stores) = open(&TestCluster::new(1), 1, "", Duration::from_millis(200));
    let (parent, before, blocked) =
        (route(&nodes[0], "a"), stores[0].syncs.load(Ordering::SeqCst), stores[0].disk.lock());
    let splits = (0..100).map(|_| nodes[0].split(&parent, "m"));
    assert!(futures_lite::future::block_on(futures_util::future::join_all(splits)).iter().any(Result::is_ok));
    drop(blocked);
    drop(nodes);
    assert!(stores[0].syncs.load(Ordering::SeqCst) - before < 20);
}

#[test]
fn no_fsync_is_trusted_after_one_has_panicked() {
    let (mut nodes, stores) = open(&TestCluster::new(1), 1, "", NEVER);
    let cluster = nodes.remove(0);
    stores[0].panics_once.store(true, Ordering::SeqCst);
    let before = stores[0].syncs.load(Ordering::SeqCst);
    cluster.split(&route(&cluster, "a"), "m").wait().unwrap();
    cluster.shutdown().unwrap();
    assert_eq!(stores[0].syncs.load(Ordering::SeqCst), before);
}

#[test]
fn a_reopened_node_does_not_repeat_a_command_that_its_predecessor_was_still_applying() {
    let network = TestCluster::new(1);
    let (store, first) = (SlowStore::default(), network.group_of_all(GroupId(2)));
    let open = || Node::open_partitions(network.builder(NodeId(1)), PartitionConfig::default(), &first, store.clone());
    let node = open().unwrap();
    node.propose("a", "1").wait().unwrap();
    // The next fsync is that of the new node, just after it has read the records.
    store.delays_batch.store(true, Ordering::SeqCst);
    let write = node.propose("a", "2");
    std::thread::spawn(move || write.wait());
    wait_until("the batch has started", || !store.delays_batch.load(Ordering::SeqCst));
    // On the thread of an executor, the node stops in the background.
    std::thread::Builder::new().name("tokio-test".to_owned()).spawn(move || drop(node)).unwrap().join().unwrap();
    assert_eq!(open().unwrap().read("a", "").wait().unwrap(), "12");
}

#[test]
fn a_write_with_a_slow_commit_is_measured() {
    let (network, mut config) = (TestCluster::new(1), config(1, ""));
    (config.split_bytes, config.merge_bytes) = (1000, 0);
    let cluster = Cluster::open(network.builder(NodeId(1)), config, SlowStore::default()).unwrap();
    settled(&cluster, "the first size", |status| status.partitions[0].usage.is_some());
    cluster.propose("slow", vec![1; 500]).wait().unwrap();
    settled(&cluster, "the new size", |status| status.partitions[0].usage.is_some_and(|usage| usage.bytes >= 500));
}

#[test]
fn a_journal_keeps_a_failed_write_only_if_it_took_effect() {
    for (key, kept) in [("early", 0), ("late", 1)] {
        let journal = Journal::default();
        let store = journal.recover(SlowStore::default()).unwrap();
        store.begin().unwrap().commit(&[RecordChange { key: key.into(), value: Some("1".into()) }]).unwrap_err();
        store.sync().unwrap();
        assert_eq!(store.records().unwrap().len(), kept);
        assert_eq!(journal.recover(MemoryStore::default()).unwrap().records().unwrap().len(), kept);
    }
}

#[test]
fn a_failed_measurement_is_repeated() {
    let (network, mut config, store) = (TestCluster::new(1), config(1, ""), SlowStore::default());
    (config.split_bytes, config.merge_bytes) = (1000, 0);
    store.fails_measurement.store(true, Ordering::SeqCst);
    let cluster = Cluster::open(network.builder(NodeId(1)), config, store).unwrap();
    settled(&cluster, "the first size", |status| status.partitions[0].usage.is_some());
    cluster.propose("a", vec![1; 500]).wait().unwrap();
    settled(&cluster, "the new size", |status| status.partitions[0].usage.is_some_and(|usage| usage.bytes >= 500));
}

#[test]
fn a_store_is_synced_soon_after_a_write() {
    let (journal, mut config) = (Journal::default(), config(1, ""));
    config.partitions.sync_interval = Duration::from_millis(200);
    let (network, store) = (TestCluster::new(1), journal.recover(MemoryStore::default()).unwrap());
    let cluster = Cluster::open(network.builder(NodeId(1)), config, store).unwrap();
    for value in ["x", "y"] {
        cluster.propose("a", value).wait().unwrap();
        wait_until("the store is synced", || journal.unsynced() == 0);
    }
    network.lose_power(cluster.into_node());
    let copy = MemoryStore::default();
    journal.recover(copy.clone()).unwrap();
    assert_eq!(copy.pairs().into_values().collect::<Vec<_>>(), ["xy"]);
}

#[test]
fn a_restore_finds_data_that_the_estimates_miss() {
    let (directory, store) = (tempfile::tempdir().unwrap(), SlowStore { underestimates: true, ..SlowStore::default() });
    let cluster = Cluster::open(TestCluster::new(1).builder(NodeId(1)), config(1, ""), store).unwrap();
    cluster.backup(directory.path().join("empty")).wait().unwrap();
    cluster.propose_exactly_once("a", "kept").wait().unwrap();
    assert!(cluster.restore(directory.path().join("empty")).wait().is_err());
    assert_eq!(cluster.read("a", "").wait().unwrap(), "kept");
}

#[test]
fn a_node_restarts_after_it_has_failed_to_store_the_identity_of_the_cluster_that_it_joins() {
    let network = TestCluster::new(2);
    let (nodes, _) = crate::open_bootstrapped(&network, 1, &config(1, ""));
    let identity = identity(&nodes[0]);
    let mut encoded = [0; 10];
    let rejected = Some(postcard::to_slice(&identity, &mut encoded).unwrap().to_vec());
    let store = SlowStore { rejected, ..SlowStore::default() };
    let added = Cluster::open(network.builder(NodeId(2)), join_config(&[1]), store.clone()).unwrap();
    nodes[0].add_node(spec(2)).wait().unwrap();
    assert_eq!(crate::identity(&added), identity);
    // The shutdown may report the failed writes.
    drop(added);
    let restarted = Cluster::open(network.builder(NodeId(2)), join_config(&[1]), store.inner).unwrap();
    assert_eq!(crate::identity(&restarted), identity);
}
