//! Estimates the space that a node would gain from new copies of its replicas. This module performs no I/O.
//!
//! A replica that has stopped for lack of space never reaches the deletions that follow in its log. Its data is then
//! larger than the size that the partition's leader reports.

use crate::catalog::Entry;
use crate::range::map::RangeMap;
use raftyard_node::NodeId;

/// The size of the partitions that have a member on `node`, or `None` if one of them has not been measured.
pub(super) fn listed_bytes(entries: &RangeMap<Entry>, node: NodeId) -> Option<u64> {
    let mut bytes = 0_u64;
    for entry in entries.values().filter(|entry| entry.members.configuration.member_on(node).is_some()) {
        bytes = bytes.saturating_add(entry.usage?.bytes);
    }
    Some(bytes)
}

/// A leader reports no growth of up to a quarter, so a smaller difference proves no deletion.
pub(super) const fn excess_bytes(stored: u64, listed: u64) -> u64 {
    let excess = stored.saturating_sub(listed);
    if excess > listed / 4 { excess } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_that_was_not_reported_is_not_outdated_data() {
        assert_eq!([50, 100, 125, 200].map(|stored| excess_bytes(stored, 100)), [0, 0, 0, 100]);
    }
}
