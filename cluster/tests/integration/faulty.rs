//! A store with faults that last until a test ends them.

use raftyard_cluster::simulation::stored_partitions;
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{
    Cluster, ClusterConfig, KeyRange, PartitionSink, PartitionStore, Request, Size, Space, WriteBatch,
};
use raftyard_node::machine::SnapshotSource;
use raftyard_node::testing::TestCluster;
use raftyard_node::{Bytes, GroupId, NodeId};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

#[derive(Clone, Default)]
pub(crate) struct FaultyStore {
    pub(crate) inner: MemoryStore,
    faults: Arc<Mutex<Faults>>,
}

#[derive(Default)]
pub(crate) struct Faults {
    pub(crate) is_read_only: bool,
    pub(crate) is_unreadable: bool,
    pub(crate) hangs: bool,
    pub(crate) rejects_snapshots: bool,
    /// Each snapshot adds an element, which can be upgraded while that snapshot is open.
    pub(crate) snapshots: Vec<Weak<()>>,
    /// An fsync fails as soon as the store has a [successor](FaultyStore::successor).
    pub(crate) cannot_sync_successor: bool,
    pub(crate) write_time: Duration,
    pub(crate) sync_time: Duration,
    pub(crate) space: Option<Space>,
    /// Measuring the space fails.
    pub(crate) hides_space: bool,
    /// The store reports its data as expired.
    pub(crate) has_expired: bool,
}

/// Ends all faults when a test fails, because a node waits for its store when it stops.
pub(crate) struct Faulty(pub(crate) Vec<FaultyStore>);

impl Drop for Faulty {
    fn drop(&mut self) {
        self.0.iter().for_each(|store| *store.faults() = Faults::default());
    }
}

pub(crate) fn open_faulty(network: &TestCluster, nodes: u64, config: &ClusterConfig) -> (Vec<Cluster>, Faulty) {
    let stores: Vec<FaultyStore> = (0..nodes).map(|_| FaultyStore::default()).collect();
    ((1..).zip(&stores).map(|(id, store)| store.open(network, id, config)).collect(), Faulty(stores))
}

impl FaultyStore {
    pub(crate) fn faults(&self) -> MutexGuard<'_, Faults> {
        self.faults.lock().unwrap()
    }

    /// Returns a stored partition that a recovery has created. The cluster must have had no split and no merge.
    pub(crate) fn successor(&self) -> Option<GroupId> {
        let stored = stored_partitions(self.inner.records().unwrap()).unwrap();
        stored.iter().find(|own| own.descriptor.generation() > 1).map(|own| own.descriptor.group())
    }

    pub(crate) fn open(&self, network: &TestCluster, id: u64, config: &ClusterConfig) -> Cluster {
        Cluster::open(network.builder(NodeId(id)), config.clone(), self.clone()).expect("the node starts")
    }
}

impl PartitionStore for FaultyStore {
    fn records(&self) -> io::Result<Vec<(Bytes, Bytes)>> {
        if self.faults().is_unreadable { Err(io::Error::other("the disk is gone")) } else { self.inner.records() }
    }

    fn begin(&self) -> io::Result<Box<dyn WriteBatch + '_>> {
        let write_time = self.faults().write_time;
        std::thread::sleep(write_time);
        while self.faults().hangs {
            std::thread::sleep(Duration::from_millis(20));
        }
        if self.faults().is_read_only { Err(io::Error::other("the <disk> is read-only")) } else { self.inner.begin() }
    }

    fn sync(&self) -> io::Result<()> {
        let sync_time = self.faults().sync_time;
        std::thread::sleep(sync_time);

        if self.faults().cannot_sync_successor && self.successor().is_some() {
            return Err(io::Error::other("the disk is gone"));
        }
        self.inner.sync()
    }

    fn read(&self, query: Request<'_>) -> io::Result<Bytes> {
        self.inner.read(query)
    }

    fn snapshot(&self, range: &KeyRange) -> io::Result<Box<dyn SnapshotSource + Send>> {
        let token = Arc::new(());
        self.faults().snapshots.push(Arc::downgrade(&token));
        Ok(Box::new(WatchedSource { inner: self.inner.snapshot(range)?, _token: token }))
    }

    fn restore(&self, range: &KeyRange) -> io::Result<Box<dyn PartitionSink>> {
        let faults = self.faults();
        if faults.rejects_snapshots || faults.is_read_only {
            Err(io::ErrorKind::StorageFull.into())
        } else {
            self.inner.restore(range)
        }
    }

    fn measure(&self, range: &KeyRange) -> io::Result<Size> {
        if self.faults().has_expired { Ok(Size::default()) } else { self.inner.measure(range) }
    }

    fn space(&self) -> io::Result<Option<Space>> {
        let faults = self.faults();
        if faults.hides_space { Err(io::Error::other("the space is unknown")) } else { Ok(faults.space) }
    }
}

struct WatchedSource {
    inner: Box<dyn SnapshotSource + Send>,
    _token: Arc<()>,
}

impl SnapshotSource for WatchedSource {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        self.inner.next(bytes_max)
    }
}
