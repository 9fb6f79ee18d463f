//! The steps by which the leader of an old group moves its slots. The leader remembers nothing between two steps, so
//! its successor can continue at any point, even while the former leader is still trying.

use crate::layout::Boundary;
use crate::machine::command::Draft;
use crate::machine::ownership::{Chunk, Export, Receipt, fitting, freeze};
use crate::machine::piece::Cursor;
use crate::reply::Reply;
use crate::slots::Slots;
use raftyard_node::GroupId;
use std::ops::Range;

/// Maximum number of slots in one step.
const STEP_SLOTS_MAX: u16 = 256;

/// How much work one command or query may cause.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// The intended size of a piece. A step has as many slots as fit into one piece, or else one slot. Requests for the
    /// slots of a step wait until the step is complete.
    pub(super) piece_bytes: u64,
    pub(super) chunk_bytes_max: usize,
    pub(super) deletion_work_max: u64,
}

/// An old group, as its leader sees it. A request that fails may still take effect later.
pub(super) trait Source {
    fn limits(&self) -> Limits;

    /// Returns a number that no node has returned before.
    fn new_attempt(&self) -> u64;

    /// The command that freezes `slots`, and deletes keys of the slots below them.
    fn freeze(&self, slots: Range<u16>, limits: Limits) -> Draft {
        freeze(slots, self.new_attempt(), limits.deletion_work_max)
    }

    /// The query for the next piece of the frozen slots.
    fn export(&self, from: Option<Cursor>, limits: Limits) -> Draft {
        Export::piece_query(from, limits.piece_bytes)
    }

    async fn propose(&self, draft: Draft) -> Result<Reply, String>;

    async fn read(&self, draft: Draft) -> Result<Reply, String>;

    /// Fails if a new group has no leader.
    fn check_leader(&self, target: GroupId) -> Result<(), String>;

    /// Has a new group apply a chunk.
    async fn deliver(&self, target: GroupId, chunk: Chunk) -> Result<Receipt, String>;
}

/// Moves the slots of an old group to the `next` groups. The boundary must have reached the first of the slots.
pub(super) async fn move_slots(
    source: &impl Source,
    slots: Range<u16>,
    next: Slots,
    boundary: &Boundary,
) -> Result<(), String> {
    loop {
        let (start, limits) = (boundary.of(next).min(slots.end), source.limits());
        // The empty step at the end deletes the keys of the last slots.
        let end = if start < slots.end { end_of_step(source, start..slots.end, next, limits).await? } else { start };
        if source.propose(source.freeze(start..end, limits)).await? == Reply::Missing {
            boundary.count_piece();
        } else if start == slots.end {
            return Ok(());
        } else {
            send_frozen(source, next, boundary, limits).await?;
        }
    }
}

async fn end_of_step(source: &impl Source, slots: Range<u16>, next: Slots, limits: Limits) -> Result<u16, String> {
    let (start, target_index) = (slots.start, next.index_of_slot(slots.start));
    // The old group should keep serving slots that cannot move yet.
    source.check_leader(next.group(target_index))?;
    let end_max = (start + STEP_SLOTS_MAX).min(slots.end).min(next.half_open_range(target_index).end);
    let Reply::Integer(end) = source.read(fitting(start..end_max, limits.piece_bytes)).await? else {
        unreachable!("a slot is a number")
    };

    // A slot that is larger than a piece moves alone.
    Ok((end as u16).max(start + 1))
}

/// Sends pieces until the new group serves the frozen slots. The receipt for the first piece shows how far an earlier
/// leader has come.
async fn send_frozen(source: &impl Source, next: Slots, boundary: &Boundary, limits: Limits) -> Result<(), String> {
    let mut from = None;
    loop {
        let query = source.export(from, limits);
        let Reply::Value(export) = source.read(query).await? else { unreachable!("an export is a value") };
        // Another leader may have frozen more slots, or may have moved some.
        let export = Export::decode(export);
        boundary.advance(next, export.slots.start);
        if export.slots.is_empty() {
            return Ok(());
        }
        let (target, before) = (next.group(next.index_of_slot(export.slots.start)), from);
        for chunk in export.chunks(source.new_attempt(), limits.chunk_bytes_max) {
            let receipt = source.deliver(target, chunk).await?;
            if receipt.served_end > export.slots.start {
                boundary.advance(next, receipt.served_end);
                return Ok(());
            }
            from = receipt.next;
        }
        if before.is_some() && from > before {
            boundary.count_piece();
        }
    }
}
