//! The parameters of a simulated cluster, and the configuration of its cores and logs. The trace starts with these parameters.

pub(crate) mod capacity;
pub(crate) mod features;

use crate::checks::ledger::Ledger;
use crate::drills::Plan;
use crate::machine::MachineProfile;
use crate::node::startup::Options;
use crate::shape::capacity::Capacity;
use crate::workload::single_replica::FIRST_GROUP;
use raftyard_cluster::ClusterConfig;
use raftyard_raft::{GroupId, NodeId, Settings, Term};
use raftyard_runtime::CoreConfig;
use raftyard_runtime::core::Directory;
use raftyard_runtime::core::port::CoreId;
use raftyard_storage::incarnations::Incarnations;
use raftyard_storage::io::WalId;
use raftyard_storage::wal::{StoreId, WalConfig};
use raftyard_testkit::Rng;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub(crate) const ELECTION_TIMEOUT_MIN: Duration = Duration::from_millis(300);
pub(crate) const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(3);
pub(crate) const CLUSTER: u64 = 7;

/// The parameters of a simulated cluster.
#[derive(Clone, Debug)]
pub(crate) struct Shape {
    /// Nodes that hold the first groups.
    pub(crate) nodes: usize,
    /// Nodes that hold nothing at first.
    pub(crate) spares: usize,
    pub(crate) groups: u64,
    pub(crate) clients: usize,
    pub(crate) wal_depth: usize,
    /// Determines how soon old segments are cleaned and checkpoints are written.
    pub(crate) spare_segments: usize,
    pub(crate) mailbox_max: usize,
    pub(crate) mailbox_bytes_max: usize,
    pub(crate) proposals_max: usize,
    pub(crate) turn_share: u16,
    pub(crate) leases: bool,
    pub(crate) uncommitted_bytes_max: usize,
    pub(crate) inflight_appends_max: usize,
    pub(crate) send_buffer_bytes_max: usize,
    pub(crate) apply_bytes_max: usize,
    pub(crate) capacity: Capacity,
    /// Whether the clients of the storm send many large commands.
    pub(crate) has_heavy_load: bool,
    /// The load of a saturation drill.
    pub(crate) saturation: Option<Plan>,
    /// The bytes and entries that are retained for lagging peers. `None` selects the defaults, which a simulation never reaches.
    pub(crate) retained: Option<(u64, u64)>,
    /// The budget for the entries that each core retains. `None` selects the default, which a simulation never reaches.
    pub(crate) retention_budget: Option<u64>,
    /// Maximum size of the index of each core's log.
    pub(crate) index_limit: Option<u64>,
    /// The options of each node's first start.
    pub(crate) options: Options,
    /// Whether each node chooses its own number of cores and its own alignment.
    pub(crate) mixes_cores: bool,
    /// Whether nodes restart with different options, crash during startup, and host single-replica groups that move between cores
    /// often.
    pub(crate) stresses_restarts: bool,
    /// Whether a killed process's writes may reach the disk while the next process runs.
    pub(crate) late_writes: bool,
    /// Whether disks are copy-on-write, so that an overwrite needs free space.
    pub(crate) copies_on_write: bool,
    /// Whether leadership returns to the preferred leader. Some seeds disable this, because it can hide a leader's bugs.
    pub(crate) rebalances_leaders: bool,
    pub(crate) machines: MachineProfile,
    /// The percentage of the steps of a store's writes that take time, so that other calls can overlap with them.
    pub(crate) store_pause_percent: u64,
    /// Bytes of entries that a core keeps in memory.
    pub(crate) log_bytes_max: Option<usize>,
    /// If set, nodes start without a peer list and look up the nodes that their groups name. The mask has one bit for each node
    /// that is running and can be found.
    pub(crate) discoverable: Option<Arc<AtomicU64>>,
    /// The node that is a witness in every second group.
    pub(crate) witness: Option<NodeId>,
    /// The election priority of each node's replicas. Nodes beyond the end have none.
    pub(crate) priorities: Vec<u8>,
    pub(crate) reads_max: usize,
    pub(crate) replay_on_open: bool,
    pub(crate) start_closed: bool,
    /// The term that state machines report instead of the real one. Outside of drills, they do so only while a node starts on an
    /// intact disk.
    pub(crate) reported_term: Option<Term>,
    /// Whether every node always sends commit notices and read checks. Otherwise some starts use their fallbacks.
    pub(crate) avoids_fallbacks: bool,
    /// `None` is the default, which the slow jobs of a storm rarely reach.
    pub(crate) engine_stall_timeout: Option<Duration>,
    pub(crate) timeouts: Timeouts,
    /// A script controls this world, so failed replicas are expected and are not restarted automatically.
    pub(crate) scripted: bool,
    /// Whether all groups have the option `compact_by_hand`.
    pub(crate) compacts_by_hand: bool,
    pub(crate) ledger: Ledger,
    /// If set, every node runs a `Cluster` with these settings, which manages all groups.
    pub(crate) cluster: Option<ClusterConfig>,
    /// Whether that cluster has fewer heartbeats, clients and operations. See [`Shape::make_small`].
    pub(crate) is_small: bool,
}

/// The intervals and timeouts of the cores.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    pub(crate) heartbeat: Duration,
    pub(crate) election_min: Duration,
    pub(crate) snapshot: Duration,
}

/// Maximum number of cores per node.
pub(crate) const CORES_MAX: u64 = 4;
/// Maximum clock drift in parts per million.
pub(crate) const DRIFT_MAX_PPM: u32 = 50_000;

impl Shape {
    /// Picks random parameters for a cluster.
    pub(crate) fn random(rng: &mut Rng) -> Shape {
        let stresses_restarts = rng.chance(25);
        // In a single-node cluster, no peer can repair lost data and thereby hide a bug.
        let is_single_node = stresses_restarts && rng.chance(60);
        let options = Options {
            cores: if stresses_restarts { 1 + rng.below(CORES_MAX) as u16 } else { 1 + rng.below(2) as u16 },
            placement_cores: None,
            segment_bytes: 256 << 10,
            batch_bytes_max: 16 << 10,
            entry_bytes_max: 4 << 10,
            checkpoint_bytes: [64 << 10, 256 << 10, 1 << 20][rng.index(3)],
        };
        let mut shape = Shape {
            nodes: [if rng.chance(25) { 5 } else { 3 }, 1][usize::from(is_single_node)],
            spares: if is_single_node { 0 } else { 1 + rng.index(2) },
            groups: 1 + rng.below(4),
            clients: 3 + rng.index(6),
            wal_depth: 1 + rng.index(3),
            spare_segments: rng.index(4),
            mailbox_max: if rng.chance(30) { 2 } else { 64 },
            mailbox_bytes_max: 200,
            proposals_max: if rng.chance(20) { 2 } else { 64 },
            turn_share: if rng.chance(50) { 1 } else { 256 },
            leases: rng.chance(50),
            uncommitted_bytes_max: if rng.chance(30) { 4 << 10 } else { 1 << 20 },
            inflight_appends_max: 4,
            send_buffer_bytes_max: 32 << 10,
            apply_bytes_max: CoreConfig::default().apply_bytes_max,
            capacity: Capacity::default(),
            has_heavy_load: false,
            saturation: None,
            retained: rng.chance(60).then(|| (100 + rng.below(3_000), 1 + rng.below(12))),
            retention_budget: None,
            index_limit: None,
            options,
            mixes_cores: false,
            stresses_restarts,
            late_writes: rng.chance(30),
            copies_on_write: rng.chance(30),
            rebalances_leaders: rng.chance(50),
            machines: MachineProfile {
                durable: rng.chance(30),
                stores_members: rng.chance(50),
                chunk_bytes: if rng.chance(20) { 24 } else { 512 },
                ..MachineProfile::default()
            },
            store_pause_percent: 0,
            log_bytes_max: rng.chance(20).then(|| (24 << 10) + rng.below(64 << 10) as usize),
            discoverable: None,
            witness: None,
            priorities: Vec::new(),
            reads_max: CoreConfig::default().reads_max,
            replay_on_open: false,
            start_closed: false,
            reported_term: None,
            avoids_fallbacks: false,
            engine_stall_timeout: None,
            timeouts: Timeouts {
                heartbeat: Duration::from_millis(50),
                election_min: ELECTION_TIMEOUT_MIN,
                snapshot: Duration::from_secs(1),
            },
            scripted: false,
            compacts_by_hand: false,
            ledger: Ledger::default(),
            cluster: None,
            is_small: false,
        };
        shape.machines.engines = rng.chance(40);
        shape.discoverable = rng.chance(40).then(|| Arc::new(AtomicU64::new(u64::MAX)));
        shape.witness = (!is_single_node && rng.chance(25)).then(|| NodeId(1 + rng.below(shape.node_count() as u64)));
        shape
    }

    /// Reduces a `Cluster` to four nodes with one core each, and to a few partitions that only the operators split.
    pub(crate) fn make_small(&mut self) {
        self.is_small = true;
        self.timeouts.heartbeat *= 2;
        self.spares = 1;
        self.options.cores = 1;
        self.mixes_cores = false;
        self.stresses_restarts = false;

        let config = self.cluster.as_mut().expect("the nodes run a cluster");
        config.initial_splits.truncate(1);
        config.split_bytes = 1 << 20;
        config.split_load = 20_000;
    }

    pub(crate) fn node_count(&self) -> usize {
        self.nodes + self.spares
    }

    /// Whether a node is a witness of a group, and so has none of its data.
    pub(crate) fn is_witness(&self, node: NodeId, group: GroupId) -> bool {
        self.witness == Some(node) && group.0 < FIRST_GROUP && group.0 % 2 == 1
    }

    fn settings(&self) -> Settings {
        Settings {
            election_timeout_min: self.timeouts.election_min,
            election_timeout_max: self.timeouts.election_min * 2,
            append_bytes_max: 2_000,
            inflight_appends_max: self.inflight_appends_max,
            uncommitted_bytes_max: self.uncommitted_bytes_max,
            leases: self.leases,
            clock_drift_max_ppm: DRIFT_MAX_PPM,
            ..Settings::default()
        }
    }

    pub(crate) fn core(
        &self,
        options: &Options,
        core: CoreId,
        node: NodeId,
        (store, boot, incarnations): (StoreId, u64, &Incarnations),
    ) -> CoreConfig {
        let defaults = CoreConfig::default();
        let others = (1..=self.node_count() as u64).map(NodeId).filter(|id| *id != node);
        let directory = Directory(self.discoverable.clone().map(|discoverable| {
            Arc::new(move |node: NodeId| discoverable.load(Ordering::Relaxed) & (1 << node.0) != 0) as _
        }));
        let (retain_bytes, retain_entries) = self.retained.unwrap_or((defaults.retain_bytes, defaults.retain_entries));
        CoreConfig {
            proposals_max: self.proposals_max,
            reads_max: self.reads_max,
            turn_share: self.turn_share,
            retain_bytes,
            retain_entries,
            snapshots_max: 1 + usize::from(self.groups > 2 || self.cluster.is_some() || self.saturation.is_some()),
            snapshot_timeout: self.timeouts.snapshot,
            leader_handovers_per_second: if self.rebalances_leaders { 100 } else { 0 },
            // A storm causes more faults per node than years of production would, so the pause must be short.
            handover_pause: Duration::from_secs(1),
            cluster: CLUSTER,
            node,
            core,
            cores: options.cores,
            placement_cores: options.placement_cores,
            engine_stall_timeout: self.engine_stall_timeout,
            retain_bytes_per_core: self.retention_budget,
            wal_index_bytes_max: self.index_limit,
            store,
            boot,
            start: incarnations.last,
            names: incarnations.names,
            peers: if self.discoverable.is_some() { Vec::new() } else { others.collect() },
            directory,
            raft: self.settings(),
            heartbeat_interval: self.timeouts.heartbeat,
            proposal_timeout: PROPOSAL_TIMEOUT,
            entry_bytes_max: options.entry_bytes_max,
            log_bytes_max: self.log_bytes_max.unwrap_or(defaults.log_bytes_max),
            frame_bytes_max: 64 << 10,
            send_buffer_bytes_max: self.send_buffer_bytes_max,
            apply_bytes_max: self.apply_bytes_max,
            replay_on_open: self.replay_on_open,
            start_closed: self.start_closed,
            ..defaults
        }
    }

    pub(crate) fn wal(&self, options: &Options, wal: WalId, initialised: bool) -> WalConfig {
        WalConfig {
            depth: self.wal_depth,
            spare_segments: self.spare_segments,
            checkpoint_bytes: options.checkpoint_bytes,
            batch_bytes_max: options.batch_bytes_max,
            zero_chunk_bytes: 16 << 10,
            entry_bytes_max: options.entry_bytes_max,
            initialised,
            promise: if self.leases { self.settings().promise_after_restart() } else { Duration::ZERO },
            ..WalConfig::new(wal).with_segment_bytes(options.segment_bytes)
        }
    }
}
