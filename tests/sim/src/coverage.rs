//! Counts how often each fault and outcome occurred. A fault that never occurs tests nothing.

use raftyard_runtime::core::Counters;
use std::collections::BTreeMap;

/// Every fault, command and outcome that a campaign must have seen.
pub const CLASSES: &[&str] = &[
    // Network.
    "frame lost",
    "frame duplicated",
    "frame late",
    "frame received directly",
    "bytes corrupted",
    "connection reset",
    "partition one way",
    "partition both ways",
    "slow link",
    "silent connections replaced",
    "kernel send buffer full",
    "leader ambushed",
    "election race",
    "vote late",
    "rival as a leader returns",
    // Nodes and clocks.
    "power lost",
    "process killed",
    "all nodes down",
    "node paused",
    "core paused",
    "turn with a stale clock",
    "node of more than two cores",
    "connections broken one by one",
    "clock jumped",
    "disk lost",
    "node back with an empty disk",
    "disk rolled back",
    "disk rollback detected",
    "live disk copy restored",
    "empty disk rejected",
    "lost node replaced",
    "node added",
    "node drained",
    "node retired",
    "retired node excluded",
    // Restarts and changes to a data directory.
    "startup interrupted",
    "core count changed",
    "alignment changed",
    "mixed core counts",
    "core change interrupted",
    "core change reverted",
    "limits changed",
    "crash at a disk operation",
    "group moved repeatedly",
    "move during a snapshot",
    "overwrite during a move",
    "single-replica group created",
    "single-replica group removed",
    "removed group created again",
    // Disks.
    "disk stalled",
    "disk operation queued",
    "write failed",
    "sync failed",
    "write deferred",
    "write during an fsync",
    "disk full",
    "no space to allocate",
    "no space to overwrite",
    "write of a dead process landed",
    "write separated from fsync",
    "log latched",
    "startup failed",
    "batch corrupted",
    "several batches corrupted",
    "log tail corrupted",
    "membership entry corrupted",
    "sector unreadable",
    "replica restricted",
    "restricted replica repaired",
    "replica with amnesia",
    "lost replica re-created",
    "forgotten replica re-created",
    "lost member replaced",
    // The runtime.
    "state machine panicked",
    "state machine drop panicked",
    "snapshot unavailable",
    "slow engine job",
    "snapshot stored by a state machine",
    "memory full",
    "heartbeats coalesced",
    "coalescing ended",
    "heartbeat pairing ended",
    "group became idle",
    "commit notices lost",
    "leader on a stalled disk resigned",
    "coalescing resumed by digest",
    "digest differed",
    "bucket narrowed",
    "failed group restarted",
    "log compacted",
    "snapshot sent",
    "snapshot resumed",
    "snapshot installed",
    "snapshot failed",
    "snapshot late",
    "snapshot abort late",
    "rival snapshot late",
    "snapshot lost",
    "snapshot lost after the storm",
    "entry read by a caller",
    "mailbox full",
    "group moved to another core",
    "crash during a move",
    "move aborted",
    "proposal deferred",
    "group created",
    "group imported",
    "replica joined",
    "group removed",
    "removed replica rejected",
    "members changed",
    "change rejected",
    "joint change",
    "leader removed",
    "leadership transferred",
    "transfer failed",
    "leadership rebalanced",
    "witness led",
    "node forgotten",
    "campaign",
    // Clients.
    "progress without a minority",
    "write acknowledged",
    "write unknown",
    "write rejected",
    "read by index",
    "read by lease",
    "read on a follower",
    "read failed",
    "client timed out",
    "write cancelled",
    "forwarded write",
    "forwarded read",
    "forwarded request not handled",
    "forwarded request lost its connection",
    "forwarded request without a reply",
    "forwarded request failed on its target",
    // Callers and optional features.
    "call replied",
    "call not handled",
    "call without a reply",
    "stale read",
    "stale read of an old state",
    "group exported",
    "export restarted",
    "export failed",
    "compacted on request",
    "compaction rejected",
    "conditional change",
    "outdated change rejected",
    "session command",
    "session command repeated",
    "client session expired",
    "orderly shutdown",
    "killed during a shutdown",
    "state machine destroyed",
    "state machine synced late",
    "turn budget exhausted",
    "group verified",
    "verification incomplete",
    "engine stalled",
    // Drills.
    "term taken from a snapshot",
    "guessed term rejected",
    "replayed without a leader",
    "provisional id replaced",
    "membership forced",
    "forced membership rejected",
    "witness group lost a disk",
    "witness repaired a replica",
    "higher priority elected",
    "lease: voter restarted",
    "lease: leadership transferred",
    "lease: leader cut off",
    "rolling restart",
    "health: node down",
    "health: node cut off",
    "health: replica without data",
    "health: majority down",
    "health: replica failed",
    "health: disk stalled",
    "health: log failed",
    "health: engine stalled",
    "stalled leader handed over",
    "all engines stalled",
    "late sync freed a full disk",
    "manual compaction freed a full disk",
    "full leader was replaced",
    "health: retried write hangs",
    "stalled learner held back",
    "held log stayed bounded",
    "hung receiver bypassed",
    "memory limit held",
    "proposal limit held",
    "read limit held",
    "command size limit held",
    "log retention held",
    "send limit held",
    "receive limit held",
    "backup restored",
    "removal interrupted",
    "health: replica removed",
    "mismatched replica stopped",
    "empty replica adopted",
    "restored node by node",
    "divergence detected",
    "rolled back replica repaired",
    "restart kept a needed log",
    "disk saturated",
    "link saturated",
    "engines saturated",
    "replies outran their link",
];

/// The overlaps between the calls of a store, which a campaign must have seen with and without partitions.
pub const STORE_CLASSES: &[&str] = &[
    "batch of several groups",
    "proposal answered by its job",
    "concurrent store started",
    "serial store started",
    "job waited for a lock",
    "commit during another batch",
    "commit during a sync",
    "sync during a batch",
    "commit during a snapshot",
    "commit during a read",
    "restructuring during a read",
    "read during a batch",
    "crash during a write",
    "crash during a sync",
    "crash during a read",
];

/// Counters by class.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage(BTreeMap<&'static str, u64>);

impl Coverage {
    pub(crate) fn record(&mut self, class: &'static str) {
        self.record_many(class, 1);
    }

    pub(crate) fn record_many(&mut self, class: &'static str, count: u64) {
        debug_assert!(
            [
                CLASSES,
                STORE_CLASSES,
                crate::PARTITION_CLASSES,
                crate::CONSISTENCY_CLASSES,
                crate::CORRUPTION_CLASSES,
                crate::LOAD_CLASSES,
                crate::RECOVERY_CLASSES
            ]
            .iter()
            .any(|list| list.contains(&class)),
            "{class}"
        );
        if count > 0 {
            *self.0.entry(class).or_default() += count;
        }
    }

    /// How often a class was hit.
    #[must_use]
    pub fn count(&self, class: &str) -> u64 {
        self.0.get(class).copied().unwrap_or_default()
    }

    /// Adds the counters of another run.
    pub fn add(&mut self, other: &Coverage) {
        for (class, count) in &other.0 {
            *self.0.entry(class).or_default() += count;
        }
    }

    /// Classes that were never hit.
    #[must_use]
    pub fn missing(&self) -> Vec<&'static str> {
        CLASSES.iter().chain(STORE_CLASSES).copied().filter(|class| self.count(class) == 0).collect()
    }
}

/// Maps the cores' own counters to classes, each with its value before and after a turn.
pub(crate) fn core_counter_classes(before: &Counters, now: &Counters) -> [(&'static str, u64, u64); 20] {
    [
        ("proposal deferred", before.proposals_deferred, now.proposals_deferred),
        ("memory full", before.appends_refused, now.appends_refused),
        ("heartbeats coalesced", before.groups_covered, now.groups_covered),
        ("coalescing ended", before.covers_ended, now.covers_ended),
        ("heartbeat pairing ended", before.sessions_ended, now.sessions_ended),
        ("group became idle", before.groups_settled, now.groups_settled),
        ("leader on a stalled disk resigned", before.leaders_resigned, now.leaders_resigned),
        ("leadership rebalanced", before.leaders_handed_over, now.leaders_handed_over),
        ("coalescing resumed by digest", before.groups_returned, now.groups_returned),
        ("digest differed", before.digests_differed, now.digests_differed),
        ("bucket narrowed", before.buckets_narrowed, now.buckets_narrowed),
        ("log compacted", before.logs_compacted, now.logs_compacted),
        ("snapshot sent", before.snapshots_sent, now.snapshots_sent),
        ("node forgotten", before.nodes_forgotten, now.nodes_forgotten),
        ("snapshot resumed", before.snapshots_resumed, now.snapshots_resumed),
        ("snapshot installed", before.snapshots_installed, now.snapshots_installed),
        ("snapshot failed", before.snapshots_failed, now.snapshots_failed),
        ("lost replica re-created", before.replicas_renewed, now.replicas_renewed),
        ("forgotten replica re-created", before.replicas_remembered, now.replicas_remembered),
        ("lost member replaced", before.replicas_replaced, now.replicas_replaced),
    ]
}
