//! The state of a replica on its core. Only a running replica receives inputs and sends messages.

use crate::core::ids::CoreId;
use raftyard_raft::GroupId;
use std::borrow::Cow;

/// The lifecycle state of a replica on this core.
#[derive(Debug, Default)]
pub(in crate::core) enum ReplicaState {
    #[default]
    Running,
    /// The state machine failed or could not be reopened, for this reason. The replica stays stopped until an operator restarts
    /// it.
    #[expect(clippy::box_collection, reason = "a thin pointer keeps every replica smaller")]
    Failed(Box<String>),
    /// The disk lost part of the log. Once the loss is recorded, the replica is reopened with the remaining entries.
    Reopening,
    /// The replica is paused for a move to another core. If the move fails, it resumes here.
    Moving(MoveStep),
    /// This destination core failed when its log may already have contained the group. The next node restart determines which
    /// core owns the group.
    Stranded(CoreId),
    /// The row is free: its group was removed, replaced, or moved away.
    Vacant,
}

/// Identifies one move of a group away from a core. A move can fail or be aborted, and the group can then move again. Messages
/// and reads that are still in flight from the earlier move must not affect the later move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::core) struct MoveId {
    pub(in crate::core) group: GroupId,
    /// The source core.
    pub(in crate::core) from: CoreId,
    pub(in crate::core) number: u32,
}

/// The progress of a paused group's move.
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

impl ReplicaState {
    /// Whether the replica takes part in its group.
    pub(in crate::core) const fn runs(&self) -> bool {
        matches!(self, ReplicaState::Running)
    }

    /// The progress of the replica's move, if the replica is paused for one.
    pub(in crate::core) const fn moves(&self) -> Option<MoveStep> {
        match self {
            ReplicaState::Moving(step) => Some(*step),
            _ => None,
        }
    }

    /// Why the replica is not running, if the reason is a failure. A move is not a failure, because it ends shortly.
    pub(in crate::core) fn failure(&self) -> Option<Cow<'_, str>> {
        match self {
            ReplicaState::Running | ReplicaState::Moving(_) | ReplicaState::Vacant => None,
            ReplicaState::Failed(reason) => Some(reason.as_str().into()),
            ReplicaState::Reopening => {
                Some("the disk lost part of the replica's log; reopening the replica with the remaining entries".into())
            }
            ReplicaState::Stranded(to) => {
                Some(format!("core {} failed while the group was moving to it; restart the node", to.0).into())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moving_replica_is_neither_running_nor_failed() {
        let moves = ReplicaState::Moving(MoveStep::Copied);
        assert!(!moves.runs() && moves.failure().is_none());
    }

    #[test]
    fn stranded_replica_reports_the_core_and_the_remedy() {
        let stranded = ReplicaState::Stranded(CoreId(3));
        let text = stranded.failure().expect("it does not run");
        assert!(!stranded.runs() && text.contains("core 3") && text.contains("restart the node"), "{text}");
    }
}
