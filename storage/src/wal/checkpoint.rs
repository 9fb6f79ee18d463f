//! Making checkpoints: part by part, among the other records of the log, so that a start need not read the whole log
//! and old segments can be freed.
//!
//! It must never name a checkpoint complete before its last part is durable, nor write that part while anything
//! recorded before the first one may still be lost: a start that begins at the checkpoint does not read what stands
//! before it. For the same reason none is made behind lost batches before their loss is durable elsewhere
//! ([`Wal::note_loss`]).

use super::Wal;
use super::index::{Away, Index, Slot};
use crate::format::BatchSeq;
use crate::format::StoreId;
use crate::format::checkpoint::{Item, Part};
use crate::format::record::{RECORD_OVERHEAD_BYTES_MAX, encode_checkpoint};
use crate::format::segment::BatchPlace;
use crate::starts::PeerStart;
use raftyard_raft::GroupId;
use raftyard_raft::planted::{Bug, planted};

/// Bytes of the number before a part's items.
const PART_HEAD_BYTES: usize = 8;
/// Bytes that a checkpoint adds to a batch that has other records, at least.
const STEP_BYTES_MIN: usize = 16 << 10;
/// A checkpoint is made again when the log grew by this many times its size.
const GROWTH: u64 = 4;

/// The checkpoints of a running log.
#[derive(Debug)]
pub(super) struct Checkpoints {
    /// The last two that are durable, newest first.
    complete: [Option<BatchPlace>; 2],
    making: Option<Making>,
    /// Bytes written since the last one began.
    written: u64,
    /// Bytes of the last one.
    size: u64,
    /// Whether the next one is to begin at once.
    wanted: bool,
    /// Whether none may be made: a start would no longer read the batches that are the only proof of a loss.
    held: bool,
}

/// A checkpoint that is being made.
#[derive(Debug)]
struct Making {
    /// Sequence of the batch with its first part, once there is one.
    number: Option<BatchSeq>,
    /// Where that batch stands; known when it is submitted.
    begin: Option<BatchPlace>,
    stage: Stage,
    /// The rest of an item that was cut; the next part begins with it.
    carry: Vec<u8>,
    /// Whether the last batch had no room for the next part.
    crowded_out: bool,
    bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The group in this slot is next.
    Groups(Slot),
    /// The groups removed behind this one are next.
    Removed(GroupId),
    /// The groups that moved away behind this one are next.
    Moved(GroupId),
    /// The last part is next.
    Last,
    /// The last part is in this batch.
    Written(BatchSeq),
}

impl Checkpoints {
    pub(super) fn new(complete: [Option<BatchPlace>; 2], written: u64) -> Checkpoints {
        Checkpoints { complete, making: None, written, size: 0, wanted: false, held: false }
    }

    /// The last two that are durable, newest first.
    pub(super) fn complete(&self) -> [Option<BatchPlace>; 2] {
        self.complete
    }

    pub(super) fn is_making(&self) -> bool {
        self.making.is_some()
    }

    /// Whether one is being made, or is to begin at once.
    pub(super) fn is_under_way(&self) -> bool {
        self.wanted || self.making.is_some()
    }

    /// Whether the next part needs a batch for itself: because an item was cut, or because the last batch had no room
    /// for it.
    pub(super) fn is_exclusive(&self) -> bool {
        self.making.as_ref().is_some_and(|making| !making.carry.is_empty() || making.crowded_out)
    }

    /// Makes the next one early, so that old segments can be freed.
    pub(super) fn want(&mut self) {
        self.wanted = !self.held;
    }

    /// None is made until this is called again with `false`.
    pub(super) fn hold(&mut self, held: bool) {
        self.held = held && !planted(Bug::LossForgotten);
    }

    /// Drops the one that is being made: the disk has no room for its next part.
    pub(super) fn abandon(&mut self) {
        self.wanted = false;
        self.making.take_if(|making| !matches!(making.stage, Stage::Written(_)));
    }

    /// Whether none may be made now, because of lost batches.
    pub(super) fn are_held(&self) -> bool {
        self.held
    }

    /// Whether at least so many bytes were written since the last one, and enough that another costs little beside
    /// them.
    pub(super) fn is_worth_it(&self, bytes: u64) -> bool {
        self.written >= bytes.max(GROWTH * self.size)
    }

    pub(super) fn handle_batch(&mut self, place: BatchPlace) {
        if let Some(making) = self.making.as_mut().filter(|making| making.number == Some(place.sequence)) {
            making.begin = Some(place);
        }
    }

    pub(super) fn handle_written(&mut self, bytes: u64) {
        self.written += bytes;
    }

    pub(super) fn handle_released(&mut self, released: BatchSeq) {
        let early = planted(Bug::CheckpointNamedEarly);
        let done = |making: &mut Making| matches!(making.stage, Stage::Written(last) if last <= released || early);
        if let Some(made) = self.making.take_if(done) {
            self.size = made.bytes;
            self.complete = [made.begin, self.complete[0]];
        }
    }
}

impl Wal {
    /// A clean stop makes a checkpoint, so that the next start has little to read, unless there is hardly anything new.
    pub(super) fn begin_checkpoint_to_close(&mut self) {
        let little = self.checkpoints.written < self.config.segment_bytes / 64;
        if !self.checkpoints.is_making() && !little {
            self.checkpoints.want();
        }
    }

    /// Begins a checkpoint if one is due, and adds the next part to the active batch.
    pub(super) fn advance_checkpoint(&mut self) {
        if self.checkpoints.making.is_none() && self.is_checkpoint_due() {
            self.checkpoints.wanted = false;
            self.checkpoints.written = 0;
            let stage = Stage::Groups(0);
            let carry = Vec::new();
            self.checkpoints.making =
                Some(Making { number: None, begin: None, stage, carry, crowded_out: false, bytes: 0 });
        }
        let Some(mut making) = self.checkpoints.making.take() else { return };
        // Beside other records, about as much as these take. Alone, as much as the batch has room for.
        let alone = self.is_closing() || self.is_full() || !making.carry.is_empty() || making.crowded_out;
        if alone || !self.batch.is_empty() {
            let room = self.part_room();
            let share = self.batch.records_len().max(STEP_BYTES_MIN);
            self.checkpoint_part(&mut making, if alone { room } else { share.min(room) });
        }
        self.checkpoints.making = Some(making);
    }

    fn is_checkpoint_due(&self) -> bool {
        let Checkpoints { wanted, held, .. } = self.checkpoints;
        wanted || (!held && !self.is_closing() && self.checkpoints.is_worth_it(self.config.checkpoint_bytes))
    }

    /// Bytes of items that a part in the active batch may have.
    fn part_room(&self) -> usize {
        let beside = self.batch.len() + RECORD_OVERHEAD_BYTES_MAX + PART_HEAD_BYTES;
        let room = self.config.batch_bytes_hard_max().saturating_sub(beside);
        // With a batch for itself a checkpoint makes progress in any case.
        let least = usize::from(self.batch.is_empty());
        room.max(least).min(self.config.batch_bytes_max).min(self.bytes_left_for_checkpoints())
    }

    /// Records the next part, of about `wanted` bytes.
    fn checkpoint_part(&mut self, making: &mut Making, wanted: usize) {
        if matches!(making.stage, Stage::Written(_)) {
            return;
        }
        let room = self.part_room();
        making.crowded_out = room == 0;
        if making.crowded_out {
            return;
        }
        let first = making.number.is_none();
        let number = *making.number.get_or_insert(self.batch.sequence());
        let mut items = std::mem::take(&mut making.carry);
        let mut last = false;
        // The last part begins with a whole item, and needs to know where the first one stands.
        if items.is_empty() && making.stage == Stage::Last {
            let ends = |begin: &BatchPlace| {
                begin.sequence <= self.writes.released().next() || planted(Bug::CheckpointEndsEarly)
            };
            let Some(begin) = making.begin.filter(ends) else { return };
            self.last_items(begin, &mut items);
            making.crowded_out = !self.batch.is_empty() && items.len() > room;
            if making.crowded_out {
                return;
            }
            making.stage = Stage::Written(self.batch.sequence());
            last = true;
        } else {
            making.next_items(&self.index, wanted, &mut items);
        }
        if items.is_empty() && !first && !last {
            return;
        }
        let cut = !last && items.len() > room;
        if cut {
            making.carry = items.split_off(room);
        }
        let part = Part { first, last, cut, checkpoint: number, items: &items };
        let mut body = Vec::with_capacity(PART_HEAD_BYTES + items.len());
        body.extend_from_slice(&part.checkpoint.0.to_le_bytes());
        body.extend_from_slice(part.items);
        making.bytes += body.len() as u64;
        let bytes_max = RECORD_OVERHEAD_BYTES_MAX + body.len();
        let part = self.record(bytes_max, |out| encode_checkpoint(out, part.flags(), 0, &body));
        self.gc.add_own(part.map_or(0, |part| part.len));
    }

    fn last_items(&self, begin: BatchPlace, items: &mut Vec<u8>) {
        Item::Promise { wait: self.index.promise }.write(items);
        let is_retired = |node| self.index.peers.get(&node) == Some(&StoreId::RETIRED);
        for (&node, &store) in &self.index.peers {
            if !PeerStart::recorded(node, store).is_some_and(|(node, _)| is_retired(node)) {
                Item::Peer { node, store }.write(items);
            }
        }
        Item::End { begin, previous: self.checkpoints.complete[0] }.write(items);
    }
}

impl Making {
    /// Adds the next items, until they take `wanted` bytes or only the last part is left.
    fn next_items(&mut self, index: &Index, wanted: usize, items: &mut Vec<u8>) {
        while items.len() < wanted {
            match self.stage {
                Stage::Groups(slot) if slot < index.slots_end() => {
                    if let Some(tracked) = index.get(slot) {
                        Item::Group(Box::new(tracked.item())).write(items);
                    }
                    self.stage = Stage::Groups(slot + 1);
                }
                Stage::Groups(_) => self.stage = Stage::Removed(GroupId(0)),
                Stage::Removed(behind) => {
                    let behind = (std::ops::Bound::Excluded(behind), std::ops::Bound::Unbounded);
                    let next = index.removed.range(behind).next();
                    match next.filter(|_| !planted(Bug::TombstoneDropped)) {
                        Some((&group, &replica)) => {
                            Item::Removed { group, replica }.write(items);
                            self.stage = Stage::Removed(group);
                        }
                        None => self.stage = Stage::Moved(GroupId(0)),
                    }
                }
                Stage::Moved(behind) => {
                    let behind = (std::ops::Bound::Excluded(behind), std::ops::Bound::Unbounded);
                    match index.away.range(behind).next() {
                        Some((&group, &Away { replica, epoch, to })) => {
                            Item::Moved { group, replica, epoch, to }.write(items);
                            self.stage = Stage::Moved(group);
                        }
                        None => self.stage = Stage::Last,
                    }
                }
                Stage::Last | Stage::Written(_) => return,
            }
        }
    }
}
