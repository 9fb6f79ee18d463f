//! Backups from one moment, and the reasons why a backup continues partition by partition.

use crate::simulated::{Driver, Simulation, WaitOn};
use crate::{config, config_without_redundancy};
use futures_lite::FutureExt;
use futures_util::future::{join, join_all};
use raftyard_cluster::simulation::unpack_backup;
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{
    Cluster, ClusterConfig, Consistency, KeyRange, PartitionSink, PartitionStore, Request, RequestError, Size, Space,
    WriteBatch,
};
use raftyard_node::errors::Cause;
use raftyard_node::machine::SnapshotSource;
use raftyard_node::{Bytes, NodeId};
use std::cell::Cell;
use std::io::{self, Write};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

const VALUES: usize = 12;
/// More partitions than a node has snapshots open for a store whose snapshots are costly.
const MANY_SPLITS: &str = "bcdefghijklmnopqrstu";
const LAST_NODE: u64 = 3;
const SECOND: Duration = Duration::from_secs(1);

/// The behaviour of all stores of a cluster, and their snapshots.
#[derive(Default)]
struct Shared {
    has_costly_snapshots: bool,
    is_full: bool,
    fails_next_chunk: bool,
    last_partition_snapshots: usize,
    open: usize,
    open_max: usize,
    /// The backup.
    output: Vec<u8>,
}

#[derive(Clone, Default)]
struct Store {
    inner: MemoryStore,
    shared: Arc<Mutex<Shared>>,
}

struct Source(Store, Box<dyn SnapshotSource + Send>);

struct Fixture {
    simulation: Simulation,
    nodes: Vec<Cluster>,
    store: Store,
    /// The longest time that a rename has needed for a write.
    longest_write: Cell<Duration>,
}

impl Store {
    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap()
    }
}

impl PartitionStore for Store {
    fn records(&self) -> io::Result<Vec<(Bytes, Bytes)>> {
        self.inner.records()
    }

    fn begin(&self) -> io::Result<Box<dyn WriteBatch + '_>> {
        self.inner.begin()
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn read(&self, query: Request<'_>) -> io::Result<Bytes> {
        self.inner.read(query)
    }

    fn snapshot(&self, range: &KeyRange) -> io::Result<Box<dyn SnapshotSource + Send>> {
        let mut shared = self.shared();
        shared.open += 1;
        shared.open_max = shared.open_max.max(shared.open);
        shared.last_partition_snapshots += usize::from(range.end.is_none());

        Ok(Box::new(Source(self.clone(), self.inner.snapshot(range)?)))
    }

    fn has_cheap_snapshots(&self) -> bool {
        !self.shared().has_costly_snapshots
    }

    fn restore(&self, range: &KeyRange) -> io::Result<Box<dyn PartitionSink>> {
        self.inner.restore(range)
    }

    fn measure(&self, range: &KeyRange) -> io::Result<Size> {
        self.inner.measure(range)
    }

    fn space(&self) -> io::Result<Option<Space>> {
        Ok(Some(Space::new(100 << 30, if self.shared().is_full { 12 << 30 } else { 90 << 30 })))
    }
}

impl SnapshotSource for Source {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        let fails = std::mem::take(&mut self.0.shared().fails_next_chunk);
        if fails { Err(io::Error::other("the snapshot is lost")) } else { self.1.next(bytes_max) }
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        self.0.shared().open -= 1;
    }
}

impl Write for Store {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.shared().output.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Fixture {
    fn new(splits: &str) -> Fixture {
        Fixture::open(Simulation::default(), config(3, splits))
    }

    /// The node [`LAST_NODE`] has the only replica of the last partition.
    fn without_redundancy() -> Fixture {
        let fixture = Fixture::open(Simulation::default(), config_without_redundancy());
        let status = fixture.simulation.settled(&fixture.nodes[0], "a status", |_| true);

        assert!(status.partitions[2].members.member_on(NodeId(LAST_NODE)).is_some());
        fixture
    }

    fn open(simulation: Simulation, mut config: ClusterConfig) -> Fixture {
        config.partitions.request_timeout = 4 * SECOND;

        let store = Store::default();
        let open = |id| simulation.open(id, &config, &Store { inner: MemoryStore::default(), ..store.clone() });
        let nodes: Vec<Cluster> = (1..=3).map(open).collect();

        simulation.settled(&nodes[0], "the cluster has started", |_| true);
        for number in 0..VALUES {
            nodes[0].propose_exactly_once(format!("a/{number}"), "value").wait_on(&simulation).unwrap();
        }
        Fixture { simulation, nodes, store, longest_write: Cell::default() }
    }

    async fn back_up(&self) -> Consistency {
        self.store.shared().output.clear();
        self.nodes[0].backup_to(self.store.clone()).await.unwrap().consistency
    }

    /// Runs `work` while the clients of `nodes` move the values between the first partition and the keys after
    /// `prefix`.
    fn during_renames<T>(&self, nodes: &[Cluster], prefix: &str, work: impl Future<Output = T>) -> T {
        let is_done = Cell::new(false);
        let write = async |number: usize, key: &str, data: &'static str| {
            let started = self.simulation.now();
            nodes[number % nodes.len()].propose_exactly_once(format!("{key}/{number}"), data).await.unwrap();
            self.longest_write.update(|longest| longest.max(self.simulation.now() - started));
        };
        let rename = async |number: usize| {
            while !is_done.get() {
                for (from, to) in [("a", prefix), (prefix, "a")] {
                    write(number, to, "value").await;
                    write(number, from, "").await;
                    self.simulation.sleep(Duration::from_millis(number as u64)).await;
                }
            }
        };
        let work = async {
            self.simulation.sleep(Duration::from_millis(50)).await;
            let result = work.await;
            is_done.set(true);
            result
        };

        join(work, join_all((0..VALUES).map(rename))).wait_on(&self.simulation).0
    }

    /// The number of values that have no name in the backup.
    fn lost_values(&self) -> usize {
        let restored = MemoryStore::default();
        unpack_backup(&self.store.shared().output, &restored).unwrap();

        let pairs = restored.pairs();
        (0..VALUES).filter(|number| !pairs.keys().any(|key| key.ends_with(format!("/{number}").as_bytes()))).count()
    }

    async fn wait_for(&self, holds: impl Fn(&Shared) -> bool) {
        while !holds(&self.store.shared()) {
            self.simulation.sleep(Duration::from_millis(1)).await;
        }
    }

    /// Resolves during a pause that only expires. A backup must start together with this future.
    async fn prolong_pause(&self) {
        self.wait_for(|shared| shared.last_partition_snapshots > 0).await;
        drop(self.nodes.last().unwrap().propose("z", "changed").start());

        self.wait_for(|shared| shared.last_partition_snapshots > 1).await;
        self.simulation.stall(LAST_NODE, 2 * SECOND);
    }

    async fn merge_and_split(&self, left: &str, right: &str) {
        let route = |key: &str| self.nodes[1].route(key.as_bytes()).unwrap();
        self.nodes[1].merge(&route(left), &route(right)).await.unwrap();
        self.nodes[1].split(&route(left), right.to_owned()).await.unwrap();
    }

    #[track_caller]
    fn assert_snapshots_are_closed(&self) {
        self.simulation.run_for(Duration::from_millis(100));
        assert_eq!(self.store.shared().open, 0);
    }
}

#[test]
fn a_backup_has_a_name_of_every_value_that_clients_are_renaming() {
    let fixture = Fixture::new(MANY_SPLITS);
    let consistency = fixture.during_renames(&fixture.nodes, "z", fixture.back_up());

    assert_eq!((fixture.lost_values(), consistency), (0, Consistency::OneMoment));
    assert!(fixture.longest_write.get() < SECOND / 4, "the job ends the pause");
    fixture.assert_snapshots_are_closed();
}

#[test]
fn splits_and_merges_at_any_time_of_a_backup_keep_its_moment() {
    let fixture = Fixture::new("gp");

    for delay in (0..72).step_by(4).map(Duration::from_millis) {
        let backup = async {
            fixture.simulation.sleep(delay).await;
            fixture.back_up().await
        };
        let restructure = async {
            fixture.simulation.sleep(Duration::from_millis(30)).await;
            fixture.merge_and_split("g", "p").await;
        };

        let (consistency, ()) = fixture.during_renames(&fixture.nodes, "z", join(backup, restructure));
        assert_eq!((fixture.lost_values(), consistency), (0, Consistency::OneMoment), "after {delay:?}");
        fixture.simulation.settled(&fixture.nodes[1], "the split has settled", |_| true);
    }
}

#[test]
fn a_snapshot_outlives_its_merged_partition_and_many_leases() {
    let fixture = Fixture::new(MANY_SPLITS);
    let mut backup = fixture.nodes[0].backup_to(fixture.store.clone());
    let copying = async { fixture.wait_for(|shared| !shared.output.is_empty()).await };
    copying.or(async { drop((&mut backup).await) }).wait_on(&fixture.simulation);

    fixture.merge_and_split("t", "u").wait_on(&fixture.simulation);
    fixture.simulation.settled(&fixture.nodes[0], "the source is gone", |_| true);

    // Each poll lets the job take only a small step.
    for _ in 0..10 {
        fixture.simulation.run_for(SECOND);
        assert!(futures_util::FutureExt::now_or_never(&mut backup).is_none());
    }

    let backup = backup.wait_on(&fixture.simulation).unwrap();
    assert!(backup.is_from_one_moment() && backup.is_checked(), "{backup:?}");
}

#[test]
fn a_backup_is_from_one_moment_although_a_node_dies_as_it_starts() {
    let fixture = Fixture::new("gp");
    fixture.simulation.kill(3);
    let consistency = fixture.during_renames(&fixture.nodes[..2], "z", fixture.back_up());

    assert_eq!((fixture.lost_values(), consistency), (0, Consistency::OneMoment));
}

#[test]
fn a_backup_does_not_claim_one_moment_if_writes_escape_the_pause() {
    let fixture = Fixture::new("gp");
    fixture.simulation.cut_link(2, 3);
    fixture.simulation.run_for(2 * SECOND);

    // The calls of the pause take no detour, so the third node keeps writing.
    let backup = fixture.during_renames(&fixture.nodes[2..], "z", fixture.nodes[1].backup_to(io::sink()));
    assert_eq!(backup.unwrap().consistency, Consistency::PauseExpired);
}

#[test]
fn a_store_with_costly_snapshots_has_only_a_few_of_them_open() {
    let fixture = Fixture::new(MANY_SPLITS);
    fixture.store.shared().has_costly_snapshots = true;

    assert_eq!(fixture.back_up().wait_on(&fixture.simulation), Consistency::CostlySnapshots);
    assert!(fixture.store.shared().open_max <= 12);
}

#[test]
fn a_cluster_that_may_have_nodes_of_the_previous_release_is_copied_partition_by_partition() {
    let mut simulation = Simulation::default();
    simulation.has_format_3 = true;
    let fixture = Fixture::open(simulation, config(3, "gp"));

    assert_eq!(fixture.back_up().wait_on(&fixture.simulation), Consistency::UpgradeIncomplete);
    assert_eq!(fixture.lost_values(), 0);
}

#[test]
fn an_unavailable_partition_pauses_no_writer() {
    let fixture = Fixture::without_redundancy();
    fixture.simulation.cut_off(LAST_NODE, true);
    let reconnect = async {
        fixture.simulation.sleep(3 * SECOND).await;
        fixture.simulation.cut_off(LAST_NODE, false);
    };

    let (consistency, ()) = fixture.during_renames(&fixture.nodes[..2], "h", join(fixture.back_up(), reconnect));

    assert_eq!(consistency, Consistency::PartitionUnavailable);
    assert!(fixture.longest_write.get() < SECOND / 10);
}

#[test]
fn writers_resume_within_a_second_if_a_partition_stalls_during_the_pause() {
    let fixture = Fixture::without_redundancy();
    let work = join(fixture.back_up(), fixture.prolong_pause());

    assert_eq!(fixture.during_renames(&fixture.nodes[..2], "h", work).0, Consistency::PauseExpired);
    assert!((SECOND / 2..SECOND).contains(&fixture.longest_write.get()));
}

#[test]
fn a_pause_expires_without_its_job_and_leaves_no_outcome_unknown() {
    let fixture = Fixture::without_redundancy();
    let Fixture { simulation, nodes, .. } = &fixture;

    // The job is never polled again, and sends nothing more.
    let mut backup = Box::pin(fixture.back_up());
    fixture.prolong_pause().or(async { _ = (&mut backup).await }).wait_on(simulation);
    let paused_at = simulation.now();

    drop(nodes[1].propose("forgotten", "value").start());
    let hurried = nodes[1].with_timeout(SECOND / 10).propose("hurried", "value").wait_on(simulation).unwrap_err();
    assert!(matches!(hurried, RequestError::Unavailable(_)) && hurried.root_cause() == Cause::Overloaded, "{hurried}");
    assert_eq!(nodes[1].read("forgotten", "").wait_on(simulation).unwrap(), "", "reads do not wait");

    nodes[1].propose("held", "value").wait_on(simulation).unwrap();
    assert!((SECOND / 2..SECOND).contains(&(simulation.now() - paused_at)));
    assert_eq!(["forgotten", "hurried"].map(|key| nodes[1].read(key, "").wait_on(simulation).unwrap()), ["value", ""]);
}

#[test]
fn a_command_that_starts_as_the_pause_ends_follows_the_held_commands() {
    /// Starts a command on the waking thread.
    struct Proposer(Arc<Cluster>);

    impl Wake for Proposer {
        fn wake(self: Arc<Self>) {
            drop(self.0.propose("key", "3").start());
        }
    }

    let mut fixture = Fixture::without_redundancy();
    let node = Arc::new(fixture.nodes.remove(1));
    let Fixture { simulation, .. } = &fixture;
    node.propose("key", "0").wait_on(simulation).unwrap();

    let mut backup = Box::pin(fixture.back_up());
    fixture.prolong_pause().or(async { _ = (&mut backup).await }).wait_on(simulation);

    let waker = Waker::from(Arc::new(Proposer(Arc::clone(&node))));
    let mut first = node.propose("key", "1");
    assert!(first.poll(&mut Context::from_waker(&waker)).is_pending());
    drop(node.propose("key", "2").start());

    simulation.run_for(SECOND);
    let value = node.read("key", "").wait_on(simulation).unwrap();
    assert!(value.starts_with(b"0123"), "{value:?}");
}

#[test]
fn concurrent_backups_are_all_from_one_moment() {
    let fixture = Fixture::new("gp");

    for delay in (0..20).step_by(3).map(Duration::from_millis) {
        let back_up = async |number: usize| {
            fixture.simulation.sleep(delay * number as u32).await;
            fixture.nodes[number].backup_to(io::sink()).await.unwrap().consistency
        };

        let results = fixture.during_renames(&fixture.nodes, "z", join_all((0..3).map(back_up)));
        assert_eq!(results, [Consistency::OneMoment; 3], "after {delay:?}");
    }
}

#[test]
fn a_backup_that_has_lost_its_moment_pauses_no_writer() {
    // The first pass over so many partitions has several steps.
    let fixture = Fixture::new(&('0'..='z').collect::<String>());
    let Fixture { simulation, nodes, .. } = &fixture;

    let mut backup = Box::pin(fixture.back_up());
    fixture.wait_for(|shared| shared.open > 0).or(async { _ = (&mut backup).await }).wait_on(simulation);
    fixture.store.shared().is_full = true;
    simulation.run_for(SECOND);

    for _ in 0..6 {
        assert!(futures_util::FutureExt::now_or_never(&mut backup).is_none());
        simulation.run_for(SECOND / 20);
        nodes[0].with_timeout(SECOND / 10).propose("hurried", "value").wait_on(simulation).unwrap();
    }
    assert_eq!(backup.wait_on(simulation), Consistency::SpaceShort);
}

#[test]
fn a_node_that_is_short_of_space_keeps_no_snapshots_waiting() {
    let fixture = Fixture::new(MANY_SPLITS);
    let simulation = &fixture.simulation;

    let mut backup = Box::pin(fixture.back_up());
    fixture.wait_for(|shared| !shared.output.is_empty()).or(async { _ = (&mut backup).await }).wait_on(simulation);
    fixture.store.shared().is_full = true;

    simulation.run_for(SECOND);
    assert_eq!(backup.wait_on(simulation), Consistency::SpaceShort);
    fixture.assert_snapshots_are_closed();

    fixture.store.shared().open_max = 0;
    assert_eq!(fixture.back_up().wait_on(simulation), Consistency::SpaceShort);
    assert!(fixture.store.shared().open_max <= 12);
}

#[test]
fn a_backup_that_captures_a_range_again_or_is_resumed_is_not_from_one_moment() {
    let fixture = Fixture::new(MANY_SPLITS);
    let simulation = &fixture.simulation;

    let fail_source = async {
        fixture.wait_for(|shared| !shared.output.is_empty()).await;
        for _ in 0..10 {
            fixture.store.shared().fails_next_chunk = true;
            fixture.wait_for(|shared| !shared.fails_next_chunk).await;
        }
        std::future::pending().await
    };
    assert_eq!(fixture.back_up().or(fail_source).wait_on(simulation), Consistency::CapturedAgain);
    fixture.assert_snapshots_are_closed();

    let mut earlier = std::mem::take(&mut fixture.store.shared().output);
    earlier.truncate(earlier.len() / 2);
    let resumed = fixture.nodes[0].resume_backup_to(earlier.into(), Box::new(fixture.store.clone()));
    assert_eq!(resumed.wait_on(simulation).unwrap().consistency, Consistency::Resumed);
}

#[test]
fn a_cancelled_backup_closes_its_snapshots() {
    let fixture = Fixture::new(MANY_SPLITS);
    let copying = fixture.wait_for(|shared| !shared.output.is_empty());
    copying.or(async { _ = fixture.back_up().await }).wait_on(&fixture.simulation);

    fixture.assert_snapshots_are_closed();
}
