//! The random parameters of a saturation drill.

use super::SMALL_GROUP;
use crate::drills::NODES;
use crate::shape::Shape;
use crate::shape::capacity::{LinkCapacity, Rate};
use raftyard_raft::GroupId;
use raftyard_testkit::Rng;
use std::time::Duration;

/// The `retain_bytes` of every group.
pub(super) const RETAIN_BYTES: u64 = 16 << 10;
/// About how many bytes an entry needs in addition to its value, in a message or in the log.
pub(super) const ENTRY_OVERHEAD_BYTES: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bottleneck {
    Disk,
    Link,
    Engines,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    pub(super) bottleneck: Bottleneck,
    /// The rate at which the bottleneck can serve the entries of all groups together.
    pub(super) capacity: Rate,
    /// The offered load, as a multiple of the capacity.
    overload: u64,
    pub(super) value_bytes: usize,
    /// The number of busy groups.
    busy: u64,
    /// The number of nodes that lead busy groups. With more than one, the links are full in both directions.
    leaders: u64,
}

impl Plan {
    pub(super) fn busy_groups(&self) -> impl Iterator<Item = GroupId> + use<> {
        (1..=self.busy).map(|number| GroupId(SMALL_GROUP.0 + number))
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = GroupId> + use<> {
        std::iter::once(SMALL_GROUP).chain(self.busy_groups())
    }

    pub(super) const fn leader_of(&self, group: GroupId) -> usize {
        (group.0 % self.leaders) as usize
    }

    /// The writes per second that the bottleneck could serve if it did nothing else.
    pub(super) fn writes_per_second_max(&self) -> f64 {
        let overhead_bytes = if self.bottleneck == Bottleneck::Engines { 0 } else { ENTRY_OVERHEAD_BYTES };
        self.capacity.0 as f64 / (self.value_bytes + overhead_bytes) as f64
    }

    /// The writes per second that each busy group is offered.
    pub(super) fn offered_per_group(&self) -> f64 {
        self.writes_per_second_max() * self.overload as f64 / self.busy as f64
    }
}

/// Makes a plan, and adjusts the cluster to it.
pub(super) fn prepare(bottleneck: Bottleneck, shape: &mut Shape, rng: &mut Rng) {
    let leaders = 1 + rng.below(NODES.len() as u64);
    let busy = if rng.chance(50) { leaders } else { [6, 12][rng.index(2)] };
    let is_large = rng.chance(50);
    let value_bytes = if is_large { 2_000 + rng.index(2_000) } else { 128 + rng.index(256) };
    lift_fixed_limits(shape);
    let capacity = match bottleneck {
        Bottleneck::Disk => limit_disks(shape, rng),
        Bottleneck::Link => Rate(limit_links(shape, rng).0 * leaders),
        Bottleneck::Engines => Rate(limit_engines(shape, rng, value_bytes).0 * busy),
    };
    shape.saturation = Some(Plan { bottleneck, capacity, overload: 2 + rng.below(9), value_bytes, busy, leaders });
}

/// Raises the limits on counts and bytes so far that they do not bound the waiting time, as their defaults do not.
fn lift_fixed_limits(shape: &mut Shape) {
    (shape.mailbox_max, shape.mailbox_bytes_max) = (4_096, 16 << 20);
    (shape.proposals_max, shape.uncommitted_bytes_max) = (16_384, 8 << 20);
    shape.inflight_appends_max = 256;
    shape.retained = Some((RETAIN_BYTES, 100_000));
    shape.rebalances_leaders = false;
    // A group's share of a batch is 8 KiB or more, so a few groups fill the batch, and padding does not double its size.
    shape.turn_share = shape.turn_share.max(32);
    shape.spare_segments = shape.spare_segments.min(1);
    shape.options.checkpoint_bytes = shape.options.checkpoint_bytes.min(256 << 10);
    shape.machines.omits_history = true;
    shape.machines.chunk_bytes = 4 << 10;
    shape.machines.padding_bytes = 1 << 10;
}

fn limit_disks(shape: &mut Shape, rng: &mut Rng) -> Rate {
    // A vote waits for the batches in flight and for garbage collection. Two votes in a row must fit into an election timeout.
    shape.wal_depth = shape.wal_depth.min(if shape.options.cores > 1 { 1 } else { 2 });
    let batches = (shape.wal_depth as u64).max(shape.options.cores.into());
    *shape.capacity.disk.insert(Rate::between(rng, 700 * batches, 1_000 * batches))
}

/// Returns the rate from a leader to each follower.
fn limit_links(shape: &mut Shape, rng: &mut Rng) -> Rate {
    let (per_follower, is_per_node) = (Rate::between(rng, 100, 200), rng.chance(50));
    let rate = Rate(per_follower.0 * if is_per_node { 2 } else { 1 });
    let per_core = Rate(per_follower.0 / u64::from(shape.options.cores));
    // A core has two send buffers per connection, so a message can wait for longer than an election timeout.
    shape.send_buffer_bytes_max = per_core.bytes_in(Duration::from_millis(500)) as usize;
    let kernel_buffer_bytes = per_core.bytes_in(rng.micros(50_000, 400_000)) as usize;
    shape.capacity.link = Some(LinkCapacity { rate, is_per_node, kernel_buffer_bytes });
    per_follower
}

/// Returns the rate of each engine.
fn limit_engines(shape: &mut Shape, rng: &mut Rng, value_bytes: usize) -> Rate {
    let rate = Rate(value_bytes as u64 * (30 + rng.below(50)));
    shape.machines.engines = true;
    // As with the defaults, a job is at most a sixteenth of the retained log.
    shape.apply_bytes_max = rate.bytes_in(rng.micros(50_000, 200_000)).min(RETAIN_BYTES / 16) as usize;
    *shape.capacity.engine.insert(rate)
}
