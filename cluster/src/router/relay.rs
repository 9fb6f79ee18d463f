//! Sends requests and calls through a peer, when this node cannot reach their receiver. A relayed message takes one detour at most.

use super::attempt::{Miss, MissKind, Payload};
use super::reach::may_be_unreachable;
use super::time_limit::AttemptLimit;
use super::{GroupClient, Network, Router};
use crate::codec::{Tagged, decode, encode};
use crate::erased::concurrent::join_all;
use crate::identity::ClusterId;
use crate::previous_release;
use crate::problem::{Problem, cause_of, label_of};
use bytes::Bytes;
use futures_util::FutureExt;
use raftyard_node::errors::{CallError, Cause, NoReply, NotHandled};
use raftyard_node::{GroupId, NodeId, ReadMode};
use raftyard_raft::Instant;
use serde::{Deserialize, Serialize};
use std::io;
use std::time::Duration;

/// The first byte of an envelope. No other call starts with it, because it is not a version of the codec.
const MARK: u8 = 0xfe;

/// A call that its receiver handles on behalf of another node.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Envelope {
    /// Asks for one attempt of a request, at the leader that the receiver knows and can reach, or else at `leader`.
    /// The reply is an [`Outcome`].
    Request { group: GroupId, leader: NodeId, mode: Option<u8>, data: Bytes },
    /// Asks the receiver to pass a call on, and to return the reply.
    Forward { to: NodeId, timeout: Duration, data: Bytes },
    /// A call from another node than its sender.
    Forwarded { from: NodeId, data: Bytes },
}

/// The node that was tried, and the response or the parts of a [`Miss`]. A miss is followed by [`MissFields`].
type Outcome = (NodeId, Result<Bytes, (MissKind, String, Option<NodeId>)>);

/// The tagged fields of a [`Miss`].
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct MissFields {
    /// The label of the cause.
    cause: String,
    retry_after: Option<Duration>,
    details: String,
}

/// The read modes, by their numbers in an envelope.
const MODES: [ReadMode; 3] = [ReadMode::Index, ReadMode::Lease, ReadMode::Follower];

impl Network {
    /// Returns the envelope in a call, and whether it comes from this node's cluster. A node that was added with a wrong address may
    /// belong to another cluster, whose groups have the same ids.
    pub(crate) fn open_envelope(&self, call: &[u8]) -> Option<(Envelope, bool)> {
        let (identity, envelope): (Option<ClusterId>, Envelope) = decode(call.strip_prefix(&[MARK])?).ok()?;
        Some((envelope, identity.is_some() && identity == self.local.identity()))
    }

    pub(super) fn seal(&self, envelope: Envelope) -> Bytes {
        [&[MARK], &encode(&(self.detour_identity(), envelope))[..]].concat().into()
    }

    /// Keeps looking for the bridges of the unreachable nodes. `ping` is a call that every node replies to.
    pub(crate) async fn find_bridges(&self, ping: Bytes) {
        for round in 0..usize::MAX {
            self.context.sleep(self.context.poll_interval()).await;

            let unreachable = self.reach.unreachable().into_iter().filter(|node| self.may_forward(*node));
            join_all(unreachable.map(|node| self.find_bridge(node, round, &ping))).await;
        }
    }

    async fn find_bridge(&self, node: NodeId, round: usize, ping: &Bytes) {
        let timeout = self.context.call_timeout();
        let envelope = self.seal(Envelope::Forward { to: node, timeout, data: ping.clone() });
        let try_peer = async |peer| self.call_directly(timeout, peer, envelope.clone()).await.is_ok().then_some(peer);

        let bridges = join_all(self.reach.bridge_candidates(node, round).into_iter().map(try_peer)).await;
        self.reach.set_bridge(node, bridges.into_iter().flatten().next());
    }

    /// Handles [`Envelope::Forward`]. Returns `None` if the call has failed.
    pub(crate) async fn forward(&self, from: NodeId, to: NodeId, timeout: Duration, data: Bytes) -> Option<Bytes> {
        if self.reach.is_unreachable(to) {
            return None;
        }
        self.call_directly(timeout, to, self.seal(Envelope::Forwarded { from, data })).await.ok()
    }
}

impl GroupClient {
    /// Handles [`Envelope::Request`].
    pub(crate) async fn serve_request(
        &self,
        group: GroupId,
        leader: NodeId,
        mode: Option<u8>,
        data: Bytes,
        deadline: Instant,
    ) -> Bytes {
        let router = &*self.router;
        let limit = AttemptLimit::relayed(deadline);
        let known = router.local.routes().destination(group, [].into()).leader;
        let node = known.filter(|known| !router.network.reach.is_unreachable(*known)).unwrap_or(leader);

        let mode = mode.map(|mode| MODES.get(usize::from(mode)).copied());
        let result = match mode {
            _ if router.network.reach.is_unreachable(node) => {
                let details = format!("node {} cannot reach node {node} either", router.local.node_id());
                return decline_request(node, &details);
            }
            Some(mode) => router.attempt_read(group, node, mode.unwrap_or(ReadMode::Index), data, limit).await,
            None => router.attempt_proposal(group, node, data, limit).await,
        };
        if let Err(miss) = &result {
            router.local.routes().correct_leader(group, known, miss.leader);
        }
        encode_outcome(node, result)
    }
}

impl Router {
    /// Makes one attempt through `peer`. Returns the node that the peer has tried, and the result.
    pub(super) async fn attempt_through(
        &self,
        peer: NodeId,
        group: GroupId,
        leader: NodeId,
        payload: Payload,
        limit: AttemptLimit,
    ) -> (NodeId, Result<Bytes, Miss>) {
        let (mode, data) = match payload {
            Payload::Propose(command) => (None, command),
            Payload::Read(mode, query) => {
                (Some(MODES.iter().position(|known| *known == mode).unwrap_or(0) as u8), query)
            }
        };

        let envelope = self.network.seal(Envelope::Request { group, leader, mode, data });
        let call = self.node.call_until(self.attempt_timeout, limit.deadline, peer, envelope);
        let if_late = kind_of_lost_reply(NoReply::TimedOut(peer), mode.is_some());
        let reply = match self.within(limit, peer, if_late, call.map(Ok)).await {
            Ok(reply) => reply,
            Err(miss) => {
                self.network.reach.try_another_peer();
                return (leader, Err(miss));
            }
        };

        let reply =
            reply.and_then(|reply| decode_outcome(&reply).map_err(|_| CallError::NoReply(NoReply::Invalid(peer))));
        let (node, mut miss) = match reply {
            Ok((node, Ok(response))) => return (node, Ok(response)),
            Ok((node, Err(miss))) => (node, miss),
            Err(error) => {
                self.network.reach.doubt(may_be_unreachable(&error).then_some(peer));
                let (kind, details) = match error {
                    CallError::NotHandled(reason @ NotHandled::TooLarge { .. }) => {
                        (MissKind::Permanent, reason.to_string())
                    }
                    CallError::NotHandled(reason) => (MissKind::Temporary, reason.to_string()),
                    CallError::NoReply(reason) => (kind_of_lost_reply(reason, mode.is_some()), reason.to_string()),
                };
                let cause = if error.root_cause() == Cause::TooLarge { Cause::TooLarge } else { Cause::Unreachable };
                let details =
                    format!("node {leader} is unreachable, and the detour through node {peer} failed: {details}");
                (leader, Miss { kind, problem: Problem::new(cause, details), leader: None })
            }
        };
        if miss.problem.cause == Cause::Stopped && matches!(miss.kind, MissKind::Permanent) {
            // The peer is stopping, and this node is not.
            (miss.kind, miss.problem.cause) = (MissKind::Temporary, Cause::Unreachable);
        }
        self.network.reach.try_another_peer();
        (node, Err(miss))
    }
}

/// The reply to an [`Envelope::Request`] that its receiver has not sent on.
pub(crate) fn decline_request(leader: NodeId, details: &str) -> Bytes {
    let problem = Problem::new(Cause::Unreachable, details);
    encode_outcome(leader, Err(Miss { kind: MissKind::Temporary, problem, leader: None }))
}

fn encode_outcome(node: NodeId, result: Result<Bytes, Miss>) -> Bytes {
    let Miss { kind, problem, leader } = match result {
        Ok(response) => {
            let outcome: Outcome = (node, Ok(response));
            return encode(&outcome);
        }
        Err(miss) => miss,
    };

    let outcome: Outcome = (node, Err((kind, problem.to_string(), leader)));
    let cause = label_of(problem.cause).unwrap_or_default().to_owned();
    let fields = MissFields { cause, retry_after: problem.retry_after, details: problem.details };
    encode(&(outcome, Tagged(fields)))
}

fn decode_outcome(reply: &[u8]) -> io::Result<(NodeId, Result<Bytes, Miss>)> {
    let ((node, result), Tagged(fields)): (Outcome, _) = decode(reply)?;
    let (kind, text, leader) = match result {
        Ok(response) => return Ok((node, Ok(response))),
        Err(parts) => parts,
    };

    let problem = match fields {
        Some(MissFields { cause, retry_after, details }) => Problem { cause: cause_of(&cause), retry_after, details },
        None => previous_release::read_problem(&text),
    };
    Ok((node, Err(Miss { kind, problem, leader })))
}

const fn kind_of_lost_reply(reason: NoReply, is_read: bool) -> MissKind {
    match (reason, is_read) {
        (NoReply::TooLarge { .. }, true) => MissKind::Permanent,
        (NoReply::TooLarge { .. }, false) => MissKind::ResponseTooLarge,
        (_, true) => MissKind::Temporary,
        (_, false) => MissKind::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_miss_keeps_its_problem_with_and_without_its_tagged_fields() {
        let problem = Problem::new(Cause::Overloaded, "busy").with_retry_after(Some(Duration::from_millis(3)));
        let miss = Miss { kind: MissKind::Temporary, problem: problem.clone(), leader: None };

        let current = encode_outcome(NodeId(2), Err(miss));
        let previous = encode(&decode::<Outcome>(&current).unwrap());
        assert!(previous.len() < current.len());

        for reply in [current, previous] {
            assert_eq!(decode_outcome(&reply).unwrap().1.err().unwrap().problem, problem);
        }
    }
}
