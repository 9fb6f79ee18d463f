//! Schedules in which nothing fails unexpectedly. The stores take time, [clients] create load, and the cluster does one
//! kind of [work]. The [observer] checks that the cluster never mistakes any of this for a failure.

mod clients;
mod observer;
mod slow_store;
mod work;

pub(super) use observer::Observer;

use super::history::WRITE_BYTES;
use super::life::{Installation, Story};
use super::ranges::DELETABLE_KEYS;
use super::recovery::bootstrap_store;
use super::timing::{CHUNK_BYTES_MAX, Speeds, StoreTiming};
use super::{KEYS, node_spec};
use crate::shape::{Shape, Timeouts};
use crate::world::World;
use bytes::Bytes;
use clients::Traffic;
use raftyard_cluster::simulation::pack_backup;
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{ClusterConfig, KeyRange, PartitionStore, Request};
use raftyard_raft::NodeId;
use raftyard_testkit::Rng;
use std::sync::mpsc;
use std::time::Duration;
use work::Work;

/// The random stream of these schedules.
const LOAD_STREAM: u64 = 20;
/// The random stream that decides whether small neighbours merge during the work.
const MERGES_STREAM: u64 = 22;
/// In one of this many schedules, the stores report what they write, and slow down gradually.
const SEEDS_PER_PRESSURE: u64 = 3;
/// One in this many schedules ends with a store that is slow for a long time.
const SEEDS_PER_SLOW_STORE: u64 = 5;
/// The initial size of each value.
const VALUE_BYTES: u32 = 128;
/// Each real byte stands for 256 KiB, so a key starts with 32 MiB.
const SIZE_SHIFT: u32 = 18;
/// Maximum time of one call of a store. After a minute, a call counts as hung.
const CALL_MAX: Duration = Duration::from_secs(30);
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
const TIMEOUTS: Timeouts = Timeouts {
    heartbeat: Duration::from_millis(300),
    election_min: Duration::from_secs(1),
    snapshot: Duration::from_secs(5),
};

/// The classes that only these schedules hit.
pub const LOAD_CLASSES: &[&str] = &[
    "light load",
    "bulk load",
    "hot spot",
    "stores under pressure",
    "work: none",
    "work: addition",
    "work: draining",
    "work: removal",
    "work: removal and restart",
    "work: repair",
    "work: replacement",
    "work: maintenance",
    "work: splits",
    "work: merge",
    "work: comparisons",
    "work: range deletion",
    "work: backup",
    "work: restore",
    "automatic merge",
    "slow store left behind",
    "slow store with clients",
    "slow store under pressure",
    "command applied during a chunk's read",
    "judgement checked",
    "stopped node found",
    "instant installation",
    "install > stall timeout",
    "install > proposal_timeout",
    "install > snapshot_timeout",
    "install > down_after",
];

/// What happens in one schedule.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LoadPlan {
    work: Work,
    traffic: Traffic,
    /// The node that the work drains, removes or stops.
    subject: usize,
    /// The node of the operator and the clients. It is never stopped.
    operator: usize,
    /// Whether one store becomes slow after the work.
    has_slow_store: bool,
}

impl World {
    pub(crate) fn with_load(seed: u64, tracing: bool) -> Result<(World, LoadPlan), String> {
        let mut rng = Rng::stream(seed, LOAD_STREAM);
        let work = Work::of_seed(seed);
        let mut shape = random_shape(work, &mut rng);
        choose_automatic_merges(&mut shape, seed);

        let traffic = Traffic::random(work, &mut rng);
        let (subject, operator) = work.choose_nodes(shape.nodes, &mut rng);
        let plan =
            LoadPlan { work, traffic, subject, operator, has_slow_store: seed.is_multiple_of(SEEDS_PER_SLOW_STORE) };

        let mut world = World::stopped(shape, rng, tracing);
        world.log(|_| format!("{plan:?}"));
        world.prepare_recoveries(seed, false);
        world.install_timed_nodes(seed, traffic);
        world.prepare_data(work);

        Ok((world.start_nodes()?, plan))
    }

    pub(crate) fn run_load_phases(&mut self, plan: LoadPlan) -> Result<(), String> {
        self.wait_for_status(plan, "the start", |status| status.identity.is_some())?;
        self.start_clients(plan);
        self.do_work(plan)?;
        if plan.has_slow_store {
            self.check_slow_store(plan)?;
        }

        self.partitions.shared.borrow_mut().is_over = true;
        self.check_settles().map(drop)
    }

    fn cluster_config(&self) -> &ClusterConfig {
        self.shape.cluster.as_ref().expect("the nodes run a cluster")
    }

    fn install_timed_nodes(&mut self, seed: u64, traffic: Traffic) {
        let has_pressure = seed % SEEDS_PER_PRESSURE == 1;
        self.coverage.record_many("stores under pressure", has_pressure.into());

        let config = self.cluster_config().clone();
        let partition_bytes = VALUE_BYTES * u32::from(KEYS) / (config.initial_splits.len() as u32 + 1);
        let installation = match self.rng.below(10) {
            0 => Duration::ZERO,
            1..5 => self.rng.micros(10_000, 1_000_000),
            5..8 => self.rng.micros(1_000_000, 5_000_000),
            _ => self.rng.micros(5_000_000, 14_000_000),
        };
        let per_command_byte = traffic.choose_command_time(&mut self.rng) / WRITE_BYTES as u32;
        let works_in_commit = self.rng.chance(50);

        let (sender, events) = mpsc::channel();
        self.partitions.observer = Some(Observer::new(self.nodes.len(), events));

        for node in 0..self.nodes.len() {
            // A node that is slower than its leaders falls behind under a heavy load.
            let per_byte = per_command_byte / (1 + self.rng.below(2) as u32);
            let mut speeds = Speeds::random(&mut self.rng, partition_bytes, installation, CALL_MAX);
            if has_pressure {
                speeds.commit_under_pressure = per_byte;
            } else if works_in_commit {
                speeds.commit = per_byte;
            } else {
                speeds.apply = per_byte;
            }
            self.log(|_| format!("node {}: {speeds:?}", node + 1));

            let observer = Some((node, sender.clone()));
            let write_factor = usize::from(has_pressure) << SIZE_SHIFT;
            self.nodes[node].store_timing =
                StoreTiming { speeds, size_shift: SIZE_SHIFT, write_factor, observer, ..StoreTiming::default() };
            self.nodes[node].installation = Some(Installation::new(config.clone(), seed));
        }
    }

    /// Gives each key its initial value, either in the initial replicas or in the backup to restore.
    fn prepare_data(&mut self, work: Work) {
        // The clients number their writes upwards, so they never repeat these numbers.
        let value: Bytes = (0..=u16::MAX).rev().flat_map(u16::to_le_bytes).take(VALUE_BYTES as usize).collect();
        (1..=KEYS).for_each(|key| self.partitions.shared.borrow_mut().history.preload(key, value.clone()));

        let last_key = if work == Work::Deletion { *DELETABLE_KEYS.end() } else { KEYS };
        if work == Work::Restore {
            let store = MemoryStore::default();
            fill(&store, &KeyRange::default(), last_key, &value);

            let backup = pack_backup(&store, &random_ranges(&mut self.rng), CHUNK_BYTES_MAX);
            let mut shared = self.partitions.shared.borrow_mut();
            shared.story = Story::Restored;
            shared.backup = Some(backup.expect("the store is in memory"));
            return;
        }

        for node in 0..self.shape.nodes {
            let store = self.nodes[node].machines.lock().store.clone();
            bootstrap_store(self.nodes[node].id, self.cluster_config(), &store);

            for partition in self.stored_partitions(node).values() {
                fill(&store, partition.descriptor.range(), last_key, &value);
            }
        }
    }
}

fn random_shape(work: Work, rng: &mut Rng) -> Shape {
    let (nodes, spares) = work.choose_node_counts(rng);

    let mut config = ClusterConfig::new((1..=nodes as u64).map(NodeId).map(node_spec));
    config.initial_splits = random_ranges(rng).into_iter().filter_map(|range| range.end).collect();
    config.down_after = rng.micros(5_000_000, 10_000_000);
    config.policy_interval = Duration::from_secs(1);
    config.split_bytes = if work == Work::Splits || rng.chance(15) { 128 << 20 } else { 512 << 20 };
    config.merge_bytes = 0;

    let mut shape = Shape {
        nodes,
        spares,
        groups: 0,
        clients: 0,
        mailbox_max: 1024,
        mailbox_bytes_max: 1 << 20,
        proposals_max: 1024,
        uncommitted_bytes_max: 1 << 20,
        // With a short log, a node that returns needs snapshots.
        retained: (work == Work::Maintenance && rng.chance(30)).then_some((1 << 20, 8)),
        log_bytes_max: None,
        stresses_restarts: false,
        late_writes: false,
        rebalances_leaders: true,
        discoverable: None,
        witness: None,
        avoids_fallbacks: true,
        engine_stall_timeout: Some(STALL_TIMEOUT),
        timeouts: TIMEOUTS,
        scripted: true,
        cluster: Some(config),
        ..Shape::random(rng)
    };
    shape.options.cores = if rng.chance(20) { 2 } else { 1 };
    shape
}

/// Lets a quarter of the clusters merge their partitions at a random time, which often falls into the work.
fn choose_automatic_merges(shape: &mut Shape, seed: u64) {
    let mut rng = Rng::stream(seed, MERGES_STREAM);
    let config = shape.cluster.as_mut().expect("the nodes run a cluster");

    if rng.chance(25) {
        config.merge_bytes = config.split_bytes / 2;
        config.merge_after = rng.micros(1_000_000, 15_000_000);
    }
}

/// Divides the keys into two to five ranges of similar sizes.
fn random_ranges(rng: &mut Rng) -> Vec<KeyRange> {
    let count = 2 + rng.below(4) as u8;
    let boundary = |index: u8| (1..count).contains(&index).then(|| Bytes::from(vec![1 + index * KEYS / count]));

    (0..count).map(|index| KeyRange { start: boundary(index).unwrap_or_default(), end: boundary(index + 1) }).collect()
}

fn fill(store: &impl PartitionStore, range: &KeyRange, last_key: u8, value: &Bytes) {
    let mut batch = store.begin().expect("the store is in memory");
    for key in (1..=last_key).filter(|key| range.contains(&[*key])) {
        batch.apply(Request::new(&vec![key].into(), value, range)).expect("the store is in memory");
    }

    batch.commit(&[]).and_then(|()| store.sync()).expect("the store is in memory");
}
