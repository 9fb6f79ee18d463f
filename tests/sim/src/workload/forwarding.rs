//! Lets the clients send some of their requests through another node. The clients check the results like those of local requests.

use crate::coverage::Coverage;
use crate::world::World;
use asyncband::oneshot;
use asyncband::oneshot::TryRecvError;
use bytes::Bytes;
use raftyard_raft::{GroupId, NodeId};
use raftyard_runtime::call::{ForwardError, NoReply, Target};
use raftyard_runtime::deadline::Deadline;
use raftyard_runtime::request::{
    Applied, NotProposed, ProposeError, ReadAnswer, ReadError, ReadMode, Request, Unknown,
};
use std::time::Duration;

/// The reply channel of a local or a forwarded request.
#[derive(Debug)]
pub(super) enum Receiver<T, E> {
    Local(oneshot::Receiver<Result<T, E>>),
    Forwarded(oneshot::Receiver<Result<T, ForwardError<E>>>),
}

impl World {
    /// Sends a write that is meant for `node`. Returns the node that the client waits at.
    pub(super) fn send_write(
        &mut self,
        node: usize,
        group: GroupId,
        data: Bytes,
        timeout: Option<Duration>,
    ) -> (usize, Receiver<Applied, ProposeError>) {
        let detour = self.choose_detour(node);
        let origin = detour.map_or(node, |(origin, _)| origin);
        let deadline = self.deadline_after(origin, timeout);
        if let Some(timeout) = timeout {
            self.deadlines.start(data.slice(..size_of::<u64>()), self.nodes[origin].local(self.now), timeout);
        }

        let Some((_, target)) = detour else {
            let (reply, receiver) = oneshot::channel();
            self.request(node, Request::Propose { group, data, reply }.with_deadline(deadline));
            return (node, Receiver::Local(receiver));
        };
        let (reply, receiver) = oneshot::channel();
        self.request(origin, Request::forward_proposal(group, target, data, reply).with_deadline(deadline));
        (origin, Receiver::Forwarded(receiver))
    }

    /// Sends a read that is meant for `node`. Returns the node that the client waits at.
    pub(super) fn send_read(
        &mut self,
        node: usize,
        group: GroupId,
        mode: ReadMode,
        query: Bytes,
        timeout: Option<Duration>,
    ) -> (usize, Receiver<ReadAnswer, ReadError>) {
        let detour = self.choose_detour(node);
        let origin = detour.map_or(node, |(origin, _)| origin);
        let deadline = self.deadline_after(origin, timeout);

        let Some((_, target)) = detour else {
            let (reply, receiver) = oneshot::channel();
            self.request(node, Request::Read { group, mode, query, reply }.with_deadline(deadline));
            return (node, Receiver::Local(receiver));
        };
        let (reply, receiver) = oneshot::channel();
        self.request(origin, Request::forward_read(group, target, mode, query, reply).with_deadline(deadline));
        (origin, Receiver::Forwarded(receiver))
    }

    fn deadline_after(&self, node: usize, timeout: Option<Duration>) -> Deadline {
        timeout
            .map_or(Deadline::NONE, |timeout| Deadline::at(self.nodes[node].local(self.now).after(timeout)).or_drop())
    }

    /// Decides whether a request for `node` is forwarded, and if so from which node and to which target.
    fn choose_detour(&mut self, node: usize) -> Option<(usize, Target)> {
        if !self.clients.forward || !self.rng.chance(60) {
            return None;
        }
        let origin = self.rng.index(self.nodes.len());
        let target = if self.rng.chance(50) { Target::Leader } else { Target::Node(NodeId(node as u64 + 1)) };
        self.log(|_| format!("node {} forwards the request to {target:?}", origin + 1));
        Some((origin, target))
    }
}

impl Receiver<Applied, ProposeError> {
    /// Returns the result. An error of a forwarded write becomes a local error that makes the same promise about the write.
    pub(super) fn try_recv(&self, coverage: &mut Coverage) -> Result<Result<Applied, ProposeError>, TryRecvError> {
        let result = match self {
            Receiver::Local(receiver) => return receiver.try_recv(),
            Receiver::Forwarded(receiver) => receiver.try_recv()?,
        };
        record_outcome(coverage, "forwarded write", &result);
        let rejected = |leader| ProposeError::NotProposed(NotProposed::NotLeader { leader });
        Ok(result.map_err(|error| match error {
            _ if error.is_retryable() => rejected(error.leader()),
            ForwardError::NotHandled(_) => rejected(None),
            ForwardError::NoReply(_) => ProposeError::Unknown(Unknown::TimedOut),
            ForwardError::Failed { error, .. } => error,
        }))
    }
}

impl Receiver<ReadAnswer, ReadError> {
    /// Returns the result. The clients treat all errors of reads alike.
    pub(super) fn try_recv(&self, coverage: &mut Coverage) -> Result<Result<ReadAnswer, ReadError>, TryRecvError> {
        let result = match self {
            Receiver::Local(receiver) => return receiver.try_recv(),
            Receiver::Forwarded(receiver) => receiver.try_recv()?,
        };
        record_outcome(coverage, "forwarded read", &result);
        Ok(result.map_err(|_| ReadError::TimedOut))
    }
}

fn record_outcome<T, E>(coverage: &mut Coverage, success: &'static str, result: &Result<T, ForwardError<E>>) {
    coverage.record(match result {
        Ok(_) => success,
        Err(ForwardError::NotHandled(_)) => "forwarded request not handled",
        Err(ForwardError::NoReply(NoReply::ConnectionLost(_))) => "forwarded request lost its connection",
        Err(ForwardError::NoReply(_)) => "forwarded request without a reply",
        Err(ForwardError::Failed { .. }) => "forwarded request failed on its target",
    });
}
