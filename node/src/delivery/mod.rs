//! Sends a request to a core's mailbox, and reports a failed delivery through the request's own error type.

pub(crate) mod blocking;
pub(crate) mod pending;

use crate::delivery::pending::Pending;
use asyncband::oneshot;
use raftyard_runtime::call::{CallError, ForwardError, NoReply, NotHandled};
use raftyard_runtime::mailbox::{Mailbox, SendError};
use raftyard_runtime::request::{
    ChangeError, CompactError, ControlError, CreateGroupError, EntriesError, Limit, NotProposed, Overload,
    ProposeError, ReadError, Reply, Request, RestartError, Unavailable, Unknown,
};
use std::time::Duration;

/// Sends a request, and returns its pending result.
pub(crate) fn send_request<T, E: DeliveryError>(
    mailbox: &Mailbox,
    request: impl FnOnce(Reply<Result<T, E>>) -> Request,
) -> Pending<Result<T, E>> {
    if E::IS_PROPOSAL
        && let Some(overload) = mailbox.refuses()
    {
        // Checking first makes rejections cheap for the senders during a flood, and free for the core.
        return Pending::ready(Err(E::full(overload)));
    }
    let (reply, receiver) = oneshot::channel();
    match mailbox.send(request(reply)) {
        Ok(()) => Pending::sent(receiver, || Err(E::LOST)),
        Err(SendError::Full(_, overload)) => Pending::ready(Err(E::full(overload))),
        Err(SendError::Closed(_)) => Pending::ready(Err(E::CLOSED)),
    }
}

/// The values with which a request's error type reports that the core did not accept the request or did not reply.
pub(crate) trait DeliveryError: Sized {
    /// The core had stopped before the request was sent.
    const CLOSED: Self;
    /// The core accepted the request, but stopped without replying.
    const LOST: Self;
    /// Whether the request is a proposal. Other requests may use the reserves of a full mailbox.
    const IS_PROPOSAL: bool = false;

    /// The mailbox is full.
    fn full(overload: Overload) -> Self;

    /// The caller's deadline has passed without a reply.
    fn timed_out() -> Self {
        Self::full(Overload { limit: Limit::Mailbox, retry_after: Duration::from_millis(1) })
    }
}

impl DeliveryError for ProposeError {
    const CLOSED: ProposeError = ProposeError::NotProposed(NotProposed::ShuttingDown);
    const LOST: ProposeError = ProposeError::Unknown(Unknown::Stopped);
    const IS_PROPOSAL: bool = true;

    fn timed_out() -> ProposeError {
        ProposeError::Unknown(Unknown::TimedOut)
    }

    fn full(overload: Overload) -> ProposeError {
        ProposeError::NotProposed(NotProposed::Overloaded(overload))
    }
}

impl DeliveryError for CallError {
    const CLOSED: CallError = CallError::NotHandled(NotHandled::Unavailable(Unavailable::CLOSED));
    const LOST: CallError = CallError::NoReply(NoReply::Stopped);

    fn full(overload: Overload) -> CallError {
        CallError::NotHandled(Unavailable::full(overload).into())
    }
}

impl<E> DeliveryError for ForwardError<E> {
    const CLOSED: Self = ForwardError::NotHandled(NotHandled::Unavailable(Unavailable::CLOSED));
    const LOST: Self = ForwardError::NoReply(NoReply::Stopped);

    fn full(overload: Overload) -> Self {
        CallError::full(overload).into()
    }
}

impl DeliveryError for Unavailable {
    const CLOSED: Unavailable = Unavailable::Stopped;
    const LOST: Unavailable = Unavailable::Stopped;

    fn full(overload: Overload) -> Unavailable {
        Unavailable::Overloaded(overload)
    }
}

impl DeliveryError for ChangeError {
    const CLOSED: ChangeError = ChangeError::NotProposed(NotProposed::ShuttingDown);
    const LOST: ChangeError = ChangeError::Unknown(Unknown::Stopped);

    fn timed_out() -> ChangeError {
        ChangeError::Unknown(Unknown::TimedOut)
    }

    fn full(overload: Overload) -> ChangeError {
        ChangeError::NotProposed(NotProposed::Overloaded(overload))
    }
}

impl DeliveryError for ReadError {
    const CLOSED: ReadError = ReadError::Unavailable(Unavailable::CLOSED);
    const LOST: ReadError = ReadError::Unavailable(Unavailable::LOST);

    fn timed_out() -> ReadError {
        ReadError::TimedOut
    }

    fn full(overload: Overload) -> ReadError {
        ReadError::Unavailable(Unavailable::full(overload))
    }
}

impl DeliveryError for CreateGroupError {
    const CLOSED: CreateGroupError = CreateGroupError::Stopped;
    const LOST: CreateGroupError = CreateGroupError::Stopped;

    fn full(_: Overload) -> CreateGroupError {
        CreateGroupError::Overloaded
    }
}

/// Implements [`DeliveryError`] for errors that report every failed delivery through their `Unavailable` variant.
macro_rules! report_as_unavailable {
    ($($error:ident),* $(,)?) => {$(
        impl DeliveryError for $error {
            const CLOSED: $error = $error::Unavailable(Unavailable::CLOSED);
            const LOST: $error = $error::Unavailable(Unavailable::LOST);

            fn full(overload: Overload) -> $error {
                $error::Unavailable(Unavailable::full(overload))
            }
        }
    )*};
}

report_as_unavailable!(CompactError, ControlError, EntriesError, RestartError);
