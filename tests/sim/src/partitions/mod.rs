//! Schedules in which every node runs a `Cluster`: its controller, its catalog and its partitions are the production code.
//!
//! The storm is the ordinary one. Meanwhile clients append to keys, and operators split and merge partitions, and add, drain and
//! remove nodes. Each schedule also has a [story](life::Story), and some have a [lasting fault](lasting) after the storm.

mod backups;
mod bad_commands;
mod checks;
mod corruption;
mod deletions;
mod detours;
mod executor;
mod filling;
mod flaws;
mod history;
mod lasting;
mod learners;
mod life;
mod load;
mod lost_majority;
mod only_voter;
mod overlaps;
mod parts;
mod probes;
mod ranges;
mod recovery;
mod rollbacks;
mod settling;
mod shared_volumes;
mod store;
mod store_loss;
mod timing;
mod upkeep;
mod volumes;
mod workload;

pub use backups::CONSISTENCY_CLASSES;
pub use corruption::CORRUPTION_CLASSES;
pub(crate) use life::Installation;
pub use load::LOAD_CLASSES;
pub use lost_majority::RECOVERY_CLASSES;
pub use only_voter::lose_power_as_new_only_voter;
use store::Lost;
pub(crate) use store::StoreDisk;
pub(crate) use timing::StoreTiming;

use crate::callers::Callers;
use crate::faults::STORM;
use crate::node::SimNode;
use crate::shape::Shape;
use crate::world::{Event, FEATURES_STREAM, World};
pub(crate) use checks::CATALOG;
use checks::Ownership;
use executor::Executor;
use life::Story;
use raftyard_cluster::{Cluster, ClusterConfig, NodeSpec, PartitionStore};
use raftyard_node::Node;
use raftyard_node::service::NameCache;
use raftyard_raft::{Instant, NodeId};
use raftyard_runtime::request::ReadMode;
use raftyard_testkit::Rng;
use recovery::Rehearsals;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;
use store::{Call, Fault};
use store_loss::StoreLoss;
use workload::Shared;

/// The random stream of these schedules.
const PARTITIONS_STREAM: u64 = 4;
/// Keys are single bytes from 1 to this number.
const KEYS: u8 = 10;

/// The classes that only these schedules hit.
pub const PARTITION_CLASSES: &[&str] = &[
    "partition written",
    "partition read",
    "write outcome unknown",
    "command failed alone",
    "failure of a command unconfirmed",
    "range scanned forwards",
    "range scanned backwards",
    "scan ended early",
    "range deleted",
    "deletion outcome unknown",
    "split requested",
    "merge requested",
    "operation rejected",
    "partition created",
    "partition absorbed",
    "several partitions in one write",
    "partitions lost different writes",
    "crash during a split",
    "crash during a merge",
    "merge aborted",
    "learner added during a split or a merge",
    "split skipped by a snapshot",
    "merge skipped by a snapshot",
    "partition left a node",
    "cluster node added",
    "cluster node drained",
    "cluster node removed",
    "store write failed",
    "store sync failed",
    "store read failed",
    "store snapshot failed",
    "store panicked",
    "storm with finite store speeds",
    "store lost unsynced writes",
    "read outlived its range",
    "partitions read on followers",
    "replica closed",
    "store emptied",
    "store rolled back",
    "store lost during a storm",
    "founder lost its adopted data",
    "majority started with empty volumes",
    "old copy of the first node started",
    "one shared volume full",
    "all shared volumes full",
    "started from a recovery",
    "recovery rehearsed",
    "recovery used part of a copy",
    "recovery found no copy",
    "cluster created",
    "spare nodes listed themselves",
    "initial node misconfigured",
    "node with a foreign store",
    "releases mixed",
    "cluster upgraded during a storm",
    "upgrade rolled back",
    "rollback came too late",
    "cluster backed up",
    "settled cluster backed up",
    "cluster restored",
    "restore interrupted",
    "restore cancelled",
    "crash during an import",
    "backup from one moment",
    "backup from several moments",
    "backup resumed",
    "backup cancelled",
    "partition verified",
    "replica replaced on request",
    "setting changed",
    "replica count changed",
    "request id repeated",
    "request id outlived",
    "sessions read from the journal",
    "partition request cancelled",
    "partition request expired",
    "settled during a storm",
    "store stayed failed",
    "store stayed hung",
    "store stayed slow",
    "store stayed full",
    "partition marked as full",
    "stores filled and relieved",
    "small store stopped before a deletion",
    "one-way partition lasted",
    "partial partition lasted",
    "link kept dropping large packets",
    "connections stayed silent",
    "one node connected two sides",
    "removed node probed",
    "node with a failed store probed",
    "address stayed wrong",
    "copies restored during a lasting fault",
    "maintenance changed",
    "balancing paused or resumed",
];

/// The state that a world has if its nodes run a `Cluster`.
#[derive(Default)]
pub(crate) struct Partitions {
    seed: u64,
    shared: Rc<RefCell<Shared>>,
    ownership: Ownership,
    rehearsals: Rehearsals,
    loss: lost_majority::Loss,
    store_loss: Option<StoreLoss>,
    has_mixed_applications: bool,
    /// The volumes of the first node from before the cluster grew.
    old_copy: Option<volumes::Volumes>,
    has_had_wrong_volumes: bool,
    shared_volumes: Option<shared_volumes::SharedVolumes>,
    /// Only the schedules of [load] have an observer.
    observer: Option<load::Observer>,
    /// The nodes on which the operator has added a learner without asking the catalog.
    learner_hosts: BTreeSet<usize>,
    /// The running process of each node.
    processes: Vec<Option<Process>>,
}

struct Process {
    incarnation: u64,
    cluster: Rc<Cluster>,
    executor: Executor,
}

fn node_spec(id: NodeId) -> NodeSpec {
    NodeSpec::new(id, SocketAddr::from((Ipv4Addr::LOCALHOST, id.0 as u16))).in_zone(["a", "b", "c"][id.0 as usize % 3])
}

fn named_spec(id: NodeId) -> NodeSpec {
    let name = format!("node.test:{id}").parse().expect("the name is valid");
    NodeSpec::at(id, name).in_zone(node_spec(id).zone)
}

/// Each node resolves the three names differently, so a new leader of the catalog swaps their listed addresses.
fn name_cache(own: NodeId) -> NameCache {
    NameCache::simulated(move |name| {
        let host = (own.0 + u64::from(name.port())) % 3;
        Ok(vec![([127, 0, 1, host as u8], 7000).into()])
    })
}

fn random_config(rng: &mut Rng, leases: bool) -> ClusterConfig {
    let mut config = ClusterConfig::new((1..=3).map(NodeId).map(node_spec));
    config.initial_splits = (2..=KEYS).filter(|_| rng.chance(20)).map(|key| vec![key].into()).collect();
    config.split_bytes = if rng.chance(40) { 100 + rng.below(500) } else { 1 << 20 };
    config.split_load = if rng.chance(25) { 8 + rng.below(60) } else { 20_000 };
    config.merge_bytes = if rng.chance(30) { config.split_bytes / 2 } else { 0 };
    config.merge_after = rng.micros(100_000, 2_000_000);
    config.down_after = rng.micros(700_000, 3_000_000).max(Duration::from_millis(800));
    config.policy_interval = Duration::from_millis(200);
    config.slow_after = Duration::from_millis(100);
    config.partitions.request_timeout = Duration::from_secs(3);
    config.partitions.merge_timeout = rng.micros(200_000, 1_000_000);
    config.partitions.poll_interval = Duration::from_millis(100);
    config.partitions.sessions_max = if rng.chance(30) { 2 } else { 32 };
    config.partitions.read_mode =
        [ReadMode::Index, ReadMode::Follower, ReadMode::Lease][rng.index(2 + usize::from(leases))];
    config
}

impl World {
    /// If the world `has_victim`, one of the initial nodes is chosen for [corruption].
    pub(crate) fn with_partitions(seed: u64, has_victim: bool, tracing: bool) -> Result<World, String> {
        let mut rng = Rng::stream(seed, PARTITIONS_STREAM);
        let mut shape = Shape {
            nodes: 3,
            spares: 1 + rng.index(2),
            groups: 0,
            clients: 0,
            mailbox_max: if rng.chance(20) { 8 } else { 256 },
            mailbox_bytes_max: 1 << 20,
            proposals_max: 64,
            retained: rng.chance(80).then(|| (100 + rng.below(3_000), 1 + rng.below(6))),
            discoverable: None,
            witness: None,
            ..Shape::random(&mut rng)
        };
        shape.cluster = Some(random_config(&mut rng, shape.leases));
        let mut features = Rng::stream(seed, FEATURES_STREAM);
        shape.choose_stall_timeout(&mut features);
        shape.choose_log_limits(&mut features);
        shape.choose_overlaps(&mut rng);
        shape.mixes_cores = seed % 11 == 10;
        if has_victim && !seed.is_multiple_of(corruption::SEEDS_PER_LARGE_CLUSTER) {
            shape.make_small();
        }

        let mut world = World::stopped(shape, rng, tracing);
        world.callers = Callers::choose_faults(features);
        if world.shape.cluster.as_ref().is_some_and(|config| config.partitions.read_mode == ReadMode::Follower) {
            world.coverage.record("partitions read on followers");
        }
        world.partitions.seed = seed;
        world.partitions.shared.borrow_mut().has_range_requests = ranges::has_range_requests(seed);
        world.partitions.shared.borrow_mut().victim = has_victim.then(|| world.rng.index(3));
        let story = world.prepare_life(seed);
        world.partitions.store_loss = StoreLoss::choose(seed, story);
        if !has_victim {
            world.choose_storm_speeds(seed);
            world.partitions.shared_volumes = shared_volumes::SharedVolumes::choose(seed, world.nodes.len());
        }

        // After a recovery, the victim might have the only copy of a partition.
        let may_be_recovered = matches!(story, Story::Plain | Story::MixedReleases | Story::Replacements);
        world.prepare_recoveries(seed, may_be_recovered && !has_victim);
        world.start_nodes()
    }

    pub(crate) fn run_partition_phases(&mut self) -> Result<(), String> {
        let delay = self.run_first_node_alone()? + self.restore_before_storm()? + self.delay_storm()?;

        // Without a calm start, many storms would end before the first partition has a leader.
        self.after(Duration::from_millis(600), Event::Fault);
        self.start_callers();
        self.run(Instant(0).after(delay + STORM))?;
        self.partitions.shared.borrow_mut().is_over = true;
        self.set_quotas(None);
        self.end_storm()?;
        self.correct_installations();
        self.may_lose_snapshot = false;
        self.check_cluster_recovers()
    }

    /// Starts the controller and the clients of a node whose cores have just opened.
    pub(crate) fn start_cluster(&mut self, node: usize) -> Result<(), String> {
        let Some(mut prepared) = self.nodes[node].prepared.take() else { return Ok(()) };
        self.report_log(node, &mut prepared)?;
        let store = self.nodes[node].machines.lock().store.clone();
        store.note_started();
        store.set_quota(self.storm_quota(node));
        self.coverage.record(if store.accepts_concurrent_batches() {
            "concurrent store started"
        } else {
            "serial store started"
        });
        self.check_started(node)?;
        let SimNode { id, core, incarnation, .. } = &self.nodes[node];
        let cores = core.as_ref().expect("the node is running");
        let handle = Node::from_mailboxes(*id, cores.mailboxes())
            .with_lost_records(cores.cores[0].may_have_lost_replicas())
            .with_startup_rank(cores.startup_rank);
        let mut executor = Executor::new(self.nodes[node].local(self.now), self.rng.next_u64());
        let (cluster, controller) = prepared.start(handle, executor.environment());
        let cluster = Rc::new(cluster);
        executor.spawn(controller);

        // The operator keeps the clients away from the nodes that a recovery has banned.
        let is_banned = self.nodes[node].lost && self.partitions.shared.borrow().story == Story::LostMajority;
        if !self.nodes[node].is_foreign() && !is_banned && !self.shape.scripted {
            workload::spawn(&mut executor, &cluster, &self.partitions.shared, &self.shape, &mut self.rng);
        }
        self.partitions.processes.resize_with(self.nodes.len(), || None);
        self.partitions.processes[node] = Some(Process { incarnation: *incarnation, cluster, executor });
        Ok(())
    }

    /// Runs the tasks that are due, and checks the stores that have changed. Called after every event.
    pub(crate) fn step_partitions(&mut self) -> Result<(), String> {
        self.partitions.shared.borrow_mut().now = self.now;
        for node in 0..self.partitions.processes.len() {
            let incarnation = self.partitions.processes[node].as_ref().map(|process| process.incarnation);
            if !incarnation.is_some_and(|incarnation| self.is_running(node, incarnation)) {
                self.partitions.processes[node] = None;
                continue;
            }
            let (local, is_paused) = (self.nodes[node].local(self.now), self.nodes[node].paused_until > self.now);
            while let Some(process) = self.partitions.processes[node].as_mut().filter(|_| !is_paused)
                && process.executor.run(local)?
            {
                let judgements = process.executor.take_judgements();
                for work in process.executor.take_blocking_work() {
                    self.start_blocking_work(node, work)?;
                }
                if self.nodes[node].core.as_ref().is_some_and(|cores| cores.has_requests(|_| true)) {
                    self.turn_soon(node);
                }
                self.check_judgements(node, judgements)?;
                self.collect_workload()?;
                self.check_store(node)?;
            }
        }
        Ok(())
    }

    fn collect_workload(&mut self) -> Result<(), String> {
        let shared = Rc::clone(&self.partitions.shared);
        let mut shared = shared.borrow_mut();
        for (class, line) in shared.events.drain(..) {
            self.coverage.record(class);
            self.log(|_| line);
        }
        shared.timed_writes.drain(..).for_each(|(write, now, timeout)| self.deadlines.start(write, now, timeout));
        shared.cancelled_writes.drain(..).for_each(|write| _ = self.deadlines.cancel(&write));
        shared.learners_due.drain(..).for_each(|group| self.add_unwanted_learner(group));
        shared.resets_due.drain(..).for_each(|nodes| self.reset_between(nodes));
        shared.descriptors.drain(..).try_for_each(|descriptor| self.partitions.ownership.expect(&descriptor))?;
        shared.settled.drain(..).try_for_each(|(node, group)| self.check_has_had(node, group))?;
        shared.violation.take().map_or(Ok(()), Err)
    }

    pub(crate) fn crash_store(&mut self, node: usize, power: bool) {
        // A job may have finished during the crash.
        if let Err(violation) = self.check_store(node) {
            self.partitions.shared.borrow_mut().violation = Some(violation);
        }
        let lost = self.nodes[node].machines.lock().store.crash(power, &mut self.rng);
        self.coverage.record_many("store lost unsynced writes", (lost != Lost::Nothing).into());
        self.coverage.record_many("partitions lost different writes", (lost == Lost::PerOwner).into());
        self.forget_undone_successors(node);
    }

    /// Makes a call of a running node's store fail.
    pub(crate) fn fail_store_soon(&mut self, node: usize) {
        if self.nodes[node].core.is_some() {
            self.nodes[node].machines.lock().store.inject(Fault::random(&mut self.rng));
        }
    }

    fn handle_store_fault(&mut self, node: usize, fault: Fault) {
        self.log(|_| format!("the store of node {} fails: {fault:?}", node + 1));
        self.coverage.record(match fault.call {
            _ if fault.panics => "store panicked",
            Call::BeforeWrite | Call::AfterWrite => "store write failed",
            Call::Sync => "store sync failed",
            Call::Read | Call::Measure => "store read failed",
            Call::Snapshot | Call::Restore | Call::Chunk => "store snapshot failed",
        });
        if fault.call == Call::Sync {
            // A node never trusts its store after a failed fsync, so the operator restarts the node.
            let (pause, incarnation) = (self.rng.micros(50_000, 900_000), self.nodes[node].incarnation);
            self.after(pause, Event::Kill { node, incarnation });
        }
    }
}
