//! What a node knows about the stores of its peers and about its own, and which partitions are full as a result.

use crate::erased::OrderedMap;
use raftyard_node::{Configuration, NodeId};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fill {
    HasSpace,
    Full,
    /// The node has not replied to the last call.
    Silent,
}

/// A node is missing if it has not been asked since the last time at which nothing was full.
#[derive(Debug, Default)]
pub(super) struct Fills(OrderedMap<NodeId, Fill>);

impl Fill {
    pub(super) const fn new(is_full: bool) -> Fill {
        if is_full { Fill::Full } else { Fill::HasSpace }
    }
}

impl Fills {
    pub(super) fn of(&self, node: NodeId) -> Option<Fill> {
        self.0.get(&node).copied()
    }

    /// Returns whether the value is new.
    pub(super) fn set(&mut self, node: NodeId, fill: Fill) -> bool {
        self.0.insert(node, fill) != Some(fill)
    }

    pub(super) fn retain(&mut self, keep: impl Fn(NodeId) -> bool) {
        self.0.retain(|node, _| keep(*node));
    }

    pub(super) fn has_full_node(&self) -> bool {
        self.0.values().any(|fill| *fill == Fill::Full)
    }

    /// Returns the flag that a partition should have. Both changes need evidence, so a new leader keeps the flag.
    ///
    /// A minority of full stores stops no writes, unless the partition needs one of those stores for its majority.
    pub(super) fn is_partition_full(&self, members: &Configuration, was_full: bool) -> bool {
        let fill_of = |replica| self.of(members.node_of(replica)?);
        if was_full {
            return !members.has_quorum(|replica| fill_of(replica) == Some(Fill::HasSpace));
        }

        let mut voters = members.voters().chain(members.outgoing());
        voters.any(|voter| self.of(voter.node) == Some(Fill::Full))
            && !members.has_quorum(|replica| matches!(fill_of(replica), None | Some(Fill::HasSpace)))
    }
}

#[cfg(test)]
mod tests {
    use super::Fill::{Full, HasSpace, Silent};
    use super::*;
    use crate::steps::tests::status;

    /// The flag of a partition with three voters and a learner, if the flag was clear and if it was set.
    fn flags(known: &[Fill]) -> [bool; 2] {
        let fills = Fills((1..).map(NodeId).zip(known.iter().copied()).collect());
        [false, true].map(|was_full| fills.is_partition_full(&status(&[1, 2, 3], &[4], 0).configuration, was_full))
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
