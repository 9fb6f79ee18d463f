//! A store whose data a test can corrupt, and a cluster of such stores.

use crate::config;
use crate::simulated::{Driver, Simulation, WaitOn, delay_job};
use futures_lite::future::block_on;
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{
    Cluster, ClusterConfig, Direction, KeyRange, PairVisitor, PartitionEvent, PartitionSink, PartitionStore,
    QuarantineReason, RecordChange, Request, Size, StoreErrorKind, WriteBatch, checksum_of,
};
use raftyard_node::machine::{Checksum, SnapshotSource};
use raftyard_node::testing::TestCluster;
use raftyard_node::{Bytes, NodeId, Pending};
use raftyard_testkit::{eventually, wait_until};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The key that can become unreadable, and that a short snapshot lacks.
pub(crate) const KEY: &str = "z";
const SLOW_STEP: Duration = Duration::from_millis(1200);

#[derive(Clone, Default)]
pub(crate) struct CorruptibleStore {
    pub(crate) inner: MemoryStore,
    faults: Arc<Mutex<Faults>>,
}

#[derive(Default)]
pub(crate) struct Faults {
    /// Every call that reads [`KEY`] fails with this error, until the key is deleted.
    pub(crate) error: Option<fn() -> io::Error>,
    /// The store's background work has found this damage of [`KEY`], until the key is deleted. No call fails.
    pub(crate) known_damage: Option<&'static str>,
    pub(crate) damage_reports: usize,
    /// Whether the calls that read other keys fail too.
    pub(crate) fails_everywhere: bool,
    /// The store rejects the commands with this data as bad commands.
    pub(crate) bad_command: Option<&'static str>,
    /// Each command writes this data instead of its own.
    pub(crate) other_data: Option<&'static str>,
    /// Each command reports other writes than it has made.
    pub(crate) misreports_writes: bool,
    pub(crate) has_short_snapshots: bool,
    pub(crate) stalls_restores: bool,
    /// The store accepts only the snapshots of the partition that has [`KEY`].
    pub(crate) rejects_other_snapshots: bool,
    pub(crate) lacks_checksums: bool,
    pub(crate) lacks_scans: bool,
    pub(crate) scans_only_forwards: bool,
    /// Whether the error outlasts the deletion of the key, as on a failing disk.
    pub(crate) is_permanent: bool,
    pub(crate) fails_checksums: bool,
    /// Each checksum starts with this number of steps that take [`SLOW_STEP`].
    pub(crate) slow_checksum_steps: usize,
    pub(crate) slow_checksums_started: usize,
    pub(crate) queries: usize,
    pub(crate) checked_commands: usize,
    pub(crate) checksums: usize,
    /// The simulated time of each measurement.
    pub(crate) measuring_time: Duration,
    /// The simulated time after which the core learns that the store has installed a snapshot.
    pub(crate) installation_delay: Duration,
    /// Runs at the start of each batch.
    pub(crate) on_batch: Option<Box<dyn Fn() + Send>>,
}

pub(crate) fn corruption() -> io::Error {
    StoreErrorKind::Corrupt.error("block 7 is bad")
}

pub(crate) fn plain_error() -> io::Error {
    io::Error::other("cannot read block 7")
}

/// Appends to a key without the cluster.
pub(crate) fn corrupt(store: &MemoryStore, key: &'static str) {
    let mut batch = store.begin().unwrap();
    batch.apply(Request::new(&key.into(), &"corrupt".into(), &KeyRange::default())).unwrap();
    batch.commit(&[]).unwrap();
}

/// A settled cluster in which the keys "a" and [`KEY`] have the value "x". Node 1 leads the first partition.
pub(crate) struct Fixture {
    host: Host,
    config: ClusterConfig,
    nodes: Vec<Option<Cluster>>,
    stores: Vec<CorruptibleStore>,
}

#[allow(clippy::large_enum_variant, reason = "a test has only one host")]
enum Host {
    Simulated(Simulation),
    Threads(TestCluster),
}

impl Fixture {
    pub(crate) fn simulated(nodes: u64) -> Fixture {
        Fixture::simulated_with(config(nodes, ""))
    }

    pub(crate) fn simulated_with(config: ClusterConfig) -> Fixture {
        Fixture::on(Host::Simulated(Simulation::default()), config)
    }

    /// Stores that sleep or hang need real threads.
    pub(crate) fn threaded(config: ClusterConfig) -> Fixture {
        Fixture::on(Host::Threads(TestCluster::new(4)), config)
    }

    fn on(host: Host, config: ClusterConfig) -> Fixture {
        let initial = config.initial_nodes.len();
        let stores = (0..4).map(|_| CorruptibleStore::default()).collect();
        let mut fixture = Fixture { host, config, nodes: (0..4).map(|_| None).collect(), stores };

        (1..=initial as u64).for_each(|id| fixture.start(id));
        fixture.nodes.iter().flatten().for_each(|node| _ = fixture.settled(node, "an identity", |_| true));
        fixture.node(1).pause_balancing(true).wait_on(&fixture).unwrap();
        for key in ["a", KEY] {
            fixture.node(1).propose_exactly_once(key, "x").wait_on(&fixture).unwrap();
        }

        fixture.wait_until("all stores have the data", || (1..=initial as u64).all(|id| fixture.value_on(id) == "x"));
        fixture.settled(fixture.node(1), "node 1 leads", |status| status.partitions[0].leader == Some(NodeId(1)));
        fixture
    }

    pub(crate) fn node(&self, id: u64) -> &Cluster {
        self.nodes[id as usize - 1].as_ref().expect("the node runs")
    }

    pub(crate) fn simulation(&self) -> &Simulation {
        let Host::Simulated(simulation) = &self.host else { panic!("the nodes have real threads") };
        simulation
    }

    pub(crate) fn store(&self, id: u64) -> &CorruptibleStore {
        &self.stores[id as usize - 1]
    }

    pub(crate) fn start(&mut self, id: u64) {
        let store = self.store(id);
        let node = match &self.host {
            Host::Simulated(simulation) => simulation.open(id, &self.config, store),
            Host::Threads(network) => {
                Cluster::open(network.builder(NodeId(id)), self.config.clone(), store.clone()).unwrap()
            }
        };
        self.nodes[id as usize - 1] = Some(node);
    }

    pub(crate) fn stop(&mut self, id: u64) {
        let node = self.nodes[id as usize - 1].take().unwrap();
        match &self.host {
            Host::Simulated(simulation) => simulation.kill(id),
            Host::Threads(_) => node.shutdown().unwrap(),
        }
    }

    /// Deletes the store of a stopped node, and keeps its log.
    pub(crate) fn erase_store(&mut self, id: u64) {
        self.stores[id as usize - 1] = CorruptibleStore::default();
    }

    /// Keeps the cluster from replacing a node's replicas.
    pub(crate) fn hold_replacements(&self, id: u64) {
        self.node(id).set_maintenance(NodeId(id), true).wait_on(self).unwrap();
    }

    pub(crate) fn value_on(&self, id: u64) -> Bytes {
        self.store(id).inner.pairs().remove(KEY.as_bytes()).unwrap_or_default()
    }

    /// Waits until the last partition has exactly these quarantined replicas.
    #[track_caller]
    pub(crate) fn expect_quarantined(&self, expected: &[(u64, QuarantineReason)]) {
        let node = self.nodes.iter().flatten().next().unwrap();

        self.wait_until(&format!("the quarantined replicas are {expected:?}"), || {
            let partition = node.status().wait_on(self).ok().and_then(|mut status| status.partitions.pop());
            partition.is_some_and(|partition| {
                partition.quarantined.iter().map(|own| (own.node.0, own.reason)).eq(expected.iter().copied())
            })
        });
    }

    /// Waits until these nodes are the voters, and all of them can read this value.
    #[track_caller]
    pub(crate) fn expect_repaired(&self, voters: &[u64], value: &str) {
        let is_intact = |id: &u64| self.value_on(*id) == value && self.store(*id).faults().error.is_none();
        self.wait_until("the stores are repaired", || voters.iter().all(is_intact));

        self.settled(self.node(voters[0]), "the voters are sound", |status| {
            let partition = status.partitions.last().unwrap();
            let is_wanted = |id: &u64| partition.wanted.contains(&NodeId(*id));
            partition.quarantined.is_empty() && voters.iter().all(is_wanted)
        });
    }
}

impl Driver for Fixture {
    fn finish<F: Future>(&self, future: F) -> F::Output {
        match &self.host {
            Host::Simulated(simulation) => simulation.finish(future),
            // After a blocking wait, dropping a node on this thread waits for the node to stop.
            Host::Threads(_) => Pending::ready(block_on(future)).wait(),
        }
    }

    fn eventually<T>(&self, description: &str, poll: impl FnMut() -> Option<T>) -> T {
        match &self.host {
            Host::Simulated(simulation) => simulation.eventually(description, poll),
            Host::Threads(_) => eventually(description, poll),
        }
    }
}

impl CorruptibleStore {
    pub(crate) fn faults(&self) -> MutexGuard<'_, Faults> {
        self.faults.lock().unwrap()
    }

    fn check(&self, reads_key: bool) -> io::Result<()> {
        let faults = self.faults();
        faults.error.filter(|_| reads_key || faults.fails_everywhere).map_or(Ok(()), |error| Err(error()))
    }
}

impl PartitionStore for CorruptibleStore {
    fn records(&self) -> io::Result<Vec<(Bytes, Bytes)>> {
        self.inner.records()
    }

    fn begin(&self) -> io::Result<Box<dyn WriteBatch + '_>> {
        if let Some(on_batch) = &self.faults().on_batch {
            on_batch();
        }
        Ok(Box::new(Batch { store: self, inner: self.inner.begin()? }))
    }

    fn sync(&self) -> io::Result<()> {
        self.inner.sync()
    }

    fn read(&self, query: Request<'_>) -> io::Result<Bytes> {
        self.faults().queries += 1;
        self.check(query.key == KEY)?;
        self.inner.read(query)
    }

    fn scan_pairs(&self, range: &KeyRange, direction: Direction, visit: &mut PairVisitor<'_>) -> io::Result<()> {
        self.faults().queries += 1;
        if self.faults().lacks_scans {
            return Err(io::ErrorKind::Unsupported.into());
        }

        self.check(range.contains(KEY.as_bytes()))?;
        let direction = if self.faults().scans_only_forwards { Direction::Forward } else { direction };
        self.inner.scan_pairs(range, direction, visit)
    }

    fn on_event(&self, event: &PartitionEvent) {
        if matches!(event, PartitionEvent::Replaced { .. }) {
            delay_job(self.faults().installation_delay);
        }
    }

    fn snapshot(&self, range: &KeyRange) -> io::Result<Box<dyn SnapshotSource + Send>> {
        let has_key = range.contains(KEY.as_bytes());
        self.check(has_key)?;

        let end = if has_key && self.faults().has_short_snapshots { Some(KEY.into()) } else { range.end.clone() };
        self.inner.snapshot(&KeyRange { start: range.start.clone(), end })
    }

    fn restore(&self, range: &KeyRange) -> io::Result<Box<dyn PartitionSink>> {
        wait_until("the stall has ended", || !self.faults().stalls_restores);
        if self.faults().rejects_other_snapshots && !range.contains(KEY.as_bytes()) {
            return Err(io::Error::other("cannot create a file"));
        }
        self.inner.restore(range)
    }

    fn measure(&self, range: &KeyRange) -> io::Result<Size> {
        delay_job(self.faults().measuring_time);
        self.inner.measure(range)
    }

    fn known_damage(&self, range: &KeyRange) -> Option<io::Error> {
        let mut faults = self.faults();
        let damage = faults.known_damage.filter(|_| range.contains(KEY.as_bytes()))?;

        faults.damage_reports += 1;
        Some(io::Error::other(damage))
    }

    fn checksum(&self, range: &KeyRange) -> io::Result<Option<Checksum>> {
        self.faults().checksums += 1;
        if self.faults().lacks_checksums {
            return Ok(None);
        }

        if self.faults().fails_checksums {
            return Err(io::Error::other("checksums are not implemented"));
        }

        self.check(range.contains(KEY.as_bytes()))?;
        let mut checksum = checksum_of(self.inner.snapshot(range)?);
        let mut slow_steps = 0..self.faults().slow_checksum_steps;
        let store = self.clone();

        Ok(Some(Checksum::in_steps(move || {
            let Some(step) = slow_steps.next() else { return checksum.step() };

            store.faults().slow_checksums_started += usize::from(step == 0);
            std::thread::sleep(SLOW_STEP);
            Ok(None)
        })))
    }
}

struct Batch<'a> {
    store: &'a CorruptibleStore,
    inner: Box<dyn WriteBatch + 'a>,
}

impl WriteBatch for Batch<'_> {
    fn apply(&mut self, command: Request<'_>) -> io::Result<Bytes> {
        self.store.check(command.key == KEY)?;
        self.store.faults().checked_commands += usize::from(command.is_checked);
        if self.store.faults().bad_command.is_some_and(|bad| command.data == bad) {
            return Err(StoreErrorKind::BadCommand.error("the amount is not a number"));
        }

        let data = self.store.faults().other_data.map_or_else(|| command.data.clone(), Bytes::from);
        let response = self.inner.apply(Request::new(command.key, &data, command.range))?;

        command.report_writes(data.len() as u64 + u64::from(self.store.faults().misreports_writes));
        Ok(response)
    }

    fn clear(&mut self, range: &KeyRange) -> io::Result<()> {
        let is_cured = range.contains(KEY.as_bytes()) && !self.store.faults().is_permanent;
        self.store.faults().error.take_if(|_| is_cured);
        self.store.faults().known_damage.take_if(|_| is_cured);
        self.inner.clear(range)
    }

    fn commit(self: Box<Self>, records: &[RecordChange]) -> io::Result<()> {
        self.inner.commit(records)
    }
}
