//! Makes one attempt of a request, and classifies its failure.

use super::Router;
use super::time_limit::AttemptLimit;
use crate::partition::Command;
use crate::problem::Problem;
use bytes::Bytes;
use futures_util::future::{Either, TryFutureExt};
use raftyard_node::errors::{
    Cause, ForwardError, NoReply, NotHandled, NotProposed, ProposeError, ReadError, Unavailable,
};
use raftyard_node::service::Deadline;
use raftyard_node::{GroupId, NodeId, ReadMode};
use serde::{Deserialize, Serialize};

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

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum MissKind {
    Temporary,
    Permanent,
    Unknown,
    /// The command was applied, but its response is too large to forward. A retry would have the same result.
    ResponseTooLarge,
}

impl Router {
    pub(super) async fn attempt(
        &self,
        group: GroupId,
        node: NodeId,
        payload: Payload,
        limit: AttemptLimit,
    ) -> Result<Bytes, Miss> {
        match payload {
            Payload::Propose(command) => self.attempt_proposal(group, node, command, limit).await,
            Payload::Read(mode, query) => self.attempt_read(group, node, mode, query, limit).await,
        }
    }

    /// Sends a command now, unless a backup has paused the writes. The future keeps only what it needs for the result.
    pub(super) fn attempt_proposal(
        &self,
        group: GroupId,
        node: NodeId,
        command: Bytes,
        limit: AttemptLimit,
    ) -> impl Future<Output = Result<Bytes, Miss>> {
        let result = if self.pause.is_on() && Command::may_wait_for_backup(&command) {
            Either::Right(self.propose_after_pause(group, node, command, limit.deadline))
        } else {
            let sent = self.send_proposal(group, node, command, limit.deadline);
            Either::Left(sent.map_err(|error| self.proposal_missed(error)))
        };
        self.within(limit, node, MissKind::Unknown, result)
    }

    #[inline(always)]
    pub(super) fn send_proposal(
        &self,
        group: GroupId,
        node: NodeId,
        command: Bytes,
        deadline: Deadline,
    ) -> impl Future<Output = Result<Bytes, ForwardError<ProposeError>>> + Unpin + use<> {
        let handle = self.node.group(group).until(deadline);
        let sent = if node == self.local.node_id() {
            Either::Left(handle.propose(command).map_err(move |error| ForwardError::Failed { node, error }))
        } else {
            Either::Right(handle.propose_on(node, command))
        };
        sent.map_ok(|applied| applied.response)
    }

    /// Sends a query now.
    pub(super) fn attempt_read(
        &self,
        group: GroupId,
        node: NodeId,
        mode: ReadMode,
        query: Bytes,
        limit: AttemptLimit,
    ) -> impl Future<Output = Result<Bytes, Miss>> {
        let handle = self.node.group(group).until(limit.deadline);
        let sent = if node == self.local.node_id() {
            Either::Left(handle.read(mode, query).map_err(move |error| ForwardError::Failed { node, error }))
        } else {
            Either::Right(handle.read_on(node, mode, query))
        };
        let result = sent.map_ok(|answer| answer.response).map_err(|error| self.read_missed(error));
        self.within(limit, node, MissKind::Temporary, result)
    }

    /// Waits until a read of the local replica is linearizable.
    pub(super) fn attempt_barrier(
        &self,
        group: GroupId,
        mode: ReadMode,
        limit: AttemptLimit,
    ) -> impl Future<Output = Result<(), Miss>> {
        let node = self.local.node_id();
        let sent = self.node.group(group).until(limit.deadline).read_barrier(mode);

        let result = sent.map_ok(drop).map_err(move |error| self.read_missed(ForwardError::Failed { node, error }));
        self.within(limit, node, MissKind::Temporary, result)
    }

    fn doubt_target<E>(&self, error: &ForwardError<E>) {
        if let ForwardError::NotHandled(NotHandled::Unreachable(node))
        | ForwardError::NoReply(NoReply::TimedOut(node) | NoReply::ConnectionLost(node)) = error
        {
            self.network.reach.doubt([*node]);
        }
    }

    pub(super) fn proposal_missed(&self, error: ForwardError<ProposeError>) -> Miss {
        self.doubt_target(&error);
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
        let is_from_peer = matches!(error, ForwardError::Failed { node, .. } if node != self.local.node_id());
        let problem =
            Problem::new(request_cause(error.root_cause(), is_from_peer), error).with_retry_after(error.retry_after());
        Miss { kind, problem, leader: error.leader() }
    }

    fn read_missed(&self, error: ForwardError<ReadError>) -> Miss {
        self.doubt_target(&error);
        let is_permanent = match error {
            ForwardError::NotHandled(reason) => is_permanent(reason),
            ForwardError::NoReply(reason) => matches!(reason, NoReply::TooLarge { .. } | NoReply::Stopped),
            ForwardError::Failed { node, error } => {
                error == ReadError::LeasesOff || error == Unavailable::Stopped.into() && node == self.node.id()
            }
        };
        let kind = if is_permanent { MissKind::Permanent } else { MissKind::Temporary };
        let is_from_peer = matches!(error, ForwardError::Failed { node, .. } if node != self.local.node_id());
        let cause = request_cause(error.root_cause(), is_from_peer);
        // A query has no effect, so its outcome is never unknown.
        let problem = match error {
            ForwardError::NoReply(reason) => Problem::new(cause, reason),
            _ => Problem::new(cause, error),
        };
        Miss { kind, problem: problem.with_retry_after(error.retry_after()), leader: error.leader() }
    }
}

const fn is_permanent(reason: NotHandled) -> bool {
    matches!(reason, NotHandled::TooLarge { .. } | NotHandled::Unavailable(Unavailable::Stopped))
}

pub(crate) fn unavailable_problem(reason: Unavailable) -> Problem {
    Problem::new(request_cause(reason.root_cause(), false), reason).with_retry_after(reason.retry_after())
}

/// Translates the cause of a group's error into the cause of a request, whose caller knows neither the group nor the node.
const fn request_cause(cause: Cause, is_from_peer: bool) -> Cause {
    match cause {
        Cause::NoSuchGroup => Cause::PartitionChanging,
        Cause::Stopped if is_from_peer => Cause::Unreachable,
        cause => cause,
    }
}
