//! A compact copy of the routes, in which a request finds its leader with few cache misses.

use crate::range::Descriptor;
use crate::range_map::{HEAD_BYTES, head_of};
use raftyard_node::{GroupId, NodeId};

/// Maximum number of partitions that get an index. Other requests wait while the index is built.
const PARTITIONS_MAX: usize = 16 << 10;

/// The index is empty after a change of the routes. It is built again after one lookup per partition, so frequent changes add
/// only a constant to the cost of a lookup.
#[derive(Debug, Default)]
pub(super) struct LeaderIndex {
    /// The [head](head_of) of each partition's first key, in ascending order.
    heads: Vec<u128>,
    /// Each partition and its leader, if the leader is known and the partition ends where the next one starts.
    leaders: Vec<Option<(GroupId, NodeId)>>,
    /// The number of lookups since the index was cleared.
    lookups: usize,
}

impl LeaderIndex {
    pub(super) fn clear(&mut self) {
        *self = LeaderIndex::default();
    }

    /// Counts a lookup, and returns whether the index should be built now.
    pub(super) const fn count_lookup(&mut self, partitions: usize) -> bool {
        self.lookups += 1;
        self.lookups == partitions && partitions <= PARTITIONS_MAX
    }

    /// `partitions` must be in the order of their keys.
    pub(super) fn build<'a>(&mut self, partitions: impl Iterator<Item = (&'a Descriptor, Option<NodeId>)>) {
        let mut partitions = partitions.peekable();
        while let Some((Descriptor { group, range, .. }, leader)) = partitions.next() {
            let is_adjacent = range.end.as_ref() == partitions.peek().map(|(next, _)| &next.range.start);
            self.heads.push(head_of(&range.start));
            self.leaders.push(leader.filter(|_| is_adjacent).map(|leader| (*group, leader)));
        }
    }

    /// Returns `None` if only the routes can tell.
    pub(super) fn find(&self, key: &[u8]) -> Option<(GroupId, NodeId)> {
        let head = head_of(key);
        let index = self.heads.partition_point(|start| *start <= head).checked_sub(1)?;
        self.leaders[index].filter(|_| key.len() < HEAD_BYTES || self.heads[index] < head)
    }
}
