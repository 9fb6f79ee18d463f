//! Requests that one node sends to another: forwarded proposals and reads, and the application's own calls.
//!
//! All three are *calls*. The sender's core transmits a call at most once and waits for its reply (`core/calls`). The
//! receiver's core passes the call to its driver, which [serves](crate::cores::Cores::serve) it like a request from a local
//! thread. `docs/internals/calls.md` has the design and the safety argument.

mod error;
mod inbox;
mod serving;

pub use error::{CallError, ForwardError, NoReply, NotHandled};
pub(crate) use inbox::Inbox;
pub use inbox::{Call, Calls};
pub(crate) use serving::serve;

use crate::core::port::CoreId;
use crate::deadline::{CallTag, Deadline};
use crate::request::{
    Applied, NotProposed, ProposeError, ReadAnswer, ReadError, ReadMode, Reply, Request, Unavailable,
};
use bytes::Bytes;
use raftyard_raft::{GroupId, Instant, NodeId};
use rustc_hash::FxBuildHasher;
use std::hash::BuildHasher;
use std::time::Duration;

/// The result of a forwarded proposal.
pub type ForwardedProposal = Result<Applied, ForwardError<ProposeError>>;

/// The result of a forwarded read.
pub type ForwardedRead = Result<ReadAnswer, ForwardError<ReadError>>;

/// The node that is to handle a forwarded request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The group's leader, as far as this node's replica knows it.
    Leader,
    /// The node with this id.
    Node(NodeId),
}

/// A call that this node is to send.
#[derive(Debug)]
pub struct OutgoingCall {
    pub(crate) operation: Operation,
    pub(crate) data: Bytes,
    /// `None` selects `proposal_timeout`.
    pub(crate) timeout: Option<Duration>,
    pub(crate) deadline: Deadline,
    pub(crate) caller: Caller,
}

/// A call that this node has received. The driver must pass it to [`Cores::serve`](crate::cores::Cores::serve).
#[derive(Debug)]
pub struct IncomingCall(pub(crate) Received);

#[derive(Debug)]
pub(crate) enum Received {
    /// `deadline` is when the caller gives up, on this node's clock.
    Call { ticket: Ticket, operation: Operation, data: Bytes, deadline: Instant },
    /// The caller of a forwarded proposal has given up.
    Cancellation(GroupId, CallTag),
}

/// The result of an [`IncomingCall`], on its way back to the core that received the call.
#[derive(Debug)]
pub struct ServedCall {
    pub(crate) ticket: Ticket,
    pub(crate) response: Response,
}

/// The result of an [`OutgoingCall`], ready for delivery to its caller.
#[derive(Debug)]
pub struct CompletedCall {
    pub(crate) caller: Caller,
    pub(crate) result: Result<(NodeId, Response), CallError>,
}

impl Request {
    /// A request to propose a command on another node.
    #[inline]
    #[must_use]
    pub fn forward_proposal(group: GroupId, target: Target, data: Bytes, reply: Reply<ForwardedProposal>) -> Request {
        let caller = Caller { target, reply: CallerReply::Propose(reply) };
        Request::send_call(Operation::Propose(group), data, None, caller)
    }

    /// A request to read on another node.
    #[must_use]
    pub fn forward_read(
        group: GroupId,
        target: Target,
        mode: ReadMode,
        data: Bytes,
        reply: Reply<ForwardedRead>,
    ) -> Request {
        let caller = Caller { target, reply: CallerReply::Read(reply) };
        Request::send_call(Operation::Read(group, mode), data, None, caller)
    }

    /// A request to ask another node what it knows of a group.
    pub(crate) fn ask_presence(
        group: GroupId,
        node: NodeId,
        timeout: Duration,
        reply: Reply<Result<Bytes, CallError>>,
    ) -> Request {
        let caller = Caller { target: Target::Node(node), reply: CallerReply::Application(reply) };
        let operation = Operation::Presence(group);
        Request::send_call(operation, Bytes::new(), Some(timeout), caller)
    }

    /// A request to call the application on another node. The default timeout is `proposal_timeout`.
    #[must_use]
    pub fn call(
        node: NodeId,
        data: Bytes,
        timeout: Option<Duration>,
        reply: Reply<Result<Bytes, CallError>>,
    ) -> Request {
        let caller = Caller { target: Target::Node(node), reply: CallerReply::Application(reply) };
        Request::send_call(Operation::Application, data, timeout, caller)
    }

    fn send_call(operation: Operation, data: Bytes, timeout: Option<Duration>, caller: Caller) -> Request {
        Request::Call(Box::new(OutgoingCall { operation, data, timeout, deadline: Deadline::NONE, caller }))
    }
}

impl CompletedCall {
    /// Sends the result to the caller, in the type that the caller expects.
    pub(crate) fn deliver(self) {
        let CompletedCall { caller: Caller { target, reply }, result } = self;
        let result = result.and_then(|(node, response)| check_handled(target, node, response));
        match reply {
            CallerReply::Propose(reply) => drop(reply.send(match result {
                Ok((node, Response::Proposed(result))) => result.map_err(|error| ForwardError::Failed { node, error }),
                other => Err(error_of(other).into()),
            })),
            CallerReply::Read(reply) => drop(reply.send(match result {
                Ok((node, Response::Read(result))) => result.map_err(|error| ForwardError::Failed { node, error }),
                other => Err(error_of(other).into()),
            })),
            CallerReply::Application(reply) => drop(reply.send(match result {
                Ok((_, Response::Application(data))) => Ok(data),
                other => Err(error_of(other)),
            })),
        }
    }
}

/// Turns the responses that report a problem with the call itself into errors.
fn check_handled(target: Target, node: NodeId, response: Response) -> Result<(NodeId, Response), CallError> {
    match (target, response.unavailability()) {
        (Target::Leader, Some(reason)) => return Err(NotHandled::LeaderUnavailable { node, reason }.into()),
        (_, Some(Unavailable::Stopped)) => return Err(NotHandled::ShuttingDown(node).into()),
        _ => {}
    }
    Err(match response {
        Response::QueueFull { retry_after } => NotHandled::QueueFull { node, retry_after }.into(),
        Response::NoReceiver => NotHandled::NoReceiver(node).into(),
        Response::Discarded => NoReply::Discarded(node).into(),
        Response::Dropped => NoReply::Dropped(node).into(),
        Response::TooLarge { bytes, bytes_max } => NoReply::TooLarge { node, bytes, bytes_max }.into(),
        response => return Ok((node, response)),
    })
}

/// The error for a result that does not match the caller's request.
fn error_of(result: Result<(NodeId, Response), CallError>) -> CallError {
    result.map_or_else(|error| error, |(node, _)| NoReply::Invalid(node).into())
}

/// The sender of a call, who is waiting for its result.
#[derive(Debug)]
pub(crate) struct Caller {
    pub(crate) target: Target,
    reply: CallerReply,
}

impl Caller {
    /// Whether the caller has dropped its future.
    pub(crate) fn has_left(&self) -> bool {
        match &self.reply {
            CallerReply::Propose(reply) => reply.is_disconnected(),
            CallerReply::Read(reply) => reply.is_disconnected(),
            CallerReply::Application(reply) => reply.is_disconnected(),
        }
    }
}

#[derive(Debug)]
enum CallerReply {
    Propose(Reply<ForwardedProposal>),
    Read(Reply<ForwardedRead>),
    Application(Reply<Result<Bytes, CallError>>),
}

/// What the receiver of a call does with the call's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Propose(GroupId),
    Read(GroupId, ReadMode),
    Application,
    /// Reports what the node knows of a group. The response is an encoded [`Presence`](crate::founding::Presence).
    Presence(GroupId),
}

impl Operation {
    pub(crate) const fn group(self) -> Option<GroupId> {
        match self {
            Operation::Propose(group) | Operation::Read(group, _) | Operation::Presence(group) => Some(group),
            Operation::Application => None,
        }
    }
}

/// Identifies a call among all calls of one core, across restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CallId {
    /// The random id of the sender's process.
    pub(crate) boot: u64,
    /// Increases with each call that the core sends.
    pub(crate) number: u64,
}

impl CallId {
    /// `node` and `core` are the sender.
    #[inline]
    pub(crate) fn tag(self, node: NodeId, core: CoreId) -> CallTag {
        let sender = FxBuildHasher.hash_one((self.boot, node.0, core.0));
        CallTag(sender.wrapping_add(self.number) as u32)
    }
}

/// The information that a core needs to reply to a call and to give back the call's share of its limits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticket {
    pub(crate) id: CallId,
    /// The sender's core.
    pub(crate) core: CoreId,
    pub(crate) share: Share,
}

/// What one call counts against the limits for its peer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Share {
    pub(crate) node: NodeId,
    /// Forwarded requests and the application's calls have separate limits, so that neither can block the other.
    pub(crate) is_forwarded: bool,
    /// The low bits of the id of a forwarded request's group.
    pub(crate) group_bits: u8,
    pub(crate) bytes: usize,
}

impl Share {
    pub(crate) fn new(node: NodeId, operation: Operation, data: &[u8]) -> Share {
        let group_bits = operation.group().map_or(0, |group| group.0 as u8);
        Share { node, is_forwarded: operation != Operation::Application, group_bits, bytes: data.len() }
    }
}

/// The receiver's reply to a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Response {
    Proposed(Result<Applied, ProposeError>),
    Read(Result<ReadAnswer, ReadError>),
    Application(Bytes),
    /// The receiver has too many calls from the sender in flight.
    QueueFull {
        retry_after: Duration,
    },
    /// The application does not receive calls.
    NoReceiver,
    ShuttingDown,
    /// The application dropped the call.
    Dropped,
    /// The call was handled, but its response exceeds the receiver's limit.
    TooLarge {
        bytes: usize,
        bytes_max: usize,
    },
    /// The call was handled, but too many responses were waiting to be sent.
    Discarded,
    /// A later release sent a response that this release does not know.
    Unknown,
}

impl Response {
    /// The bytes that the state machine or the application returned.
    pub(crate) fn data(&self) -> &[u8] {
        match self {
            Response::Proposed(Ok(Applied { response, .. }))
            | Response::Read(Ok(ReadAnswer { response, .. }))
            | Response::Application(response) => response,
            _ => &[],
        }
    }

    /// Why the receiver's replica cannot serve any request, if the response reports that.
    fn unavailability(&self) -> Option<Unavailable> {
        match self {
            Response::ShuttingDown => Some(Unavailable::Stopped),
            Response::Proposed(Err(ProposeError::NotProposed(reason))) => match reason {
                NotProposed::NoSuchGroup => Some(Unavailable::NoSuchGroup),
                NotProposed::GroupFailed => Some(Unavailable::GroupFailed),
                NotProposed::WalFailed => Some(Unavailable::WalFailed),
                NotProposed::ShuttingDown => Some(Unavailable::Stopped),
                _ => None,
            },
            Response::Read(Err(ReadError::Unavailable(Unavailable::Overloaded(_)))) => None,
            Response::Read(Err(ReadError::Unavailable(reason))) => Some(*reason),
            _ => None,
        }
    }
}
