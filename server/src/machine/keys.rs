//! Keys with their values and expiry times.
//!
//! The current time comes from the commands in the log, so all replicas agree on which keys exist. An expired key
//! immediately counts as missing. Each command removes a few expired keys from memory.

mod bulk;

use super::clock::{MARK_KEY, MARK_SLOT, Mark};
use super::map::{Map, Tagged};
use super::size::{self, Fields};
use super::slot_sizes::SlotSizes;
use crate::reply::answer::{ErrorText, Outcome, WRONG_TYPE, encode_stored, overwrite, value};
use bytes::Bytes;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The index of the bucket that holds a token for each watched key, until that key changes. The lower buckets hold the
/// keys, by slot.
pub(super) const WATCHES: usize = 256;
/// Maximum number of expired keys that one command removes. Must be the same in all versions.
const EXPIRED_MAX: usize = 16;
/// The assumed bound on the difference between wall clocks. A command whose timestamp is further in the past than this
/// sets the time back. Earlier versions timestamp commands with the wall clock, so otherwise no key would expire after
/// a leader whose clock was far ahead.
pub(super) const CLOCKS_DIFFER_MAX: Time = 60_000;
/// How long a key stays watched.
const WATCH_MAX: Time = 600_000;

/// The bytes that `COPY` counts as written for each field. Scripts pay for written bytes, so this must not change.
const COPIED_FIELD_BYTES: usize = 128;
/// From this number of fields on, listing a hash takes long enough to matter.
const LARGE_HASH_FIELDS: usize = 1024;

/// Milliseconds by the [clock](super::clock) of a group.
pub(crate) type Time = u64;
/// The expiry time of a key that never expires.
pub(crate) const NEVER: Time = Time::MAX;

/// The stored value and expiry time of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Stored {
    pub(super) value: Value,
    pub(super) expires: Time,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Value {
    /// Stored as an [answer](encode_stored).
    String(Bytes),
    /// Invariant: not empty between commands.
    Hash(Arc<Fields>),
}

impl Value {
    pub(super) fn type_name(&self) -> &'static str {
        match self {
            Value::String(_) => "string",
            Value::Hash(_) => "hash",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Field {
    /// Stored as an [answer](encode_stored).
    pub(super) value: Bytes,
    /// Higher for fields that were added later. Only the order is the same on all replicas.
    pub(super) rank: u64,
}

impl Tagged for Field {}

/// The previous state, for rolling back a change.
#[derive(Clone, Debug)]
enum Undo {
    Key(Option<Stored>),
    Expires(Time),
    Field(Box<[u8]>, Option<Field>),
    /// The key's previous name. The value is not kept here, because a shared hash is copied by its next change.
    Renamed(Box<[u8]>),
}

/// A bucket and a key in it.
type Location = (usize, Box<[u8]>);

/// All keys of a group.
///
/// Buckets are copy-on-write, so taking a snapshot is cheap regardless of the number of keys.
#[derive(Clone, Debug)]
pub(super) struct Keys {
    pub(super) buckets: Vec<Map<Stored>>,
    /// The current time.
    pub(super) now: Time,
    /// The bytes written so far, for which scripts are charged. This counts every written string, and the key once for
    /// each field.
    pub(super) written_bytes: usize,
    /// The keys with a TTL, ordered by expiry time. Invariant: these are exactly the bucket entries that have an expiry
    /// time.
    expiring: BTreeSet<(Time, Location)>,
    /// Invariant: the decoded value of [`MARK_KEY`]. It is needed after every batch of commands, so it is cached.
    mark: Option<Mark>,
    /// Whether [`MARK_KEY`] exists.
    has_mark_key: bool,
    entries: usize,
    hashes: usize,
    large_hashes: usize,
    /// Invariant: the total [`size`] of all entries.
    size: usize,
    /// Invariant: the same sizes by slot, without the mark of the clock.
    pub(super) slot_sizes: SlotSizes,
    /// Invariant: no field has a higher rank.
    pub(super) rank: u64,
    /// The latest expiry time of any key that was treated as missing because it had expired.
    missed: Cell<Time>,
    undo: Option<Vec<(Location, Undo)>>,
}

pub(super) fn bucket_of(slot: u16) -> usize {
    usize::from(slot) % WATCHES
}

fn is_mark(bucket: usize, key: &[u8]) -> bool {
    bucket == bucket_of(MARK_SLOT) && key == MARK_KEY
}

impl Keys {
    pub(super) fn new() -> Keys {
        Keys {
            buckets: vec![Map::default(); WATCHES + 1],
            now: 0,
            written_bytes: 0,
            expiring: BTreeSet::new(),
            mark: None,
            has_mark_key: false,
            entries: 0,
            hashes: 0,
            large_hashes: 0,
            size: 0,
            slot_sizes: SlotSizes::default(),
            rank: 0,
            missed: Cell::new(0),
            undo: None,
        }
    }

    /// Advances the time to the timestamp of the next command.
    pub(super) fn advance(&mut self, now: Time) {
        self.now = if self.now > now.saturating_add(CLOCKS_DIFFER_MAX) { now } else { self.now.max(now) };
        for _ in 0..EXPIRED_MAX {
            let Some((_, location)) = self.expiring.first().filter(|(expires, _)| *expires <= self.now) else { return };
            let (bucket, key) = location.clone();
            self.replace(bucket, &key, None);
        }
    }

    /// Reads as of a time that the log may not have reached yet. Also returns whether a key was hidden only because of
    /// that.
    pub(super) fn read_at<T>(&mut self, now: Time, read: impl FnOnce(&mut Keys) -> T) -> (T, bool) {
        let logged = self.now;
        self.now = logged.max(now);
        self.missed.set(0);
        let answer = read(self);
        self.now = logged;
        (answer, self.missed.get() > logged)
    }

    /// Runs `change`, and rolls back all of its effects if it fails.
    pub(super) fn atomically<T, E>(&mut self, change: impl FnOnce(&mut Keys) -> Result<T, E>) -> Result<T, E> {
        let outermost = self.undo.is_none();
        let begin = self.undo.get_or_insert_default().len();
        let outcome = change(self);
        let mut log = self.undo.take().unwrap_or_default();
        if outcome.is_err() {
            for ((bucket, key), undo) in log.drain(begin..).rev() {
                match undo {
                    Undo::Key(stored) => self.replace(bucket, &key, stored),
                    Undo::Expires(expires) => self.replace_expiry(bucket, &key, expires),
                    Undo::Field(name, field) => self.replace_field(bucket, &key, &name, field),
                    Undo::Renamed(from) => self.relocate(bucket, &key, &from),
                }
            }
        }
        self.undo = (!outermost).then_some(log);
        outcome
    }

    pub(super) fn next_expiry(&self) -> Time {
        self.expiring.first().map_or(NEVER, |(expires, _)| *expires)
    }

    /// The number of client keys in memory, and the number of those keys that have a TTL.
    pub(super) fn count(&self) -> (usize, usize) {
        let watches = self.buckets[WATCHES].len();
        let marks = usize::from(self.has_mark_key);
        (self.entries - watches - marks, self.expiring.len().saturating_sub(watches))
    }

    /// The estimated memory use in bytes, including expired keys that have not been removed yet.
    pub(super) fn size(&self) -> usize {
        self.size
    }

    pub(super) fn has_large_hashes(&self) -> bool {
        self.large_hashes > 0
    }

    /// The value of a key, even if it has expired. Unlike [`get`](Keys::get), this does not affect a read in progress.
    pub(super) fn peek(&self, slot: u16, key: &[u8]) -> Option<&Value> {
        self.buckets[bucket_of(slot)].get(key).map(|stored| &stored.value)
    }

    pub(super) fn has_only_strings(&self) -> bool {
        self.hashes == 0 && self.buckets[WATCHES].is_empty()
    }

    pub(super) fn mark(&self) -> Option<Mark> {
        self.mark
    }

    /// Milliseconds by which the group's time is behind the wall clock.
    pub(super) fn lag(&self) -> i64 {
        self.mark().map_or(0, |mark| mark.lag)
    }

    /// Returns a key's entry, unless it is missing or expired.
    pub(super) fn get(&self, slot: u16, key: &[u8]) -> Option<&Stored> {
        let stored = self.buckets[bucket_of(slot)].get(key)?;
        if stored.expires <= self.now {
            self.missed.set(self.missed.get().max(stored.expires));
            return None;
        }
        Some(stored)
    }

    /// Returns a key's expiry time. A missing key counts as never expiring.
    pub(super) fn expires(&self, slot: u16, key: &[u8]) -> Time {
        self.get(slot, key).map_or(NEVER, |stored| stored.expires)
    }

    /// Returns a string as an answer, which is empty if the key is missing.
    pub(super) fn string(&self, slot: u16, key: &[u8]) -> Outcome {
        match self.get(slot, key).map(|stored| &stored.value) {
            None => Ok(Bytes::new()),
            Some(Value::String(string)) => Ok(string.clone()),
            Some(Value::Hash(_)) => Err(WRONG_TYPE.into()),
        }
    }

    pub(super) fn hash(&self, slot: u16, key: &[u8]) -> Result<Option<&Map<Field>>, ErrorText> {
        match self.get(slot, key).map(|stored| &stored.value) {
            None => Ok(None),
            Some(Value::Hash(hash)) => Ok(Some(hash)),
            Some(Value::String(_)) => Err(WRONG_TYPE.into()),
        }
    }

    /// Removes a key, and returns whether it existed.
    pub(super) fn remove(&mut self, slot: u16, key: &[u8]) -> bool {
        let found = self.get(slot, key).is_some();
        if found {
            self.end_watch(key);
        }
        self.replace(bucket_of(slot), key, None);
        found
    }

    /// Replaces a key's value with the concatenation of `parts`. If `expires` has already passed, the key is removed.
    pub(super) fn set(&mut self, slot: u16, key: &[u8], parts: &[&[u8]], expires: Time) {
        let bytes = self.overwrite(bucket_of(slot), key, parts, expires).unwrap_or_else(|| {
            let string = encode_stored(parts);
            let bytes = string.len();
            self.put(slot, key, Stored { value: Value::String(string), expires });
            bytes
        });
        self.written_bytes = self.written_bytes.wrapping_add(bytes);
    }

    /// Changes an existing string in place, and returns its new size. Returns `None` and changes nothing if there is no
    /// such string, if a rollback may need the old value, or if the key must be removed.
    fn overwrite(&mut self, bucket: usize, key: &[u8], parts: &[&[u8]], expires: Time) -> Option<usize> {
        if self.undo.is_some() || expires <= self.now || is_mark(bucket, key) {
            return None;
        }
        let stored = self.buckets[bucket].get_mut(key)?;
        let Value::String(string) = &mut stored.value else { return None };
        let (old_bytes, old_expires) = (string.len(), std::mem::replace(&mut stored.expires, expires));
        overwrite(string, parts);
        let bytes = string.len();
        self.resize(bucket, key, old_bytes, bytes);
        self.reschedule(bucket, key, old_expires, expires);
        self.end_watch(key);
        Some(bytes)
    }

    /// As [`set`](Keys::set), but keeps the key's expiry time.
    pub(super) fn update(&mut self, slot: u16, key: &[u8], parts: &[&[u8]]) {
        self.set(slot, key, parts, self.expires(slot, key));
    }

    fn put(&mut self, slot: u16, key: &[u8], stored: Stored) {
        self.end_watch(key);
        self.replace(bucket_of(slot), key, Some(stored).filter(|stored| stored.expires > self.now));
    }

    /// Moves an existing key with its expiry time to another name, and overwrites any key of that name.
    pub(super) fn rename(&mut self, slot: u16, from: &[u8], to: &[u8]) {
        if from != to {
            self.end_watch(from);
            self.end_watch(to);
            self.replace(bucket_of(slot), to, None);
            self.relocate(bucket_of(slot), from, to);
        }
    }

    /// Copies a key with its expiry time, and overwrites the destination. Returns whether the source exists.
    pub(super) fn copy(&mut self, slot: u16, from: &[u8], to: &[u8]) -> bool {
        let Some(stored) = self.get(slot, from).cloned() else { return false };
        let bytes = match &stored.value {
            Value::String(string) => string.len(),
            Value::Hash(fields) => fields.bytes() + COPIED_FIELD_BYTES * fields.len(),
        };
        self.written_bytes = self.written_bytes.wrapping_add(bytes);
        self.put(slot, to, stored);
        true
    }

    /// Sets a key's expiry time, and returns whether there was anything to change.
    pub(super) fn expire(&mut self, slot: u16, key: &[u8], expires: Time) -> bool {
        if self.get(slot, key).is_none_or(|stored| stored.expires == NEVER && expires == NEVER) {
            return false;
        }
        if expires <= self.now {
            return self.remove(slot, key);
        }
        self.end_watch(key);
        self.replace_expiry(bucket_of(slot), key, expires);
        true
    }

    /// Sets a field of a hash, and returns whether the field is new.
    pub(super) fn set_field(&mut self, slot: u16, key: &[u8], name: &[u8], value: &[u8]) -> Result<bool, ErrorText> {
        let hash = self.hash(slot, key)?;
        let rank = hash.and_then(|hash| hash.get(name)).map(|field| field.rank);
        if hash.is_none() {
            self.put(slot, key, Stored { value: Value::Hash(Arc::default()), expires: NEVER });
        }
        self.end_watch(key);
        let field = Field { value: encode_stored(&[value]), rank: rank.unwrap_or(self.rank + 1) };
        self.replace_field(bucket_of(slot), key, name, Some(field));
        Ok(rank.is_none())
    }

    /// Removes a field, and also the key if this was its last field. Returns whether the field existed.
    pub(super) fn remove_field(&mut self, slot: u16, key: &[u8], name: &[u8]) -> Result<bool, ErrorText> {
        let Some(hash) = self.hash(slot, key)?.filter(|hash| hash.get(name).is_some()) else { return Ok(false) };
        if hash.len() == 1 {
            return Ok(self.remove(slot, key));
        }
        self.end_watch(key);
        self.replace_field(bucket_of(slot), key, name, None);
        Ok(true)
    }

    /// Returns a token that stays valid until the key changes or expires. `unique` must never have been passed before.
    pub(super) fn watch(&mut self, slot: u16, key: &[u8], unique: u64) -> Bytes {
        let token = self.token(key).cloned().unwrap_or_else(|| encode_stored(&[&unique.to_le_bytes()]));
        let expires = self.expires(slot, key).min(self.now.saturating_add(WATCH_MAX));
        self.replace(WATCHES, key, Some(Stored { value: Value::String(token.clone()), expires }));
        token
    }

    pub(super) fn token(&self, key: &[u8]) -> Option<&Bytes> {
        match self.buckets[WATCHES].get(key)? {
            Stored { value: Value::String(token), expires } if *expires > self.now => Some(token),
            _ => None,
        }
    }

    fn end_watch(&mut self, key: &[u8]) {
        if !self.buckets[WATCHES].is_empty() {
            self.replace(WATCHES, key, None);
        }
    }

    /// Inserts or removes an entry, regardless of its expiry time.
    pub(super) fn replace(&mut self, bucket: usize, key: &[u8], new: Option<Stored>) {
        if new.is_none() && self.buckets[bucket].get(key).is_none() {
            // Return early, so that nodes shared with a snapshot are not copied.
            return;
        }
        let old = self.swap(bucket, key, new);
        self.record(bucket, key, || Undo::Key(old));
    }

    /// Moves an entry to an unused name.
    fn relocate(&mut self, bucket: usize, from: &[u8], to: &[u8]) {
        let stored = self.swap(bucket, from, None);
        self.swap(bucket, to, stored);
        self.record(bucket, to, || Undo::Renamed(from.into()));
    }

    /// Exchanges an entry and updates all counts, but records nothing for a rollback.
    fn swap(&mut self, bucket: usize, key: &[u8], new: Option<Stored>) -> Option<Stored> {
        let expiry = |stored: &Option<Stored>| stored.as_ref().map_or(NEVER, |stored| stored.expires);
        let size = |stored: &Option<Stored>| stored.as_ref().map_or(0, |stored| stored.size(key));
        let (expires, new_bytes) = (expiry(&new), size(&new));
        if let Some(new) = &new {
            self.tally(new, |count, amount| *count += amount);
        }
        if is_mark(bucket, key) {
            self.has_mark_key = new.is_some();
            self.mark = match &new {
                Some(Stored { value: Value::String(string), .. }) => Mark::decode(value(string)),
                _ => None,
            };
        }
        let old = self.buckets[bucket].replace(key, new);
        if let Some(old) = &old {
            self.tally(old, |count, amount| *count -= amount);
        }
        self.resize(bucket, key, size(&old), new_bytes);
        self.reschedule(bucket, key, expiry(&old), expires);
        old
    }

    fn resize(&mut self, bucket: usize, key: &[u8], old_bytes: usize, new_bytes: usize) {
        self.size = self.size + new_bytes - old_bytes;
        if old_bytes != new_bytes && !is_mark(bucket, key) {
            self.slot_sizes.resize(key, old_bytes, new_bytes);
        }
    }

    fn tally(&mut self, stored: &Stored, change: impl Fn(&mut usize, usize)) {
        change(&mut self.entries, 1);
        if let Value::Hash(fields) = &stored.value {
            change(&mut self.hashes, 1);
            change(&mut self.large_hashes, usize::from(fields.len() >= LARGE_HASH_FIELDS));
        }
    }

    /// Inserts or removes a field of a hash that exists.
    fn replace_field(&mut self, bucket: usize, key: &[u8], name: &[u8], new: Option<Field>) {
        self.rank = self.rank.max(new.as_ref().map_or(0, |field| field.rank));
        let Value::Hash(hash) = &mut self.entry(bucket, key).value else { unreachable!("callers have found a hash") };
        let measure = |hash: &Fields| (hash.size(), usize::from(hash.len() >= LARGE_HASH_FIELDS));
        let (old_size, was_large) = measure(hash);
        let old = Arc::make_mut(hash).replace(name, new);
        let (size, is_large) = measure(hash);
        self.resize(bucket, key, old_size, size);
        self.large_hashes = self.large_hashes + is_large - was_large;
        self.record(bucket, key, || Undo::Field(name.into(), old));
    }

    fn replace_expiry(&mut self, bucket: usize, key: &[u8], new: Time) {
        let old = std::mem::replace(&mut self.entry(bucket, key).expires, new);
        self.reschedule(bucket, key, old, new);
        self.record(bucket, key, || Undo::Expires(old));
    }

    fn entry(&mut self, bucket: usize, key: &[u8]) -> &mut Stored {
        self.buckets[bucket].get_mut(key).expect("callers have found the key")
    }

    fn reschedule(&mut self, bucket: usize, key: &[u8], old: Time, new: Time) {
        self.resize(bucket, key, size::of_expiry(key, old), size::of_expiry(key, new));
        if old != new && old != NEVER {
            self.expiring.remove(&(old, (bucket, key.into())));
        }
        if old != new && new != NEVER {
            self.expiring.insert((new, (bucket, key.into())));
        }
    }

    fn record(&mut self, bucket: usize, key: &[u8], undo: impl FnOnce() -> Undo) {
        if let Some(log) = &mut self.undo {
            log.push(((bucket, key.into()), undo()));
        }
    }
}
