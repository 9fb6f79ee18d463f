//! Replays checkpoints, whose parts are interleaved with the other records of the log.
//!
//! An item describes its group as of the point in the log where the item starts. A split ("cut") item ends in a later
//! part, and other records of its group may lie between the parts. Those records are newer than the item, so applying
//! the item must never undo them.

use super::replay::{BatchAt, Complete, Proof, Replay};
use crate::format::BatchSeq;
use crate::format::checkpoint::{Item, Part};
use crate::format::record::{RecordFault, decode_one};
use crate::wal::index::{Away, Location};
use raftyard_raft::GroupId;

/// The checkpoint whose parts are being read.
#[derive(Debug)]
pub(super) struct Parts {
    checkpoint: BatchSeq,
    /// The bytes of a split item that have been read so far. `cut_in` is the location of the batch in which the item
    /// started.
    cut: Vec<u8>,
    cut_in: (u32, u32),
    /// The records that were read since the split item started. This is rarely non-empty, because a running log
    /// reserves the following batches for the rest of the item.
    between: Vec<(GroupId, Between, Vec<u8>)>,
}

/// The location of a record that lies between the parts of a split item.
#[derive(Clone, Copy, Debug)]
pub(super) struct Between {
    pub(super) sequence: BatchSeq,
    pub(super) at: BatchAt,
    pub(super) location: Location,
}

impl Replay {
    /// Saves a group's record while an item is split, because the item may turn out to describe the same group.
    pub(super) fn keep_between(&mut self, group: GroupId, between: Between, record: &[u8]) {
        if let Some(parts) = self.parts.as_mut().filter(|parts| !parts.cut.is_empty()) {
            parts.between.push((group, between, record.to_vec()));
        }
    }

    pub(super) fn part(&mut self, sequence: BatchSeq, at: BatchAt, part: &Part<'_>) -> Result<(), RecordFault> {
        let here = (at.segment, u32::try_from(at.offset).map_err(|_| RecordFault::Length)?);
        if part.first {
            let checkpoint = part.checkpoint;
            self.parts = Some(Parts { checkpoint, cut: Vec::new(), cut_in: here, between: Vec::new() });
        }
        let known = self.parts.take_if(|known| known.checkpoint == part.checkpoint);
        let Some(Parts { checkpoint, cut, cut_in, mut between }) = known else {
            // The first part was lost, or replay started after it. The last part can still be parsed, because it never
            // starts in the middle of an item.
            if part.last {
                let each = |item| self.ended = ended(&item).or(self.ended);
                Item::read_all(part.items, each).ok_or(RecordFault::Field)?;
            }
            return Ok(());
        };
        let started_before = !cut.is_empty();
        let bytes = [&cut, part.items].concat();
        let mut items = Vec::new();
        let rest = Item::read_all(&bytes, |item| items.push(item)).ok_or(RecordFault::Field)?;
        if rest.is_empty() == part.cut {
            return Err(RecordFault::Length);
        }
        let cut = rest.to_vec();
        let still_cut = started_before && items.is_empty();
        for (at, item) in items.into_iter().enumerate() {
            if started_before && at == 0 {
                self.apply_split_item(sequence, cut_in, item, std::mem::take(&mut between))?;
            } else {
                self.item(sequence, here, item);
            }
        }
        let cut_in = if still_cut { cut_in } else { here };
        if !part.last {
            self.parts = Some(Parts { checkpoint, cut, cut_in, between });
        }
        Ok(())
    }

    /// Applies a split item that started in the batch at `started_in`, and then reapplies the later records of its group.
    fn apply_split_item(
        &mut self,
        sequence: BatchSeq,
        started_in: (u32, u32),
        item: Item,
        mut between: Vec<(GroupId, Between, Vec<u8>)>,
    ) -> Result<(), RecordFault> {
        let whose = item.group();
        between.retain(|(group, ..)| Some(*group) == whose);
        if let Some(group) = whose.filter(|_| !between.is_empty()) {
            // The records have already been applied once. Discard their effects, so that they can be reapplied on top
            // of the item.
            if let Some(row) = self.index.row(group) {
                self.index.forget(row);
            }
            self.index.removed.remove(&group);
            self.index.away.remove(&group);
        }
        self.item(sequence, started_in, item);
        for (_, Between { sequence, at, location }, bytes) in between {
            self.record(sequence, at, location, decode_one(at.version, &bytes)?)?;
        }
        Ok(())
    }

    /// Applies an item. `started_in` is the location of the batch in which the item starts. The item may refer to records
    /// of that batch by their offsets within the batch.
    fn item(&mut self, sequence: BatchSeq, started_in: (u32, u32), item: Item) {
        match item {
            Item::Group(item) => {
                self.holds_records = true;
                let claim = item.state.claim();
                let row = self.index.replace(*item, started_in);
                *self.proof_mut(row) = Proof::whole(sequence, claim);
            }
            Item::Removed { group, replica } => {
                if let Some(row) = self.index.row(group).filter(|row| self.index.at(*row).replica <= replica) {
                    self.index.remove(row);
                }
                if self.index.row(group).is_none() {
                    self.index.note_removed(group, replica);
                }
            }
            Item::Moved { group, replica, epoch, to } => self.index.depart(group, Away { replica, epoch, to }),
            Item::Peer { node, store } => {
                self.index.peers.insert(node, store);
            }
            Item::Promise { wait } => self.index.promise = self.index.promise.max(wait),
            Item::End { begin, previous } => {
                self.complete = Some(Complete { begin, previous });
                self.ended = self.complete;
            }
        }
    }
}

pub(super) fn ended(item: &Item) -> Option<Complete> {
    match item {
        Item::End { begin, previous } => Some(Complete { begin: *begin, previous: *previous }),
        _ => None,
    }
}
