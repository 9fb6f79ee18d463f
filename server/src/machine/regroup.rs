//! Reassembles a group for a backup, from the snapshots of the old and new groups of a resharding.
//!
//! Each slot comes from the newest generation that holds all of its keys. A new group that has received a slot has all
//! writes to that slot. If the new group has not received the slot, it has accepted no writes to it, so the old group has
//! them all, even if the slot is frozen there. The result is an ordinary snapshot that every release can restore.

use super::Machine;
use super::clock::{MARK_KEY, MARK_SLOT};
use super::keys::{Keys, NEVER, Stored, bucket_of};
use super::ownership::State;
use super::snapshot::{SnapshotReader, SnapshotWriter, VERSION_OF_HASHES};
use crate::slots::Slots;
use raftyard_node::GroupId;
use raftyard_node::machine::{SnapshotSink, SnapshotSource};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

/// The state of a group at one moment.
pub(crate) struct GroupCopy {
    group: GroupId,
    machine: Machine,
}

/// Keeps the last copy of each generation, because consecutive groups often need the same copy.
#[derive(Default)]
pub(crate) struct Assembler {
    copies: BTreeMap<u16, GroupCopy>,
}

/// The keys of some slots.
pub(crate) struct Assembled {
    keys: Keys,
    has_clock: bool,
    /// The slots that no group holds, in ascending order.
    pub(crate) missing: Vec<u16>,
}

/// Whether a snapshot's version proves that its group serves all of its slots.
pub(crate) fn is_whole(snapshot: &[&[u8]]) -> bool {
    snapshot.first().and_then(|chunk| chunk.first()).is_some_and(|version| *version <= VERSION_OF_HASHES)
}

impl GroupCopy {
    pub(crate) fn decode(group: GroupId, snapshot: &[&[u8]]) -> io::Result<GroupCopy> {
        let mut writer = SnapshotWriter::replacing(&Machine::of_group(group, None, None));
        snapshot.iter().try_for_each(|chunk| writer.write(chunk))?;
        Ok(GroupCopy { group, machine: writer.into_machine()? })
    }

    /// Whether a later generation may serve some of the group's slots.
    pub(crate) fn is_giving(&self) -> bool {
        matches!(self.machine.ownership.state, State::Giving { .. })
    }

    /// The slots that the group has received completely and has not started to delete.
    fn held(&self) -> Range<u16> {
        self.machine.ownership.retained().start..self.machine.ownership.awaited().start
    }
}

impl Assembler {
    /// Uses this copy instead of loading its group.
    pub(crate) fn insert(&mut self, slots: Slots, copy: GroupCopy) {
        self.copies.insert(slots.generation(), copy);
    }

    /// Collects the keys of `slots`. `generations` starts with the newest, and `load` returns `None` for a lost group.
    ///
    /// In a running cluster, slots are missing if they moved after the new group was copied and before the old group was
    /// copied. A repeated call then copies the new group again.
    pub(crate) fn assemble<E>(
        &mut self,
        slots: Range<u16>,
        generations: &[Slots],
        mut load: impl FnMut(GroupId) -> Result<Option<GroupCopy>, E>,
    ) -> Result<Assembled, E> {
        let mut result = Assembled { keys: Keys::new(), has_clock: false, missing: slots.collect() };
        for division in generations {
            let is_run = |one: &u16, next: &u16| {
                one + 1 == *next && division.index_of_slot(*one) == division.index_of_slot(*next)
            };
            for run in std::mem::take(&mut result.missing).chunk_by(is_run) {
                let group = division.group(division.index_of_slot(run[0]));
                let kept = self.copies.remove(&division.generation()).filter(|copy| copy.group == group);
                let Some(copy) = kept.map_or_else(|| load(group), |copy| Ok(Some(copy)))? else {
                    result.missing.extend(run);
                    continue;
                };
                let held = copy.held();
                result.missing.extend(run.iter().filter(|slot| !held.contains(slot)));
                result.add(&copy, held.start.max(run[0])..held.end.min(run[run.len() - 1] + 1));
                self.insert(*division, copy);
            }
        }
        if let Some(newest) = generations.first().filter(|_| !result.missing.is_empty()) {
            self.copies.remove(&newest.generation());
        }
        Ok(result)
    }
}

impl Assembled {
    pub(crate) fn snapshot(&self) -> impl SnapshotSource + use<> {
        SnapshotReader::new(&self.keys)
    }

    /// The result gets the clock of its first source. All keys keep the time of day at which they expire.
    fn add(&mut self, copy: &GroupCopy, slots: Range<u16>) {
        let (keys, source) = (&mut self.keys, &copy.machine.keys);
        if slots.is_empty() {
            return;
        }
        if !std::mem::replace(&mut self.has_clock, true) {
            keys.now = source.now;
            keys.replace(bucket_of(MARK_SLOT), MARK_KEY, source.get(MARK_SLOT, MARK_KEY).cloned());
        }
        let shift = source.lag().saturating_sub(keys.lag());
        for (bucket, key, stored) in source.in_slots(slots).filter(|(.., stored)| stored.expires > source.now) {
            let expires = match stored.expires {
                NEVER => NEVER,
                expires => expires.saturating_add_signed(shift).min(NEVER - 1),
            };
            keys.replace(bucket, key, Some(Stored { value: stored.value.clone(), expires }));
        }
    }
}
