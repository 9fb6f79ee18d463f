//! Makes one attempt of a request, and classifies its failure.

use super::Router;
use bytes::Bytes;
use raftyard_node::errors::{ForwardError, NoReply, NotHandled, NotProposed, ProposeError, ReadError, Unavailable};
use raftyard_node::{GroupId, NodeId, ReadMode};
use std::time::Duration;

/// What an attempt sends.
pub(crate) enum Payload {
    Propose(Bytes),
    Read(ReadMode, Bytes),
}

/// Why an attempt has no response.
pub(super) struct Miss {
    pub(super) kind: MissKind,
    pub(super) cause: String,
    pub(super) leader: Option<NodeId>,
    pub(super) retry_after: Option<Duration>,
}

pub(super) enum MissKind {
    Temporary,
    Permanent,
    Unknown,
    /// The command was applied, but its response is too large to forward. A retry would have the same result.
    ResponseTooLarge,
}

impl Router {
    pub(super) async fn attempt(&self, group: GroupId, node: NodeId, payload: Payload) -> Result<Bytes, Miss> {
        let handle = self.node.group(group);
        let failed_here = |error| ForwardError::Failed { node, error };
        match payload {
            Payload::Propose(command) if node == self.node.id() => handle
                .propose(command)
                .await
                .map(|applied| applied.response)
                .map_err(|error| self.proposal_missed(failed_here(error))),
            Payload::Propose(command) => handle
                .propose_on(node, command)
                .await
                .map(|applied| applied.response)
                .map_err(|error| self.proposal_missed(error)),
            Payload::Read(mode, query) if node == self.node.id() => {
                let read = handle.read(mode, query).await;
                read.map(|answer| answer.response)
                    .map_err(|error| self.read_missed(ForwardError::Failed { node, error }))
            }
            Payload::Read(mode, query) => handle
                .read_on(node, mode, query)
                .await
                .map(|answer| answer.response)
                .map_err(|error| self.read_missed(error)),
        }
    }

    fn proposal_missed(&self, error: ForwardError<ProposeError>) -> Miss {
        let kind = match error {
            ForwardError::NoReply(NoReply::TooLarge { .. }) => MissKind::ResponseTooLarge,
            ForwardError::NoReply(_) | ForwardError::Failed { error: ProposeError::Unknown(_), .. } => {
                MissKind::Unknown
            }
            ForwardError::NotHandled(reason) if is_permanent(reason) => MissKind::Permanent,
            ForwardError::Failed { node, error: ProposeError::NotProposed(reason) } => match reason {
                NotProposed::TooLarge { .. } => MissKind::Permanent,
                NotProposed::ShuttingDown if node == self.node.id() => MissKind::Permanent,
                _ => MissKind::Temporary,
            },
            ForwardError::NotHandled(_) => MissKind::Temporary,
        };
        Miss { kind, cause: error.to_string(), leader: error.leader(), retry_after: error.retry_after() }
    }

    fn read_missed(&self, error: ForwardError<ReadError>) -> Miss {
        let is_permanent = match error {
            ForwardError::NotHandled(reason) => is_permanent(reason),
            ForwardError::NoReply(reason) => matches!(reason, NoReply::TooLarge { .. } | NoReply::Stopped),
            ForwardError::Failed { node, error } => {
                error == ReadError::LeasesOff || error == Unavailable::Stopped.into() && node == self.node.id()
            }
        };
        let kind = if is_permanent { MissKind::Permanent } else { MissKind::Temporary };
        Miss { kind, cause: error.to_string(), leader: error.leader(), retry_after: error.retry_after() }
    }
}

const fn is_permanent(reason: NotHandled) -> bool {
    matches!(reason, NotHandled::TooLarge { .. } | NotHandled::Unavailable(Unavailable::Stopped))
}
