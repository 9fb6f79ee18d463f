//! Operations on whole slots and groups. None of them visits keys that its caller has not asked for.

use super::{Keys, NEVER, Stored, WATCHES, bucket_of, is_mark};
use crate::machine::background;
use crate::machine::clock::{MARK_KEY, MARK_SLOT};
use crate::machine::map::Tagged;
use crate::slots::{SLOTS, key_slot};
use std::collections::BTreeSet;
use std::mem;
use std::ops::Range;

const _: () = assert!(SLOTS as usize / WATCHES <= u64::BITS as usize);

/// The tag distinguishes the slots of a bucket.
impl Tagged for Stored {
    fn tag(key: &[u8]) -> u8 {
        tag_of(key_slot(key))
    }
}

fn tag_of(slot: u16) -> u8 {
    (usize::from(slot % SLOTS) / WATCHES) as u8
}

impl Keys {
    /// A point-in-time copy that is only for reading, because it lacks the index of expiry times and the slots' sizes.
    pub(in crate::machine) fn view(&self) -> Keys {
        Keys {
            buckets: self.buckets.clone(),
            expiring: BTreeSet::new(),
            missed: 0.into(),
            slot_sizes: Default::default(),
            undo: None,
            ..*self
        }
    }

    /// Removes all keys of clients. Missing keys stay watched, unless more than `watches_max` keys are watched.
    pub(in crate::machine) fn flush(&mut self, watches_max: usize) {
        let old = mem::replace(self, Keys::new());
        self.now = old.now;
        self.replace(bucket_of(MARK_SLOT), MARK_KEY, old.get(MARK_SLOT, MARK_KEY).cloned());
        if old.buckets[WATCHES].len() <= watches_max {
            for (key, token) in old.buckets[WATCHES].iter().filter(|(key, _)| old.get(key_slot(key), key).is_none()) {
                self.replace(WATCHES, key, Some(token.clone()));
            }
        }
    }

    /// Those of some slots that may have keys, in ascending order.
    pub(in crate::machine) fn occupied_slots(&self, slots: Range<u16>) -> Vec<u16> {
        let mut occupied = Vec::new();
        for first in slots.clone().take(WATCHES) {
            let mut tags = self.buckets[bucket_of(first)].tags() >> tag_of(first);
            while tags != 0 {
                let slot = first + tags.trailing_zeros() as u16 * WATCHES as u16;
                occupied.extend((slot < slots.end).then_some(slot));
                tags &= tags - 1;
            }
        }
        occupied.sort_unstable();
        occupied
    }

    /// The client keys of a slot from a position on, including expired keys, each with its position.
    pub(in crate::machine) fn in_slot(&self, slot: u16, from: u32) -> impl Iterator<Item = (u32, &[u8], &Stored)> {
        let entries = self.buckets[bucket_of(slot)].iter_from(from, 1 << tag_of(slot));
        entries.filter(move |(_, key, _)| !is_mark(bucket_of(slot), key))
    }

    /// The client keys of some slots in the order of the slots, including expired keys, each with its bucket.
    pub(in crate::machine) fn in_slots(&self, slots: Range<u16>) -> impl Iterator<Item = (usize, &[u8], &Stored)> {
        let of_slot = |slot| self.in_slot(slot, 0).map(move |(_, key, stored)| (bucket_of(slot), key, stored));
        self.occupied_slots(slots).into_iter().flat_map(of_slot)
    }

    /// Adds the keys of another group. Each key keeps its remaining TTL, because the groups have different clocks.
    pub(in crate::machine) fn absorb(&mut self, other: &Keys) {
        self.rank = self.rank.max(other.rank);
        for (bucket, key, stored) in other.in_slots(0..SLOTS).filter(|(.., stored)| stored.expires > other.now) {
            let expires = match stored.expires {
                NEVER => NEVER,
                expires => self.now.saturating_add(expires - other.now).min(NEVER - 1),
            };
            self.replace(bucket, key, Some(Stored { value: stored.value.clone(), expires }));
        }
    }
}

impl Drop for Keys {
    fn drop(&mut self) {
        background::free((mem::take(&mut self.buckets), mem::take(&mut self.expiring)), self.size);
    }
}
