//! What a node knows about the stores of its peers and about its own, and which partitions are full as a result.

use crate::erased::OrderedMap;
use raftyard_node::{Configuration, NodeId};
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fill {
    HasSpace,
    Full,
    /// The node has not replied to the last call.
    Silent,
}

/// Each value has the time of its first report. A node is missing if it has not been asked since the last time at which nothing was full.
#[derive(Debug, Default)]
pub(super) struct Fills(OrderedMap<NodeId, (Fill, Duration)>);

impl Fill {
    pub(super) const fn new(is_full: bool) -> Fill {
        if is_full { Fill::Full } else { Fill::HasSpace }
    }
}

impl Fills {
    pub(super) fn of(&self, node: NodeId) -> Option<Fill> {
        self.0.get(&node).map(|(fill, _)| *fill)
    }

    /// Returns whether the value is new.
    pub(super) fn set(&mut self, node: NodeId, fill: Fill, now: Duration) -> bool {
        let is_new = self.of(node) != Some(fill);
        if is_new {
            self.0.insert(node, (fill, now));
        }
        is_new
    }

    pub(super) fn retain(&mut self, keep: impl Fn(NodeId) -> bool) {
        self.0.retain(|node, _| keep(*node));
    }

    pub(super) fn has_full_node(&self) -> bool {
        self.0.values().any(|(fill, _)| *fill == Fill::Full)
    }

    /// Returns the flag that a partition should have. Both changes need evidence, so a new leader keeps the flag.
    ///
    /// A minority of full stores stops no writes, unless the partition needs one of those stores for its majority.
    ///
    /// The stores free deleted data at different times, and new writes would overrun the last one. While a voter is
    /// full, the flag therefore stays unless a majority has had space since `grace_start`.
    pub(super) fn is_partition_full(&self, members: &Configuration, was_full: bool, grace_start: Duration) -> bool {
        let report_of = |replica| self.0.get(&members.node_of(replica)?).copied();
        let mut voters = members.voters().chain(members.outgoing());
        let has_full_voter = voters.any(|voter| self.of(voter.node) == Some(Fill::Full));

        if was_full {
            let counts = |(fill, since)| fill == Fill::HasSpace && (!has_full_voter || since <= grace_start);
            return !members.has_quorum(|replica| report_of(replica).is_some_and(counts));
        }

        has_full_voter && !members.has_quorum(|replica| matches!(report_of(replica), None | Some((Fill::HasSpace, _))))
    }
}

#[cfg(test)]
mod tests {
    use super::Fill::{Full, HasSpace, Silent};
    use super::*;
    use crate::steps::tests::status;

    /// The flag of a partition with three voters and a learner, if the flag was clear and if it was set.
    fn flags(known: &[Fill]) -> [bool; 2] {
        flags_since(known, Duration::ZERO)
    }

    fn flags_since(known: &[Fill], since: Duration) -> [bool; 2] {
        let fills = Fills((1..).map(NodeId).zip(known.iter().map(|fill| (*fill, since))).collect());
        let members = status(&[1, 2, 3], &[4], 0).configuration;
        [false, true].map(|was_full| fills.is_partition_full(&members, was_full, Duration::ZERO))
    }

    #[test]
    fn new_space_clears_the_flag_at_once_only_if_no_voter_is_full() {
        let just_now = Duration::from_secs(1);

        assert_eq!(flags_since(&[Full, HasSpace, HasSpace], just_now), [false, true]);
        assert_eq!(flags_since(&[Silent, HasSpace, HasSpace, Full], just_now), [false; 2]);
    }

    #[test]
    fn a_partition_is_full_unless_a_majority_has_space() {
        assert_eq!(flags(&[Full, HasSpace, HasSpace, Full]), [false; 2]);
        assert_eq!(flags(&[Full, Full, HasSpace, HasSpace]), [true; 2]);
        assert_eq!(flags(&[HasSpace, Full, Silent]), [true; 2]);
    }

    #[test]
    fn the_flag_does_not_change_without_evidence() {
        for known in [&[][..], &[HasSpace], &[HasSpace, Full], &[HasSpace, Silent, Silent, Full]] {
            assert_eq!(flags(known), [false, true], "{known:?}");
        }
    }
}
