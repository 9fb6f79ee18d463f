//! Backups and restores that are slow, are interrupted or are cancelled.

use crate::simulated::{Driver, Simulation, WaitOn, delay_job};
use crate::{config, route};
use futures_util::FutureExt;
use raftyard_cluster::simulation::{pack_backup, unpack_backup};
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{
    Backup, BackupError, Cluster, ClusterConfig, JobKind, JobStatus, KeyRange, Operation, OperationError,
    PartitionSink, PartitionStore, RecordChange, Rejection, Request, Size, WriteBatch,
};
use raftyard_node::machine::{Checksum, SnapshotSource};
use raftyard_node::testing::TestCluster;
use raftyard_node::{Bytes, GroupId, NodeId};
use std::io::{self, Cursor};
use std::sync::{Arc, Mutex, MutexGuard, RwLock};
use std::time::Duration;

/// The backup has a partition for each of these keys.
const KEYS: &str = "abcdefgh";
/// Each partition has two values of this size. A smaller snapshot counts as empty.
const VALUE_BYTES: usize = 20_000;
const CHUNK_BYTES: usize = 2_000;
/// This exceeds `proposal_timeout`, and the first timeout of a capture.
const SLOW_CALL: Duration = Duration::from_secs(9);

/// Counts the work on partitions that have data. Installations wait while a test holds the write lock of `gate`.
#[derive(Clone, Default)]
struct CountingStore {
    inner: MemoryStore,
    counts: Arc<Mutex<Counts>>,
    gate: Arc<RwLock<()>>,
}

#[derive(Default)]
struct Counts {
    installations: usize,
    read_snapshots: usize,
    /// The sources and sinks that have passed on data.
    open: usize,
    open_max: usize,
    rejects_data: bool,
    /// The time for measuring the key `a`, and for taking its snapshot.
    delay: Duration,
    /// Each snapshot ends with this byte, which its receiver ignores.
    salt: Option<u8>,
}

struct Counted<T> {
    inner: T,
    meter: Meter,
}

struct Meter {
    store: CountingStore,
    bytes: usize,
    salt: Option<u8>,
}

impl CountingStore {
    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().unwrap()
    }

    fn delay_if_slow(&self, range: &KeyRange) {
        let delay = self.counts().delay;
        if !delay.is_zero() && range.contains(b"a") && self.inner.pairs().contains_key(&b"a"[..]) {
            delay_job(delay);
        }
    }

    fn count<T>(&self, inner: T) -> Box<Counted<T>> {
        Box::new(Counted { inner, meter: Meter { store: self.clone(), bytes: 0, salt: self.counts().salt } })
    }
}

impl PartitionStore for CountingStore {
    fn records(&self) -> io::Result<Vec<(Bytes, Bytes)>> {
        self.inner.records()
    }

    fn begin(&self) -> io::Result<Box<dyn WriteBatch + '_>> {
        self.inner.begin()
    }

    fn sync(&self) -> io::Result<()> {
        self.inner.sync()
    }

    fn read(&self, query: Request<'_>) -> io::Result<Bytes> {
        self.inner.read(query)
    }

    fn snapshot(&self, range: &KeyRange) -> io::Result<Box<dyn SnapshotSource + Send>> {
        self.delay_if_slow(range);
        Ok(self.count(self.inner.snapshot(range)?))
    }

    fn restore(&self, range: &KeyRange) -> io::Result<Box<dyn PartitionSink>> {
        Ok(self.count(self.inner.restore(range)?))
    }

    fn measure(&self, range: &KeyRange) -> io::Result<Size> {
        self.delay_if_slow(range);
        self.inner.measure(range)
    }

    fn checksum(&self, range: &KeyRange) -> io::Result<Option<Checksum>> {
        self.inner.checksum(range)
    }
}

impl Meter {
    const fn has_data(&self) -> bool {
        self.bytes >= VALUE_BYTES
    }

    /// Returns whether the snapshot has just turned out to have data.
    fn add(&mut self, bytes: usize) -> bool {
        let is_new = !self.has_data() && self.bytes + bytes >= VALUE_BYTES;
        self.bytes += bytes;

        let mut counts = self.store.counts();
        counts.open += usize::from(is_new);
        counts.open_max = counts.open_max.max(counts.open);
        is_new
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        self.store.counts().open -= usize::from(self.has_data());
    }
}

impl SnapshotSource for Counted<Box<dyn SnapshotSource + Send>> {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        let chunk = self.inner.next(bytes_max)?;
        if self.meter.add(chunk.as_ref().map_or(0, Bytes::len)) {
            self.meter.store.counts().read_snapshots += 1;
        }
        Ok(chunk.or_else(|| Some(vec![self.meter.salt.take()?].into())))
    }
}

impl PartitionSink for Counted<Box<dyn PartitionSink>> {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        if self.meter.add(chunk.len()) && self.meter.store.counts().rejects_data {
            return Err(io::Error::other("the table is invalid"));
        }
        self.inner.write(chunk)
    }

    fn finish(self: Box<Self>, replaced: &KeyRange, records: &[RecordChange]) -> io::Result<()> {
        self.meter.store.counts().installations += usize::from(self.meter.has_data());
        drop(self.meter.store.gate.read());
        self.inner.finish(replaced, records)
    }
}

fn data() -> MemoryStore {
    let store = MemoryStore::default();
    let mut batch = store.begin().unwrap();

    for key in KEYS.bytes().flat_map(|key| [vec![key], vec![key; 2]]) {
        let value = vec![key[0]; VALUE_BYTES].into();
        batch.apply(Request::new(&key.into(), &value, &KeyRange::default())).unwrap();
    }
    batch.commit(&[]).unwrap();
    store
}

fn backup() -> Cursor<Vec<u8>> {
    let mut ranges: Vec<_> = KEYS.bytes().map(|key| KeyRange::with_prefix(vec![key])).collect();
    ranges[0].start.clear();
    ranges[KEYS.len() - 1].end = None;

    Cursor::new(pack_backup(&data(), &ranges, CHUNK_BYTES).unwrap())
}

struct Fixture {
    simulation: Simulation,
    config: ClusterConfig,
    stores: Vec<CountingStore>,
    nodes: Vec<Cluster>,
}

impl Fixture {
    fn new(simulation: Simulation, nodes: u64, split_bytes: usize) -> Fixture {
        let mut config = config(nodes, "");
        config.split_bytes = split_bytes as u64;
        config.merge_bytes = 0;

        let stores: Vec<_> = (0..nodes).map(|_| CountingStore::default()).collect();
        let nodes: Vec<_> = (1..).zip(&stores).map(|(id, store)| simulation.open(id, &config, store)).collect();
        simulation.settled(&nodes[0], "the cluster starts", |_| true);
        Fixture { simulation, config, stores, nodes }
    }

    fn empty(nodes: u64) -> Fixture {
        Fixture::new(Simulation::default(), nodes, 3 * VALUE_BYTES)
    }

    fn filled(nodes: u64) -> Fixture {
        let fixture = Fixture::empty(nodes);
        fixture.restore_on(0).unwrap();
        fixture
    }

    fn restore_on(&self, index: usize) -> Result<Backup, BackupError> {
        self.nodes[index].restore_from(backup()).wait_on(&self.simulation)
    }

    /// Runs a job of the first node until it has completed some partitions, and is in the middle of another partition.
    fn run_halfway<T>(&self, operation: &mut Operation<T>) -> JobStatus {
        self.simulation.eventually("some progress", || {
            assert!(operation.now_or_never().is_none(), "the job has ended");
            let is_copying = self.total(|counts| counts.open) > 0;
            self.nodes[0].jobs().pop().filter(|job| job.partitions_done >= 3 && is_copying)
        })
    }

    fn reopen(&mut self, index: usize) {
        self.nodes[index] = self.simulation.open(index as u64 + 1, &self.config, &self.stores[index]);
    }

    fn slow_down(&self) {
        for store in &self.stores {
            store.counts().delay = SLOW_CALL;
        }
    }

    fn total(&self, count: fn(&Counts) -> usize) -> usize {
        self.stores.iter().map(|store| count(&store.counts())).sum()
    }

    #[track_caller]
    fn expect_three_copies(&self) {
        let expected = data().pairs();

        self.simulation.settled(&self.nodes[0], "every key has its copies", |_| {
            let copies: Vec<_> = self.stores.iter().flat_map(|store| store.inner.pairs()).collect();
            copies.len() == 3 * expected.len() && copies.iter().all(|(key, value)| expected[key] == value)
        });
    }
}

#[test]
fn a_restore_spreads_its_partitions_first_and_installs_each_replica_once() {
    let fixture = Fixture::filled(5);
    fixture.simulation.run_for(Duration::from_secs(2));
    fixture.expect_three_copies();

    assert_eq!(fixture.total(|counts| counts.installations), 3 * KEYS.len());
    assert!(fixture.stores.iter().all(|store| store.counts().installations >= 4));
    assert_eq!(fixture.stores.iter().map(|store| store.counts().open_max).max(), Some(2));
    assert_eq!(fixture.nodes[0].jobs(), []);
}

#[test]
fn a_restore_of_oversized_partitions_resumes_after_a_crash_of_its_node_without_repeating_work() {
    let mut fixture = Fixture::new(Simulation::default(), 3, VALUE_BYTES * 3 / 2);
    let mut restore = fixture.nodes[0].restore_from(backup());
    let job = fixture.run_halfway(&mut restore);
    assert!(job.kind == JobKind::Restore && job.partitions == KEYS.len() && (1..job.bytes).contains(&job.bytes_done));

    fixture.simulation.kill(1);
    drop(restore);
    fixture.reopen(0);
    fixture.simulation.run_for(Duration::from_secs(1));

    fixture.restore_on(1).unwrap();
    fixture.simulation.settled(&fixture.nodes[0], "the splits", |status| status.partitions.len() == 2 * KEYS.len());
    fixture.expect_three_copies();
    assert_eq!(fixture.total(|counts| counts.installations), 3 * KEYS.len());
}

#[cfg(feature = "metrics")]
#[test]
fn the_status_explains_how_to_end_an_interrupted_restore() {
    use raftyard_cluster::admin::{Admin, HttpRequest};

    let fixture = Fixture::empty(1);
    let request = HttpRequest::new("POST", "/command", b"status");
    let status = || Admin::read_only().respond(&fixture.nodes[0], request).wait_on(&fixture.simulation).body;

    fixture.run_halfway(&mut fixture.nodes[0].restore_from(backup()));
    assert!(status().contains("needs attention") && status().contains("run `restore FILE` again"), "{}", status());

    fixture.restore_on(0).unwrap();
    assert!(!status().contains("restore"), "{}", status());
}

#[test]
fn a_member_that_has_missed_a_restore_forms_a_majority_with_one_that_has_the_data() {
    let mut fixture = Fixture::empty(3);
    let mut restore = fixture.nodes[0].restore_from(backup());
    fixture.run_halfway(&mut restore);

    fixture.simulation.kill(3);
    restore.wait_on(&fixture.simulation).unwrap();
    fixture.simulation.kill(2);
    fixture.reopen(2);

    let expected = data().pairs();
    fixture.simulation.wait_until("the snapshots", || fixture.stores[2].inner.pairs() == expected);
    fixture.nodes[2].propose_exactly_once("z", "later").wait_on(&fixture.simulation).unwrap();
}

#[test]
fn a_restore_needs_a_majority_that_accepts_the_data_and_the_rest_is_repaired() {
    let fixture = Fixture::empty(3);
    fixture.stores[0].counts().rejects_data = true;
    fixture.stores[1].counts().rejects_data = true;
    let error = fixture.restore_on(0).unwrap_err();
    assert!(error.to_string().contains("the table is invalid"), "{error}");

    fixture.stores[1].counts().rejects_data = false;
    fixture.restore_on(0).unwrap();
    assert_eq!(fixture.nodes[0].read("a", "").wait_on(&fixture.simulation).unwrap().len(), VALUE_BYTES);

    fixture.stores[0].counts().rejects_data = false;
    fixture.expect_three_copies();
}

#[test]
fn a_cancelled_restore_leaves_an_empty_cluster_that_serves_and_can_be_restored() {
    let fixture = Fixture::empty(3);
    let Fixture { simulation, nodes, stores, .. } = &fixture;

    for node in &nodes[..2] {
        let mut restore = nodes[0].restore_from(backup());
        fixture.run_halfway(&mut restore);
        node.cancel_restore().wait_on(simulation).unwrap();
        assert_eq!(fixture.total(|counts| counts.open), 0);

        assert!(matches!(restore.wait_on(simulation), Err(BackupError::Cancelled)));
        assert!(stores.iter().all(|store| store.inner.pairs().is_empty()));
        assert_eq!(nodes[2].read("h", "").wait_on(simulation).unwrap(), "");
    }

    fixture.restore_on(2).unwrap();
    assert!(nodes[0].cancel_restore().wait_on(simulation).unwrap_err().to_string().contains("already been restored"));
    fixture.expect_three_copies();
}

#[test]
fn cancelling_deletes_nothing_if_no_restore_has_started() {
    let Fixture { simulation, nodes, .. } = &Fixture::empty(1);
    nodes[0].propose_exactly_once("a", "kept").wait_on(simulation).unwrap();

    for _ in 0..2 {
        nodes[0].restore_from(backup()).wait_on(simulation).unwrap_err();
        nodes[0].cancel_restore().wait_on(simulation).unwrap();
    }
    assert_eq!(nodes[0].read("a", "").wait_on(simulation).unwrap(), "kept");
}

#[test]
fn no_restore_overwrites_a_write_through_a_node_that_has_not_learned_of_it() {
    for is_interrupted in [false, true] {
        let fixture = Fixture::empty(3);
        let Fixture { simulation, nodes, .. } = &fixture;

        simulation.settled(&nodes[2], "node 3 knows the cluster", |_| true);
        nodes[2].read("c", "").wait_on(simulation).unwrap();

        // The write passes the check of node 3, and reaches the leader after the restore has found the cluster empty.
        simulation.stall(3, Duration::from_secs(60));
        let mut restore = nodes[0].restore_from(backup());
        let catalog = nodes[0].node().group(GroupId(1));
        let last_index = || catalog.status().wait_on(simulation).unwrap().last_index;
        let before = last_index();
        simulation.wait_until("the claim", || (&mut restore).now_or_never().is_none() && last_index() > before);

        simulation.stall(3, Duration::ZERO);
        nodes[2].propose("c", "early").wait_on(simulation).unwrap();

        if is_interrupted {
            drop(restore);
            restore = nodes[1].restore_from(backup());
        }
        for result in [restore.wait_on(simulation), fixture.restore_on(1)] {
            assert!(matches!(result, Err(BackupError::Cluster(OperationError::Rejected(Rejection::NotEmpty)))));
        }

        let events = nodes[0].status().wait_on(simulation).unwrap().events;
        assert!(events.iter().any(|event| event.text == "A restore was cancelled."), "{events:?}");

        assert_eq!(nodes[2].read("c", "").wait_on(simulation).unwrap(), "early");
        assert_eq!(nodes[2].read("h", "").wait_on(simulation).unwrap(), "");
        nodes[2].delete_range(KeyRange::default()).wait_on(simulation).unwrap();
        fixture.restore_on(0).unwrap();
        fixture.expect_three_copies();
    }
}

#[test]
fn restored_generations_exceed_those_of_the_old_cluster_whichever_clock_is_ahead() {
    let generations = |fixture: &Fixture| -> Vec<u64> {
        let status = fixture.simulation.settled(&fixture.nodes[0], "the reports", |_| true);
        status.partitions.iter().map(|partition| partition.descriptor.generation()).collect()
    };
    let after = |days: u64| {
        let simulation = Simulation::default();
        simulation.stall_host(Duration::from_secs(days * 86_400));
        Fixture::new(simulation, 1, 3 * VALUE_BYTES)
    };

    let old = after(1);
    old.restore_on(0).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("backup");
    old.nodes[0].backup(&path).wait_on(&old.simulation).unwrap();

    // The backup does not know of this split.
    old.nodes[0].split(&route(&old.nodes[0], "h"), "hh").wait_on(&old.simulation).unwrap();
    let highest = generations(&old).into_iter().max().unwrap();

    for (days, margin) in [(0, 1 << 10), (2, 1 << 40)] {
        let new = after(days);
        new.nodes[0].restore(&path).wait_on(&new.simulation).unwrap();
        assert!(generations(&new).iter().all(|generation| *generation > highest + margin), "{days}");
    }
}

#[test]
fn an_installation_may_take_longer_than_a_proposal() {
    let store = CountingStore::default();
    let proposal_timeout = Duration::from_millis(500);
    let builder = TestCluster::new(1).builder(NodeId(1)).proposal_timeout(proposal_timeout);
    let cluster = Cluster::open(builder, config(1, ""), store.clone()).unwrap();

    let gate = store.gate.write().unwrap();
    let mut restore =
        cluster.restore_from(Cursor::new(pack_backup(&data(), &[KeyRange::default()], CHUNK_BYTES).unwrap()));
    while store.counts().installations == 0 {
        restore = restore.wait_timeout(Duration::from_millis(10)).unwrap_err();
    }
    restore = restore.wait_timeout(2 * proposal_timeout).unwrap_err();
    drop(gate);

    restore.wait().unwrap();
    assert_eq!(store.counts().installations, 1);
}

#[test]
fn a_backup_reads_two_replicas_or_only_one_if_their_snapshots_always_differ() {
    let fixture = Fixture::filled(3);
    let count_reads = || {
        let before = fixture.total(|counts| counts.read_snapshots);
        assert!(fixture.nodes[0].backup_to(io::sink()).wait_on(&fixture.simulation).unwrap().is_checked());
        fixture.total(|counts| counts.read_snapshots) - before
    };
    assert_eq!(count_reads(), 2 * KEYS.len());

    // The first two partitions show that hashing is useless.
    for (salt, store) in (0..).zip(&fixture.stores) {
        store.counts().salt = Some(salt);
    }
    assert_eq!(count_reads(), KEYS.len() + 2 * 2);
}

#[test]
fn a_backup_resumes_after_a_crash_of_its_node_and_a_merge() {
    let mut fixture = Fixture::filled(3);
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("backup");

    let mut backup = fixture.nodes[0].resume_backup(&path);
    let done = fixture.run_halfway(&mut backup).partitions_done;
    fixture.simulation.kill(1);
    drop(backup);
    fixture.reopen(0);

    let other = Fixture::empty(1);
    let error = other.nodes[0].resume_backup(&path).wait_on(&other.simulation).unwrap_err();
    assert!(error.to_string().contains("another cluster"), "{error}");

    let Fixture { simulation, nodes, .. } = &fixture;
    nodes[0].change_settings(|settings| settings.split_bytes = 1 << 20).wait_on(simulation).unwrap();
    nodes[0].merge(&route(&nodes[0], &KEYS[done - 1..]), &route(&nodes[0], &KEYS[done..])).wait_on(simulation).unwrap();

    let reads = fixture.total(|counts| counts.read_snapshots);
    assert!(nodes[0].resume_backup(&path).wait_on(simulation).unwrap().is_checked());
    assert!(fixture.total(|counts| counts.read_snapshots) - reads <= 2 * (KEYS.len() - done));

    let restored = MemoryStore::default();
    unpack_backup(&std::fs::read(&path).unwrap(), &restored).unwrap();
    assert_eq!(restored.pairs(), data().pairs());
    assert_eq!(directory.path().read_dir().unwrap().count(), 1);
}

#[test]
fn a_new_backup_takes_no_data_from_a_partial_file() {
    let fixture = Fixture::filled(1);
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("backup");
    let node = &fixture.nodes[0];

    let mut first = node.resume_backup(&path);
    fixture.run_halfway(&mut first);
    let error = node.backup(&path).wait_on(&fixture.simulation).unwrap_err();
    assert!(error.to_string().contains("another call is writing"), "{error}");
    drop(first);

    node.delete_range(KeyRange::default()).wait_on(&fixture.simulation).unwrap();
    assert!(node.backup(&path).wait_on(&fixture.simulation).unwrap().bytes < VALUE_BYTES as u64);
}

#[test]
fn a_cancelled_backup_leaves_no_file_and_no_snapshot() {
    let fixture = Fixture::filled(3);
    let directory = tempfile::tempdir().unwrap();
    let node = &fixture.nodes[0];

    let mut backup = node.resume_backup(directory.path().join("backup"));
    let job = fixture.run_halfway(&mut backup);
    assert!(node.cancel_backup(job.id));
    assert!(matches!(backup.wait_on(&fixture.simulation), Err(BackupError::Cancelled)));
    assert!(!node.cancel_backup(job.id));

    fixture.simulation.run_for(Duration::from_millis(100));
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
    assert_eq!(fixture.total(|counts| counts.open), 0);
}

#[test]
fn a_restore_is_resumed_although_measuring_a_complete_partition_is_slow() {
    let fixture = Fixture::empty(1);
    fixture.slow_down();
    fixture.run_halfway(&mut fixture.nodes[0].restore_from(backup()));

    fixture.restore_on(0).unwrap();
    assert_eq!(fixture.stores[0].inner.pairs(), data().pairs());
}

#[test]
fn a_restore_is_cancelled_although_measuring_a_complete_partition_is_slow() {
    let fixture = Fixture::empty(1);
    fixture.slow_down();
    fixture.run_halfway(&mut fixture.nodes[0].restore_from(backup()));

    fixture.nodes[0].cancel_restore().wait_on(&fixture.simulation).unwrap();
    assert!(fixture.stores[0].inner.pairs().is_empty());
}

#[test]
fn a_restore_fails_on_a_cluster_whose_data_is_slow_to_measure() {
    let fixture = Fixture::empty(1);
    fixture.nodes[0].propose_exactly_once("a", "kept").wait_on(&fixture.simulation).unwrap();
    fixture.stores[0].counts().delay = fixture.config.partitions.request_timeout * 2 / 3;

    let error = fixture.restore_on(0).unwrap_err();
    assert!(matches!(error, BackupError::Cluster(OperationError::Rejected(Rejection::NotEmpty))), "{error}");
}

#[test]
fn an_unchecked_backup_waits_for_a_slow_snapshot() {
    let fixture = Fixture::empty(1);
    fixture.nodes[0].propose("a", "value").wait_on(&fixture.simulation).unwrap();
    fixture.slow_down();

    let backup = fixture.nodes[0].backup_to(io::sink()).wait_on(&fixture.simulation).unwrap();
    assert!(!backup.is_checked() && backup.bytes > 0);
}

#[test]
fn a_node_is_removed_while_some_or_all_replicas_have_the_data_of_an_interrupted_restore() {
    for rejecting_nodes in [0, 2] {
        let mut fixture = Fixture::empty(4);
        let leaving = fixture.stores.pop().unwrap();
        let Fixture { simulation, nodes, stores, .. } = &fixture;
        for store in &stores[..rejecting_nodes] {
            store.counts().rejects_data = true;
        }

        let mut restore = nodes[0].restore_from(backup());
        simulation.wait_until("an installation", || {
            (&mut restore).now_or_never().is_none() && leaving.counts().installations > 0
        });
        drop(restore);
        for store in stores {
            store.counts().rejects_data = false;
        }

        nodes[0].remove_node(NodeId(4)).wait_on(simulation).unwrap();
        simulation.settled(&nodes[0], "the removal", |status| status.nodes.len() == 3);

        fixture.restore_on(1).unwrap();
        fixture.expect_three_copies();
    }
}

#[test]
fn a_backup_waits_for_a_slow_snapshot_while_a_node_is_stopped() {
    let fixture = Fixture::filled(3);
    fixture.slow_down();
    fixture.simulation.kill(3);

    assert!(fixture.nodes[0].backup_to(io::sink()).wait_on(&fixture.simulation).unwrap().is_checked());
}

#[test]
fn a_backup_fails_when_its_partitions_lose_their_majority() {
    let fixture = Fixture::filled(3);
    let mut backup = fixture.nodes[0].backup_to(io::sink());
    fixture.run_halfway(&mut backup);

    fixture.simulation.kill(2);
    fixture.simulation.kill(3);
    backup.wait_on(&fixture.simulation).unwrap_err();
}

#[test]
fn a_restore_is_not_resumed_with_another_completion_of_the_same_partial_file() {
    let old = Fixture::filled(1);
    let node = &old.nodes[0];
    let directory = tempfile::tempdir().unwrap();
    let path = |name| directory.path().join(name);

    old.run_halfway(&mut node.resume_backup(path("first")));
    std::fs::copy(path("first.raftyard.partial"), path("second.raftyard.partial")).unwrap();
    node.resume_backup(path("first")).wait_on(&old.simulation).unwrap();
    node.split(&route(node, "h"), "hh").wait_on(&old.simulation).unwrap();
    node.resume_backup(path("second")).wait_on(&old.simulation).unwrap();

    let new = Fixture::empty(1);
    new.run_halfway(&mut new.nodes[0].restore(path("first")));
    let result = new.nodes[0].restore(path("second")).wait_on(&new.simulation);
    assert!(result.is_err(), "the cluster has the keys {:?}", new.stores[0].inner.pairs().keys());

    new.nodes[0].restore(path("first")).wait_on(&new.simulation).unwrap();
    assert_eq!(new.stores[0].inner.pairs(), data().pairs());
}
