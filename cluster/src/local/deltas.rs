//! Stores all positions of one write in a single record, which is called a *delta*.
//!
//! A write to hundreds of partitions would otherwise change dozens of [blocks](super::positions), or hundreds of
//! records if it runs concurrently with others. After a number of deltas, a *checkpoint* stores their positions in the
//! usual records, and deletes them. A delta's number is used again only by a write that starts after that checkpoint
//! has completed, so a checkpoint may overlap with other writes. If a store's writes never overlap, a routine
//! checkpoint leaves the deltas for the next writes to overwrite, which saves one deletion per write.
//!
//! A partition's position is the highest that any record has for it. A checkpoint that deletes the deltas must
//! therefore accompany or precede a write that deletes a partition or lowers its position.
//!
//! Deltas belong to format 2, so a store gets them only when no earlier release can open it.

mod shared;

pub(super) use shared::SharedDeltas;

use super::Partitions;
use super::aux_state::Changes;
use super::positions::{self, BLOCK_GROUPS, Change, block_of, encode_position, offset_of};
use super::records::Key;
use crate::codec::{corrupt, decode, encode};
use raftyard_node::GroupId;
use raftyard_node::entries::{LogIndex, Term};
use rustc_hash::FxHashMap;
use std::collections::BTreeSet;
use std::io;

/// The number of deltas after which a checkpoint is due.
const DELTAS_MAX: usize = 32;
/// The same for a store with concurrent batches, whose checkpoints are separate writes.
const CONCURRENT_DELTAS_MAX: usize = 256;
/// The number of partitions in the deltas after which a checkpoint is due. It limits the size of the checkpoint.
const PENDING_MAX: usize = 16 << 10;
/// A delta saves records only if a write has at least this many partitions.
const PARTITIONS_MIN: usize = 2;
/// No delta has this number or a higher one.
const NUMBERS_MAX: u32 = 1 << 16;

/// The value of a delta's record.
pub(super) type Delta = Vec<(GroupId, LogIndex, Term)>;

#[derive(Debug, Default)]
pub(super) struct Deltas {
    is_allowed: bool,
    /// No stored or reserved delta has this number or a higher one.
    next: u32,
    /// The lower numbers that are not reserved, and whose records are deleted or obsolete.
    free: Vec<u32>,
    /// The deltas whose writes have completed since the last checkpoint began.
    recent: Coverage,
    /// The deltas of a checkpoint that is in flight or has failed.
    covered: Coverage,
    /// The partitions whose positions no block may have.
    unpacked: BTreeSet<GroupId>,
}

/// Some deltas and their partitions.
#[derive(Debug, Default)]
struct Coverage {
    numbers: Vec<u32>,
    /// One bit for each group id of a block.
    blocks: FxHashMap<u64, u32>,
    partitions: usize,
}

impl Coverage {
    fn add_partitions(&mut self, groups: impl Iterator<Item = GroupId>) {
        for group in groups {
            let bits = self.blocks.entry(block_of(group)).or_default();
            let bit = 1 << offset_of(group);

            self.partitions += usize::from(*bits & bit == 0);
            *bits |= bit;
        }
    }

    /// The partitions, in ascending order.
    fn groups(&self) -> impl Iterator<Item = GroupId> {
        let mut blocks: Vec<_> = self.blocks.iter().collect();
        blocks.sort_unstable();

        blocks.into_iter().flat_map(|(block, bits)| {
            let offsets = (0..BLOCK_GROUPS).filter(move |offset| bits & 1 << offset != 0);
            offsets.map(move |offset| GroupId(block * BLOCK_GROUPS + offset))
        })
    }
}

impl Deltas {
    /// Notes that the store has a record of format 2.
    pub(super) const fn allow(&mut self) {
        self.is_allowed = true;
    }

    /// Reads a delta's record.
    pub(super) fn read(&mut self, number: u32, value: &[u8]) -> io::Result<Delta> {
        if number >= NUMBERS_MAX {
            return Err(corrupt("a record of positions has an invalid number"));
        }
        let delta: Delta = decode(value)?;

        self.free.extend(self.next..number);
        self.free.retain(|free| *free != number);
        self.next = self.next.max(number + 1);
        self.note_written(number, delta.iter().map(|(group, ..)| *group));
        Ok(delta)
    }

    pub(super) const fn is_checkpoint_due(&self, has_concurrent_batches: bool) -> bool {
        let deltas_max = if has_concurrent_batches { CONCURRENT_DELTAS_MAX } else { DELTAS_MAX };
        self.recent.numbers.len() >= deltas_max || self.recent.partitions >= PENDING_MAX
    }

    /// Returns the number of a delta for a write to this many partitions, if a delta saves records.
    pub(super) fn reserve(&mut self, partitions: usize) -> Option<u32> {
        if !self.is_allowed || partitions < PARTITIONS_MIN {
            return None;
        }

        if self.free.is_empty() && self.next < NUMBERS_MAX {
            self.free.push(self.next);
            self.next += 1;
        }
        self.free.pop()
    }

    /// Returns a reserved number that was not used.
    pub(super) fn release(&mut self, number: u32) {
        self.free.push(number);
    }

    /// Notes a completed write. The table must already have its positions.
    pub(super) fn note_written(&mut self, number: u32, groups: impl Iterator<Item = GroupId>) {
        self.recent.numbers.push(number);
        self.recent.add_partitions(groups);
    }

    /// Turns an exclusive write into a checkpoint, by adding the partitions of the deltas to its `changes`, which must
    /// be sorted. `table` has the state before the write.
    pub(super) fn include_checkpoint(&mut self, table: &Partitions, changes: &mut Vec<Change>) {
        self.begin_checkpoint();
        self.covered.add_partitions(changes.iter().map(|(group, _)| *group));

        let mut own = std::mem::replace(changes, Vec::with_capacity(self.covered.partitions)).into_iter().peekable();
        self.covered.groups().for_each(|group| {
            let unchanged = || Some((group, Some(table.get(group)?.position())));
            changes.extend(own.next_if(|(changed, _)| *changed == group).or_else(unchanged));
        });

        // If the write fails, the records are reloaded before any other write.
        self.end_checkpoint(None);
    }

    /// Deletes all deltas, in a write that [includes a checkpoint](Deltas::include_checkpoint).
    pub(super) fn delete_all(&mut self, records: &mut Changes) {
        delete(0..self.next, records);
        self.next = 0;
        self.free.clear();
    }

    /// Returns the records of a checkpoint that may overlap with other writes. It moves the position of `unpacked` to
    /// that partition's own record, and changes the record of no other partition.
    pub(super) fn separate_checkpoint(&mut self, table: &Partitions, unpacked: Option<GroupId>) -> Changes {
        let mut records = Changes::new();
        self.begin_checkpoint();
        delete(self.covered.numbers.iter().copied(), &mut records);

        if let Some(hosted) = unpacked.and_then(|group| table.get(group)) {
            records.insert(Key::Position(hosted.record.group()), Some(encode_position(hosted.position())));
        }

        let mut omitted = self.unpacked.clone();
        omitted.extend(unpacked);
        for block in self.covered.blocks.keys().copied().chain(unpacked.map(block_of)) {
            let own = omitted.iter().filter(|group| block_of(**group) == block);
            let changes: Vec<Change> = own.map(|group| (*group, None)).collect();
            positions::store_block(table, block, &changes, &mut records);
        }
        records
    }

    pub(super) fn end_checkpoint(&mut self, unpacked: Option<GroupId>) {
        self.free.extend(std::mem::take(&mut self.covered).numbers);
        self.unpacked.extend(unpacked);
    }

    /// Lets blocks have a partition's position again. The table must already have the new position.
    pub(super) fn pack(&mut self, group: GroupId) {
        self.unpacked.remove(&group);
    }

    fn begin_checkpoint(&mut self) {
        let failed = std::mem::replace(&mut self.covered, std::mem::take(&mut self.recent));
        self.covered.add_partitions(failed.groups());
        self.covered.numbers.extend(failed.numbers);
    }
}

/// Adds the record of a delta. No position may decrease.
pub(super) fn store(number: u32, changes: &[Change], records: &mut Changes) {
    let mut delta = Delta::with_capacity(changes.len());
    delta.extend(changes.iter().filter_map(|(group, new)| new.map(|new| (*group, new.index, new.term))));
    records.insert(Key::Delta(number), Some(encode(&delta)));
}

fn delete(numbers: impl Iterator<Item = u32>, records: &mut Changes) {
    records.extend(numbers.map(|number| (Key::Delta(number), None)));
}
