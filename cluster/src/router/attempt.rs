//! Makes one attempt of a request, and classifies its failure.

use super::Router;
use crate::cause::{Problem, RequestCause};
use bytes::Bytes;
use futures_util::future::{Either, TryFutureExt};
use raftyard_node::errors::{
    ForwardError, NoReply, NotHandled, NotProposed, ProposeError, ReadError, Unavailable, Unknown,
};
use raftyard_node::{GroupId, NodeId, ReadMode};

/// What an attempt sends.
pub(crate) enum Payload {
    Propose(Bytes),
    Read(ReadMode, Bytes),
}

/// Why an attempt has no response.
pub(super) struct Miss {
    pub(super) kind: MissKind,
    pub(super) problem: Problem,
    pub(super) leader: Option<NodeId>,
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
        match payload {
            Payload::Propose(command) => self.attempt_proposal(group, node, command).await,
            Payload::Read(mode, query) => self.attempt_read(group, node, mode, query).await,
        }
    }

    /// Sends a command now. The future keeps only what it needs for the result.
    pub(super) fn attempt_proposal(
        &self,
        group: GroupId,
        node: NodeId,
        command: Bytes,
    ) -> impl Future<Output = Result<Bytes, Miss>> {
        let handle = self.node.group(group);
        let sent = if node == self.local.own {
            Either::Left(handle.propose(command).map_err(move |error| ForwardError::Failed { node, error }))
        } else {
            Either::Right(handle.propose_on(node, command))
        };
        sent.map_ok(|applied| applied.response).map_err(|error| self.proposal_missed(error))
    }

    /// Sends a query now.
    pub(super) fn attempt_read(
        &self,
        group: GroupId,
        node: NodeId,
        mode: ReadMode,
        query: Bytes,
    ) -> impl Future<Output = Result<Bytes, Miss>> {
        let handle = self.node.group(group);
        let sent = if node == self.local.own {
            Either::Left(handle.read(mode, query).map_err(move |error| ForwardError::Failed { node, error }))
        } else {
            Either::Right(handle.read_on(node, mode, query))
        };
        sent.map_ok(|answer| answer.response).map_err(|error| self.read_missed(error))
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
        let problem =
            cause_of(&error, self.node.id(), proposal_cause).because(error).with_retry_after(error.retry_after());
        Miss { kind, problem, leader: error.leader() }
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
        let problem = cause_of(&error, self.node.id(), read_cause).because(error).with_retry_after(error.retry_after());
        Miss { kind, problem, leader: error.leader() }
    }
}

const fn is_permanent(reason: NotHandled) -> bool {
    matches!(reason, NotHandled::TooLarge { .. } | NotHandled::Unavailable(Unavailable::Stopped))
}

/// The cause of a failed attempt. `replied` returns the cause of an error with which a node has replied.
fn cause_of<E: Copy>(error: &ForwardError<E>, own: NodeId, replied: fn(E) -> RequestCause) -> RequestCause {
    match *error {
        ForwardError::Failed { node, error } => match replied(error) {
            RequestCause::NodeStopped if node != own => RequestCause::Unreachable,
            cause => cause,
        },
        ForwardError::NotHandled(reason) => match reason {
            NotHandled::NoLeader | NotHandled::Removed | NotHandled::LeaderUnavailable { .. } => RequestCause::NoLeader,
            NotHandled::QueueFull { .. } => RequestCause::Overloaded,
            NotHandled::TooLarge { .. } => RequestCause::TooLarge,
            NotHandled::OlderRelease(_) => RequestCause::UpgradeIncomplete,
            NotHandled::Unavailable(reason) => unavailable_cause(reason),
            _ => RequestCause::Unreachable,
        },
        ForwardError::NoReply(reason) => match reason {
            NoReply::TimedOut(_) => RequestCause::TimedOut,
            NoReply::TooLarge { .. } => RequestCause::TooLarge,
            NoReply::Discarded(_) => RequestCause::Overloaded,
            NoReply::Invalid(_) => RequestCause::UpgradeIncomplete,
            NoReply::Stopped => RequestCause::NodeStopped,
            _ => RequestCause::Unreachable,
        },
    }
}

fn proposal_cause(error: ProposeError) -> RequestCause {
    use ProposeError::{NotProposed as Rejected, Unknown as InDoubt};
    match error {
        Rejected(NotProposed::Overloaded(_)) => RequestCause::Overloaded,
        Rejected(NotProposed::TooLarge { .. }) => RequestCause::TooLarge,
        Rejected(NotProposed::DiskFull) => RequestCause::DiskFull,
        Rejected(NotProposed::NoSuchGroup) | InDoubt(Unknown::GroupRemoved) => RequestCause::PartitionChanging,
        Rejected(NotProposed::WalFailed | NotProposed::GroupFailed)
        | InDoubt(Unknown::WalFailed | Unknown::GroupFailed) => RequestCause::StorageFailed,
        Rejected(NotProposed::ShuttingDown) | InDoubt(Unknown::Stopped) => RequestCause::NodeStopped,
        InDoubt(Unknown::TimedOut) => RequestCause::TimedOut,
        Rejected(_) | InDoubt(_) => RequestCause::NoLeader,
    }
}

fn read_cause(error: ReadError) -> RequestCause {
    match error {
        ReadError::Unavailable(reason) => unavailable_cause(reason),
        ReadError::TimedOut => RequestCause::TimedOut,
        ReadError::LeasesOff => RequestCause::Mismatch,
        _ => RequestCause::NoLeader,
    }
}

pub(crate) fn unavailable_problem(reason: Unavailable) -> Problem {
    let retry_after = if let Unavailable::Overloaded(overload) = reason { Some(overload.retry_after) } else { None };
    unavailable_cause(reason).because(reason).with_retry_after(retry_after)
}

fn unavailable_cause(reason: Unavailable) -> RequestCause {
    match reason {
        Unavailable::Overloaded(_) => RequestCause::Overloaded,
        Unavailable::NoSuchGroup => RequestCause::PartitionChanging,
        Unavailable::Stopped => RequestCause::NodeStopped,
        _ => RequestCause::StorageFailed,
    }
}
