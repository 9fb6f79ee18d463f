//! Generates sequences of steps. A step that is impossible in the current state does nothing, so every part of a
//! sequence is a valid sequence too.

use super::workload::{Profile, Random, Workload};
use Action::*;
use std::ops::Range;

const RANDOM_SEQUENCES: usize = 3;
const RANDOM_STEPS: usize = 60;

const A: usize = 0;
const B: usize = 1;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Write,
    DropBatch,
    DropClear,
    ReadDuringBatch,
    WriteDuringScan,
    WriteConcurrently,
    WriteUnderLoad,
    /// Installs all incoming snapshots, writes to one other shard, and clears the remaining shards, all at once.
    ReplaceConcurrently,
    Remove,
    RemoveInParts,
    Fsync,
    Reopen,
    /// Reopens the engines, but keeps their factory.
    ReopenEngines,
    LosePower,
    /// Merges a shard with its right neighbour, and loses power.
    LosePowerInMerge,
    /// Merges the same shards durably, splits them again, and loses power.
    LosePowerInSplit,
    /// Takes a snapshot for the other instance.
    Capture,
    ReceiveChunk,
    ReceiveAll,
    Install,
    DropSink,
    Inspect,
    QueryMalformed,
    CheckMiddle,
}

#[derive(Clone)]
pub(super) struct Step {
    pub(super) action: Action,
    pub(super) instance: usize,
    pub(super) shards: Range<usize>,
    /// The number of entries to write, or the variant of another action.
    pub(super) count: usize,
}

impl Step {
    /// Returns the steps that do a part of this step's work.
    pub(super) fn simplifications(&self) -> Vec<Step> {
        let Range { start, end } = self.shards;
        let mut simpler = Vec::new();

        if end - start > 1 {
            simpler.extend([start..end - 1, start + 1..end].map(|shards| Step { shards, ..self.clone() }));
        }
        if self.count > 3 {
            simpler.push(Step { count: 1, ..self.clone() });
        }
        if self.count > 1 {
            simpler.push(Step { count: self.count / 2, ..self.clone() });
        }
        simpler
    }
}

/// Returns the steps of the reference instance, which writes one entry per batch.
pub(super) fn reference_sequence(workload: &Workload) -> Vec<Step> {
    let shards = workload.shards.len();
    let write = |turn| Step { action: Write, instance: A, shards: turn % shards..turn % shards + 1, count: 1 };
    let mut steps: Vec<_> = (0..shards * workload.shards[0].log.len()).map(write).collect();

    let last: &[Action] = match workload.profile {
        Profile::Small => &[Inspect],
        Profile::Malformed => &[QueryMalformed],
        Profile::Large => &[Inspect, CheckMiddle],
    };
    steps.extend(last.iter().map(|action| Step { action: *action, instance: A, shards: 0..shards, count: 1 }));
    steps
}

/// Returns the sequences that are compared with the reference. The fixed sequences contain the known traps, so that no
/// seed misses them. They test simple features first, so that a failure is attributed to the right rule.
pub(super) fn sequences(workload: &Workload, random: &mut Random) -> Vec<Vec<Step>> {
    let shards = workload.shards.len();
    let fixed: &[Script] = match workload.profile {
        Profile::Small => &[BATCHES, SNAPSHOTS, OVERLAPPING_SNAPSHOTS, CRASHES, CRASHES_WITH_SNAPSHOTS, CONCURRENCY],
        Profile::Malformed => &[MALFORMED],
        Profile::Large => &[LARGE],
    };

    let step = |(instance, action, range, count): Line| Step {
        action,
        instance,
        shards: range.start.min(shards - 1)..range.end.min(shards),
        count,
    };
    let mut all: Vec<Vec<Step>> = fixed.iter().map(|script| script.iter().cloned().map(step).collect()).collect();

    if workload.profile == Profile::Small && workload.is_separate {
        all.push(SEPARATE_CRASHES.iter().cloned().map(step).collect());
    }
    if workload.profile == Profile::Small {
        all.extend((0..RANDOM_SEQUENCES).map(|_| (0..RANDOM_STEPS).map(|_| random_step(shards, random)).collect()));
    }
    all
}

fn random_step(shards: usize, random: &mut Random) -> Step {
    const CHOICES: [&[Action]; 7] = [
        &[Write],
        &[Write, Fsync, Inspect],
        &[Capture],
        &[Install],
        &[ReceiveChunk, ReceiveAll, DropSink, DropBatch, DropClear],
        &[Remove, Remove, RemoveInParts, Reopen, ReopenEngines, LosePower, LosePower],
        &[ReadDuringBatch, WriteDuringScan, WriteConcurrently, WriteUnderLoad, ReplaceConcurrently],
    ];

    let actions = CHOICES[random.below(CHOICES.len())];
    let start = random.below(shards);
    Step {
        action: actions[random.below(actions.len())],
        instance: random.below(2),
        shards: start..start + 1 + random.below(shards - start),
        count: 1 + random.below(6),
    }
}

/// The instance, the action, the shards and the count of a step.
type Line = (usize, Action, Range<usize>, usize);
type Script = &'static [Line];

const ALL: Range<usize> = 0..usize::MAX;

const BATCHES: Script = &[
    (A, Inspect, ALL, 1),
    (A, Write, ALL, 8),
    (A, DropBatch, ALL, 4),
    (A, DropClear, ALL, 1),
    (A, Write, ALL, 3),
    (A, Write, ALL, 3),
    (A, Remove, 1..2, 1),
    (A, Inspect, ALL, 1),
    (A, RemoveInParts, 2..3, 1),
    (A, Remove, ALL, 1),
    (A, Write, ALL, 24),
];

const SNAPSHOTS: Script = &[
    (A, Write, ALL, 8),
    (A, Capture, 1..2, 1),
    (B, Install, 1..2, 1),
    // A sink is dropped. The next snapshot has tiny chunks, and replaces older data.
    (B, Write, ALL, 4),
    (A, Write, ALL, 8),
    (A, Write, ALL, 8),
    (A, Capture, 0..1, 1),
    (B, ReceiveAll, 0..1, 1),
    (B, DropSink, 0..1, 1),
    (A, Capture, 1..2, 6),
    (B, Install, 1..2, 1),
    // The replaced range is wider than the snapshot.
    (A, Capture, 2..3, 3),
    (B, Install, 2..4, 1),
    // The snapshot is empty.
    (B, Capture, 3..4, 1),
    (A, Install, 3..4, 1),
    // The snapshot follows a deletion, and has no bounds.
    (B, Remove, ALL, 1),
    (A, Capture, ALL, 4),
    (B, Install, ALL, 1),
    (B, Write, ALL, 4),
    (B, Inspect, ALL, 1),
];

const OVERLAPPING_SNAPSHOTS: Script = &[
    (A, Write, ALL, 5),
    (A, Capture, 0..1, 3),
    (A, Capture, 1..2, 3),
    (B, ReceiveChunk, 0..1, 1),
    (B, ReceiveAll, 1..2, 1),
    (B, Write, 2..4, 1),
    (B, Install, 1..2, 1),
    (B, Install, 0..1, 1),
    // The sender writes before the first chunk, and then between two chunks.
    (A, Capture, 2..3, 3),
    (A, Capture, 3..4, 3),
    (B, ReceiveChunk, 3..4, 1),
    (A, Write, ALL, 12),
    (B, Install, 2..3, 1),
    (B, Install, 3..4, 1),
    // The sender deletes the data.
    (A, Capture, ALL, 2),
    (A, Remove, ALL, 1),
    (B, Install, ALL, 1),
];

const CRASHES: Script = &[
    (A, Write, ALL, 4),
    (A, Fsync, ALL, 1),
    (A, Reopen, ALL, 1),
    (A, Write, ALL, 2),
    (A, Fsync, ALL, 1),
    (A, LosePower, ALL, 1),
    (A, Write, 0..1, 2),
    (A, Write, 1..4, 2),
    (A, Write, 0..2, 2),
    (A, LosePower, ALL, 1),
    // Writes that were not fsynced before a restart must be durable after it.
    (A, Write, ALL, 2),
    (A, Reopen, ALL, 1),
    (A, LosePower, ALL, 1),
    (A, Write, ALL, 2),
    (A, ReopenEngines, ALL, 1),
    (A, LosePower, ALL, 1),
    (A, Remove, 1..2, 1),
    (A, Fsync, ALL, 1),
    (A, LosePower, ALL, 1),
];

const CRASHES_WITH_SNAPSHOTS: Script = &[
    (A, Write, ALL, 8),
    (A, Capture, 0..1, 1),
    (B, Install, 0..1, 1),
    (B, Fsync, ALL, 1),
    (B, LosePower, ALL, 1),
    // An installation must not overtake earlier writes.
    (B, Write, ALL, 2),
    (A, Capture, 1..2, 1),
    (B, Install, 1..2, 1),
    (B, LosePower, ALL, 1),
    // A replayed deletion must not delete a later installation.
    (B, Remove, 2..3, 1),
    (A, Capture, 2..3, 1),
    (B, Install, 2..3, 1),
    (B, Fsync, ALL, 1),
    (A, Capture, 3..4, 1),
    (B, ReceiveAll, 3..4, 1),
    (B, LosePower, ALL, 1),
    (B, Reopen, ALL, 1),
];

/// For a store that commits partitions separately. The steps before each crash write different amounts to the shards.
const SEPARATE_CRASHES: Script = &[
    (A, Write, ALL, 3),
    (A, LosePowerInSplit, 0..1, 1),
    (A, Write, ALL, 1),
    (A, LosePowerInMerge, 1..2, 1),
    (A, Write, 0..3, 1),
    (A, Write, 0..2, 1),
    (A, LosePowerInMerge, 0..1, 1),
    (A, Write, ALL, 1),
    (A, LosePowerInSplit, 2..3, 1),
    // A removal keeps its order with the batches of the other shards.
    (A, Write, 0..1, 1),
    (A, Remove, 3..4, 1),
    (A, LosePower, ALL, 1),
    (A, Remove, 2..3, 1),
    (A, Write, 0..1, 1),
    (A, Write, 0..1, 1),
    (A, LosePower, ALL, 1),
];

const CONCURRENCY: Script = &[
    (A, ReadDuringBatch, 0..1, 6),
    (A, ReadDuringBatch, 1..2, 6),
    (A, ReadDuringBatch, 2..3, 6),
    (A, WriteDuringScan, 0..1, 8),
    (A, WriteDuringScan, 1..2, 8),
    (A, WriteDuringScan, 2..3, 8),
    (A, WriteConcurrently, ALL, 1),
    (A, WriteConcurrently, ALL, 3),
    (A, WriteConcurrently, ALL, 2),
    (A, WriteUnderLoad, 3..4, 8),
    (A, Fsync, ALL, 1),
    (A, LosePower, ALL, 1),
    // Two installations overlap with a deletion and a batch. Then several deletions overlap.
    (B, Write, ALL, 3),
    (A, Capture, 0..1, 1),
    (A, Capture, 2..3, 1),
    (B, ReplaceConcurrently, ALL, 1),
    (B, LosePower, ALL, 1),
    (A, ReplaceConcurrently, ALL, 2),
];

const MALFORMED: Script = &[(A, Write, ALL, 8), (A, Write, ALL, 16), (A, Capture, ALL, 1), (B, Install, ALL, 1)];

const LARGE: Script = &[
    (A, Write, ALL, 1),
    (A, DropBatch, ALL, 1),
    (A, Capture, ALL, 2),
    (A, WriteUnderLoad, 0..1, 1),
    (A, WriteDuringScan, 1..2, 1),
    (B, Install, ALL, 1),
    (A, Capture, 0..1, 1),
    (B, Install, ALL, 1),
    (A, Capture, 0..1, 1),
    (A, Capture, 1..2, 1),
    (B, ReplaceConcurrently, ALL, 1),
    (A, Remove, ALL, 1),
    (B, LosePower, ALL, 1),
];
