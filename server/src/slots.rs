//! The assignment of slots to groups. It depends only on the number of groups, which is part of every group's id. So
//! nodes with different settings have no group in common, and can't disagree about where a key belongs.

use raftyard_node::GroupId;
use serde::{Deserialize, Serialize};
use std::ops::{Range, RangeInclusive};

/// The number of slots in a cluster, as the protocol defines it.
pub(super) const SLOTS: u16 = 16384;

/// Returns the hash slot of a key, as the Redis Cluster specification defines it.
///
/// Replicas and clients must agree on the result, so it must never change.
pub(super) fn key_slot(key: &[u8]) -> u16 {
    crc16::State::<crc16::XMODEM>::calculate(hash_tag(key).unwrap_or(key)) % SLOTS
}

/// Returns the bytes between the first `{` and the next `}`, unless there are none.
fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let rest = &key[key.iter().position(|byte| *byte == b'{')? + 1..];
    let length = rest.iter().position(|byte| *byte == b'}')?;
    (length > 0).then(|| &rest[..length])
}

/// How the slots are divided among groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Slots {
    groups: u16,
    /// Zero for the groups that a cluster is bootstrapped with. Each resharding creates groups with a higher generation.
    generation: u16,
}

impl Slots {
    /// # Panics
    /// If there are no groups, or more groups than slots.
    pub(super) fn new(groups: u16) -> Slots {
        assert!((1..=SLOTS).contains(&groups), "options are checked");
        Slots { groups, generation: 0 }
    }

    pub(super) fn with_generation(self, generation: u16) -> Slots {
        Slots { generation, ..self }
    }

    /// The division that the id of an existing group implies; `None` if the group does not belong to this program.
    pub(super) fn from_group_id(group: GroupId) -> Option<Slots> {
        let groups = u16::try_from(group.0 >> 32).ok().filter(|groups| (1..=SLOTS).contains(groups))?;
        Some(Slots { groups, generation: (group.0 >> 16) as u16 })
    }

    pub(super) fn groups(self) -> u16 {
        self.groups
    }

    pub(super) fn generation(self) -> u16 {
        self.generation
    }

    /// The index of the group that has a slot.
    pub(super) fn index_of_slot(self, slot: u16) -> usize {
        usize::from(slot) * usize::from(self.groups) / usize::from(SLOTS)
    }

    /// The slots of a group.
    pub(super) fn range(self, group_index: usize) -> RangeInclusive<u16> {
        let begin = |group_index: usize| (group_index * usize::from(SLOTS)).div_ceil(usize::from(self.groups)) as u16;
        begin(group_index)..=begin(group_index + 1) - 1
    }

    /// As [`range`](Slots::range), but without the end.
    pub(super) fn half_open_range(self, group_index: usize) -> Range<u16> {
        let (first, last) = self.range(group_index).into_inner();
        first..last + 1
    }

    /// The index of a group that holds slots. Returns `None` for the topology group.
    pub(super) fn index_with_slots(self, group: GroupId) -> Option<usize> {
        self.index_of(group).filter(|group_index| *group_index < usize::from(self.groups))
    }

    /// The inverse of [`group`](Slots::group).
    pub(super) fn index_of(self, group: GroupId) -> Option<usize> {
        let group_index = group.0.checked_sub(self.group(0).0)?;
        (group_index <= u64::from(self.groups)).then_some(group_index as usize)
    }

    /// The id of the group at an index. In generation 0, the index after the last group belongs to the topology group.
    pub(super) fn group(self, group_index: usize) -> GroupId {
        GroupId(u64::from(self.groups) << 32 | u64::from(self.generation) << 16 | (group_index as u64 + 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_hash_tag_determines_the_slot_and_only_if_it_is_not_empty() {
        for (key, slot) in [
            ("", 0),
            ("123456789", 12739),
            ("foo", 12182),
            ("{foo}", 12182),
            ("a{foo}b{bar}", 12182),
            ("}{foo}}", 12182),
            ("{{foo}}", 13308),
            ("{}{foo}", 2263),
            ("{foo", 13308),
            ("foo{", 7673),
            ("foo}", 15679),
        ] {
            assert_eq!(key_slot(key.as_bytes()), slot, "{key}");
        }
    }

    #[test]
    fn every_slot_is_in_one_group_and_groups_have_equal_sizes() {
        for groups in [1, 2, 3, 7, 64, 1000, SLOTS - 1, SLOTS] {
            let slots = Slots::new(groups);
            let mut next = 0;
            for group_index in 0..usize::from(groups) {
                let range = slots.range(group_index);
                assert_eq!(*range.start(), next);
                assert!(
                    range.clone().all(|slot| slots.index_of_slot(slot) == group_index),
                    "{groups} groups, {group_index}"
                );
                assert!(range.len().abs_diff(usize::from(SLOTS / groups)) <= 1);
                assert_eq!(Slots::from_group_id(slots.group(group_index)), Some(slots));
                next = range.end() + 1;
            }
            assert_eq!(next, SLOTS);
        }
        assert_eq!(Slots::from_group_id(GroupId(7)), None);
    }
}
