//! Stores all positions of one write in a single record, which is called a *delta*.
//!
//! A write to hundreds of partitions would otherwise change dozens of [blocks](super::positions), or hundreds of records if it runs
//! concurrently with others. Deltas are numbered from zero. After a number of them, a *checkpoint* stores their positions in the usual
//! records, and the next deltas overwrite the old ones. A checkpoint excludes all other writes, so no crash can lose it and keep a later delta.
//!
//! A partition's position is the highest that any record has for it. An old delta is therefore harmless, until a partition is deleted
//! or its position decreases. Such a write is a checkpoint, and also deletes all deltas.
//!
//! Deltas belong to format 2, so a store gets them only when no earlier release can open it.

use super::Table;
use super::aux_state::Changes;
use super::positions::{BLOCK_GROUPS, Change, block_of, offset_of};
use super::records::Key;
use crate::codec::{corrupt, decode, encode};
use raftyard_node::GroupId;
use raftyard_node::entries::{LogIndex, Term};
use rustc_hash::FxHashMap;
use std::io;

/// The number of deltas after which a checkpoint is due.
const DELTAS_MAX: u32 = 32;
/// The same for a store with concurrent batches, whose other cores must wait for a checkpoint.
const CONCURRENT_DELTAS_MAX: u32 = 256;
/// The number of partitions in the deltas after which a checkpoint is due. It limits the size of the checkpoint.
const PENDING_MAX: usize = 16 << 10;
/// No delta has this number or a higher one. Each core can add one delta to those that make a checkpoint due.
const NUMBERS_MAX: u32 = 1 << 16;

/// The value of a delta's record.
pub(super) type Delta = Vec<(GroupId, LogIndex, Term)>;

#[derive(Debug, Default)]
pub(super) struct Deltas {
    is_allowed: bool,
    /// The number of the next delta.
    next: u32,
    /// The store has no delta with this number or a higher one.
    stored: u32,
    /// The partitions in the deltas since the last checkpoint, as one bit for each group id of a block.
    pending: FxHashMap<u64, u32>,
    pending_count: usize,
}

impl Deltas {
    /// Notes that the store has a record of format 2, or gets one with the next write.
    pub(super) const fn allow(&mut self) {
        self.is_allowed = true;
    }

    /// Reads a delta's record. No record shows whether a checkpoint has covered it, so it counts as recent.
    pub(super) fn read(&mut self, number: u32, value: &[u8]) -> io::Result<Delta> {
        if number >= NUMBERS_MAX {
            return Err(corrupt("a record of positions has an invalid number"));
        }
        let delta: Delta = decode(value)?;
        self.note(number, &delta);
        Ok(delta)
    }

    /// Whether the next write must exclude all others, so that it can be a checkpoint.
    pub(super) const fn is_checkpoint_due(&self, has_concurrent_batches: bool) -> bool {
        let deltas_max = if has_concurrent_batches { CONCURRENT_DELTAS_MAX } else { DELTAS_MAX };
        self.next >= deltas_max || self.pending_count >= PENDING_MAX
    }

    /// Adds a delta for `changes` to `records` if that saves records, and returns whether it did. No position may decrease.
    pub(super) fn try_store(&mut self, changes: &[Change], records: &mut Changes) -> bool {
        if !self.is_allowed || changes.len() < 2 {
            return false;
        }
        let mut delta = Delta::with_capacity(changes.len());
        delta.extend(changes.iter().filter_map(|(group, new)| new.map(|new| (*group, new.index, new.term))));
        records.insert(Key::Delta(self.next), Some(encode(&delta)));
        self.note(self.next, &delta);
        true
    }

    /// Turns an exclusive write into a checkpoint, by adding the partitions of the recent deltas to its `changes`, which must be sorted.
    /// `table` has the state before the write. `has_decrease` is whether a change deletes a partition or lowers its position.
    pub(super) fn checkpoint(
        &mut self,
        table: &Table,
        has_decrease: bool,
        changes: &mut Vec<Change>,
        records: &mut Changes,
    ) {
        if has_decrease {
            records.extend((0..std::mem::take(&mut self.stored)).map(|number| (Key::Delta(number), None)));
        }
        let groups = self.pending.drain().flat_map(|(block, bits)| {
            let offsets = (0..BLOCK_GROUPS).filter(move |offset| bits & 1 << offset != 0);
            offsets.map(move |offset| GroupId(block * BLOCK_GROUPS + offset))
        });
        let unchanged = groups.filter(|group| changes.binary_search_by_key(group, |(changed, _)| *changed).is_err());
        let added: Vec<Change> =
            unchanged.filter_map(|group| Some((group, Some(table.get(group)?.position)))).collect();
        changes.extend(added);
        changes.sort_unstable_by_key(|(group, _)| *group);
        (self.next, self.pending_count) = (0, 0);
    }

    fn note(&mut self, number: u32, delta: &Delta) {
        self.next = self.next.max(number + 1);
        self.stored = self.stored.max(self.next);
        for (group, ..) in delta {
            let (bits, bit) = (self.pending.entry(block_of(*group)).or_default(), 1 << offset_of(*group));
            self.pending_count += usize::from(*bits & bit == 0);
            *bits |= bit;
        }
    }
}
