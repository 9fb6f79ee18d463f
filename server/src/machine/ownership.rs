//! Which of its slots a group serves, and the commands that move slots from an old group to a new group.
//!
//! An old group first freezes some slots, which it then never serves again. Its leader exports their keys piece by piece,
//! and sends each piece to the new group in chunks. The new group serves the slots once it has applied the last piece. Every
//! command here may be lost, delayed or repeated. `docs/internals/resharding.md` has the safety argument.
//!
//! `Give`, `Export` and `Import` handle whole slots. They occur in old logs, and a node of release 0.1.5 may still use them.

use super::clock::{MARK_KEY, MARK_SLOT};
use super::command::{Command, Draft, Operation};
use super::keys::Keys;
use super::piece::{self, Cursor, DELETION_WORK_MAX, Piece};
use super::snapshot;
use crate::layout::Boundary;
use crate::reply::Reply;
use crate::reply::answer::{ErrorText, Outcome, done, encode_stored, integer};
use crate::slots::{SLOTS, Slots, key_slot};
use bytes::{Buf, BufMut, Bytes};
use raftyard_node::GroupId;
use std::ops::Range;
use std::sync::Arc;

/// The slots of a group, and how many of them it serves.
#[derive(Clone, Debug)]
pub(super) struct Ownership {
    pub(super) state: State,
    /// In an old group, identifies the command that froze the slots. This is replicated.
    pub(super) freeze_id: Option<u64>,
    /// Set in a new group that has only some pieces of the next slots. This is replicated.
    pub(super) progress: Option<Progress>,
    division: Slots,
    range: Range<u16>,
    /// The node's boundary. It advances as soon as this replica has received slots.
    boundary: Option<Arc<Boundary>>,
}

/// Which slots a group serves. This is replicated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// The group serves all of its slots.
    Whole,
    /// The group serves the slots from `frozen.end` on. The slots below `frozen.start` have moved, and may have keys left to delete.
    Giving { frozen: Range<u16> },
    /// The group serves the slots below `served_end`.
    Receiving { served_end: u16, staged: Staged },
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Progress {
    pub(super) freeze_id: u64,
    pub(super) next: Cursor,
}

/// A new group's reply to a chunk.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Receipt {
    /// The first slot that the group does not serve yet, or the end of its slots.
    pub(crate) served_end: u16,
    /// Where the next piece must start, if not at the start of the frozen slots.
    pub(crate) next: Option<Cursor>,
}

/// All chunks of an export.
struct Arrived {
    slots: Range<u16>,
    chunks: Vec<Bytes>,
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
    pub(crate) is_piece: bool,
    /// Differs between exports. Two exports of the same slots need not have the same bytes.
    attempt: u64,
    /// The position of this chunk in the export, and the size of the export.
    offset: u64,
    export_bytes: u64,
    data: Bytes,
}

/// The keys of an old group's frozen slots, or a piece of them.
#[derive(Debug)]
pub(crate) struct Export {
    pub(crate) slots: Range<u16>,
    is_piece: bool,
    data: Bytes,
}

impl Ownership {
    /// The ownership of a state machine that is not part of a cluster.
    pub(super) fn of_all_slots() -> Ownership {
        Ownership {
            state: State::Whole,
            freeze_id: None,
            progress: None,
            division: Slots::new(1),
            range: 0..SLOTS,
            boundary: None,
        }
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
        Ownership { state, division, range, boundary, ..Ownership::of_all_slots() }
    }

    /// The starting point for a snapshot, which has no ownership record if the group serves all of its slots.
    pub(super) fn whole(&self) -> Ownership {
        Ownership {
            state: State::Whole,
            freeze_id: None,
            progress: None,
            range: self.range.clone(),
            boundary: self.boundary.clone(),
            ..*self
        }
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

    /// The slots whose keys the group has not started to delete.
    pub(super) fn retained(&self) -> Range<u16> {
        match &self.state {
            State::Giving { frozen } => frozen.start..self.range.end,
            State::Whole | State::Receiving { .. } => self.range.clone(),
        }
    }

    /// The slots whose keys the group has not finished deleting.
    pub(super) fn stored(&self, keys: &Keys) -> Range<u16> {
        let retained = self.retained();
        let left = keys.in_slots(self.range.start..retained.start).next();
        left.map_or(retained.start, |(_, key, _)| key_slot(key))..retained.end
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
            Operation::Flush | Operation::BoundedFlush => false,
            // A node can still have the previous layout while its replica has already given keys away.
            Operation::Scan => !matches!(self.state, State::Giving { .. }),
            Operation::Count | Operation::Sizes | Operation::SlotSizes => true,
            // Every group writes the commands of its clock under slot 0.
            Operation::Exists => has_slot || command.next().is_none(),
            Operation::Set => has_slot || (command.slot == MARK_SLOT && command.next() == Some(MARK_KEY)),
            _ => has_slot,
        }
    }

    /// Applies `Give`. Neither bound of the frozen slots ever decreases.
    pub(super) fn give(&mut self, keys: &mut Keys, mut command: Command<'_>) -> Outcome {
        let old = self.frozen()?;
        let start = old.start.max(command.expect_number() as u16);
        let end = old.end.max(command.expect_number() as u16);
        piece::delete(keys, old.start..start, u64::MAX);
        self.state = State::Giving { frozen: start..end };
        Ok(done())
    }

    /// Applies [`freeze`]. Further slots are frozen only when no earlier slot has to be sent or deleted, so that their
    /// requests never wait for a large slot.
    pub(super) fn freeze(&mut self, keys: &mut Keys, mut command: Command<'_>) -> Outcome {
        let old = self.frozen()?;
        let [start, end, id, work_max] = [(); 4].map(|()| command.expect_number());
        let start = old.start.max(start as u16);
        let mut frozen = start..old.end.max(start);
        let has_deleted_all = piece::delete(keys, self.range.start..start, work_max);
        if frozen.is_empty() || self.freeze_id.is_none() {
            self.freeze_id = Some(id);
        }
        if frozen.is_empty() && has_deleted_all {
            frozen.end = start.max(end as u16);
        }
        self.state = State::Giving { frozen };
        Ok(if has_deleted_all { done() } else { Bytes::new() })
    }

    fn frozen(&self) -> Result<Range<u16>, ErrorText> {
        match &self.state {
            State::Whole => Ok(self.range.start..self.range.start),
            State::Giving { frozen } => Ok(frozen.clone()),
            State::Receiving { .. } => Err("the group has not received all of its slots yet".into()),
        }
    }

    /// Answers [`fitting`].
    pub(super) fn fitting(&self, keys: &Keys, mut query: Command<'_>) -> Bytes {
        let (bytes_max, end) = (query.expect_number() as usize, query.expect_number() as u16);
        integer(match &self.state {
            State::Giving { frozen } if query.slot < frozen.end => frozen.end.min(end),
            _ => piece::end_of_fitting(keys, query.slot..end, bytes_max),
        })
    }

    /// Answers [`Export::query`] and [`Export::piece_query`].
    pub(super) fn export(&self, keys: &Keys, mut query: Command<'_>) -> Outcome {
        const NOT_FROZEN: &str = "the group has frozen no slots";
        let State::Giving { frozen } = &self.state else { return Err(NOT_FROZEN.into()) };
        let (start, is_piece) = (Cursor::start_of(frozen.start), query.operation == Operation::ExportPiece);
        let data = if is_piece {
            let from = Cursor::decode(&mut query.expect()).filter(|from| frozen.contains(&from.slot)).unwrap_or(start);
            let (freeze_id, bytes_max) = (self.freeze_id.ok_or(NOT_FROZEN)?, query.expect_number() as usize);
            Piece::cut(keys, freeze_id, from, frozen.end, bytes_max).encode().into()
        } else {
            snapshot::encode(&Piece::cut(keys, 0, start, frozen.end, usize::MAX).keys)
        };
        Ok(encode_stored(&[&frozen.start.to_le_bytes(), &frozen.end.to_le_bytes(), &[is_piece.into()], &data]))
    }

    /// Applies a [`Chunk`] of whole slots. Returns the first slot that the group does not serve yet, or the end of its slots.
    pub(super) fn import(&mut self, keys: &mut Keys, command: Command<'_>) -> Outcome {
        if let Some(Arrived { slots, chunks }) = self.stage(command)? {
            let imported = snapshot::decode(chunks).map_err(|error| error.to_string())?;
            self.abandon_progress(keys);
            keys.absorb(&imported);
            self.serve_below(slots.end);
        }
        Ok(integer(self.awaited().start))
    }

    /// Applies a [`Chunk`] of a piece, and returns a [`Receipt`]. Any piece but the next one is ignored.
    pub(super) fn import_piece(&mut self, keys: &mut Keys, command: Command<'_>) -> Outcome {
        if let Some(Arrived { slots, chunks }) = self.stage(command)? {
            let piece = Piece::decode(chunks).ok_or("the chunks do not form a piece")?;
            // A forced recovery can undo a freeze, and the keys that have arrived may have changed before the next freeze.
            if self.progress.is_some_and(|old| old.freeze_id != piece.freeze_id || old.next.slot < slots.start) {
                self.abandon_progress(keys);
            }
            let expected = self.progress.map(|progress| progress.next).or_else(|| {
                let is_clean = piece::delete(keys, slots.start..self.range.end, DELETION_WORK_MAX);
                is_clean.then(|| Cursor::start_of(slots.start))
            });
            if expected == Some(piece.range.start) {
                let progress = Progress { freeze_id: piece.freeze_id, next: piece.range.end };
                piece.append_to(keys);
                self.progress = (progress.next.slot < slots.end).then_some(progress);
                if self.progress.is_none() {
                    self.serve_below(slots.end);
                }
            }
        }
        let receipt = Receipt { served_end: self.awaited().start, next: self.progress.map(|progress| progress.next) };
        Ok(encode_stored(&[&receipt.encode()]))
    }

    /// Returns an export when its last chunk arrives, unless the group already serves its first slot.
    ///
    /// An export may start after the served slots. The slots in between are then lost, which only a forced recovery can cause.
    fn stage(&mut self, mut command: Command<'_>) -> Result<Option<Arrived>, ErrorText> {
        let chunk =
            Chunk::decode(Bytes::copy_from_slice(command.expect()), command.operation == Operation::ImportPiece);
        let chunk = chunk.expect("the leader has decoded the chunk");
        match &mut self.state {
            State::Receiving { served_end, staged } if chunk.slots.start >= *served_end => {
                Ok(staged.add(&chunk)?.map(|chunks| Arrived { slots: chunk.slots, chunks }))
            }
            _ => Ok(None),
        }
    }

    fn abandon_progress(&mut self, keys: &mut Keys) {
        if let Some(progress) = self.progress.take() {
            progress.next.delete_divided(keys);
        }
    }

    fn serve_below(&mut self, served_end: u16) {
        self.state = match served_end < self.range.end {
            true => State::Receiving { served_end, staged: Staged::default() },
            false => State::Whole,
        };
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

/// As [`freeze`], but deletes all keys at once.
#[cfg(test)]
pub(crate) fn give(slots: Range<u16>) -> Draft {
    with_numbers(Operation::Give, slots.start, [slots.start.into(), slots.end.into()])
}

/// The command that freezes all slots below `slots.end`, and deletes about `work_max` keys of the slots below `slots.start`.
/// The new groups must have received the latter. It returns nil and must be repeated if keys remain. `id` must never have
/// been used before.
pub(crate) fn freeze(slots: Range<u16>, id: u64, work_max: u64) -> Draft {
    with_numbers(Operation::Freeze, slots.start, [slots.start.into(), slots.end.into(), id, work_max])
}

/// The query for the end of the longest prefix of `slots` that has at most `bytes_max` bytes, or that is already frozen.
pub(crate) fn fitting(slots: Range<u16>, bytes_max: u64) -> Draft {
    with_numbers(Operation::Fitting, slots.start, [bytes_max, slots.end.into()])
}

fn with_numbers<const N: usize>(operation: Operation, slot: u16, numbers: [u64; N]) -> Draft {
    Draft::new(operation, slot, numbers.map(u64::to_le_bytes).iter().map(|number| &number[..]), None)
}

impl Receipt {
    /// Converts the result of a chunk's command.
    pub(crate) fn of(reply: &Reply) -> Receipt {
        match reply {
            Reply::Integer(slot) => Receipt { served_end: *slot as u16, next: None },
            Reply::Value(bytes) => Receipt::decode(bytes).expect("encoded on this node"),
            _ => unreachable!("an import returns a slot or a receipt"),
        }
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        [self.served_end.to_le_bytes().into(), self.next.map(Cursor::encode).unwrap_or_default()].concat()
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Receipt> {
        Some(Receipt { served_end: bytes.try_get_u16_le().ok()?, next: Cursor::decode(&mut bytes) })
    }
}

impl Export {
    #[cfg(test)]
    pub(crate) fn query() -> Draft {
        Draft::new(Operation::Export, 0, std::iter::empty(), None)
    }

    /// The query for about `bytes_max` bytes after a cursor, or at the start of the frozen slots.
    pub(crate) fn piece_query(from: Option<Cursor>, bytes_max: u64) -> Draft {
        let from = from.unwrap_or_default().encode();
        Draft::new(Operation::ExportPiece, 0, [&from[..], &bytes_max.to_le_bytes()].into_iter(), None)
    }

    /// Decodes the value that a query returns.
    pub(crate) fn decode(mut data: Bytes) -> Export {
        Export { slots: data.get_u16_le()..data.get_u16_le(), is_piece: data.get_u8() != 0, data }
    }

    /// An export without keys, which makes a group serve slots whose keys it has lost.
    pub(crate) fn empty(slots: Range<u16>) -> Export {
        Export { slots, is_piece: false, data: snapshot::encode(&Keys::new()) }
    }

    /// Divides the export into chunks. `attempt` must never have been used before.
    pub(crate) fn chunks(&self, attempt: u64, bytes_max: usize) -> impl Iterator<Item = Chunk> {
        let (slots, export_bytes) = (self.slots.clone(), self.data.len() as u64);
        Chunk { slots, is_piece: self.is_piece, attempt, offset: 0, export_bytes, data: self.data.clone() }
            .split(bytes_max)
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
        let operation = if self.is_piece { Operation::ImportPiece } else { Operation::Import };
        Draft::new(operation, self.slots.start, [&bytes[..]].into_iter(), None)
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

    pub(crate) fn decode(mut data: Bytes, is_piece: bool) -> Option<Chunk> {
        let slots = data.try_get_u16_le().ok()?..data.try_get_u16_le().ok()?;
        let attempt = data.try_get_u64_le().ok()?;
        let (offset, export_bytes) = (data.try_get_u64_le().ok()?, data.try_get_u64_le().ok()?);
        let is_valid = !slots.is_empty() && slots.end <= SLOTS && !data.is_empty();
        is_valid.then_some(Chunk { slots, is_piece, attempt, offset, export_bytes, data })
    }
}
