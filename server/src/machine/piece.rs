//! Divides the keys of slots into pieces of bounded size, and puts them together again.
//!
//! A [`Cursor`] has the same meaning on every replica, so consecutive pieces may come from different leaders. Frozen keys
//! change only by expiring. A hash that spans pieces therefore gets its expiry time with its last piece, and is deleted if
//! a piece no longer lists it.

use super::keys::{Keys, NEVER, Stored, Value, bucket_of};
use super::map::POSITION_BITS;
use super::size::{ENTRY_BYTES, Fields};
use super::snapshot;
use bytes::{Buf, BufMut, Bytes};
use std::ops::Range;
use std::sync::Arc;

/// Maximum work of one command that deletes the keys of slots, in small keys. All replicas must delete the same keys, so
/// neither this limit nor [`deletion_work`] may change.
pub(crate) const DELETION_WORK_MAX: u64 = 4096;

/// A point in the order of slots, positions of keys, and positions of fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Cursor {
    pub(super) slot: u16,
    key: u32,
    /// Not zero if the cursor divides the hashes at the position `key`.
    field: u32,
}

/// The keys and fields between two cursors.
pub(super) struct Piece {
    /// Identifies the command that froze the keys.
    pub(super) freeze_id: u64,
    pub(super) range: Range<Cursor>,
    pub(super) keys: Keys,
}

impl Cursor {
    pub(super) fn start_of(slot: u16) -> Cursor {
        Cursor { slot, key: 0, field: 0 }
    }

    /// These bytes are stored in logs and snapshots.
    pub(super) fn encode(self) -> Vec<u8> {
        [&self.slot.to_le_bytes()[..], &self.key.to_le_bytes(), &self.field.to_le_bytes()].concat()
    }

    pub(super) fn decode(bytes: &mut impl Buf) -> Option<Cursor> {
        let slot = bytes.try_get_u16_le().ok()?;
        Some(Cursor { slot, key: bytes.try_get_u32_le().ok()?, field: bytes.try_get_u32_le().ok()? })
    }

    /// The hashes that the cursor divides.
    fn divided(self, keys: &Keys) -> Vec<(Box<[u8]>, Stored)> {
        let here = keys.in_slot(self.slot, self.key).take_while(|(key, ..)| self.field > 0 && *key == self.key);
        let hashes = here.filter(|(.., stored)| matches!(stored.value, Value::Hash(_)));
        hashes.map(|(_, key, stored)| (key.into(), stored.clone())).collect()
    }

    /// Deletes the hashes that are incomplete if a group has received everything up to this cursor.
    pub(super) fn delete_divided(self, keys: &mut Keys) {
        self.divided(keys).iter().for_each(|(key, _)| keys.replace(bucket_of(self.slot), key, None));
    }
}

impl Piece {
    /// Copies about `bytes_max` bytes of the slots below `slots_end`. Only a hash that exceeds that size is divided.
    pub(super) fn cut(source: &Keys, freeze_id: u64, from: Cursor, slots_end: u16, bytes_max: usize) -> Piece {
        let mut piece = Piece { freeze_id, range: from..Cursor::start_of(slots_end), keys: Keys::new() };
        piece.keys.now = source.now;
        let (mut expired_bytes, mut live) = (0, Vec::new());
        for slot in source.occupied_slots(from.slot..slots_end) {
            let mut entries = source.in_slot(slot, from.max(Cursor::start_of(slot)).key).peekable();
            while let Some(&(position, ..)) = entries.peek() {
                let cursor = from.max(Cursor { slot, key: position, field: 0 });
                if piece.keys.size() + expired_bytes >= bytes_max {
                    piece.range.end = cursor;
                    return piece;
                }
                live.clear();
                while let Some((_, key, stored)) = entries.next_if(|(next, ..)| *next == position) {
                    if stored.expires > source.now {
                        live.push((key, stored));
                    } else {
                        expired_bytes += ENTRY_BYTES;
                    }
                }
                if let Some(field) = piece.add(cursor, &live, bytes_max) {
                    piece.range.end = Cursor { field, ..cursor };
                    return piece;
                }
            }
        }
        piece
    }

    /// Adds the keys of one position. If not all of their fields fit, returns the position of the next field.
    fn add(&mut self, cursor: Cursor, entries: &[(&[u8], &Stored)], bytes_max: usize) -> Option<u32> {
        let end_of = |(_, stored): &(_, &Stored)| {
            let (Value::Hash(fields), mut bytes) = (&stored.value, 0) else { return None };
            fields.scan(cursor.field, |name, field| {
                bytes += ENTRY_BYTES + name.len() + field.value.len();
                bytes < bytes_max
            })
        };
        let end = entries.iter().filter_map(end_of).min();
        for (key, stored) in entries {
            let value = match &stored.value {
                Value::String(_) if end.is_some() => continue,
                Value::Hash(fields) if end.is_some() || cursor.field > 0 => {
                    let mut part = Fields::default();
                    part.copy_from(fields, cursor.field..end.unwrap_or(1 << POSITION_BITS));
                    Value::Hash(Arc::new(part))
                }
                whole => whole.clone(),
            };
            let expires = if end.is_some() { NEVER } else { stored.expires };
            self.keys.replace(bucket_of(cursor.slot), key, Some(Stored { value, expires }));
        }
        end
    }

    /// Adds the piece to a group that has received everything before it.
    pub(super) fn append_to(mut self, target: &mut Keys) {
        let from = self.range.start;
        for (key, stored) in from.divided(&self.keys) {
            let joined = match (target.peek(from.slot, &key), &stored.value) {
                (Some(Value::Hash(earlier)), Value::Hash(later)) => {
                    let mut fields = Fields::clone(earlier);
                    fields.copy_from(later, 0..1 << POSITION_BITS);
                    Some(Stored { value: Value::Hash(Arc::new(fields)), ..stored })
                }
                // The hash had expired by the clock of an earlier leader.
                _ => None,
            };
            self.keys.replace(bucket_of(from.slot), &key, joined);
        }
        from.delete_divided(target);
        target.absorb(&self.keys);
    }

    /// These bytes are stored in logs: the id of the freeze, both cursors, and the keys in the format of a snapshot.
    pub(super) fn encode(&self) -> Vec<u8> {
        let (from, to) = (self.range.start.encode(), self.range.end.encode());
        [&self.freeze_id.to_le_bytes()[..], &from, &to, &snapshot::encode(&self.keys)].concat()
    }

    pub(super) fn decode(chunks: Vec<Bytes>) -> Option<Piece> {
        let mut joined = Vec::with_capacity(chunks.iter().map(Bytes::len).sum());
        chunks.into_iter().for_each(|chunk| joined.put(chunk));
        let mut bytes = Bytes::from(joined);
        let freeze_id = bytes.try_get_u64_le().ok()?;
        let range = Cursor::decode(&mut bytes)?..Cursor::decode(&mut bytes)?;
        Some(Piece { freeze_id, range, keys: snapshot::decode(vec![bytes]).ok()? })
    }
}

/// Returns the slot in which the keys of `slots` exceed `bytes_max`, or the end of the slots.
pub(super) fn end_of_fitting(keys: &Keys, slots: Range<u16>, bytes_max: usize) -> u16 {
    let mut bytes = 0;
    let exceeds = |slot: &u16| {
        keys.in_slot(*slot, 0).any(|(_, key, stored)| {
            bytes += stored.size(key);
            bytes > bytes_max
        })
    };
    keys.occupied_slots(slots.clone()).into_iter().find(exceeds).unwrap_or(slots.end)
}

/// Deletes keys of some slots until that has taken `work_max`. Returns whether the slots are empty.
pub(super) fn delete(keys: &mut Keys, slots: Range<u16>, work_max: u64) -> bool {
    let (mut work, mut found, mut is_complete) = (0, Vec::<(_, Box<[u8]>)>::new(), true);
    for (bucket, key, stored) in keys.in_slots(slots) {
        if work >= work_max {
            is_complete = false;
            break;
        }
        work += deletion_work(key, &stored.value);
        found.push((bucket, key.into()));
    }
    found.iter().for_each(|(bucket, key)| keys.replace(*bucket, key, None));
    is_complete
}

fn deletion_work(key: &[u8], value: &Value) -> u64 {
    let of_value = match value {
        Value::String(string) => string.len() / 4096,
        // A larger hash is freed in the background.
        Value::Hash(fields) => fields.len().min(256),
    };
    (1 + key.len() / 256 + of_value) as u64
}
