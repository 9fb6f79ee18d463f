//! The index of a core's groups: finds the row of a group by its id, and lists groups in the order of their ids. Two
//! cores use that order to refer to many groups by a range of ids.

use crate::core::ids::Row;
use raftyard_raft::GroupId;
use rustc_hash::FxHashMap;
use std::collections::BTreeMap;

/// Marks an id without a group in [`GroupIndex::dense`].
const VACANT: Row = Row::MAX;
/// The array of rows grows to at most this many ids per group. With consecutive ids, that is enough for a node with 16 cores.
const DENSE_IDS_PER_GROUP_MAX: u64 = 32;

/// The groups of a core.
#[derive(Debug, Default)]
pub(in crate::core) struct GroupIndex {
    /// The rows of the groups with low ids, indexed by id. Most programs number their groups consecutively. The array is then much
    /// smaller than a hash table, and a lookup has at most one cache miss instead of two.
    dense: Vec<Row>,
    /// The rows of the groups whose ids are beyond `dense`.
    sparse: FxHashMap<GroupId, Row>,
    /// Invariant: holds the same groups as `dense` and `sparse` together.
    in_order: BTreeMap<GroupId, Row>,
}

impl GroupIndex {
    #[inline(always)]
    pub(in crate::core) fn get(&self, group: &GroupId) -> Option<&Row> {
        match self.dense.get(position(*group)) {
            Some(&VACANT) => None,
            Some(row) => Some(row),
            None => self.sparse.get(group),
        }
    }

    pub(in crate::core) fn contains_key(&self, group: &GroupId) -> bool {
        self.get(group).is_some()
    }

    pub(in crate::core) fn insert(&mut self, group: GroupId, row: Row) {
        self.in_order.insert(group, row);
        match self.dense.get_mut(position(group)) {
            Some(element) => *element = row,
            None => _ = self.sparse.insert(group, row),
        }
        self.extend_dense();
    }

    /// Moves groups into the array, as far as the number of groups allows. The result does not depend on the order of insertions.
    fn extend_dense(&mut self) {
        let limit = self.len() as u64 * DENSE_IDS_PER_GROUP_MAX;
        let beyond = self.in_order.range(GroupId(self.dense.len() as u64)..);
        for (group, &row) in beyond.take_while(|(group, _)| group.0 < limit) {
            self.sparse.remove(group);
            self.dense.resize(position(*group), VACANT);
            self.dense.push(row);
        }
    }

    pub(in crate::core) fn remove(&mut self, group: &GroupId) {
        self.in_order.remove(group);
        match self.dense.get_mut(position(*group)) {
            Some(element) => *element = VACANT,
            None => _ = self.sparse.remove(group),
        }
    }

    pub(in crate::core) fn len(&self) -> usize {
        self.in_order.len()
    }

    pub(in crate::core) fn keys(&self) -> impl Iterator<Item = &GroupId> {
        self.in_order.keys()
    }

    /// The groups from `first` to `last`, both included.
    pub(in crate::core) fn between(&self, first: GroupId, last: GroupId) -> impl Iterator<Item = (GroupId, Row)> + '_ {
        // `BTreeMap::range` panics if `last` is below `first`.
        let range = (first <= last).then(|| self.in_order.range(first..=last));
        range.into_iter().flatten().map(|(&group, &row)| (group, row))
    }
}

#[inline(always)]
fn position(group: GroupId) -> usize {
    usize::try_from(group.0).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn between_lists_an_inclusive_id_range_in_order() {
        let mut index = GroupIndex::default();
        for (row, group) in [7, 2, 9, 4].into_iter().enumerate() {
            index.insert(GroupId(group), row as Row);
        }
        index.remove(&GroupId(4));
        let between = |first, last| index.between(GroupId(first), GroupId(last)).collect::<Vec<_>>();
        assert_eq!(between(2, 7), [(GroupId(2), 1), (GroupId(7), 0)]);
        assert_eq!(between(1, u64::MAX).len(), index.len());
        assert_eq!(between(9, 2), [], "an inverted range from a peer is empty");
    }

    #[test]
    fn lookups_match_a_map_while_groups_move_into_the_array() {
        let (mut index, mut expected, mut random) =
            (GroupIndex::default(), BTreeMap::new(), raftyard_testkit::Rng::new(1));
        let ids: Vec<GroupId> = (1..200).map(|n| n * n).chain([1 << 32, u64::MAX]).map(GroupId).collect();
        for row in 0..2000 {
            let group = ids[random.index(ids.len())];
            if random.chance(70) {
                index.insert(group, row);
                expected.insert(group, row);
            } else {
                index.remove(&group);
                expected.remove(&group);
            }
            assert!(ids.iter().all(|group| index.get(group) == expected.get(group)), "step {row}");
        }
        assert!((1000..=ids.len() * DENSE_IDS_PER_GROUP_MAX as usize).contains(&index.dense.len()));
    }

    #[test]
    fn consecutive_ids_need_no_hash_table_even_if_they_are_inserted_in_descending_order() {
        let mut index = GroupIndex::default();
        (1..=1000).rev().for_each(|id| index.insert(GroupId(id), id as Row));
        assert_eq!((index.dense.len(), index.sparse.len()), (1001, 0));
    }
}
