//! A store whose queries and commits a test can block, and which records what it is told.

use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{
    Cluster, ClusterConfig, Direction, KeyRange, PairVisitor, PartitionEvent, PartitionSink, PartitionStore,
    RecordChange, Request, Size, WriteBatch,
};
use raftyard_node::machine::SnapshotSource;
use raftyard_node::testing::TestCluster;
use raftyard_node::{Bytes, GroupId, NodeId};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, RwLock};

/// Pages, the queries "scan" and the commits of the command "slow" wait while a test holds the write lock of `gate`.
/// The queries "error" and "panic" fail.
#[derive(Clone, Default)]
pub(crate) struct ObservedStore {
    pub(crate) inner: MemoryStore,
    pub(crate) gate: Arc<RwLock<()>>,
    pub(crate) has_serial_reads: bool,
    pub(crate) has_short_queries: bool,
    pub(crate) has_concurrent_batches: bool,
    /// Whether each read of a snapshot waits for `gate`.
    pub(crate) has_slow_snapshots: bool,
    /// Whether the keys that are equal up to their first slash form a unit.
    pub(crate) has_units: bool,
    /// Replaces the exact middle key of a range.
    pub(crate) estimate_middle: Option<fn(&KeyRange, Bytes) -> Bytes>,
    pub(crate) calls: Arc<Mutex<Calls>>,
}

#[derive(Default)]
pub(crate) struct Calls {
    /// The data of each query that has started.
    pub(crate) queries: Vec<Bytes>,
    /// The thread of the last query.
    pub(crate) reader: Option<std::thread::ThreadId>,
    /// The key, the partition, the generation and the index of each command.
    pub(crate) commands: Vec<(Bytes, GroupId, u64, u64)>,
    /// The data of the commands with the key "kept".
    pub(crate) kept: Vec<Bytes>,
    /// The number of commits of the command "slow" that have started.
    pub(crate) slow_commits: usize,
    /// The number of reads of slow snapshots that have started.
    pub(crate) slow_chunks: usize,
    /// The size that the last measurement has found.
    pub(crate) measured_bytes: u64,
    pub(crate) events: Vec<PartitionEvent>,
    /// Whether the next commit of the command "slow" fails after it has taken effect.
    pub(crate) fails_late: bool,
}

impl ObservedStore {
    pub(crate) fn calls(&self) -> MutexGuard<'_, Calls> {
        self.calls.lock().unwrap()
    }

    pub(crate) fn open(&self, network: &TestCluster, id: u64, config: &ClusterConfig) -> Cluster {
        Cluster::open(network.builder(NodeId(id)), config.clone(), self.clone()).expect("the node starts")
    }
}

impl PartitionStore for ObservedStore {
    fn records(&self) -> io::Result<Vec<(Bytes, Bytes)>> {
        self.inner.records()
    }

    fn begin(&self) -> io::Result<Box<dyn WriteBatch + '_>> {
        Ok(Box::new(Batch { store: self, inner: self.inner.begin()?, is_slow: false }))
    }

    fn sync(&self) -> io::Result<()> {
        self.inner.sync()
    }

    fn read(&self, query: Request<'_>) -> io::Result<Bytes> {
        self.calls().queries.push(query.data.clone());
        self.calls().reader = Some(std::thread::current().id());
        match &query.data[..] {
            b"scan" => drop(self.gate.read()),
            b"error" => return Err(io::Error::other("a block is corrupt")),
            b"panic" => panic!("the store has a bug"),
            _ => {}
        }
        let pairs = self.inner.pairs().into_iter().filter(|(key, _)| query.range.contains(key));
        Ok(pairs.flat_map(|(_, value)| value).collect())
    }

    fn scan_pairs(&self, range: &KeyRange, direction: Direction, visit: &mut PairVisitor<'_>) -> io::Result<()> {
        self.calls().queries.push("page".into());
        drop(self.gate.read());
        self.inner.scan_pairs(range, direction, visit)
    }

    fn is_short_query(&self, _: &[u8], _: &[u8]) -> bool {
        self.has_short_queries
    }

    fn accepts_concurrent_reads(&self) -> bool {
        !self.has_serial_reads
    }

    fn accepts_concurrent_batches(&self) -> bool {
        self.has_concurrent_batches
    }

    fn on_event(&self, event: &PartitionEvent) {
        self.calls().events.push(event.clone());
    }

    fn snapshot(&self, range: &KeyRange) -> io::Result<Box<dyn SnapshotSource + Send>> {
        let inner = self.inner.snapshot(range)?;
        Ok(if self.has_slow_snapshots { Box::new(SlowSource { store: self.clone(), inner }) } else { inner })
    }

    fn restore(&self, range: &KeyRange) -> io::Result<Box<dyn PartitionSink>> {
        self.inner.restore(range)
    }

    fn unit_length(&self, key: &[u8]) -> Option<usize> {
        key.iter().position(|byte| self.has_units && *byte == b'/').map(|slash| slash + 1)
    }

    fn measure(&self, range: &KeyRange) -> io::Result<Size> {
        let mut size = self.inner.measure(range)?;
        self.calls().measured_bytes = size.bytes;

        if let Some(estimate) = self.estimate_middle {
            size.middle = size.middle.map(|middle| estimate(range, middle));
        }
        Ok(size)
    }
}

struct SlowSource {
    store: ObservedStore,
    inner: Box<dyn SnapshotSource + Send>,
}

impl SnapshotSource for SlowSource {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        self.store.calls().slow_chunks += 1;
        drop(self.store.gate.read());
        self.inner.next(bytes_max)
    }
}

struct Batch<'a> {
    store: &'a ObservedStore,
    inner: Box<dyn WriteBatch + 'a>,
    is_slow: bool,
}

impl WriteBatch for Batch<'_> {
    fn apply(&mut self, command: Request<'_>) -> io::Result<Bytes> {
        let Request { key, data, partition, generation, position, .. } = command;
        self.store.calls().commands.push((key.clone(), partition, generation, position.index.0));
        if key == "kept" {
            self.store.calls().kept.push(data.clone());
        }

        self.is_slow |= data == "slow";
        self.inner.apply(command)
    }

    fn clear(&mut self, range: &KeyRange) -> io::Result<()> {
        self.inner.clear(range)
    }

    fn commit(self: Box<Self>, records: &[RecordChange]) -> io::Result<()> {
        if self.is_slow {
            self.store.calls().slow_commits += 1;
            drop(self.store.gate.read());
        }
        self.inner.commit(records)?;
        let fails = self.is_slow && std::mem::take(&mut self.store.calls().fails_late);
        if fails { Err(io::Error::other("the disk has failed")) } else { Ok(()) }
    }
}
