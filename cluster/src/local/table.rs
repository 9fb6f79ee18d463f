//! The records of the local partitions, as they were last committed to the store.

use crate::partition::{Phase, Record};
use crate::range::{Descriptor, KeyRange};
use bytes::Bytes;
use raftyard_node::GroupId;
use raftyard_node::entries::LogPosition;
use rustc_hash::FxHashMap;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// A partition whose data is on this node.
#[derive(Clone, Debug)]
pub(crate) struct Hosted {
    pub(crate) record: Arc<Record>,
    pub(crate) position: LogPosition,
    /// Whether the replica was destroyed while its record had to stay.
    pub(crate) is_detached: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Table {
    partitions: FxHashMap<GroupId, Hosted>,
    /// The partitions that own keys, by their first key.
    owners: BTreeMap<Bytes, GroupId>,
}

impl Table {
    pub(crate) fn get(&self, group: GroupId) -> Option<&Hosted> {
        self.partitions.get(&group)
    }

    /// All partitions, in no particular order.
    pub(crate) fn values(&self) -> impl Iterator<Item = &Hosted> {
        self.partitions.values()
    }

    /// The partitions that own keys, in the order of their keys.
    pub(crate) fn owners(&self) -> impl Iterator<Item = &Hosted> {
        self.owners.values().map(|group| &self.partitions[group])
    }

    /// The partitions that own a key in `range`.
    pub(crate) fn overlapping<'a>(&'a self, range: &'a KeyRange) -> impl Iterator<Item = GroupId> + 'a {
        let before = self.owners.range::<[u8], _>((Bound::Unbounded, Bound::Excluded(&range.start[..]))).next_back();
        let candidates =
            before.into_iter().chain(self.owners.range::<[u8], _>(range.bounds())).map(|(_, group)| *group);
        candidates.filter(|group| self.partitions[group].record.descriptor.range.overlaps(range))
    }

    /// Whether a partition is a frozen source that the local replica of its target may still absorb.
    pub(crate) fn is_pinned(&self, group: GroupId) -> bool {
        let Some(Phase::Frozen(attempt)) = self.get(group).map(|source| source.record.phase) else { return false };
        self.get(attempt.target).is_some_and(|target| target.record.phase == Phase::Merging(attempt))
    }

    /// The local partition that a target is about to absorb.
    pub(super) fn source_of(&self, target: GroupId) -> Option<&Descriptor> {
        let Phase::Merging(attempt) = self.get(target)?.record.phase else { return None };
        self.get(attempt.source).map(|source| &source.record.descriptor)
    }

    /// Replaces or removes a partition. Returns whether anything but its position and its horizon has changed.
    pub(super) fn set(&mut self, group: GroupId, hosted: Option<Hosted>) -> bool {
        if let (Some(old), Some(new)) = (self.partitions.get_mut(&group), &hosted)
            && old.is_detached == new.is_detached
            && (Arc::ptr_eq(&old.record, &new.record)
                || (&old.record.descriptor, &old.record.members, old.record.phase)
                    == (&new.record.descriptor, &new.record.members, new.record.phase))
        {
            old.clone_from(new);
            return false;
        }
        if let Some(old) = self.partitions.remove(&group)
            && self.owners.get(&old.record.descriptor.range.start) == Some(&group)
        {
            self.owners.remove(&old.record.descriptor.range.start);
        }
        if let Some(hosted) = hosted {
            if hosted.record.phase != Phase::Merged {
                self.owners.insert(hosted.record.descriptor.range.start.clone(), group);
            }
            self.partitions.insert(group, hosted);
        }
        true
    }
}
