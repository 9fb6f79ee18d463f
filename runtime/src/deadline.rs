//! The point at which the caller of a request gives up. A core neither sends nor appends the request after that point.
//!
//! A core does not wake up for a proposal's deadline, and keeps measuring an appended proposal until `proposal_timeout`.
//! The caller therefore needs its own timer.

use crate::request::{Answer, Overload, ReadError, Request, Unavailable};
use raftyard_raft::Instant;

/// When and how the caller of a request gives up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deadline {
    pub(crate) at: Instant,
    pub(crate) cancellation: Cancellation,
}

/// How a request can end before its deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cancellation {
    Never,
    /// The caller drops the receiver of the reply.
    OnDrop,
    /// The node that has forwarded the request cancels its call.
    ByPeer(CallTag),
}

/// A hash of a call's identity. A collision can only reject a waiting proposal, which is always safe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallTag(pub(crate) u32);

impl Deadline {
    /// Only the node's own timeouts apply.
    pub const NONE: Deadline = Deadline::at(Instant::NEVER);

    /// A deadline on the clock that the node's cores use.
    #[must_use]
    pub const fn at(at: Instant) -> Deadline {
        Deadline { at, cancellation: Cancellation::Never }
    }

    /// The request also ends when the receiver of its reply is dropped.
    #[must_use]
    pub const fn or_drop(self) -> Deadline {
        Deadline { cancellation: Cancellation::OnDrop, ..self }
    }

    /// The time at which the caller gives up.
    #[must_use]
    pub const fn instant(self) -> Instant {
        self.at
    }

    /// Whether the request ends when the receiver of its reply is dropped.
    #[must_use]
    pub const fn ends_on_drop(self) -> bool {
        matches!(self.cancellation, Cancellation::OnDrop)
    }

    /// Whether the caller has given up. `is_dropped` is whether the receiver of the reply is gone.
    #[inline(always)]
    pub(crate) fn is_over(self, now: Instant, is_dropped: bool) -> bool {
        self.at <= now || is_dropped && matches!(self.cancellation, Cancellation::OnDrop)
    }
}

impl Request {
    /// Gives a request a deadline. The request must not have a deadline yet.
    #[inline]
    #[must_use]
    pub fn with_deadline(self, deadline: Deadline) -> Request {
        match self {
            request if deadline == Deadline::NONE => request,
            Request::Propose { group, data, reply } => Request::ProposeUntil { group, data, deadline, reply },
            Request::Call(mut call) => {
                call.deadline = deadline;
                Request::Call(call)
            }
            request => Request::Until(deadline, Box::new(request)),
        }
    }

    /// Whether the caller has dropped the receiver of the reply. Cheap queries are not worth the check.
    pub(crate) fn is_dropped(&self) -> bool {
        match self {
            Request::Read { reply, .. } | Request::ReadStale { reply, .. } | Request::ReadBarrier { reply, .. } => {
                reply.is_disconnected()
            }
            Request::ChangeMembership { reply, .. } => reply.is_disconnected(),
            Request::ChangeMembershipIf { reply, .. } => reply.is_disconnected(),
            Request::ForceMembership { reply, .. } => reply.is_disconnected(),
            Request::TransferLeadership { reply, .. } => reply.is_disconnected(),
            Request::Campaign { reply, .. } => reply.is_disconnected(),
            Request::Compact { reply, .. } => reply.is_disconnected(),
            Request::Restart { reply, .. } => reply.is_disconnected(),
            Request::Entries { reply, .. } => reply.is_disconnected(),
            _ => false,
        }
    }

    /// Returns the reply to a request that has reached its core too late.
    pub(crate) fn expire(self, overload: Overload) -> Option<Answer> {
        self.refuse(Unavailable::Overloaded(overload)).map(|answer| match answer {
            Answer::Read(reply, _) => Answer::Read(reply, Err(ReadError::TimedOut)),
            answer => answer,
        })
    }
}
