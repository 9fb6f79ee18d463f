//! Stores the applied positions of the partitions.
//!
//! Every write must store the position of each partition that it touches. With one record per partition, a busy node would write as
//! many records as keys. A write that touches several partitions of one *block* of consecutive group ids therefore stores a single
//! record with the positions of that whole block.
//!
//! A partition's position is the higher of the positions in its own record and in its block's record. Neither may ever be above the
//! true position, so both are rewritten when a partition is deleted or its position decreases. A write that runs concurrently with
//! others leaves the blocks to the [writer](super::writer), because it could overwrite their positions with older ones.
//!
//! In format 2, most writes store a [delta](super::deltas) instead.

use super::Partitions;
use super::aux_state::Changes;
use super::deltas::Delta;
use super::records::Key;
use crate::codec::{corrupt, decode, encode};
use crate::erased::OrderedMap;
use bytes::Bytes;
use raftyard_node::GroupId;
use raftyard_node::entries::{LogIndex, LogPosition, Term};
use std::io;

/// The number of group ids in a block. It is part of the stored format.
pub(super) const BLOCK_GROUPS: u64 = 32;
/// A write that changes at least this many positions in a block stores the block's record instead.
const PACKED_MIN: usize = 3;

/// The positions in a block, each with the offset of its group id.
type Block = Vec<(u8, LogIndex, Term)>;

/// The new position of a partition, or `None` if it is deleted.
pub(super) type Change = (GroupId, Option<LogPosition>);

/// Adds the records that store the positions in `changes`. The changes are sorted, and `table` has the
/// state before them. `may_pack` is false for a concurrent write, which lowers only unpacked positions.
pub(super) fn store(table: &Partitions, changes: &[Change], may_pack: bool, records: &mut Changes) {
    for changes in changes.chunk_by(|(left, _), (right, _)| block_of(*left) == block_of(*right)) {
        let has_decrease = changes.iter().any(|change| decreases(table, change));
        let packs = may_pack && changes.len() >= PACKED_MIN;
        if has_decrease || !packs {
            records.extend(changes.iter().map(|(group, new)| (Key::Position(*group), new.map(encode_position))));
        }
        if packs || (may_pack && has_decrease) {
            store_block(table, block_of(changes[0].0), changes, records);
        }
    }
}

/// Adds the record of a block. The `changes` are sorted, and belong to that block.
pub(super) fn store_block(table: &Partitions, number: u64, changes: &[Change], records: &mut Changes) {
    let block = pack(table, number, changes);
    records.insert(Key::Positions(number), (!block.is_empty()).then(|| encode(&block)));
}

/// Whether a change deletes a partition or lowers its position in `table`.
pub(super) fn decreases(table: &Partitions, &(group, new): &Change) -> bool {
    let order = |position: LogPosition| (position.index, position.term);
    new.is_none_or(|new| table.get(group).is_some_and(|old| order(new) < order(old.position())))
}

pub(super) fn encode_position(position: LogPosition) -> Bytes {
    encode(&(position.index, position.term))
}

pub(super) const fn block_of(group: GroupId) -> u64 {
    group.0 / BLOCK_GROUPS
}

pub(super) const fn offset_of(group: GroupId) -> usize {
    (group.0 % BLOCK_GROUPS) as usize
}

/// Returns the positions of a block after `changes`, which are sorted and belong to that block.
fn pack(table: &Partitions, number: u64, changes: &[Change]) -> Block {
    let (mut changes, stored) = (changes.iter().peekable(), table.block(number));
    let entry = |offset: u64| {
        let group = GroupId(number * BLOCK_GROUPS + offset);
        let position = match changes.next_if(|(changed, _)| *changed == group) {
            Some((_, new)) => (*new)?,
            None => stored?[offset as usize].as_ref()?.position(),
        };
        Some((offset as u8, position.index, position.term))
    };
    let mut block = Vec::with_capacity(BLOCK_GROUPS as usize);
    block.extend((0..BLOCK_GROUPS).filter_map(entry));
    block
}

/// Collects the positions from the records of a store, in any order.
#[derive(Default)]
pub(super) struct StoredPositions(OrderedMap<GroupId, (LogIndex, Term)>);

impl StoredPositions {
    pub(super) fn read_position(&mut self, group: GroupId, value: &[u8]) -> io::Result<()> {
        decode(value).map(|position| self.raise(group, position))
    }

    pub(super) fn read_block(&mut self, number: u64, value: &[u8]) -> io::Result<()> {
        for (offset, index, term) in decode::<Block>(value)? {
            let first = number.checked_mul(BLOCK_GROUPS).filter(|_| u64::from(offset) < BLOCK_GROUPS);
            let first = first.ok_or_else(|| corrupt("a block of positions has an invalid group id"))?;
            self.raise(GroupId(first + u64::from(offset)), (index, term));
        }
        Ok(())
    }

    pub(super) fn add_delta(&mut self, delta: Delta) {
        delta.into_iter().for_each(|(group, index, term)| self.raise(group, (index, term)));
    }

    pub(super) fn get(&self, group: GroupId) -> io::Result<LogPosition> {
        match self.0.get(&group) {
            Some(&(index, term)) => Ok(LogPosition { index, term }),
            None => Err(corrupt(&format!("the position of group {group} is missing"))),
        }
    }

    fn raise(&mut self, group: GroupId, position: (LogIndex, Term)) {
        let known = self.0.entry(group).or_insert(position);
        *known = position.max(*known);
    }
}

#[cfg(test)]
mod tests;
