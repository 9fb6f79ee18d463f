//! Checks that the history of the clients is linearizable.
//!
//! A write appends its number to its key, and every response is the key's whole value. The final value therefore gives the order of
//! the writes, and each response must be a prefix of it that includes everything that was seen before the request started.

use super::flaws::LEAKED_RESPONSE;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// The size of a write's number.
pub(super) const WRITE_BYTES: usize = size_of::<u16>();

#[derive(Debug, Default)]
pub(super) struct History {
    writes: u16,
    /// The longest value that any client has seen of each key.
    seen: BTreeMap<u8, Bytes>,
    /// The values that no client has written.
    preloaded: BTreeMap<u8, Bytes>,
    /// The writes that must never be applied.
    rejected: BTreeSet<Bytes>,
    /// The keys whose silent flaw counts as correct, because no sound copy is left.
    accepted_flaws: BTreeSet<u8>,
    /// How often a recovery has taken back writes of each key.
    losses: BTreeMap<u8, u32>,
    /// For each write, the lengths of the longest values that had been seen when the write started.
    seen_before: BTreeMap<Bytes, Vec<(u8, usize)>>,
}

/// A request in flight.
#[derive(Clone, Debug)]
pub(super) struct Started {
    pub(super) key: u8,
    /// The length of the longest value that had been seen.
    floor: usize,
    losses: Option<u32>,
    pub(super) write: Option<Bytes>,
}

impl History {
    /// Records a value that a key has before the clients start.
    pub(super) fn preload(&mut self, key: u8, value: Bytes) {
        self.preloaded.insert(key, value.clone());
        self.seen.insert(key, value);
    }

    /// Continues a key's history from its recovered value. Returns whether that lacks writes that a client has seen.
    pub(super) fn restart(&mut self, key: u8, value: Bytes) -> bool {
        let has_lost_writes = self.seen.get(&key).is_some_and(|seen| !value.starts_with(seen));
        if has_lost_writes {
            *self.losses.entry(key).or_default() += 1;
        }

        self.preload(key, value);
        has_lost_writes
    }

    pub(super) fn accept_flaw(&mut self, key: u8) {
        self.accepted_flaws.insert(key);
    }

    pub(super) fn is_flaw_accepted(&self, key: u8) -> bool {
        self.accepted_flaws.contains(&key)
    }

    pub(super) fn start(&mut self, key: u8, is_write: bool) -> Started {
        self.writes += u16::from(is_write);
        let write = is_write.then(|| Bytes::copy_from_slice(&self.writes.to_le_bytes()));
        if let Some(write) = &write {
            self.seen_before.insert(write.clone(), self.seen.iter().map(|(key, seen)| (*key, seen.len())).collect());
        }

        Started { key, floor: self.seen.get(&key).map_or(0, Bytes::len), losses: self.losses.get(&key).copied(), write }
    }

    pub(super) fn finish(&mut self, started: Started, value: &Bytes) -> Result<(), String> {
        let Started { key, floor, losses, write } = started;
        if losses != self.losses.get(&key).copied() {
            // The response may belong to the history before or after the recovery.
            return Ok(());
        }

        if *value == LEAKED_RESPONSE && write.is_some() && self.is_flaw_accepted(key) {
            // A session has kept this response until the operator has trusted its replica.
            return Ok(());
        }
        if *value == LEAKED_RESPONSE {
            return Err(format!("key {key}: a client has received a response from quarantined data"));
        }
        if value.len() < floor + write.as_ref().map_or(0, Bytes::len) {
            return Err(format!(
                "key {key}: a response has {} bytes, but {floor} were seen before its request",
                value.len()
            ));
        }
        if write.is_some_and(|write| !value.ends_with(&write)) {
            return Err(format!("key {key}: the response to a write does not end with that write"));
        }
        let seen = self.seen.entry(key).or_default();
        if !seen.starts_with(value) && !value.starts_with(seen) {
            return Err(format!("key {key} has two histories: {seen:?} and {value:?}"));
        }
        if value.len() > seen.len() {
            seen.clone_from(value);
        }
        Ok(())
    }

    /// Checks that values from one moment contain everything that a client had seen before any of their writes started.
    pub(super) fn check_moment(&self, values: &BTreeMap<u8, Bytes>) -> Result<(), String> {
        for (written, value) in values {
            // A write starts with all that was seen before the earlier writes, so each key's newest write is enough.
            let own =
                value.strip_prefix(&self.preloaded.get(written).cloned().unwrap_or_default()[..]).unwrap_or(value);
            let newest = own.rchunks_exact(WRITE_BYTES).max_by_key(|write| [write[1], write[0]]);
            let Some(seen) = newest.and_then(|write| self.seen_before.get(write)) else { continue };

            let is_missing = |(key, length): &&(u8, usize)| values.get(key).is_some_and(|value| value.len() < *length);
            if let Some((key, _)) = seen.iter().find(is_missing) {
                return Err(format!("key {written} has the write {newest:?}, but key {key} lacks an earlier write"));
            }
        }
        Ok(())
    }

    pub(super) fn reject(&mut self, started: Started) {
        self.rejected.extend(started.write);
    }

    /// Checks the final value of a key.
    pub(super) fn check(&self, key: u8, value: &Bytes) -> Result<(), String> {
        if self.seen.get(&key).is_some_and(|seen| !value.starts_with(seen)) {
            return Err(format!("key {key} has lost writes that a client has seen"));
        }
        let mut applied = BTreeSet::new();
        match value.chunks(WRITE_BYTES).find(|write| !applied.insert(*write) || self.rejected.contains(*write)) {
            Some(write) => Err(format!("key {key}: write {write:?} was applied twice, or although it was rejected")),
            None => Ok(()),
        }
    }
}
