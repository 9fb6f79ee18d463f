//! The groups of a cluster, and which of them serves each slot.
//!
//! A resharding creates a new generation of groups, and moves the slots to it in ascending order. A single number, the
//! [`Boundary`], therefore determines where every slot is. `docs/internals/resharding.md` describes the protocol.

use crate::slots::{SLOTS, Slots};
use raftyard_node::GroupId;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};

/// The groups of a cluster. Their indexes count the current groups first, then the next groups, and the topology group
/// last. An index is therefore meaningful only together with its layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Layout {
    pub(crate) current: Slots,
    /// The groups to which a resharding is moving the slots.
    pub(crate) next: Option<Slots>,
    /// The highest generation that has been used, also by a resharding that was cancelled.
    generation_max: u16,
    topology_group: u64,
}

impl Layout {
    /// The layout of a cluster that has never been resharded.
    pub(crate) fn new(slots: Slots) -> Layout {
        Layout { current: slots, next: None, generation_max: 0, topology_group: slots.group(slots.groups().into()).0 }
    }

    /// The layout during a resharding to this number of groups. Returns `None` if all generations have been used.
    pub(crate) fn with_next(self, groups: u16) -> Option<Layout> {
        let generation_max = self.generation_max.checked_add(1)?;
        Some(Layout { next: Some(Slots::new(groups).with_generation(generation_max)), generation_max, ..self })
    }

    /// The layout after a resharding has been cancelled.
    pub(crate) fn without_next(self) -> Layout {
        Layout { next: None, ..self }
    }

    /// The layout after a resharding has finished.
    pub(crate) fn finished(self) -> Layout {
        Layout { current: self.next.unwrap_or(self.current), next: None, ..self }
    }

    pub(crate) fn was_resharded(self) -> bool {
        self.generation_max > 0
    }

    /// The number of groups that hold slots, which is also the index of the topology group.
    pub(crate) fn groups(self) -> usize {
        self.generations().map(|(indexes, _)| indexes.len()).sum()
    }

    /// The current and the next groups, each with their indexes.
    pub(crate) fn generations(self) -> impl DoubleEndedIterator<Item = (Range<usize>, Slots)> {
        let current = usize::from(self.current.groups());
        let next = self.next.map(|next| (current..current + usize::from(next.groups()), next));
        [(0..current, self.current)].into_iter().chain(next)
    }

    pub(crate) fn group(self, group_index: usize) -> GroupId {
        let found = self.generations().find(|(indexes, _)| indexes.contains(&group_index));
        found.map_or(GroupId(self.topology_group), |(indexes, slots)| slots.group(group_index - indexes.start))
    }

    /// The inverse of [`group`](Layout::group).
    pub(crate) fn index_of(self, group: GroupId) -> Option<usize> {
        let found =
            self.generations().find_map(|(indexes, slots)| Some(indexes.start + slots.index_with_slots(group)?));
        found.or_else(|| (group.0 == self.topology_group).then(|| self.groups()))
    }

    /// Whether a resharding has replaced a group, or has created it and was then cancelled. A group of a later
    /// generation is not obsolete, because this layout may be outdated.
    pub(crate) fn is_obsolete(self, group: GroupId) -> bool {
        let is_past = Slots::from_group_id(group).is_some_and(|slots| slots.generation() <= self.generation_max);
        self.was_resharded() && is_past && self.index_of(group).is_none()
    }

    /// The number of slots that are known to have moved to the next groups.
    pub(crate) fn moved_slots(self, boundary: &Boundary) -> u16 {
        self.next.map_or(0, |next| boundary.of(next))
    }

    /// The index of the group that serves a slot, as far as this node knows.
    pub(crate) fn index_of_slot(self, slot: u16, boundary: &Boundary) -> usize {
        match self.next.filter(|next| slot < boundary.of(*next)) {
            Some(next) => usize::from(self.current.groups()) + next.index_of_slot(slot),
            None => self.current.index_of_slot(slot),
        }
    }

    /// The index and the slots of each group that serves any slot, in the order of the slots.
    pub(crate) fn served(self, moved_slots: u16) -> impl Iterator<Item = (usize, Range<u16>)> {
        let of_generation = move |(indexes, slots): (Range<usize>, Slots)| {
            let (min, max) = if slots == self.current { (moved_slots, SLOTS) } else { (0, moved_slots) };
            indexes.enumerate().map(move |(position, group_index)| {
                let range = slots.half_open_range(position);
                (group_index, range.start.max(min)..range.end.min(max))
            })
        };
        self.generations().rev().flat_map(of_generation).filter(|(_, range)| !range.is_empty())
    }
}

impl Default for Layout {
    fn default() -> Layout {
        Layout::new(Slots::new(1))
    }
}

/// How far the latest resharding has come: a generation, and the number of slots that its groups have received.
///
/// The value only grows. It may lag behind the groups, but it is never ahead of them.
#[derive(Debug, Default)]
pub(crate) struct Boundary {
    encoded: AtomicU32,
    pieces: AtomicU32,
}

impl Boundary {
    /// A number that grows while a large slot is copied or deleted. The boundary stands still during that time.
    pub(crate) fn pieces(&self) -> u32 {
        self.pieces.load(Ordering::Relaxed)
    }

    pub(crate) fn count_piece(&self) {
        self.pieces.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn merge_pieces(&self, pieces: u32) {
        self.pieces.fetch_max(pieces, Ordering::Relaxed);
    }

    /// Records that the groups of a generation have received all slots below `slot`.
    pub(crate) fn advance(&self, slots: Slots, slot: u16) {
        self.merge(u32::from(slots.generation()) << 16 | u32::from(slot));
    }

    /// The number of slots that the groups of a generation are known to have received. The progress of a later
    /// generation proves nothing, because this generation may have been cancelled.
    pub(crate) fn of(&self, slots: Slots) -> u16 {
        let encoded = self.encode();
        if encoded >> 16 == u32::from(slots.generation()) { (encoded as u16).min(SLOTS) } else { 0 }
    }

    /// The value for another node's [`merge`](Boundary::merge).
    pub(crate) fn encode(&self) -> u32 {
        self.encoded.load(Ordering::Acquire)
    }

    pub(crate) fn merge(&self, encoded: u32) {
        // All cores read the value, so it is written only when it grows.
        if self.encode() < encoded {
            self.encoded.fetch_max(encoded, Ordering::AcqRel);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resharding(from: u16, to: u16) -> Layout {
        Layout::new(Slots::new(from)).with_next(to).expect("the first generation")
    }

    #[test]
    fn every_slot_is_served_by_the_one_group_that_requests_are_routed_to() {
        for (from, to, moved) in [(1, 3, 0), (3, 1, 5462), (7, 64, 9000), (SLOTS, SLOTS - 1, 1), (2, 5, SLOTS)] {
            let (layout, boundary) = (resharding(from, to), Boundary::default());
            boundary.advance(layout.next.expect("a resharding"), moved);
            let mut next = 0;
            for (group_index, range) in layout.served(moved) {
                assert_eq!(std::mem::replace(&mut next, range.end), range.start);
                assert!(range.into_iter().all(|slot| layout.index_of_slot(slot, &boundary) == group_index));
            }
            assert_eq!(next, SLOTS);
            assert!((0..=layout.groups()).all(|index| layout.index_of(layout.group(index)) == Some(index)));
        }
    }

    #[test]
    fn only_groups_of_past_generations_are_obsolete() {
        let during = resharding(4, 4);
        let (before, after, cancelled) = (Layout::new(Slots::new(4)), during.finished(), during.without_next());
        let obsolete =
            |layout: Layout| Vec::from_iter((0..=8).filter(|index| layout.is_obsolete(during.group(*index))));
        assert_eq!(
            [before, during, after, cancelled].map(obsolete),
            [vec![], vec![], vec![0, 1, 2, 3], vec![4, 5, 6, 7]]
        );
        assert!(!before.is_obsolete(Slots::new(5).group(0)));
    }

    #[test]
    fn the_boundary_of_one_resharding_does_not_count_for_another() {
        let (boundary, generation) = (Boundary::default(), |number| Slots::new(1).with_generation(number));
        boundary.advance(generation(2), 7);
        boundary.advance(generation(1), 9);
        assert_eq!([1, 2, 3].map(|number| boundary.of(generation(number))), [0, 7, 0]);
    }
}
