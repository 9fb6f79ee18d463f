//! A long call of the store delays neither other partitions nor the catalog.

use crate::{config, route, settled, spec};
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{Cluster, KeyRange, PartitionSink, PartitionStore, RecordChange, Request, Size, WriteBatch};
use raftyard_node::machine::{Checksum, SnapshotSource};
use raftyard_node::testing::TestCluster;
use raftyard_node::{Bytes, NodeId};
use raftyard_testkit::{eventually, wait_until};
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

/// Only the calls for keys below this key can block.
const FIRST_FREE_KEY: &str = "m";
/// A timeout that does not expire during a test.
const NEVER: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Call {
    Apply,
    Clear,
    Finish,
    Snapshot,
    Checksum,
    Measure,
}

#[derive(Default)]
struct Latch {
    blocked: Mutex<Option<Call>>,
    opened: Condvar,
    waiting: AtomicUsize,
}

/// Opens the latch when it is dropped.
struct Blocking<'a>(&'a Latch);

impl Latch {
    fn block(&self, call: Call) -> Blocking<'_> {
        *self.blocked.lock().unwrap() = Some(call);
        Blocking(self)
    }

    fn wait_for_calls(&self, count: usize) {
        wait_until("the blocked calls", || self.waiting.load(Ordering::SeqCst) >= count);
    }

    fn pass(&self, call: Call, range: &KeyRange) {
        let blocked = self.blocked.lock().unwrap();
        if *blocked == Some(call) && range.start < FIRST_FREE_KEY {
            self.waiting.fetch_add(1, Ordering::SeqCst);
            drop(self.opened.wait_while(blocked, |blocked| *blocked == Some(call)));
        }
    }
}

impl Drop for Blocking<'_> {
    fn drop(&mut self) {
        *self.0.blocked.lock().unwrap() = None;
        self.0.opened.notify_all();
    }
}

/// A store, a batch or a sink whose calls pass a latch.
#[derive(Clone)]
struct Latched<T> {
    inner: T,
    latch: Arc<Latch>,
    is_concurrent: bool,
}

impl Latched<MemoryStore> {
    fn new(is_concurrent: bool) -> Self {
        Latched { inner: MemoryStore::default(), latch: Arc::default(), is_concurrent }
    }

    fn wrap<T>(&self, inner: T) -> Box<Latched<T>> {
        Box::new(Latched { inner, latch: Arc::clone(&self.latch), is_concurrent: self.is_concurrent })
    }

    /// Starts a node with one core and one apply thread. Only node 1 is an initial node.
    fn open(&self, network: &TestCluster, id: u64) -> Cluster {
        let mut config = config(1, "bm");
        config.partitions.request_timeout = NEVER;
        if id == 1 && self.records().unwrap().is_empty() {
            config = crate::bootstrap(id, &config, self);
        }

        let builder = network.builder(NodeId(id)).apply_threads(1).proposal_timeout(NEVER);
        Cluster::open(builder, config, self.clone()).unwrap()
    }
}

impl PartitionStore for Latched<MemoryStore> {
    fn records(&self) -> io::Result<Vec<(Bytes, Bytes)>> {
        self.inner.records()
    }

    fn begin(&self) -> io::Result<Box<dyn WriteBatch + '_>> {
        Ok(self.wrap(self.inner.clone().into_batch()))
    }

    fn accepts_concurrent_batches(&self) -> bool {
        self.is_concurrent
    }

    fn sync(&self) -> io::Result<()> {
        self.inner.sync()
    }

    fn read(&self, query: Request<'_>) -> io::Result<Bytes> {
        self.inner.read(query)
    }

    fn snapshot(&self, range: &KeyRange) -> io::Result<Box<dyn SnapshotSource + Send>> {
        self.latch.pass(Call::Snapshot, range);
        self.inner.snapshot(range)
    }

    fn restore(&self, range: &KeyRange) -> io::Result<Box<dyn PartitionSink>> {
        Ok(self.wrap(self.inner.restore(range)?))
    }

    fn checksum(&self, range: &KeyRange) -> io::Result<Option<Checksum>> {
        self.latch.pass(Call::Checksum, range);
        self.inner.checksum(range)
    }

    fn measure(&self, range: &KeyRange) -> io::Result<Size> {
        self.latch.pass(Call::Measure, range);
        self.inner.measure(range)
    }
}

impl WriteBatch for Latched<Box<dyn WriteBatch>> {
    fn apply(&mut self, command: Request<'_>) -> io::Result<Bytes> {
        self.latch.pass(Call::Apply, command.range);
        self.inner.apply(command)
    }

    fn clear(&mut self, range: &KeyRange) -> io::Result<()> {
        self.latch.pass(Call::Clear, range);
        self.inner.clear(range)
    }

    fn commit(self: Box<Self>, records: &[RecordChange]) -> io::Result<()> {
        self.inner.commit(records)
    }
}

impl PartitionSink for Latched<Box<dyn PartitionSink>> {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.inner.write(chunk)
    }

    fn finish(self: Box<Self>, replaced: &KeyRange, records: &[RecordChange]) -> io::Result<()> {
        self.latch.pass(Call::Finish, replaced);
        self.inner.finish(replaced, records)
    }
}

fn start(network: &TestCluster, store: &Latched<MemoryStore>) -> Cluster {
    let cluster = store.open(network, 1);
    settled(&cluster, "an identity", |status| status.identity.is_some());
    cluster
}

/// Splits the last partition, and waits until `store` has applied a write to each half.
fn use_free_keys(cluster: &Cluster, store: &Latched<MemoryStore>) {
    wait_until("a split", || {
        let parent = route(cluster, "z");
        parent.range().start == "t" || cluster.split(&parent, "t").wait().is_ok()
    });

    for key in ["n", "z"] {
        cluster.propose_exactly_once(key, "x").wait().unwrap();
        wait_until("the write", || store.inner.pairs().contains_key(key.as_bytes()));
    }
}

#[test]
fn other_partitions_are_split_and_merged_while_two_ranges_are_deleted() {
    let store = Latched::new(true);
    let cluster = start(&TestCluster::new(1), &store);

    std::thread::scope(|scope| {
        let _blocking = store.latch.block(Call::Clear);
        for range in [KeyRange::new("a", "b"), KeyRange::new("c", "d")] {
            scope.spawn(|| cluster.delete_range(range).wait().unwrap());
        }
        store.latch.wait_for_calls(2);

        use_free_keys(&cluster, &store);
        cluster.merge(&route(&cluster, "n"), &route(&cluster, "z")).wait().unwrap();
    });
}

#[test]
fn other_partitions_serve_during_each_step_of_a_copy() {
    for (call, node) in [(Call::Measure, 0), (Call::Snapshot, 0), (Call::Finish, 1), (Call::Checksum, 1)] {
        let network = TestCluster::new(2);
        let stores = [true; 2].map(Latched::new);
        let cluster = start(&network, &stores[0]);
        let _added = stores[1].open(&network, 2);

        let _blocking = stores[node].latch.block(call);
        cluster.propose_exactly_once("a", "x").wait().unwrap();
        cluster.add_node(spec(2)).wait().unwrap();
        stores[node].latch.wait_for_calls(1);

        use_free_keys(&cluster, &stores[node]);
    }
}

#[test]
fn the_catalog_serves_while_a_write_blocks_a_serial_store_and_is_stored_afterwards() {
    let network = TestCluster::new(1);
    let store = Latched::new(false);
    let cluster = start(&network, &store);
    let listed_nodes = |cluster: &Cluster| eventually("a status", || cluster.status().wait().ok()).nodes.len();

    std::thread::scope(|scope| {
        let _blocking = store.latch.block(Call::Apply);
        scope.spawn(|| cluster.propose_exactly_once("a", "x").wait().unwrap());
        store.latch.wait_for_calls(1);

        cluster.pause_balancing(true).wait().unwrap();
        cluster.add_node(spec(2)).wait().unwrap();
        assert_eq!(listed_nodes(&cluster), 2);
    });

    cluster.shutdown().unwrap();
    assert_eq!(listed_nodes(&store.open(&network, 1)), 2);
}
