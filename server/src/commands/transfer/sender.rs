//! The steps by which the leader of an old group moves its slots. The leader remembers nothing between two steps, so
//! its successor can continue at any point, even while the former leader is still trying.

use crate::layout::Boundary;
use crate::machine::command::Draft;
use crate::machine::ownership::{Chunk, Export, give};
use crate::reply::Reply;
use crate::slots::Slots;
use raftyard_node::GroupId;
use std::ops::Range;

/// The intended size of the keys in one step. Requests for the slots of a step wait until the step is complete.
const STEP_BYTES: u64 = 1 << 20;
/// Maximum number of slots in one step.
const STEP_SLOTS_MAX: u64 = 256;

/// An old group, as its leader sees it. A request that fails may still take effect later.
pub(super) trait Source {
    /// The size of the group's keys.
    fn bytes(&self) -> u64;

    fn chunk_bytes_max(&self) -> usize;

    /// Returns a number that no node has returned before.
    fn new_attempt(&self) -> u64;

    async fn propose(&self, draft: Draft) -> Result<Reply, String>;

    async fn read(&self, draft: Draft) -> Result<Reply, String>;

    /// Fails if a new group has no leader.
    fn check_leader(&self, target: GroupId) -> Result<(), String>;

    /// Has a new group apply a chunk. Returns the first slot that the new group does not serve yet.
    async fn deliver(&self, target: GroupId, chunk: Chunk) -> Result<u16, String>;
}

/// Moves the slots of an old group to the `next` groups. The boundary must have reached the first of the slots.
pub(super) async fn move_slots(
    source: &impl Source,
    slots: Range<u16>,
    next: Slots,
    boundary: &Boundary,
) -> Result<(), String> {
    loop {
        let start = boundary.of(next);
        if start >= slots.end {
            // This frees the keys of the last step.
            return source.propose(give(slots.end..slots.end)).await.map(drop);
        }
        let by_size = STEP_BYTES * u64::from(slots.end - start) / source.bytes().max(1);
        let end = start + by_size.clamp(1, STEP_SLOTS_MAX) as u16;
        let end = end.min(slots.end).min(next.half_open_range(next.index_of_slot(start)).end);
        // The old group should keep serving slots that cannot move yet.
        source.check_leader(next.group(next.index_of_slot(start)))?;
        source.propose(give(start..end)).await?;
        // Another leader may have frozen more slots, or may have moved some.
        let Reply::Value(export) = source.read(Export::query()).await? else { unreachable!("an export is a value") };
        let export = Export::decode(export);
        boundary.advance(next, export.slots.start);
        if !export.slots.is_empty() {
            boundary.advance(next, send(source, &export, next).await?);
        }
    }
}

/// Returns the first slot that the receiving group does not serve yet.
async fn send(source: &impl Source, export: &Export, next: Slots) -> Result<u16, String> {
    let target = next.group(next.index_of_slot(export.slots.start));
    for chunk in export.chunks(source.new_attempt(), source.chunk_bytes_max()) {
        let served_end = source.deliver(target, chunk).await?;
        if served_end > export.slots.start {
            return Ok(served_end);
        }
    }
    unreachable!("a group serves the slots once it has accepted their last chunk")
}
