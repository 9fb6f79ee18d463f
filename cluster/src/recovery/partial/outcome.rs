//! The operator's view of a recovery in a running cluster.

use super::Assessment;
use crate::erased::OrderBy;
use crate::recovery::RecoveredRange;
use crate::recovery::choice::Choice;
use crate::recovery::coverage::Unclaimed;
use crate::recovery::plan::write_losses;
use raftyard_node::NodeId;
use std::collections::BTreeSet;
use std::fmt;

/// The ranges that [`Cluster::recover_partitions`](crate::Cluster::recover_partitions) would recover or has recovered.
/// Print it to see what they may lose.
#[derive(Clone, Debug)]
pub struct PartialRecovery {
    lost: Vec<NodeId>,
    choices: Vec<Choice>,
}

impl PartialRecovery {
    /// Returns the nodes that the recovery bans, in ascending order.
    #[must_use]
    pub fn lost_nodes(&self) -> &[NodeId] {
        &self.lost
    }

    /// Returns the ranges that may lose acknowledged writes, in the order of their keys.
    pub fn ranges(&self) -> impl Iterator<Item = RecoveredRange<'_>> {
        self.choices.iter().map(|choice| RecoveredRange {
            range: &choice.range,
            nodes: &choice.nodes,
            condition: choice.condition,
            commands_skipped: choice.commands_skipped,
            differs: choice.differs,
            has_newer_quarantined_copy: choice.has_newer_quarantined_copy,
        })
    }

    pub(crate) fn new(lost: &BTreeSet<NodeId>) -> PartialRecovery {
        PartialRecovery { lost: lost.iter().copied().collect(), choices: Vec::new() }
    }

    /// Adds the choices of another round. They replace any earlier choices for the same keys.
    pub(crate) fn add(&mut self, assessment: &Assessment) {
        let earlier = std::mem::take(&mut self.choices);
        let mut unclaimed = Unclaimed::all();

        for choice in assessment.choices().chain(&earlier) {
            let ranges = unclaimed.claim(&choice.range);
            self.choices.extend(ranges.into_iter().map(|range| Choice { range, ..choice.clone() }));
        }
        self.choices.order_by(|left, right| left.range.start.cmp(&right.range.start));
    }
}

/// Shows the number of ranges, and what each of them may lose.
impl fmt::Display for PartialRecovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Ranges that have lost their majority: {}", self.choices.len())?;
        write_losses(f, &Vec::from_iter(self.ranges()))
    }
}
