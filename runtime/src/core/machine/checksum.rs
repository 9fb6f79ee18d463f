//! The stages in which a state machine computes its checksum.

use super::{Contained, MachineFailed, contain};
use crate::consistency::{Checksum, ChecksumOutcome};
use raftyard_raft::GroupId;

pub(in crate::core) enum Stage {
    /// The replica has not applied the requested index yet.
    Applying,
    /// The next step is due.
    Computing(Contained<Checksum>),
    /// A job of the engine is taking the view or doing a step.
    InJob,
    Done(ChecksumOutcome),
}

/// The result of an engine's job.
pub(in crate::core) struct Progress {
    pub(in crate::core) id: u64,
    pub(in crate::core) group: GroupId,
    pub(in crate::core) stage: Result<Stage, MachineFailed>,
}

pub(in crate::core) fn step(group: GroupId, mut checksum: Contained<Checksum>) -> Stage {
    match contain(|| checksum.step()) {
        Ok(None) => Stage::Computing(checksum),
        Ok(Some(checksum)) => Stage::Done(ChecksumOutcome::Checksum(checksum)),
        Err(failed) => {
            tracing::warn!(%group, reason = failed.reason, "the state machine could not compute its checksum");
            Stage::Done(ChecksumOutcome::Unavailable)
        }
    }
}
