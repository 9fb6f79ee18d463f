//! A simulated node: the production core, log, wire format and mailbox on a simulated disk.

pub(crate) mod cores;
pub(crate) mod fibers;
mod jobs;
pub(crate) mod startup;
mod threads;

use crate::faults::core_pause::CorePause;
use crate::faults::disk_rollback::{DiskCopy, SeenBy};
use crate::machine::Machines;
use crate::node::cores::NodeCores;
use crate::node::jobs::Jobs;
use crate::node::startup::Options;
use crate::partitions::StoreTiming;
use crate::shape::{DRIFT_MAX_PPM, Shape};
use raftyard_cluster::simulation::PreparedCluster;
use raftyard_raft::{GroupId, Instant, NodeId};
use raftyard_runtime::core::Counters;
use raftyard_storage::io::{FileId, IoId};
use raftyard_storage::sim::SimDisk;
use raftyard_storage::wal::StoreId;
use raftyard_testkit::Rng;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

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
        // The product fits for more than a day of simulated time.
        let passed = (now.0 - self.origin.0).cast_signed();
        let passed = passed + passed.checked_mul(self.drift_ppm).expect("a schedule is short") / 1_000_000;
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
    pub(crate) incarnation: u64,
    /// The options of the latest start.
    pub(crate) options: Options,
    /// How many cores it had when it last ran.
    pub(crate) running_cores: Option<u16>,
    /// Whether a start with a different number of cores has been interrupted since.
    pub(crate) core_change_interrupted: bool,
    /// The number of disk operations in the last successful start.
    pub(crate) operations: u64,
    /// The node crashes after this many more disk operations.
    pub(crate) crash_after: Option<u64>,
    pub(crate) machines: Machines,
    /// The unfinished jobs that its cores submitted to their engines.
    pub(crate) jobs: Jobs,
    /// The cores' counters at the last check.
    pub(crate) counted: Counters,
    /// The groups that have failed in this incarnation.
    pub(crate) failed_groups: BTreeSet<GroupId>,
    /// Whether a turn is scheduled. All inputs until then share that turn.
    pub(crate) turn_due: bool,
    /// The disk completes no operation until this time.
    pub(crate) stalled_until: Instant,
    /// A disk with a finite rate is busy with its queued reads and writes until this time.
    pub(crate) disk_busy_until: Instant,
    /// The bytes that a disk with a finite rate has been asked to read and write.
    pub(crate) disk_bytes: u64,
    /// The latest fsync with its incarnation and its file, while it is in flight.
    pub(crate) last_fsync: Option<(IoId, (u64, FileId))>,
    /// The process is paused until this time, while its clock keeps running.
    pub(crate) paused_until: Instant,
    /// The pause of a single core, if any.
    pub(crate) core_pause: CorePause,
    /// The disk was lost or the node was retired, so it will never host a group again.
    pub(crate) lost: bool,
    /// Data on the disk was corrupted or rolled back.
    pub(crate) corrupted: bool,
    /// Some state machine data was deleted.
    pub(crate) deleted: bool,
    /// One of its replicas is restricted after a bounded data loss.
    pub(crate) restricted: bool,
    /// One of its replicas has amnesia.
    pub(crate) has_amnesia: bool,
    /// The nodes that have durably recorded this node's store id (the old id, if its disk was lost).
    pub(crate) known_by: BTreeSet<usize>,
    /// The nodes that have seen this incarnation.
    pub(crate) seen_by: SeenBy,
    /// An older copy of its disk.
    pub(crate) copy: Option<DiskCopy>,
    /// The node was restored from that copy and has not run since.
    pub(crate) rolled_back: bool,
    /// The disk may have been too full to record this incarnation, so the peers may not know its number.
    pub(crate) incarnation_unrecorded: bool,
    /// Bytes of snapshot chunks that it has sent.
    pub(crate) snapshot_bytes_sent: u64,
    /// The cluster's store, between opening the cores and starting the controller.
    pub(crate) prepared: Option<PreparedCluster>,
    /// The settings and the release of a node that runs a `Cluster`.
    pub(crate) installation: Option<crate::partitions::Installation>,
    pub(crate) store_timing: StoreTiming,
    clock: Clock,
    discoverable: Option<Arc<AtomicU64>>,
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
            incarnation: 0,
            options: shape.options,
            running_cores: None,
            core_change_interrupted: false,
            operations: 0,
            crash_after: None,
            machines: Machines::default(),
            jobs: Jobs::default(),
            counted: Counters::default(),
            failed_groups: BTreeSet::new(),
            turn_due: false,
            stalled_until: Instant(0),
            disk_busy_until: Instant(0),
            disk_bytes: 0,
            last_fsync: None,
            paused_until: Instant(0),
            core_pause: CorePause::default(),
            lost: false,
            corrupted: false,
            deleted: false,
            restricted: false,
            has_amnesia: false,
            known_by: BTreeSet::new(),
            seen_by: SeenBy::new(),
            copy: None,
            rolled_back: false,
            incarnation_unrecorded: false,
            snapshot_bytes_sent: 0,
            prepared: None,
            installation: None,
            store_timing: StoreTiming::default(),
            clock: Clock {
                origin: Instant(0),
                at_origin: 1 + rng.below(10_000_000_000),
                drift_ppm: rng.below(2 * drift as u64 + 1) as i64 - drift,
            },
            discoverable: shape.discoverable.clone(),
        }
    }

    /// Sets whether other nodes can look this node up.
    pub(crate) fn set_discoverable(&self, found: bool) {
        if let Some(discoverable) = &self.discoverable {
            let bit = 1 << self.id.0;
            let _ = if found {
                discoverable.fetch_or(bit, Ordering::Relaxed)
            } else {
                discoverable.fetch_and(!bit, Ordering::Relaxed)
            };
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
        self.set_discoverable(false);
        self.jobs.abandon(rng);
        self.disk_busy_until = now;
        self.paused_until = Instant(0);
        self.core_pause = CorePause::default();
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
        (self.running_cores, self.core_change_interrupted) = (None, false);
        self.store = StoreId(u128::from(rng.next_u64()));
        (self.machines, self.copy) = (Machines::default(), None);
        self.lost = true;
    }
}
