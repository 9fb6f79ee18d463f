//! Which of its slots a group serves, and the commands that move slots from an old group to a new group.
//!
//! An old group first freezes some slots, which it then never serves again. Its leader exports their keys and sends them
//! to the new group in chunks. The new group serves the slots once it has applied the last chunk. Every command here may
//! be lost, delayed or repeated. `docs/internals/resharding.md` has the safety argument.

use super::clock::{MARK_KEY, MARK_SLOT};
use super::command::{Command, Draft, Operation};
use super::keys::Keys;
use super::snapshot;
use crate::layout::Boundary;
use crate::reply::answer::{ErrorText, Outcome, done, encode_stored, integer};
use crate::slots::{SLOTS, Slots};
use bytes::{Buf, BufMut, Bytes};
use raftyard_node::GroupId;
use std::ops::Range;
use std::sync::Arc;

/// The slots of a group, and how many of them it serves.
#[derive(Clone, Debug)]
pub(super) struct Ownership {
    pub(super) state: State,
    division: Slots,
    range: Range<u16>,
    /// The node's boundary. It advances as soon as this replica has received slots.
    boundary: Option<Arc<Boundary>>,
}

/// The replicated part of the ownership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// The group serves all of its slots.
    Whole,
    /// The group serves the slots from `frozen.end` on. It has deleted the keys of the slots below `frozen.start`.
    Giving { frozen: Range<u16> },
    /// The group serves the slots below `served_end`.
    Receiving { served_end: u16, staged: Staged },
}

/// The chunks of an export that has not arrived completely.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Staged {
    pub(super) attempt: u64,
    pub(super) chunks: Vec<Bytes>,
}

/// A part of an [`Export`].
#[derive(Clone, Debug)]
pub(crate) struct Chunk {
    pub(crate) slots: Range<u16>,
    /// Differs between exports. Two exports of the same slots need not have the same bytes.
    attempt: u64,
    /// The position of this chunk in the export, and the size of the export.
    offset: u64,
    export_bytes: u64,
    data: Bytes,
}

/// The keys of an old group's frozen slots.
#[derive(Debug)]
pub(crate) struct Export {
    pub(crate) slots: Range<u16>,
    data: Bytes,
}

impl Ownership {
    /// The ownership of a state machine that is not part of a cluster.
    pub(super) fn of_all_slots() -> Ownership {
        Ownership { state: State::Whole, division: Slots::new(1), range: 0..SLOTS, boundary: None }
    }

    /// The ownership at the start of a group's log. A group that a resharding has created starts without slots.
    pub(super) fn new(group: GroupId, boundary: Option<Arc<Boundary>>) -> Ownership {
        let found =
            Slots::from_group_id(group).and_then(|division| Some((division, division.index_with_slots(group)?)));
        let Some((division, group_index)) = found else { return Ownership::of_all_slots() };
        let range = division.half_open_range(group_index);
        let state = match division.generation() {
            0 => State::Whole,
            _ => State::Receiving { served_end: range.start, staged: Staged::default() },
        };
        Ownership { state, division, range, boundary }
    }

    /// The starting point for a snapshot, which has no ownership record if the group serves all of its slots.
    pub(super) fn whole(&self) -> Ownership {
        Ownership { state: State::Whole, range: self.range.clone(), boundary: self.boundary.clone(), ..*self }
    }

    pub(super) fn generation(&self) -> u16 {
        self.division.generation()
    }

    /// The slots that the group has not received yet.
    pub(super) fn awaited(&self) -> Range<u16> {
        match self.state {
            State::Receiving { served_end, .. } => served_end..self.range.end,
            State::Whole | State::Giving { .. } => self.range.end..self.range.end,
        }
    }

    /// The slots whose keys the group has not deleted.
    pub(super) fn retained(&self) -> Range<u16> {
        match &self.state {
            State::Giving { frozen } => frozen.start..self.range.end,
            State::Whole | State::Receiving { .. } => self.range.clone(),
        }
    }

    /// Advances the node's boundary. A group that has received nothing proves nothing about the groups before it.
    pub(super) fn publish(&self) {
        if let Some(boundary) = self.boundary.as_ref().filter(|_| self.awaited().start > self.range.start) {
            boundary.advance(self.division, self.awaited().start);
        }
    }

    /// Whether the group may run a command on its keys.
    pub(super) fn serves(&self, mut command: Command<'_>) -> bool {
        let has_slot = match &self.state {
            State::Whole => return true,
            State::Giving { frozen } => command.slot >= frozen.end,
            State::Receiving { served_end, .. } => command.slot < *served_end,
        };
        match command.operation {
            // Keys that are in flight would survive the flush.
            Operation::Flush => false,
            Operation::Count | Operation::Scan | Operation::Sizes => true,
            // Every group writes the commands of its clock under slot 0.
            Operation::Exists => has_slot || command.next().is_none(),
            Operation::Set => has_slot || (command.slot == MARK_SLOT && command.next() == Some(MARK_KEY)),
            _ => has_slot,
        }
    }

    /// Applies [`give`]. Neither bound of the frozen slots ever decreases.
    pub(super) fn give(&mut self, keys: &mut Keys, mut command: Command<'_>) -> Outcome {
        let old = match &self.state {
            State::Whole => self.range.start..self.range.start,
            State::Giving { frozen } => frozen.clone(),
            State::Receiving { .. } => return Err("the group has not received all of its slots yet".into()),
        };
        let start = old.start.max(command.expect_number() as u16);
        let end = old.end.max(command.expect_number() as u16);
        let moved: Vec<(usize, Box<[u8]>)> =
            keys.in_slots(old.start..start).map(|(bucket, key, _)| (bucket, key.into())).collect();
        moved.iter().for_each(|(bucket, key)| keys.replace(*bucket, key, None));
        self.state = State::Giving { frozen: start..end };
        Ok(done())
    }

    /// Answers [`Export::query`].
    pub(super) fn export(&self, keys: &Keys) -> Outcome {
        let State::Giving { frozen } = &self.state else { return Err("the group has frozen no slots".into()) };
        let mut exported = Keys::new();
        exported.now = keys.now;
        keys.in_slots(frozen.clone())
            .for_each(|(bucket, key, stored)| exported.replace(bucket, key, Some(stored.clone())));
        Ok(encode_stored(&[&frozen.start.to_le_bytes(), &frozen.end.to_le_bytes(), &snapshot::encode(&exported)]))
    }

    /// Applies a [`Chunk`]. Returns the first slot that the group does not serve yet, or the end of its slots.
    ///
    /// An export may start after that slot. The slots in between are then lost, which only a forced recovery can cause.
    pub(super) fn import(&mut self, keys: &mut Keys, mut command: Command<'_>) -> Outcome {
        let chunk = Chunk::decode(Bytes::copy_from_slice(command.expect())).expect("the leader has decoded the chunk");
        if let State::Receiving { served_end, staged } = &mut self.state
            && chunk.slots.start >= *served_end
            && let Some(chunks) = staged.add(&chunk)?
        {
            keys.absorb(&snapshot::decode(chunks).map_err(|error| error.to_string())?);
            *served_end = chunk.slots.end;
            if chunk.slots.end >= self.range.end {
                self.state = State::Whole;
            }
        }
        Ok(integer(self.awaited().start))
    }
}

impl Staged {
    /// Returns all chunks of an export when its last chunk arrives. A first chunk discards any incomplete export.
    fn add(&mut self, chunk: &Chunk) -> Result<Option<Vec<Bytes>>, ErrorText> {
        if chunk.offset == 0 {
            *self = Staged { attempt: chunk.attempt, chunks: Vec::new() };
        }
        let staged_bytes: u64 = self.chunks.iter().map(|data| data.len() as u64).sum();
        if (chunk.attempt, chunk.offset) != (self.attempt, staged_bytes) {
            return Err("the chunk does not continue the export that the group is receiving".into());
        }
        self.chunks.push(chunk.data.clone());
        Ok((staged_bytes + chunk.data.len() as u64 == chunk.export_bytes).then(|| std::mem::take(self).chunks))
    }
}

/// The command that freezes all slots below `slots.end`, and deletes the keys of all slots below `slots.start`. The new
/// groups must have received the latter.
pub(crate) fn give(slots: Range<u16>) -> Draft {
    let bounds = [slots.start, slots.end].map(|slot| u64::from(slot).to_le_bytes());
    Draft::new(Operation::Give, slots.start, bounds.iter().map(|bound| &bound[..]), None)
}

impl Export {
    pub(crate) fn query() -> Draft {
        Draft::new(Operation::Export, 0, std::iter::empty(), None)
    }

    /// Decodes the value that the query returns.
    pub(crate) fn decode(mut data: Bytes) -> Export {
        Export { slots: data.get_u16_le()..data.get_u16_le(), data }
    }

    /// An export without keys, which makes a group serve slots whose keys it has lost.
    pub(crate) fn empty(slots: Range<u16>) -> Export {
        Export { slots, data: snapshot::encode(&Keys::new()) }
    }

    /// Divides the export into chunks. `attempt` must never have been used before.
    pub(crate) fn chunks(&self, attempt: u64, bytes_max: usize) -> impl Iterator<Item = Chunk> {
        let (slots, export_bytes) = (self.slots.clone(), self.data.len() as u64);
        Chunk { slots, attempt, offset: 0, export_bytes, data: self.data.clone() }.split(bytes_max)
    }
}

impl Chunk {
    /// Divides the chunk into chunks with at most `bytes_max` bytes of data.
    pub(crate) fn split(self, bytes_max: usize) -> impl Iterator<Item = Chunk> {
        (0..self.data.len()).step_by(bytes_max).map(move |start| Chunk {
            slots: self.slots.clone(),
            offset: self.offset + start as u64,
            data: self.data.slice(start..self.data.len().min(start + bytes_max)),
            ..self
        })
    }

    pub(crate) fn command(&self) -> Draft {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        Draft::new(Operation::Import, self.slots.start, [&bytes[..]].into_iter(), None)
    }

    /// Appends the fields in little-endian order. These bytes are stored in logs.
    pub(crate) fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.put_u16_le(self.slots.start);
        bytes.put_u16_le(self.slots.end);
        bytes.put_u64_le(self.attempt);
        bytes.put_u64_le(self.offset);
        bytes.put_u64_le(self.export_bytes);
        bytes.put_slice(&self.data);
    }

    pub(crate) fn decode(mut data: Bytes) -> Option<Chunk> {
        let slots = data.try_get_u16_le().ok()?..data.try_get_u16_le().ok()?;
        let attempt = data.try_get_u64_le().ok()?;
        let (offset, export_bytes) = (data.try_get_u64_le().ok()?, data.try_get_u64_le().ok()?);
        let is_valid = !slots.is_empty() && slots.end <= SLOTS && !data.is_empty();
        is_valid.then_some(Chunk { slots, attempt, offset, export_bytes, data })
    }
}
