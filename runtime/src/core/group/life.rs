//! The state of a replica on its core. Only a running replica receives inputs and sends messages.

use crate::core::port::CoreId;
use raftyard_raft::GroupId;
use std::borrow::Cow;

/// What a replica is doing on this core.
#[derive(Debug, Default)]
pub(in crate::core) enum Life {
    #[default]
    Running,
    /// Its state machine failed or could not be opened again, for this reason. It stays stopped until an operator
    /// restarts it.
    Failed(String),
    /// The disk lost part of its log. When that is recorded, it is opened again with what is left.
    Reopening,
    /// It is paused for its move to another core. If the move fails, it continues here.
    Moving(MoveStep),
    /// That core failed at a time when its log may already have held the group. The next start of the node finds out
    /// which core has it.
    Stranded(CoreId),
    /// The slot is free: its group was removed, replaced, or moved away.
    Vacant,
}

/// Names one move of a group away from a core. A group may fail or be given up amid a move and move again: what is still
/// under way of an earlier move must not count for a later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::core) struct MoveId {
    pub(in crate::core) group: GroupId,
    /// The core that it leaves.
    pub(in crate::core) from: CoreId,
    pub(in crate::core) number: u32,
}

/// How far the move of a paused group is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::core) enum MoveStep {
    /// The rest of its log is being copied.
    Copying,
    /// Everything has been sent to the other core.
    Copied,
    /// The other core's log holds it durably.
    Arrived,
    /// This core's record that it moved out is being written.
    Leaving,
}

impl Life {
    /// Whether the replica takes part in its group.
    pub(in crate::core) const fn runs(&self) -> bool {
        matches!(self, Life::Running)
    }

    /// How far the replica's move is, if it is paused for one.
    pub(in crate::core) const fn moves(&self) -> Option<MoveStep> {
        match self {
            Life::Moving(step) => Some(*step),
            _ => None,
        }
    }

    /// Why the replica takes no part in its group, if that is a failure. Being moved is none, because it ends shortly.
    pub(in crate::core) fn failure(&self) -> Option<Cow<'_, str>> {
        match self {
            Life::Running | Life::Moving(_) | Life::Vacant => None,
            Life::Failed(reason) => Some(reason.into()),
            Life::Reopening => {
                Some("the disk lost part of the replica's log; reopening it with the remaining entries".into())
            }
            Life::Stranded(to) => {
                Some(format!("core {} failed while the group was moving to it; restart the node", to.0).into())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_that_moves_takes_no_part_and_has_not_failed() {
        let moves = Life::Moving(MoveStep::Copied);
        assert!(!moves.runs() && moves.failure().is_none());
    }

    #[test]
    fn an_operator_is_told_what_to_do_with_a_group_that_stands_still_for_good() {
        let stranded = Life::Stranded(CoreId(3));
        let text = stranded.failure().expect("it does not run");
        assert!(!stranded.runs() && text.contains("core 3") && text.contains("restart the node"), "{text}");
    }
}
