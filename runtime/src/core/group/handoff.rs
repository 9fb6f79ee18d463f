//! The messages that two cores of a node exchange while a group moves between them.

use super::replica::Replica;
use super::state::MoveId;
use crate::request::{ControlError, Reply, Request, Unavailable};
use raftyard_raft::{Entry, GroupId, HardState, LogPosition};
use raftyard_storage::wal::RecoveredGroup;
use std::fmt;

pub(in crate::core) type MoveReply = Reply<Result<(), ControlError>>;

/// A message between two cores of a node about a moving group. Each move has at most one message awaiting a response.
pub struct CoreMessage {
    pub(in crate::core) id: MoveId,
    pub(in crate::core) body: MoveMessage,
}

impl CoreMessage {
    /// The group, if this message carries its replica to the destination core.
    pub(crate) fn moved_group(&self) -> Option<GroupId> {
        matches!(self.body, MoveMessage::LiveReplica(_)).then_some(self.id.group)
    }
}

impl fmt::Debug for CoreMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CoreMessage").field("id", &self.id).finish_non_exhaustive()
    }
}

/// The content of a [`CoreMessage`].
pub(in crate::core) enum MoveMessage {
    /// Starts a copy. Carries the replica's recorded state and its epoch (the number of times it has moved). The response is
    /// `Ack`.
    Begin(Box<RecoveredGroup>, u32),
    /// The offset and data of the next chunk of the state machine's snapshot. The response is `Ack`.
    Chunk(u64, Vec<u8>),
    /// The next entries. If `FinalState` is present, they are the last entries, the replica is paused, and the response is `MovedIn`.
    /// Otherwise the response is `Ack`.
    Entries(Vec<Entry>, Option<Box<FinalState>>),
    /// The replica itself. It moved out, and runs on the destination core from now on.
    LiveReplica(Box<LiveReplica>),
    /// The move was aborted, and the group stays on the source core.
    Abandoned,
    /// The next message may follow.
    Ack,
    /// The destination core rejects the group.
    Refused(Unavailable),
    /// The complete replica is durable on the destination core, with this epoch.
    MovedIn(u32),
    /// The sender's log failed. If the complete replica had been sent, its location is unknown until the node restarts.
    Lost,
}

/// The final state of a paused replica, apart from its entries.
#[derive(Clone, Copy, Debug)]
pub(in crate::core) struct FinalState {
    pub(in crate::core) hard_state: HardState,
    pub(in crate::core) limit: raftyard_raft::DiskLoss,
    pub(in crate::core) commit: Option<LogPosition>,
}

/// A live replica, with the callers that wait for it.
pub(in crate::core) struct LiveReplica {
    pub(in crate::core) replica: Replica,
    pub(in crate::core) requests: Vec<Request>,
    pub(in crate::core) reply: MoveReply,
}
