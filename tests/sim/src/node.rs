//! A simulated node: the production core, log, wire format and mailbox on a simulated disk. Each incarnation is called a "life".

use crate::copies::{Copy, MetBy};
use crate::cores::NodeCores;
use crate::jobs::Jobs;
use crate::ledger::Ledger;
use crate::lone::FIRST_GROUP;
use crate::machine::{Kind, Machines, TOLD_TO_PANIC};
use crate::starting::Options;
use crate::threads::Standing;
use raftyard_raft::{GroupId, Instant, NodeId, Settings};
use raftyard_runtime::CoreConfig;
use raftyard_runtime::core::port::CoreId;
use raftyard_runtime::core::{Counters, Directory};
use raftyard_storage::incarnations::Incarnations;
use raftyard_storage::io::WalId;
use raftyard_storage::sim::SimDisk;
use raftyard_storage::wal::{StoreId, WalConfig};
use raftyard_testkit::Rng;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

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
    /// The bytes and entries that are retained for lagging peers. `None` selects the defaults, which a simulation never reaches.
    pub(crate) retained: Option<(u64, u64)>,
    /// The budget for the entries that each core retains. `None` selects the default, which a simulation never reaches.
    pub(crate) retention_budget: Option<u64>,
    /// The options of each node's first start.
    pub(crate) options: Options,
    /// Whether nodes restart with different options, crash during startup, and host single-replica groups that move between cores
    /// often.
    pub(crate) restless: bool,
    /// Whether a killed process's writes may reach the disk while the next process runs.
    pub(crate) late_writes: bool,
    /// Whether disks are copy-on-write, so that an overwrite needs free space.
    pub(crate) copies_on_write: bool,
    /// Whether leadership returns to the preferred leader. Some seeds disable this, because it can hide a leader's bugs.
    pub(crate) hands_back: bool,
    pub(crate) machines: Kind,
    /// Bytes of entries that a core keeps in memory.
    pub(crate) log_bytes_max: Option<usize>,
    /// If set, nodes start without a peer list and look up the nodes that their groups name. The mask has one bit for each node
    /// that is running and can be found.
    pub(crate) names: Option<Arc<AtomicU64>>,
    /// The node that is a witness in every second group.
    pub(crate) witness: Option<NodeId>,
    /// The election priority of each node's replicas. Nodes beyond the end have none.
    pub(crate) priorities: Vec<u8>,
    /// The nodes that run the previous release at first.
    pub(crate) old_nodes: Vec<usize>,
    pub(crate) reads_max: usize,
    /// `None` is the default, which the slow jobs of a storm rarely reach.
    pub(crate) engine_stall_timeout: Option<Duration>,
    /// A drill controls this world, so failed replicas are expected and are not restarted automatically.
    pub(crate) scripted: bool,
    pub(crate) ledger: Ledger,
}

/// Maximum number of cores per node.
pub(crate) const CORES_MAX: u64 = 4;
/// Maximum clock drift in parts per million.
pub(crate) const DRIFT_MAX_PPM: u32 = 50_000;

impl Shape {
    /// Picks random parameters for a cluster.
    pub(crate) fn of(rng: &mut Rng) -> Shape {
        let restless = rng.chance(25);
        // In a single-node cluster, no peer can repair lost data and thereby hide a bug.
        let alone = restless && rng.chance(60);
        let options = Options {
            cores: if restless { 1 + rng.below(CORES_MAX) as u16 } else { 1 + rng.below(2) as u16 },
            segment_bytes: 256 << 10,
            batch_bytes_max: 16 << 10,
            entry_bytes_max: 4 << 10,
            checkpoint_bytes: [64 << 10, 256 << 10, 1 << 20][rng.index(3)],
        };
        let mut shape = Shape {
            nodes: [if rng.chance(25) { 5 } else { 3 }, 1][usize::from(alone)],
            spares: if alone { 0 } else { 1 + rng.index(2) },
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
            retained: rng.chance(60).then(|| (100 + rng.below(3_000), 1 + rng.below(12))),
            retention_budget: None,
            options,
            restless,
            late_writes: rng.chance(30),
            copies_on_write: rng.chance(30),
            hands_back: rng.chance(50),
            machines: Kind {
                durable: rng.chance(30),
                knows_members: rng.chance(50),
                piece_bytes: if rng.chance(20) { 24 } else { 512 },
                ..Kind::default()
            },
            log_bytes_max: rng.chance(20).then(|| (24 << 10) + rng.below(64 << 10) as usize),
            names: None,
            witness: None,
            priorities: Vec::new(),
            old_nodes: Vec::new(),
            reads_max: CoreConfig::default().reads_max,
            engine_stall_timeout: None,
            scripted: false,
            ledger: Ledger::default(),
        };
        shape.machines.engines = rng.chance(40);
        shape.names = rng.chance(40).then(|| Arc::new(AtomicU64::new(u64::MAX)));
        shape.witness = (!alone && rng.chance(25)).then(|| NodeId(1 + rng.below(shape.all() as u64)));
        shape
    }

    pub(crate) fn all(&self) -> usize {
        self.nodes + self.spares
    }

    /// Whether a node is a witness of a group, and so has none of its data.
    pub(crate) fn is_witness(&self, node: NodeId, group: GroupId) -> bool {
        self.witness == Some(node) && group.0 < FIRST_GROUP && group.0 % 2 == 1
    }

    fn settings(&self) -> Settings {
        Settings {
            election_timeout_min: Duration::from_millis(300),
            election_timeout_max: Duration::from_millis(600),
            append_bytes_max: 2_000,
            inflight_appends_max: 4,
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
        (store, boot, starts): (StoreId, u64, &Incarnations),
    ) -> CoreConfig {
        let defaults = CoreConfig::default();
        let others = (1..=self.all() as u64).map(NodeId).filter(|id| *id != node);
        let directory = Directory(
            self.names
                .clone()
                .map(|names| Arc::new(move |node: NodeId| names.load(Ordering::Relaxed) & (1 << node.0) != 0) as _),
        );
        let (retain_bytes, retain_entries) = self.retained.unwrap_or((defaults.retain_bytes, defaults.retain_entries));
        CoreConfig {
            proposals_max: self.proposals_max,
            reads_max: self.reads_max,
            turn_share: self.turn_share,
            retain_bytes,
            retain_entries,
            snapshots_max: 1 + usize::from(self.groups > 2),
            snapshot_timeout: Duration::from_secs(1),
            leader_handovers_per_second: if self.hands_back { 100 } else { 0 },
            // A storm causes more faults per node than years of production would, so the pause must be short.
            handover_pause: Duration::from_secs(1),
            cluster: CLUSTER,
            node,
            core,
            cores: options.cores,
            store,
            boot,
            start: starts.last,
            names: starts.names,
            peers: if self.names.is_some() { Vec::new() } else { others.collect() },
            directory,
            raft: self.settings(),
            heartbeat_interval: Duration::from_millis(50),
            proposal_timeout: PROPOSAL_TIMEOUT,
            entry_bytes_max: options.entry_bytes_max,
            log_bytes_max: self.log_bytes_max.unwrap_or(defaults.log_bytes_max),
            frame_bytes_max: 64 << 10,
            send_buffer_bytes_max: 32 << 10,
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

/// A node's clock. It has a random offset and runs slightly fast or slow.
#[derive(Clone, Copy, Debug)]
struct Clock {
    /// The true time at which the clock showed `at_origin`.
    origin: Instant,
    at_origin: u64,
    drift_ppm: i64,
}

impl Clock {
    fn read(&self, now: Instant) -> Instant {
        let passed = i128::from(now.0 - self.origin.0);
        let passed = passed + passed * i128::from(self.drift_ppm) / 1_000_000;
        Instant(self.at_origin + u64::try_from(passed).expect("time passes"))
    }

    fn set(&mut self, now: Instant, at_origin: u64) {
        (self.origin, self.at_origin) = (now, at_origin);
    }
}

pub(crate) struct SimNode {
    pub(crate) id: NodeId,
    pub(crate) disk: SimDisk,
    /// Whether other data has used up the disk's free space.
    pub(crate) full: bool,
    pub(crate) store: StoreId,
    /// `None` while it is down.
    pub(crate) core: Option<NodeCores>,
    /// The incarnation number, which counts the starts. Events of an earlier incarnation are ignored.
    pub(crate) life: u64,
    /// The options of the latest start.
    pub(crate) options: Options,
    /// How many cores it had when it last ran.
    pub(crate) settled: Option<u16>,
    /// Whether a start with a different number of cores has been interrupted since.
    pub(crate) unfinished: bool,
    /// The number of disk operations in the last successful start.
    pub(crate) operations: u64,
    /// The node crashes after this many more disk operations.
    pub(crate) ends_after: Option<u64>,
    pub(crate) machines: Machines,
    /// The unfinished jobs that its cores submitted to their engines.
    pub(crate) jobs: Jobs,
    /// The cores' counters at the last check.
    pub(crate) counted: Counters,
    /// The groups that have failed in this incarnation.
    pub(crate) ailing: BTreeSet<GroupId>,
    /// Whether a turn is scheduled. All inputs until then share that turn.
    pub(crate) turn_due: bool,
    /// The disk completes no operation until this time.
    pub(crate) stalled_until: Instant,
    /// The process is paused until this time, while its clock keeps running.
    pub(crate) paused_until: Instant,
    /// The pause of a single core, if any.
    pub(crate) standing: Standing,
    /// The disk was lost or the node was retired, so it will never host a group again.
    pub(crate) lost: bool,
    /// Data on the disk was corrupted or rolled back.
    pub(crate) rotten: bool,
    /// Some state machine data was deleted.
    pub(crate) deleted: bool,
    /// One of its replicas is restricted after a bounded data loss.
    pub(crate) limited: bool,
    /// One of its replicas has amnesia.
    pub(crate) forgetful: bool,
    /// The nodes that have durably recorded this node's store id (the old id, if its disk was lost).
    pub(crate) known_by: BTreeSet<usize>,
    /// The nodes that have seen this incarnation.
    pub(crate) met_by: MetBy,
    /// An older copy of its disk.
    pub(crate) copy: Option<Copy>,
    /// The node was restored from that copy and has not run since.
    pub(crate) put_back: bool,
    /// The disk may have been too full to record this incarnation, so the peers may not know its number.
    pub(crate) uncounted: bool,
    /// It runs the previous release.
    pub(crate) old: bool,
    /// Bytes of snapshot chunks that it has sent.
    pub(crate) snapshot_bytes_sent: u64,
    clock: Clock,
    names: Option<Arc<AtomicU64>>,
}

impl SimNode {
    pub(crate) fn new(id: NodeId, shape: &Shape, rng: &mut Rng) -> SimNode {
        let drift = i64::from(DRIFT_MAX_PPM - 2_000);
        SimNode {
            id,
            disk: shape.new_disk(),
            full: false,
            store: StoreId(u128::from(id.0) + 100),
            core: None,
            life: 0,
            options: shape.options,
            settled: None,
            unfinished: false,
            operations: 0,
            ends_after: None,
            machines: Machines::default(),
            jobs: Jobs::default(),
            counted: Counters::default(),
            ailing: BTreeSet::new(),
            turn_due: false,
            stalled_until: Instant(0),
            paused_until: Instant(0),
            standing: Standing::default(),
            lost: false,
            rotten: false,
            deleted: false,
            limited: false,
            forgetful: false,
            known_by: BTreeSet::new(),
            met_by: MetBy::new(),
            copy: None,
            put_back: false,
            uncounted: false,
            old: shape.old_nodes.contains(&(id.0 as usize - 1)),
            snapshot_bytes_sent: 0,
            clock: Clock {
                origin: Instant(0),
                at_origin: 1 + rng.below(10_000_000_000),
                drift_ppm: rng.below(2 * drift as u64 + 1) as i64 - drift,
            },
            names: shape.names.clone(),
        }
    }

    /// Sets whether other nodes can look this node up.
    pub(crate) fn can_be_found(&self, found: bool) {
        if let Some(names) = &self.names {
            let bit = 1 << self.id.0;
            let _ =
                if found { names.fetch_or(bit, Ordering::Relaxed) } else { names.fetch_and(!bit, Ordering::Relaxed) };
        }
    }

    /// The time on the node's clock.
    pub(crate) fn local(&self, now: Instant) -> Instant {
        self.clock.read(now)
    }

    /// Moves the node's clock forward, as if its host had been suspended for that long.
    pub(crate) fn jump(&mut self, now: Instant, by: Duration) {
        let shown = self.local(now).after(by);
        self.clock.set(now, shown.0);
    }

    /// Kills the process, with or without a power loss. A random part of the unsynced writes survives.
    pub(crate) fn crash(&mut self, now: Instant, power: bool, rng: &mut Rng) {
        // Fail the requests that wait in the mailboxes.
        if let Some(cores) = self.core.take() {
            cores.close();
        }
        self.can_be_found(false);
        self.jobs.end(rng);
        self.paused_until = Instant(0);
        self.standing = Standing::default();
        if power {
            self.disk.crash(&mut || rng.next_u64());
            // The host reboots, which resets its monotonic clock.
            self.clock.set(now, 1 + rng.below(1_000_000_000));
        } else {
            self.disk.kill(&mut || rng.next_u64());
        }
    }

    /// Replaces the disk with an empty one.
    pub(crate) fn lose_disk(&mut self, shape: &Shape, rng: &mut Rng) {
        (self.disk, self.full) = (shape.new_disk(), false);
        (self.settled, self.unfinished) = (None, false);
        self.store = StoreId(u128::from(rng.next_u64()));
        (self.machines, self.copy) = (Machines::default(), None);
        self.lost = true;
    }
}

/// Runs a schedule without printing its panics. Injected panics are ignored, and the message and location of any other panic are
/// saved.
pub(crate) fn catch_panics<T>(schedule: impl FnOnce() -> T) -> std::thread::Result<T> {
    use std::sync::Once;
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if !IN_SCHEDULE.get() {
                return print(info);
            }
            let text = info.payload_as_str().unwrap_or("a panic without words");
            if !text.contains(TOLD_TO_PANIC) {
                let place = info.location().map(ToString::to_string).unwrap_or_default();
                LAST_PANIC.with(|last| *last.borrow_mut() = Some(format!("{text} ({place})")));
            }
        }));
    });
    IN_SCHEDULE.set(true);
    let ended = std::panic::catch_unwind(std::panic::AssertUnwindSafe(schedule));
    IN_SCHEDULE.set(false);
    ended
}

thread_local! {
    static IN_SCHEDULE: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
    static LAST_PANIC: std::cell::RefCell<Option<String>> = const { std::cell::RefCell::new(None) };
}

/// Takes the message and location of this thread's last unexpected panic.
pub(crate) fn last_panic() -> Option<String> {
    LAST_PANIC.with(|last| last.borrow_mut().take())
}
