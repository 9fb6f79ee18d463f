//! Starts a simulated node with the same steps as `NodeBuilder::open`. The process may crash at any disk operation, and
//! the number of cores and the limits may differ from the previous start.

use crate::machine::store::MachineStore;
use crate::node::SimNode;
use crate::node::cores::NodeCores;
use crate::shape::{CLUSTER, CORES_MAX, Shape};
use crate::world::{Event, TICK, World};
use raftyard_raft::{GroupId, Instant};
use raftyard_runtime::Core;
use raftyard_runtime::core::CoreLayout;
use raftyard_runtime::core::port::CoreId;
use raftyard_runtime::engine::ApplyThreads;
use raftyard_runtime::group::{GroupOptions, StateMachineFactory};
use raftyard_storage::incarnations::{Incarnations, StartsError};
use raftyard_storage::io::{Disk, IoError, IoId, IoOp, IoResult, WalId};
use raftyard_storage::manifest::{ClusterId, Manifest, ManifestError};
use raftyard_storage::redistribute::{Plan, RedistributeError, clear_copies, forget, redistribute};
use raftyard_storage::sim::SimDisk;
use raftyard_storage::wal::{Settled, Wal, WalError};
use raftyard_testkit::Rng;
use std::sync::Arc;

const EIO: i32 = 5;

/// The options that may change with each start, regardless of the data directory and of the other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Options {
    pub(crate) cores: u16,
    pub(crate) placement_cores: Option<u16>,
    pub(crate) segment_bytes: u64,
    pub(crate) batch_bytes_max: usize,
    pub(crate) entry_bytes_max: usize,
    pub(crate) checkpoint_bytes: u64,
}

impl Options {
    /// Returns these options with random new limits. The number of cores is changed separately, because that rewrites the node's
    /// whole log.
    pub(crate) fn limits_changed(self, rng: &mut Rng) -> Options {
        Options {
            segment_bytes: [256 << 10, 320 << 10, 512 << 10][rng.index(3)],
            batch_bytes_max: [1 << 10, 4 << 10, 16 << 10, 64 << 10][rng.index(4)],
            entry_bytes_max: [4 << 10, 8 << 10, 16 << 10][rng.index(3)],
            checkpoint_bytes: [16 << 10, 64 << 10, 256 << 10, 1 << 20][rng.index(4)],
            ..self
        }
    }
}

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    #[error(transparent)]
    Wal(#[from] WalError),
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    #[error(transparent)]
    Incarnations(#[from] StartsError),
    #[error(transparent)]
    Redistribute(#[from] RedistributeError),
    #[error("a state machine can't be opened: {0}")]
    Core(String),
    #[error("it reports lost replicas, although its disk is intact")]
    UnexpectedLoss,
    #[error("two of its cores have a replica of group {0}")]
    DuplicateReplica(GroupId),
}

impl StartError {
    /// Whether a disk operation failed, in which case the start may be retried.
    pub(crate) fn is_disk_error(&self) -> bool {
        let wal = |error: &WalError| matches!(error, WalError::Io { .. } | WalError::Failed(_));
        match self {
            StartError::Wal(error) | StartError::Redistribute(RedistributeError::Wal(error)) => wal(error),
            StartError::Manifest(error) | StartError::Redistribute(RedistributeError::Manifest(error)) => {
                matches!(error, ManifestError::Io { .. })
            }
            StartError::Incarnations(_)
            | StartError::Redistribute(RedistributeError::Clear { .. } | RedistributeError::NoRoom { .. }) => true,
            _ => false,
        }
    }
}

/// The disk of a process that crashes at a chosen operation. That operation is left in flight, and all later operations fail.
struct CrashingDisk<'a> {
    disk: &'a mut SimDisk,
    /// The number of operations until the crash, including the interrupted one. Zero after the crash.
    left: u64,
}

impl Disk for CrashingDisk<'_> {
    fn allocates_gaps(&self) -> bool {
        true
    }

    fn execute(&mut self, op: IoOp) -> IoResult {
        let failed = Err(IoError { operation: "I/O after the crash", errno: EIO });
        if self.left == 0 {
            return failed;
        }
        // Directory listings do not count, because a start lists the directory of every possible log.
        if !matches!(op, IoOp::List(_)) {
            self.left -= 1;
            if self.left == 0 {
                self.disk.submit(IoId(u64::MAX), op);
                return failed;
            }
        }
        self.disk.execute(op)
    }

    fn free_bytes(&mut self) -> Option<u64> {
        self.disk.free_bytes()
    }
}

/// The outcome of a start.
pub(crate) enum Started {
    /// The node runs.
    Running,
    /// The process crashed during startup.
    Crashed,
}

impl SimNode {
    /// Starts the node from its disk. If `crash_at` is set, the process crashes at the disk operation with that number.
    pub(crate) fn start(
        &mut self,
        shape: &Shape,
        now: Instant,
        crash_at: Option<u64>,
        rng: &mut Rng,
    ) -> Result<Started, StartError> {
        self.incarnation += 1;
        self.machines = self.machines.next_incarnation(shape.machines, shape.ledger.clone());
        self.counted = Default::default();
        self.failed_groups.clear();
        self.turn_due = false;
        self.crash_after = None;
        self.seen_by.clear();
        self.incarnation_unrecorded = self.full && shape.copies_on_write;
        self.prepared = self.prepare_cluster(rng);
        let mut disk = std::mem::take(&mut self.disk);
        let operations_max = crash_at.unwrap_or(u64::MAX);
        let mut crashing = CrashingDisk { disk: &mut disk, left: operations_max };
        let is_intact = !self.corrupted && !self.lost;
        self.machines.lock().reported_term = shape.reported_term.filter(|_| is_intact);
        let opened = self.open(&mut crashing, shape, now, rng);
        self.machines.lock().reported_term.take_if(|_| !shape.scripted);
        let left = crashing.left;
        self.disk = disk;
        if left == 0 {
            return Ok(Started::Crashed);
        }
        self.core = Some(opened?);
        self.set_discoverable(true);
        self.operations = operations_max - left;
        Ok(Started::Running)
    }

    fn state_machine_factory(&self, shape: &Shape, rng: &mut Rng) -> Arc<dyn StateMachineFactory> {
        let (machines, node, witnesses) = (self.machines.clone(), self.id, shape.clone());
        let options = move |group| {
            let mut options = GroupOptions::default();
            options.witness = witnesses.is_witness(node, group);
            options.compact_by_hand = witnesses.compacts_by_hand;
            options.election_priority = witnesses.priorities.get(node.0 as usize - 1).copied().unwrap_or_default();
            options
        };
        if let Some(prepared) = &self.prepared {
            Arc::new(ApplyThreads::with_store(0, prepared.store()))
        } else if shape.machines.share_store {
            Arc::new(ApplyThreads::with_store(0, Arc::new(MachineStore::new(machines, rng))).with_options(options))
        } else if shape.machines.engines {
            Arc::new(ApplyThreads::new(0, move |group| Ok(machines.open(group))).with_options(options))
        } else {
            Arc::new((move |group| machines.open(group)).with_options(options))
        }
    }

    fn open(&self, disk: &mut dyn Disk, shape: &Shape, now: Instant, rng: &mut Rng) -> Result<NodeCores, StartError> {
        let cores = self.options.cores;
        let layout = CoreLayout::new(cores, self.options.placement_cores);
        let home = |group| WalId(layout.core_of(group).0);
        let config = |wal: WalId, initialised| shape.wal(&self.options, wal, initialised);
        let mut plan = || Plan { logs: cores, config: &config, home: &home, seed: rng.next_u64() };
        let found = match Manifest::load(disk)? {
            Some(manifest) if manifest.wals.len() != usize::from(cores) || manifest.unsettled => {
                Some(redistribute(disk, &manifest, &plan())?)
            }
            Some(manifest) => {
                clear_copies(disk, &manifest)?;
                Some(manifest)
            }
            None => None,
        };
        let incarnations = Incarnations::load(disk)?;
        let found = match found {
            Some(manifest) if incarnations.outdated => Some(forget(disk, &manifest, &plan())?),
            found => found,
        };
        let boot = rng.next_u64();
        let startup_rank = incarnations.next_rank();
        let incarnations = incarnations.add_startup(disk, boot)?;
        // Real cores open their logs concurrently, so use a random order to vary their progress at a crash.
        let mut order: Vec<u16> = (0..cores).collect();
        (1..order.len()).for_each(|position| order.swap(position, rng.below(position as u64 + 1) as usize));
        let mut logs = Vec::new();
        for &core in &order {
            logs.push(Wal::open(disk, config(WalId(core), found.is_some()), rng.next_u64())?);
        }
        let mut places: Vec<_> = logs.iter().map(|(wal, _)| (wal.config().wal, wal.places())).collect();
        places.sort_unstable_by_key(|(wal, _)| *wal);
        let places: Vec<_> = places.into_iter().map(|(_, places)| places).collect();
        let settled = Settled::compare(&places).with_displaced(&places, &home);
        let (mut lost, mut opened) = (false, Vec::new());
        let factory = self.state_machine_factory(shape, rng);
        for (mut wal, mut recovered) in logs {
            lost |= !wal.settle_moves(disk, &mut recovered, &settled, &home)?.is_empty();
            let factory = Arc::clone(&factory);
            let core = CoreId(wal.config().wal.0);
            let config = shape.core(&self.options, core, self.id, (self.store, boot, &incarnations));
            let mut load = |wal: &Wal, group| wal.load_snapshot(disk, group);
            let open = Core::open(config, wal, recovered, factory, &mut load, self.local(now), rng.next_u64());
            let mut opened_core = open.map_err(|error| StartError::Core(error.to_string()))?;
            // The commands are small, so the limit is low. Some nodes share every entry, some a few, and some none.
            opened_core.share_entries([1, 64, usize::MAX][self.id.0 as usize % 3]);
            // Few schedules have the faults that cause the fallbacks.
            if boot.is_multiple_of(4) && !shape.avoids_fallbacks && shape.capacity.link.is_none_or(|_| !shape.scripted)
            {
                opened_core.force_fallbacks();
            }
            // Few schedules have the load at which followers start to collect entries.
            if !boot.is_multiple_of(3) {
                opened_core.force_follower_batching();
            }
            if crate::shortcuts::are_disabled() {
                opened_core.disable_shortcuts();
            }
            if let Some((group, reason)) =
                opened_core.failures().next().filter(|_| !shape.scripted && self.prepared.is_none())
            {
                return Err(StartError::Core(format!("group {group} failed: {reason}")));
            }
            opened.push((core, opened_core));
        }
        opened.sort_unstable_by_key(|(core, _)| *core);
        let mut opened: Vec<Core> = opened.into_iter().map(|(_, core)| core).collect();
        lost |= opened.iter().any(Core::may_have_lost_replicas);
        if lost && !self.corrupted {
            return Err(StartError::UnexpectedLoss);
        }
        // As in `NodeBuilder::open`, this happens before any core serves.
        let forgetful = lost || found.as_ref().is_some_and(|manifest| manifest.forgetful);
        match found {
            Some(manifest) if manifest.forgetful != forgetful => Manifest { forgetful, ..manifest }.replace(disk)?,
            Some(_) => {}
            None => {
                let wals = (0..cores).map(WalId).collect();
                let (node, cluster, store) = (self.id, ClusterId(CLUSTER), self.store);
                Manifest { node, cluster, store, wals, forgetful: false, unsettled: false }.create(disk)?;
            }
        }
        if forgetful {
            opened.iter_mut().for_each(Core::forget);
        }
        opened.iter_mut().for_each(Core::note_damage);
        let mut cores = NodeCores::new(opened, layout, shape.mailbox_max, shape.mailbox_bytes_max);
        cores.startup_rank = startup_rank;
        cores.duplicate_replica().map_or(Ok(cores), |group| Err(StartError::DuplicateReplica(group)))
    }
}

impl World {
    /// Starts a node, and creates the replicas that it lacks.
    pub(crate) fn start(&mut self, node: usize) -> Result<(), String> {
        if self.is_absent(node) {
            return Ok(());
        }

        let before = self.nodes[node].options;
        self.choose_layout(node);
        self.choose_options(node);
        self.choose_release(node);
        let crash_at = self.choose_crash_point(node);
        let started = self.nodes[node].start(&self.shape, self.now, crash_at, &mut self.rng);
        match started {
            Ok(Started::Running) => return self.started(node, &before),
            Ok(Started::Crashed) => self.handle_startup_crash(node),
            Err(error) => {
                self.log(|_| format!("node {} fails to start: {error}", node + 1));
                // Unreadable data cannot be redistributed to other cores. A later start returns to the previous number of cores.
                let SimNode { corrupted, running_cores, options, .. } = &self.nodes[node];
                let is_corrupt_copy = *corrupted && *running_cores != Some(options.cores);
                if !(is_corrupt_copy || error.is_disk_error() && (self.in_storm || *corrupted)) {
                    return Err(format!("node {} fails to start on an intact disk: {error}", node + 1));
                }
                self.coverage.record("startup failed");
                self.nodes[node].disk.kill(&mut || 1);
            }
        }
        let incarnation = self.nodes[node].incarnation;
        let pause = self.rng.micros(1_000, 400_000);
        self.after(pause, Event::Restart { node, incarnation });
        Ok(())
    }

    /// Gives a new node its own number of cores, and sometimes changes how a node aligns its groups.
    fn choose_layout(&mut self, node: usize) {
        if !self.shape.mixes_cores {
            return;
        }

        let SimNode { options, incarnation, .. } = &mut self.nodes[node];
        if *incarnation == 0 {
            options.cores = 1 + self.rng.below(CORES_MAX) as u16;
        }
        if self.rng.chance(50) {
            options.placement_cores = [None, Some(3), Some(4)][self.rng.index(3)];
        }
    }

    fn record_layout_coverage(&mut self, node: usize, before: &Options) {
        let own = &self.nodes[node];
        if own.incarnation > 1 && own.options.cores > 1 && own.options.placement_cores != before.placement_cores {
            self.coverage.record("alignment changed");
        }

        if self.nodes.iter().any(|peer| peer.core.is_some() && peer.options.cores != own.options.cores) {
            self.coverage.record("mixed core counts");
        }
    }

    /// Sometimes changes the node's options before it starts.
    fn choose_options(&mut self, node: usize) {
        if !self.shape.stresses_restarts {
            return;
        }
        let SimNode { options, running_cores, .. } = &mut self.nodes[node];
        if self.rng.chance(25) {
            *options = options.limits_changed(&mut self.rng);
        }
        if self.rng.chance(if running_cores.is_some_and(|cores| cores != options.cores) { 70 } else { 30 }) {
            let any = 1 + self.rng.below(CORES_MAX) as u16;
            // An operator often reverts a change that has failed.
            options.cores = if self.rng.chance(50) { running_cores.unwrap_or(any) } else { any };
        }
    }

    /// Picks the disk operation at which a start crashes, if any.
    fn choose_crash_point(&mut self, node: usize) -> Option<u64> {
        let SimNode { operations, options, running_cores, corrupted, .. } = &self.nodes[node];
        // Crash corrupt nodes more often. If a start detects corruption but crashes before recording it, the next start must
        // detect it too.
        let percent = if *corrupted { 50 } else { 30 };
        if !(self.shape.stresses_restarts || *corrupted) || !self.in_storm || !self.rng.chance(percent) {
            return None;
        }
        // Changing the number of cores takes several times as many operations.
        let operations_max =
            if running_cores.is_none_or(|cores| cores == options.cores) { *operations } else { operations * 6 };
        let operations_max = operations_max.max(20) >> self.rng.below(3);
        Some(1 + self.rng.below(operations_max))
    }

    fn handle_startup_crash(&mut self, node: usize) {
        let SimNode { options, running_cores, .. } = &self.nodes[node];
        let changes = running_cores.is_some_and(|cores| cores != options.cores);
        self.coverage.record(if changes { "core change interrupted" } else { "startup interrupted" });
        let power = self.rng.chance(50);
        let cores = options.cores;
        self.log(|_| format!("node {} crashes during startup with {cores} cores; power lost: {power}", node + 1));
        self.stop_process(node, power);
        self.nodes[node].disk.clear_faults();
        self.expect_late_writes(node);
        self.nodes[node].core_change_interrupted |= changes;
    }

    fn started(&mut self, node: usize, before: &Options) -> Result<(), String> {
        let SimNode {
            options, running_cores, core_change_interrupted, incarnation, lost, corrupted, rolled_back, ..
        } = &mut self.nodes[node];
        // A restored node may be given its earlier replicas again, until its peers report the rollback.
        let rolled_back = std::mem::take(rolled_back);
        let (options, incarnation, lost, is_intact) = (*options, *incarnation, *lost, !*corrupted);
        let core_change_interrupted = std::mem::take(core_change_interrupted);
        match running_cores.replace(options.cores) {
            Some(cores) if cores != options.cores => self.coverage.record("core count changed"),
            Some(_) if core_change_interrupted => self.coverage.record("core change reverted"),
            _ => {}
        }
        self.record_layout_coverage(node, before);
        if (Options { cores: options.cores, placement_cores: options.placement_cores, ..*before }) != options {
            self.coverage.record("limits changed");
        }
        self.log(|_| format!("node {} starts: {options:?}", node + 1));
        if lost {
            self.coverage.record("node back with an empty disk");
        }
        if options.cores > 2 {
            self.coverage.record("node of more than two cores");
        }
        let cores = self.nodes[node].core.as_ref().expect("the node is running").replicas();
        let found = (!lost && !rolled_back).then(|| cores.map(|raft| (raft.group(), raft)).collect());
        self.checks.restarted(node, found, is_intact)?;
        self.find_single_groups(node);
        self.after(TICK, Event::Tick { node, incarnation });
        self.repeat_instructions(node);
        self.ensure_replicas(node);
        self.turn_soon(node);
        self.start_cluster(node)
    }
}
