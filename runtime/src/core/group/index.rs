//! The index of a core's groups: finds the slot of a group by its id, and lists groups in the order of their ids. Two
//! cores use that order to refer to many groups by a range of ids.

use crate::core::ids::Slot;
use raftyard_raft::GroupId;
use rustc_hash::FxHashMap;
use std::collections::BTreeMap;

/// The groups of a core.
#[derive(Debug, Default)]
pub(in crate::core) struct GroupIndex {
    slots: FxHashMap<GroupId, Slot>,
    /// Invariant: holds the same groups as `slots`.
    in_order: BTreeMap<GroupId, Slot>,
}

impl GroupIndex {
    pub(in crate::core) fn get(&self, group: &GroupId) -> Option<&Slot> {
        self.slots.get(group)
    }

    pub(in crate::core) fn contains_key(&self, group: &GroupId) -> bool {
        self.slots.contains_key(group)
    }

    pub(in crate::core) fn insert(&mut self, group: GroupId, slot: Slot) {
        self.slots.insert(group, slot);
        self.in_order.insert(group, slot);
    }

    pub(in crate::core) fn remove(&mut self, group: &GroupId) {
        self.slots.remove(group);
        self.in_order.remove(group);
    }

    pub(in crate::core) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(in crate::core) fn keys(&self) -> impl Iterator<Item = &GroupId> {
        self.in_order.keys()
    }

    /// The groups from `first` to `last`, both included.
    pub(in crate::core) fn between(&self, first: GroupId, last: GroupId) -> impl Iterator<Item = (GroupId, Slot)> + '_ {
        // `BTreeMap::range` panics if `last` is below `first`.
        let range = (first <= last).then(|| self.in_order.range(first..=last));
        range.into_iter().flatten().map(|(&group, &slot)| (group, slot))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn between_lists_an_inclusive_id_range_in_order() {
        let mut index = GroupIndex::default();
        for (slot, group) in [7, 2, 9, 4].into_iter().enumerate() {
            index.insert(GroupId(group), slot as Slot);
        }
        index.remove(&GroupId(4));
        let between = |first, last| index.between(GroupId(first), GroupId(last)).collect::<Vec<_>>();
        assert_eq!(between(2, 7), [(GroupId(2), 1), (GroupId(7), 0)]);
        assert_eq!(between(1, u64::MAX).len(), index.len());
        assert_eq!(between(9, 2), [], "an inverted range from a peer is empty");
    }
}
